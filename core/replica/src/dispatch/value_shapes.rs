//! Chooses the shape in which a register's value or a task is stored, from what the cluster has committed and what the
//! members can read.

use super::Shared;
use crate::{
    caspaxos::Payload,
    topology::Topology,
    vnode::{
        ErasedService,
        schema::values::{NotUpgradedError, ValueSchema},
    },
};
use rondel_proto::id::NodeId;

impl Shared {
    /// Converts a payload to a shape that all members read, as far as this node knows.
    pub fn make_storable(
        &self,
        topology: &Topology,
        service: &ErasedService,
        payload: &mut Payload,
    ) -> Result<(), NotUpgradedError> {
        let Some(values) = service.values.as_deref().filter(|values| !values.is_committed(topology)) else {
            return Ok(());
        };

        let mut outcome = Ok(());
        (values.visit)(payload, &mut |value| {
            if outcome.is_ok() {
                outcome = self.make_value_storable(topology, service, values, value);
            }
        });
        outcome
    }

    /// Whether a service's values can be stored in their current shape.
    pub fn uses_current_shape(&self, topology: &Topology, service: &ErasedService) -> bool {
        service.values.as_deref().is_none_or(|values| {
            values.is_committed(topology)
                || !values.layouts.has_downgrade() && self.members_lacking(values, values.shape()).is_empty()
        })
    }

    /// Returns the members whose last handshake has listed other shapes than `shape`. That includes members that are down.
    pub fn members_lacking(&self, values: &ValueSchema, shape: u64) -> Vec<NodeId> {
        self.transport.peers_with_only(values.entry_of_list(), values.entry_of(shape))
    }

    /// As [`Shared::make_storable`], for one value of a type whose shape is not committed.
    pub fn make_value_storable(
        &self,
        topology: &Topology,
        service: &ErasedService,
        values: &ValueSchema,
        value: &mut Payload,
    ) -> Result<(), NotUpgradedError> {
        let lacking = |shape| {
            let mut members = self.members_lacking(values, shape);
            members.retain(|node| topology.members.contains_key(node));
            members
        };
        let refusal = |members: &[NodeId]| match members {
            [] => NotUpgradedError::Uncommitted { service: service.name },
            _ => {
                NotUpgradedError::ShapeLacking { service: service.name, members: topology.names_of(members) }
            }
        };

        if values.layouts.has_downgrade() && value.schema == values.shape() {
            let downgraded = values.layouts.downgrade(&value.bytes);
            let (shape, bytes) = downgraded.ok_or_else(|| refusal(&lacking(value.schema)))?;
            value.schema = shape;
            value.bytes = bytes.into();
        }
        // Only one node must read a task, so it can wait for an upgraded owner.
        if service.holds_tasks && values.has_earlier_shapes() {
            return Ok(());
        }

        // Without a conversion, neither of two programs is the newer one. A single stray node must not stop all writes.
        let tolerated = if values.has_earlier_shapes() { 0 } else { (topology.members.len() - 1) / 2 };
        let members = lacking(value.schema);
        if members.len() > tolerated { Err(refusal(&members)) } else { Ok(()) }
    }
}
