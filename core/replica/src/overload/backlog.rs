//! The overdue copies of writes, by peer. A peer that has many gets hints instead of a longer queue.
//!
//! A coordinator skips such a peer if the quorum can do without it. If all other replicas have backlogs, it refuses the
//! writes that load shedding would not: those with W = 1 never wait for the network, so no request is late while the queues
//! grow.

use crate::dispatch::SizeClass;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The weight of overdue copies at which a peer has a backlog: 256 small ones, or a mebibyte.
const BACKLOG_WEIGHT: u64 = 256;

/// Small and large copies use different connections.
type Path = (NodeId, SizeClass);

#[derive(Debug, Default)]
pub(crate) struct PeerBacklogs {
    /// Spares the writes of a healthy cluster the lock.
    has_any: AtomicBool,
    weights: Mutex<BTreeMap<Path, u64>>,
}

/// A guard that counts a copy as overdue.
#[derive(Debug)]
pub(crate) struct OverdueCopy {
    backlogs: Arc<PeerBacklogs>,
    path: Path,
    weight: u64,
}

impl PeerBacklogs {
    pub(crate) fn add(self: &Arc<Self>, peer: NodeId, class: SizeClass, weight: u32) -> OverdueCopy {
        let copy = OverdueCopy { backlogs: self.clone(), path: (peer, class), weight: weight.into() };
        let mut weights = self.weights.lock();
        *weights.entry(copy.path).or_default() += copy.weight;
        self.has_any.store(true, Relaxed);
        copy
    }

    pub(crate) fn has_backlog(&self, peer: NodeId, class: SizeClass) -> bool {
        self.has_any.load(Relaxed)
            && self.weights.lock().get(&(peer, class)).is_some_and(|weight| *weight >= BACKLOG_WEIGHT)
    }
}

impl Drop for OverdueCopy {
    fn drop(&mut self) {
        let mut weights = self.backlogs.weights.lock();
        let weight = weights.entry(self.path).or_default();
        *weight -= self.weight;
        if *weight == 0 {
            weights.remove(&self.path);
        }
        self.backlogs.has_any.store(!weights.is_empty(), Relaxed);
    }
}
