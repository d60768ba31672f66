//! The records of members that were removed with their data, until that data is home or given up.
//!
//! They are property sets, which every release carries. So they also exist where no format allows a former member.
//!
//! A record names the partitions in which the member may have had the only replica of keys. There, a read with an
//! `n_val` of 1 fails instead of finding nothing. The members also recognize a recorded node that returns too late, by
//! its certificate.

use super::{
    change::Change,
    entry::{AnyDelta, Delta, read},
    state::{DecidedState, Member, PropertySet},
};
use crate::ring::{Bits, Partition, Phase};
use rondel_proto::{
    Wire as _,
    id::{Epoch, NodeId, Position},
    wire,
};

/// The service of the property sets, which are named by node id.
pub const REMOVED_MEMBERS: &str = "rondel-removed";
/// Beyond this many records, the oldest that reports nothing is dropped.
const RECORDS_MAX: usize = 16;

/// A member that was removed by force, or whose place an empty node has taken.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct RemovedMember {
    pub member: Member,
    removed_at: Epoch,
    /// The size of the ring that `sole_partitions` refers to.
    bits: Bits,
    /// The partitions in which it may have had the only replica of keys, in order.
    pub sole_partitions: Vec<u16>,
    /// It has connected after the cluster had stopped waiting for its data.
    pub has_returned: bool,
}

impl RemovedMember {
    /// Describes a member that `state` has just lost.
    pub fn new(member: Member, state: &DecidedState, may_have_sole_replicas: bool) -> Self {
        // An item with one replica is in the first slot.
        let partitions = state.topology.placement.iter().flat_map(|placement| placement.iter());
        let lost = partitions.filter(|(_, slots)| {
            let first = slots.slots.first().filter(|_| may_have_sole_replicas);
            first.is_some_and(|slot| slot.phase == Phase::Fill && slot.owner == member.occupant())
        });
        let sole_partitions = lost.map(|(partition, _)| partition.index()).collect();

        Self {
            member,
            removed_at: state.epoch,
            bits: state.topology.bits,
            sole_partitions,
            has_returned: false,
        }
    }

    pub fn of(set: &PropertySet) -> Option<Self> {
        read(&set.properties).ok()
    }

    pub fn to_set(&self) -> PropertySet {
        PropertySet { name: set_name(self.member.node), ..PropertySet::new(1, self.encode().to_vec()) }
    }

    pub fn returned(self) -> Self {
        Self { has_returned: true, ..self }
    }

    /// Whether an operator must know of this member.
    pub fn is_reported(&self) -> bool {
        self.has_returned || !self.sole_partitions.is_empty()
    }

    /// Returns why a read that finds nothing must fail.
    pub fn loss(&self) -> String {
        let name = &self.member.name;
        format!("{name} was removed, and may have had the only replica of keys here: see `rondel doctor`")
    }

    pub(crate) fn had_sole_replicas_at(&self, position: Position) -> bool {
        self.sole_partitions.binary_search(&Partition::of(position, self.bits).index()).is_ok()
    }
}

impl DecidedState {
    #[doc(hidden)]
    pub fn removed_members(&self) -> impl Iterator<Item = RemovedMember> {
        let is_record = |set: &&PropertySet| {
            set.name.split_once('/').is_some_and(|(service, _)| service == REMOVED_MEMBERS)
        };
        self.catalog.iter().filter(is_record).filter_map(RemovedMember::of)
    }

    /// Returns the deltas that store `record`, and keep the number of records bounded.
    #[doc(hidden)]
    pub fn recording(&self, record: &RemovedMember) -> Vec<AnyDelta> {
        let is_full = self.removed_members().count() >= RECORDS_MAX;
        let droppable = self.removed_members().filter(|other| is_full && !other.is_reported());
        let oldest = droppable.min_by_key(|other| other.removed_at);

        let dropped = oldest.and_then(|oldest| self.forgetting(oldest.member.node));
        dropped.into_iter().chain([Delta::PutProperties(record.to_set()).into()]).collect()
    }

    /// Returns the delta that drops the record of `node`, if there is one.
    #[doc(hidden)]
    pub fn forgetting(&self, node: NodeId) -> Option<AnyDelta> {
        let set = self.properties(&set_name(node))?;
        Some(Change::DropProperties(set.name.clone()).into())
    }
}

fn set_name(node: NodeId) -> String {
    format!("{REMOVED_MEMBERS}/{node}")
}
