//! The vnodes that a lane has open: when each opens, ticks and closes.
//!
//! A vnode closes when its node starts or stops owning its partition. So no vnode answers from fields that date from an
//! earlier ownership.

use super::context::{LaneContext, NodePhase};
use crate::{
    reply::{Failure, FailureCode},
    ring::{Partition, REPLICAS_MAX},
    topology::Topology,
    vnode::{
        effects::Effects,
        lifecycle::{CloseReason, StateOrigin, VnodeEvent},
        schema::former,
        service::ErasedVnode,
        time::timers::Timers,
    },
};
use std::collections::{BTreeMap, btree_map::Entry};

/// A service's index and a partition.
pub(crate) type VnodeId = (usize, Partition);

#[derive(Default)]
pub(crate) struct OpenVnodes {
    open: BTreeMap<VnodeId, OpenVnode>,
    pub(super) ticks: Timers<VnodeId>,
}

struct OpenVnode {
    vnode: Box<dyn ErasedVnode>,
    is_owner: bool,
    /// It has had a request since the last [`OpenVnodes::close_idle`].
    is_used: bool,
}

impl OpenVnodes {
    /// Returns a vnode, and opens it if necessary.
    pub(crate) fn get(
        &mut self,
        context: &LaneContext,
        topology: Option<&Topology>,
        id: VnodeId,
    ) -> Result<&mut dyn ErasedVnode, Failure> {
        if let Entry::Vacant(closed) = self.open.entry(id) {
            let opened = context.services[id.0].open(id.1);
            let vnode = opened.map_err(|error| Failure::because(FailureCode::NotServing, error))?;
            let is_owner = topology.is_none_or(|topology| is_owner(topology, id.1));

            closed.insert(OpenVnode { vnode, is_owner, is_used: true });
            self.tell(context, id, VnodeEvent::Started(StateOrigin::New));
        }

        let panicked = || Failure::because(FailureCode::NotServing, "the vnode has panicked as it started");
        let open = self.open.get_mut(&id).ok_or_else(panicked)?;
        open.is_used = true;
        Ok(&mut *open.vnode)
    }

    /// Drops a vnode that has panicked.
    pub(crate) fn discard(&mut self, id: VnodeId) {
        self.open.remove(&id);
        self.ticks.cancel(id);
    }

    /// Sets the tick and starts the work that a handler has asked for.
    pub(crate) fn carry_out(
        &mut self,
        context: &LaneContext,
        id: VnodeId,
        message: Option<u16>,
        effects: &mut Effects,
    ) {
        if let Some(delay) = effects.tick_in {
            self.ticks.set(id, context.env.now() + delay);
        }
        context.spawn_work((id.0, message), effects);
    }

    /// Closes the vnodes whose role has ended, and opens those of `lane` that have events.
    pub(super) fn follow(&mut self, context: &LaneContext, topology: &Topology, lane: usize) {
        let phase = context.phase();
        let bits = topology.placement().bits;
        let in_use = |service| former::in_use(&context.services, topology, service);

        self.close_where(context, |(service, partition), open| match () {
            () if phase == NodePhase::Stopping => Some(CloseReason::Stopped),
            () if partition.bits() != bits => Some(CloseReason::Split),
            () if open.is_owner != is_owner(topology, partition) => Some(CloseReason::Moved),
            () => (service != in_use(service)).then_some(CloseReason::Idle),
        });
        if phase != NodePhase::Running {
            return;
        }

        let services = context.services.iter().enumerate();
        for (service, of) in services.filter(|(_, of)| of.has_events && of.stateful.is_none()) {
            let is_due = |partition: &Partition| {
                service == in_use(service)
                    && is_owner(topology, *partition)
                    && context.lane_of(service, *partition, partition.first()) == lane
            };
            for partition in bits.partitions().filter(is_due) {
                if let Err(failure) = self.get(context, Some(topology), (service, partition)) {
                    tracing::warn!(service = of.name, partition = partition.index(), %failure, "cannot open a vnode");
                }
            }
        }
    }

    /// Closes the fallbacks that have had no request since the last call.
    pub(super) fn close_idle(&mut self, context: &LaneContext) {
        self.close_where(context, |_, open| (!open.is_owner && !open.is_used).then_some(CloseReason::Idle));
        self.open.values_mut().for_each(|open| open.is_used = false);
    }

    pub(super) fn tick(&mut self, context: &LaneContext) {
        if self.ticks.is_empty() {
            return;
        }
        for id in self.ticks.take_due(context.env.now()) {
            self.tell(context, id, VnodeEvent::Tick);
        }
    }

    fn close_where(
        &mut self,
        context: &LaneContext,
        reason_of: impl Fn(VnodeId, &OpenVnode) -> Option<CloseReason>,
    ) {
        let closing = self.open.iter().filter_map(|(id, open)| Some((*id, reason_of(*id, open)?)));
        for (id, reason) in Vec::from_iter(closing) {
            self.tell(context, id, VnodeEvent::Closing(reason));
            self.discard(id);
        }
    }

    fn tell(&mut self, context: &LaneContext, id: VnodeId, event: VnodeEvent) {
        let Some(open) = self.open.get_mut(&id) else { return };
        match context.tell(id, &mut *open.vnode, None, event) {
            Ok(mut effects) => self.carry_out(context, id, None, &mut effects),
            Err(_) => self.discard(id),
        }
    }
}

fn is_owner(topology: &Topology, partition: Partition) -> bool {
    topology.slots(partition).read_slots(topology.me(), REPLICAS_MAX) != 0
}
