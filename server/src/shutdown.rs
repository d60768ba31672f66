//! The phases in which a client listener stops.
//!
//! If a server closes an idle connection, a request may already be on its way, and its client can't learn the outcome.
//! So a stopping listener first refuses new connections, and lets each open one end with its next response. It closes
//! the idle ones only when their clients have fallen quiet.

use rondel_core::env::Env;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The listener closes its idle connections once none has ended for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Leaves most of a node's ten seconds to the requests in progress.
const QUIET_PERIODS_MAX: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Serving,
    /// The port is closed, and each connection ends with its next response.
    Lingering,
    /// Idle connections are closed too.
    Closing,
}

/// A connection's view of its listener's phase.
#[derive(Clone)]
pub(crate) struct Shutdown(watch::Receiver<Phase>);

impl Shutdown {
    pub(crate) fn new() -> (watch::Sender<Phase>, Self) {
        let (sender, receiver) = watch::channel(Phase::Serving);
        (sender, Self(receiver))
    }

    /// Takes no lock, since each request asks. This receiver never marks a phase as seen.
    pub(crate) fn has_begun(&self) -> bool {
        self.0.has_changed().unwrap_or(true)
    }

    /// Completes in this phase or a later one, or when the listener is gone.
    pub(crate) fn reaches(&self, phase: Phase) -> impl Future<Output = ()> + use<> {
        let mut current = self.0.clone();
        async move {
            let _ = current.wait_for(|current| *current >= phase).await;
        }
    }
}

/// Waits as long as connections keep ending. Each open connection holds one of `all` permits of `places`.
pub(crate) async fn linger(env: &Env, places: &Semaphore, all: u32) {
    for _ in 0..QUIET_PERIODS_MAX {
        let free = places.available_permits();
        let have_all_ended = env.timeout(QUIET_PERIOD, places.acquire_many(all)).await.is_ok();
        if have_all_ended || places.available_permits() == free {
            return;
        }
    }
}
