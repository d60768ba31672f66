//! Secondary index status: which shards of the ring are completely indexed, and which may have orphaned entries and
//! need verification (a doubt, in identifiers).

use crate::{
    store::Store,
    vnode::{ErasedService, Storage, entries::Shards},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::Position;
use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;

/// Bounds the cache of a service's confirmed fields, whose names may come from data.
const PEER_FIELDS_MAX: usize = 4096;

/// The boot count and nonce of a peer's process.
type PeerRun = (u64, u64);

pub struct IndexProgress {
    /// The state of each service. All schema versions of a service share one.
    services: Vec<Arc<OfService>>,
    /// Wakes the reindexing task when a shard needs verification.
    pub(crate) doubts: Notify,
}

struct OfService {
    shards: Shards,
    whole: Vec<AtomicBool>,
    doubts: Vec<Doubts>,
    /// The fields that the processes of peers are known to index.
    peer_fields: Mutex<BTreeSet<(PeerRun, Bytes)>>,
}

/// Sequence numbers of the verification requests for one shard.
#[derive(Default)]
struct Doubts {
    /// The latest request.
    all: AtomicU64,
    /// The latest request whose verification has finished.
    settled: AtomicU64,
}

impl IndexProgress {
    pub(super) fn new(services: &[ErasedService], durable: &dyn Store, memory: &dyn Store) -> Self {
        let of_service = |service: &ErasedService| {
            Arc::new({
                let shards = Shards::of(match service.storage {
                    Storage::Durable => durable,
                    Storage::Memory => memory,
                });
                let whole = (0..shards.count()).map(|_| AtomicBool::new(false)).collect();
                OfService {
                    shards,
                    whole,
                    doubts: (0..shards.count()).map(|_| Doubts::default()).collect(),
                    peer_fields: Mutex::default(),
                }
            })
        };
        let mut known: Vec<Arc<OfService>> = Vec::with_capacity(services.len());
        for (index, service) in services.iter().enumerate() {
            known.push(if service.home < index { known[service.home].clone() } else { of_service(service) });
        }
        Self { services: known, doubts: Notify::new() }
    }

    pub fn shards(&self, service: usize) -> Shards {
        self.services[service].shards
    }

    pub fn has(&self, service: usize, shard: usize) -> bool {
        self.services[service].whole.get(shard).is_some_and(|whole| whole.load(Ordering::Acquire))
    }

    pub(crate) fn note(&self, service: usize, shard: usize) {
        self.services[service].whole[shard].store(true, Ordering::Release);
    }

    pub(crate) fn peer_has_field(&self, service: usize, run: PeerRun, field: &Bytes) -> bool {
        let fields = self.services[service].peer_fields.lock();
        fields.contains(&(run, field.clone()))
    }

    pub(crate) fn note_peer_field(&self, service: usize, run: PeerRun, field: &[u8]) {
        let mut fields = self.services[service].peer_fields.lock();
        if fields.len() >= PEER_FIELDS_MAX {
            fields.clear();
        }
        fields.insert((run, Bytes::copy_from_slice(field)));
    }

    /// Returns the shards of a service that overlap a range of positions.
    pub fn shards_of(&self, service: usize, first: Position, last: Position) -> RangeInclusive<usize> {
        let shards = self.services[service].shards;
        shards.index_of(first)..=shards.index_of(last)
    }

    /// Marks a shard as possibly having orphaned entries, and requests verification.
    pub(crate) fn doubt(&self, service: usize, shard: usize) {
        self.services[service].doubts[shard].all.fetch_add(1, Ordering::AcqRel);
        self.doubts.notify_one();
    }

    /// Whether a shard may have orphaned entries, so that queries must check the items.
    pub(crate) fn is_in_doubt(&self, service: usize, shard: usize) -> bool {
        self.pending_doubt(service, shard).is_some()
    }

    /// Returns the shard's latest verification request until it is settled, so that an interrupted verification repeats.
    pub(crate) fn pending_doubt(&self, service: usize, shard: usize) -> Option<u64> {
        self.services[service].doubts[shard].pending()
    }

    /// Records that the verification for request `doubt` has finished.
    pub(crate) fn settle_doubt(&self, service: usize, shard: usize, doubt: u64) {
        self.services[service].doubts[shard].settled.fetch_max(doubt, Ordering::AcqRel);
    }
}

impl Doubts {
    fn pending(&self) -> Option<u64> {
        let last = self.all.load(Ordering::Acquire);
        (self.settled.load(Ordering::Acquire) < last).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::{Doubts, Ordering};

    #[test]
    fn entries_are_doubtful_until_they_have_been_compared_since_the_last_reason() {
        let doubts = Doubts::default();
        assert_eq!(doubts.pending(), None);
        doubts.all.fetch_add(1, Ordering::AcqRel);
        let first = doubts.pending().expect("a reason");
        doubts.all.fetch_add(1, Ordering::AcqRel);
        doubts.settled.fetch_max(first, Ordering::AcqRel);
        let second = doubts.pending().expect("there was another reason meanwhile");
        doubts.settled.fetch_max(second, Ordering::AcqRel);
        assert_eq!(doubts.pending(), None);
    }
}
