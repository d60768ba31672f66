//! Request deduplication: a lane remembers the requests that it has coordinated, so a retry does not run twice.
//!
//! The cache is bounded by age, count and bytes. An evicted request is still recognized from the row if it made the
//! latest write, but its reply is lost.
//!
//! A retry that is recognized still sends the row to all replicas, and waits for its quorum. The first attempt may have
//! failed with the write on this disk alone.

use super::expiring_cache::Lately;
use bytes::Bytes;
use rondel_proto::id::{Actor, RequestId};
use std::time::Instant;

/// For a longer reply, the cache records only that the request has run.
const REPLY_BYTES_MAX: usize = 512;

/// The actor and reply of each recently coordinated request.
#[derive(Default)]
pub(crate) struct DedupCache(Lately<RequestId, (Actor, Bytes)>);

impl DedupCache {
    /// Returns a request's reply, if the row still has the actor that ran it. The reply is empty if it was too long to
    /// cache.
    pub(crate) fn find(&self, id: RequestId, mine: Option<Actor>) -> Option<Bytes> {
        let (actor, reply) = self.0.get(&id)?;
        (mine == Some(*actor)).then(|| reply.clone())
    }

    /// Remembers that a request has run.
    pub(crate) fn remember(&mut self, id: RequestId, actor: Actor, reply: Bytes, now: Instant) {
        let kept = if reply.len() <= REPLY_BYTES_MAX { reply } else { Bytes::new() };
        self.0.remember(id, (actor, kept), now);
    }

    pub(crate) fn tidy_up(&mut self, now: Instant) {
        self.0.tidy_up(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::id::Incarnation;

    fn actor(birth: u64) -> Actor {
        Actor { incarnation: Incarnation(1), birth }
    }

    fn now() -> Instant {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { crate::env::Env::production().now() })
    }

    #[test]
    fn a_request_is_known_to_the_birth_that_ran_it_and_to_no_other() {
        let mut window = DedupCache::default();
        window.remember(RequestId(1), actor(1), Bytes::from_static(b"reply"), now());
        assert_eq!(window.find(RequestId(1), Some(actor(1))).as_deref(), Some(&b"reply"[..]));
        assert_eq!(window.find(RequestId(1), Some(actor(2))), None);
        assert_eq!(window.find(RequestId(1), None), None);
        assert_eq!(window.find(RequestId(2), Some(actor(1))), None);
    }

    #[test]
    fn of_a_long_reply_only_that_the_request_ran_is_remembered() {
        let mut window = DedupCache::default();
        window.remember(RequestId(1), actor(1), vec![7; REPLY_BYTES_MAX].into(), now());
        window.remember(RequestId(2), actor(1), vec![7; REPLY_BYTES_MAX + 1].into(), now());
        let kept = |id| window.find(RequestId(id), Some(actor(1))).map(|reply| reply.len());
        assert_eq!((kept(1), kept(2)), (Some(REPLY_BYTES_MAX), Some(0)));
    }
}
