//! Fails a node's health check while its client ports are closed, which core does not know.

use parking_lot::Mutex;
use std::sync::Arc;

/// While this gate is closed, `/health` fails. It begins open, and its clones share its state.
#[derive(Debug, Clone, Default)]
pub struct ReadinessGate(Arc<Mutex<Option<&'static str>>>);

impl ReadinessGate {
    /// Makes the health check report this reason, unless it has another.
    pub fn close(&self, reason: &'static str) {
        *self.0.lock() = Some(reason);
    }

    /// Lets the health check pass again.
    pub fn open(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn reason(&self) -> Option<&'static str> {
        *self.0.lock()
    }
}
