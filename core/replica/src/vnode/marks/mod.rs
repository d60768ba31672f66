//! Feed marks: local rows that say which keys have changed since a feed's consumer acknowledged them.
//!
//! Invariant: in a ready shard, an unmarked row holds a version that the consumer has acknowledged, or that predates a
//! feed that starts now. Only a key's lane writes its marks, until the feed has ended.
//!
//! A row's *version* is its digest, or a hash of a register's token and value. An owner with an unmarked row is a
//! *witness* of that version. `xtask/core-scenarios/tests/feeds/rules.rs` has the counterexamples of these rules:
//!
//! * A store marks every change of version in the row's own batch, whatever its source, and never sends a mark to
//!   another node.
//! * A version never recurs while its row exists, so feeds can't filter by value. A replica that skipped from x over y
//!   to x would be a witness, and the consumer would keep y.
//! * A store that learns of an active feed, or has rebuilt a range, marks all its rows there. Until then it is no
//!   witness, and collects no tombstones.
//! * One job reads a row together with its mark, and a corrupt mark counts as a mark.
//! * A mark blocks the collection of its tombstone, also in linked clusters, or the delete would never be delivered.
//!
//! A sequence index on each replica would put stores into cursors, so every failover or move would replay a range. A
//! log in the order of timestamps would store each write twice, and hints and links would arrive behind its reader.

mod backlog;
mod local;
mod mark;

pub use backlog::BacklogSummary;
pub use local::LocalFeed;
pub use mark::{Mark, MarkDeferral, Place, feed_of, mark_key, register_version};

use super::entries::Shards;
use crate::{
    store::{RowKey, Store, StoreError},
    topology::Topology,
};
use bytes::Bytes;
use parking_lot::RwLock;
use rondel_proto::id::Position;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A replica's report counts for this long. A rebuild waits as long, so that no report outlives the disk that made it.
pub const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// A node's state for the feeds that are being created or active.
pub struct Marks {
    store: Arc<dyn Store>,
    feeds: RwLock<BTreeMap<u64, Arc<LocalFeed>>>,
}

impl Marks {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, feeds: RwLock::default() }
    }

    pub fn shards(&self) -> Shards {
        Shards::of(&*self.store)
    }

    /// Adds and removes feeds. The node calls this before it publishes `topology`.
    pub(crate) fn follow(&self, topology: &Topology) {
        let mut feeds = self.feeds.write();
        let mut known = std::mem::take(&mut *feeds);
        for record in topology.feeds().iter().filter(|record| record.is_live()) {
            let new = || Arc::new(LocalFeed::new(self.store.clone(), record));
            feeds.insert(record.id, known.remove(&record.id).unwrap_or_else(new));
        }
    }

    pub fn get(&self, feed: u64) -> Option<Arc<LocalFeed>> {
        self.feeds.read().get(&feed).cloned()
    }

    pub fn all(&self) -> Vec<Arc<LocalFeed>> {
        self.feeds.read().values().cloned().collect()
    }

    /// Returns the keys of the marks that would prevent the garbage collection of an item. If a marked tombstone were
    /// collected, its delete would never be delivered.
    pub(crate) fn keys_of(&self, item: &RowKey) -> Vec<RowKey> {
        let feeds = self.feeds.read();
        let covering = feeds.values().filter(|feed| feed.covers(item));
        covering.map(|feed| feed.key(&Place::of(item))).collect()
    }

    /// Whether all feeds that cover an item have acknowledged it, given that it has no mark.
    pub(crate) fn are_complete(&self, item: &RowKey) -> bool {
        self.feeds.read().values().all(|feed| !feed.covers(item) || feed.is_ready_at(item.position))
    }

    /// Whether a feed may still need to deliver an item, which must then not be garbage-collected.
    pub async fn retain(&self, item: &RowKey) -> Result<bool, StoreError> {
        let keys = self.keys_of(item);
        if keys.is_empty() {
            return Ok(false);
        }
        Ok(!self.are_complete(item) || self.store.read(keys).await?.iter().any(Option::is_some))
    }

    /// Records that the marks between two positions may be lost. This is durable with the store's next sync.
    pub(crate) fn invalidate(&self, first: Position, last: Position) -> Result<(), StoreError> {
        // Until a scan has marked these shards again, their unmarked rows would be false witnesses.
        let shards = self.shards();
        self.all().iter().try_for_each(|feed| feed.invalidate(shards.index_of(first)..=shards.index_of(last)))
    }

    /// Reports marks that the store has just written or removed.
    pub(super) fn applied(&self, writes: &mut [(Bytes, Option<Mark>)]) {
        // The sort is stable, and so keeps the order of each key's writes.
        writes.sort_by_key(|(key, _)| feed_of(key));
        for writes in writes.chunk_by(|(one, _), (other, _)| feed_of(one) == feed_of(other)) {
            if let Some(feed) = feed_of(&writes[0].0).and_then(|feed| self.get(feed)) {
                feed.applied(writes);
            }
        }
    }
}
