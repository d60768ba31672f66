//! Timestamps by which a coordinator compares a write's arrival at a replica with a read's, for [`crate::staleness`].
//!
//! They come from the replica's monotonic clock, so only two timestamps of the same process can be compared.

use crate::{
    env::Env,
    reply::{Outcome, ReplyTo},
};
use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

/// A replica's monotonic clock.
#[derive(Clone)]
pub struct StampClock {
    env: Env,
    started: Instant,
}

impl StampClock {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), started: env.now() }
    }

    /// Returns the microseconds since this node started.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.env.now().saturating_duration_since(self.started).as_micros()).unwrap_or(u64::MAX)
    }

    /// Wraps the responder of a replicated write, so that its reply ends with the time at which it became readable.
    pub(crate) fn stamp(&self, mut reply: ReplyTo) -> ReplyTo {
        let readable = Arc::new(OnceLock::new());
        let (clock, at, accepted) = (self.clone(), readable.clone(), reply.take_accepted());
        let in_memory = move || {
            at.get_or_init(|| clock.now_us());
            accepted.into_iter().for_each(|accepted| accepted());
        };
        let clock = self.clone();
        let answered = move |outcome: Outcome| {
            let stamp = readable.get_or_init(|| clock.now_us()).to_le_bytes();
            reply.send(outcome.map(|digest| [&digest[..], &stamp[..]].concat().into()));
        };
        ReplyTo::new(answered).or_accepted(Some(Box::new(in_memory)))
    }
}

/// Returns the timestamp that follows the digest in the reply to a replicated write. Earlier releases send none.
pub(crate) fn stamp_of(reply: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(reply.get(size_of::<u64>()..)?.try_into().ok()?))
}
