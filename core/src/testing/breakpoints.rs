//! Breakpoints in the transaction protocol, with which a test scripts an interleaving.

pub use crate::transaction::requests::Stage;

use crate::{
    Cluster,
    dispatch::Shared,
    register::RegisterError,
    request::register::{self, Operation, Target},
    transaction::TransactionState,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The timeout of a request after its breakpoint.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What a breakpoint does to a write. A read always pauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Interruption {
    /// The sender pauses before the request.
    Pause,
    /// The request runs, and the sender pauses before it reports an unknown outcome.
    LoseReply,
    /// The sender reports an unknown outcome at once, and the request runs when the breakpoint is dropped.
    DeliverLate,
}

/// Interrupts one request until it is dropped.
#[derive(Debug)]
pub struct Breakpoint(watch::Receiver<bool>);

impl Breakpoint {
    /// Waits until the request has stopped.
    pub async fn reached(&mut self) {
        _ = self.0.wait_for(|is_reached| *is_reached).await;
    }
}

impl Cluster {
    /// Interrupts this node's next request of `stage` that no earlier breakpoint takes, and whose key starts with `prefix`.
    #[must_use]
    pub fn breakpoint(&self, stage: Stage, prefix: &str, interruption: Interruption) -> Breakpoint {
        let (state, receiver) = watch::channel(false);
        let stops = &TransactionState::of(self.shared()).breakpoints.0;
        stops.lock().push(Stop { stage, prefix: prefix.into(), interruption, state });
        Breakpoint(receiver)
    }
}

/// The breakpoints of a node that no request has reached.
#[derive(Default)]
pub(crate) struct Breakpoints(Mutex<Vec<Stop>>);

/// The request's side of a [`Breakpoint`].
pub(crate) struct Stop {
    stage: Stage,
    prefix: Vec<u8>,
    interruption: Interruption,
    state: watch::Sender<bool>,
}

impl Breakpoints {
    pub(crate) fn hit(&self, stage: Stage, key: &[u8]) -> Option<Stop> {
        let mut stops = self.0.lock();
        let index = stops.iter().position(|stop| stop.stage == stage && key.starts_with(&stop.prefix))?;
        Some(stops.remove(index))
    }
}

impl Stop {
    pub(crate) async fn resumed(self) {
        self.state.send_replace(true);
        self.state.closed().await;
    }

    pub(crate) async fn intercept(
        self,
        shared: &Arc<Shared>,
        target: &Target,
        operation: Operation,
    ) -> Result<Bytes, RegisterError> {
        let sender = shared.clone();
        let target = target.clone();
        let request = async move {
            register::update(&sender, &target.until(sender.env.now() + TIMEOUT), operation).await
        };

        match self.interruption {
            Interruption::Pause => {
                self.resumed().await;
                return request.await;
            }
            Interruption::LoseReply => {
                _ = request.await;
                self.resumed().await;
            }
            Interruption::DeliverLate => {
                shared.env.spawn("late-request", async move {
                    self.resumed().await;
                    _ = request.await;
                });
            }
        }
        Err(RegisterError::Unknown)
    }
}
