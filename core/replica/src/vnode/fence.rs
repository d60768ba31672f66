//! Ownership fencing: an owner acts only at the current partition version, and only on its own slots.
//!
//! Without the fence, a coordinator with an old preference list would count a node that readers no longer ask. A
//! refused request has not run, so its coordinator fetches the newer state, keeps the responses that it has, and
//! continues with the new list.
//!
//! A request is checked twice: on arrival, and on its lane just before it runs. A request that was queued during an
//! ownership change is therefore refused like one that arrived after it. Otherwise a write could wait in A's queue
//! while the next owner E copies A's rows. A and B would acknowledge it, and after the switch a read of E and C would
//! miss it.

use crate::{
    reply::{Failure, FailureCode},
    ring::Partition,
    topology::Topology,
};
use bytes::Bytes;
use rondel_proto::{frame::Head, id::Ver};

/// The role in which a node is addressed: a bit mask of slots at partition version `ver`. A fallback has no slots, and
/// accepts any version as long as the partition lists it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fence {
    pub ver: Ver,
    pub slots: u16,
}

impl Fence {
    pub fn of(head: &Head) -> Self {
        Self { ver: head.ver, slots: head.slots }
    }

    pub fn check(self, topology: &Topology, partition: Partition) -> Result<(), Failure> {
        if self.slots == 0 {
            return Ok(());
        }
        let ver = topology.ver(partition);
        let with_ver = |code| Failure { code, detail: Bytes::copy_from_slice(&ver.0.to_le_bytes()) };
        if self.ver < ver {
            return Err(with_ver(FailureCode::Stale));
        }
        if self.ver > ver {
            return Err(with_ver(FailureCode::NotReady));
        }
        if self.slots & !topology.my_slots(partition) != 0 {
            return Err(with_ver(FailureCode::NotOwner));
        }
        Ok(())
    }

    /// Returns the refusal of a write by a node that the partition does not list. A coordinator with older fallback
    /// lists is told the current version, and plans again.
    pub(super) fn unlisted(self, topology: &Topology, partition: Partition) -> Failure {
        match topology.ver(partition) {
            ver if self.ver < ver => {
                Failure { code: FailureCode::Stale, detail: Bytes::copy_from_slice(&ver.0.to_le_bytes()) }
            }
            _ => Failure::because(FailureCode::NotReady, "this node is not among the partition's fallbacks"),
        }
    }
}

/// Returns the partition version in a `Stale` or `NotOwner` failure.
pub(crate) fn newer_ver(failure: &Failure) -> Option<Ver> {
    let says = matches!(failure.code, FailureCode::Stale | FailureCode::NotOwner);
    failure.detail.first_chunk().filter(|_| says).map(|ver| Ver(u32::from_le_bytes(*ver)))
}
