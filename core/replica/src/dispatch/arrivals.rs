//! Ownership handoff progress, for operators: the slots, rows and bytes that are moving to this node.

use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, time::Instant};

/// The progress of one incoming slot.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Arrival {
    /// The old owner; `None` if its store is gone and the other replicas fill the slot.
    pub from: Option<NodeId>,
    pub began: Instant,
    pub rows: u64,
    pub bytes: u64,
    /// How much of the partition has been compared, in thousandths.
    pub done: u16,
}

/// Incoming slots, by partition index and slot number.
#[derive(Debug, Default)]
pub struct Arrivals(Mutex<BTreeMap<(u16, u8), Arrival>>);

impl Arrivals {
    pub fn all(&self) -> BTreeMap<(u16, u8), Arrival> {
        self.0.lock().clone()
    }

    pub(crate) fn begin(&self, at: (u16, u8), from: Option<NodeId>, now: Instant) {
        let arrival = Arrival { from, began: now, rows: 0, bytes: 0, done: 0 };
        self.0.lock().insert(at, arrival);
    }

    pub(crate) fn change(&self, at: (u16, u8), change: impl FnOnce(&mut Arrival)) {
        if let Some(arrival) = self.0.lock().get_mut(&at) {
            change(arrival);
        }
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn end(&self, at: (u16, u8)) {
        self.0.lock().remove(&at);
    }
}
