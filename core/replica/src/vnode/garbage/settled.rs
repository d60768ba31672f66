//! A cache of recently garbage-collected items, so that a replica still in flight does not restore them.
//!
//! All owners collect an item within moments of each other, and in between one may send it to another that has already
//! collected it. No data would be lost, but the item would have to age again before the next collection.

use crate::{
    store::RowKey,
    vnode::{lane::expiring_cache::Lately, state::Digest},
};
use std::time::Instant;

#[derive(Default)]
pub(crate) struct LatelySettled(Lately<RowKey, Digest>);

impl LatelySettled {
    pub(crate) fn remember(&mut self, at: RowKey, digest: Digest, now: Instant) {
        self.0.remember(at, digest, now);
    }

    /// A fast path: the cache is usually empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this is the item that was removed.
    pub(crate) fn has(&self, at: &RowKey, digest: Digest) -> bool {
        self.0.get(at) == Some(&digest)
    }

    pub(crate) fn tidy_up(&mut self, now: Instant) {
        self.0.tidy_up(now);
    }
}
