//! Flow control for phase 2: each acceptor has at most one whole value of a key in flight.
//!
//! Later proposals would overtake that value, be refused, and then be sent whole too. So they wait, and only the newest is kept.

use super::accept::Accept;
use crate::{caspaxos::Ballot, reply::FailureCode, store::RowKey};
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use rustc_hash::FxHashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The whole accepts that this node has in flight.
#[derive(Default)]
pub(crate) struct WholeAccepts {
    /// The number of entries, so that most proposals need no lock.
    count: AtomicUsize,
    in_flight: Mutex<FxHashMap<(RowKey, NodeId), InFlight>>,
}

struct InFlight {
    /// The highest ballot that is in flight or waits.
    ballot: Ballot,
    waiting: Option<Accept>,
}

impl WholeAccepts {
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    /// Returns a small accept if it can be sent now.
    pub(super) fn pass(&self, accept: Accept) -> Option<Accept> {
        if self.is_empty() { Some(accept) } else { self.admit(accept, false) }
    }

    /// Returns a whole accept if it can be sent now. The caller must then call [`Self::end`].
    pub(super) fn begin(&self, accept: Accept) -> Option<Accept> {
        self.admit(accept, true)
    }

    /// Ends a whole accept, and returns the one that has waited for it.
    pub(super) fn end(&self, at: &RowKey, node: NodeId) -> Option<Accept> {
        let mut in_flight = self.in_flight.lock();
        let ended = in_flight.remove(&(at.clone(), node));
        self.count.store(in_flight.len(), Relaxed);
        ended?.waiting
    }

    fn admit(&self, accept: Accept, is_whole: bool) -> Option<Accept> {
        let key = (accept.target().at.clone(), accept.node);
        let mut in_flight = self.in_flight.lock();
        let Some(ahead) = in_flight.get_mut(&key) else {
            if is_whole {
                in_flight.insert(key, InFlight { ballot: accept.ballot(), waiting: None });
                self.count.store(in_flight.len(), Relaxed);
            }
            return Some(accept);
        };

        let obsolete = if accept.ballot() > ahead.ballot {
            ahead.ballot = accept.ballot();
            ahead.waiting.replace(accept)
        } else {
            Some(accept)
        };
        // A reply may run arbitrary code.
        drop(in_flight);
        if let Some(obsolete) = obsolete {
            obsolete.reply.fail(FailureCode::Overloaded);
        }
        None
    }
}
