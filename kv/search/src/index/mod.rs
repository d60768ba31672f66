//! One node's copy of an index: its segments, and the indexer that keeps them equal to the node's rows.
//!
//! Lanes report changed keys to a [`LocalIndex`]. The indexer reads those rows and adds a segment. Nothing is logged:
//! after a restart, hash tree leaves show where the index differs from the rows (see [`verify`]).

mod files;
mod indexer;
mod loading;
mod merging;
mod segments;
mod state;
mod verify;

pub(crate) use files::{has_previous_format, remove_files_except};
pub(crate) use indexer::maintain;
pub(crate) use state::LocalIndex;

use crate::{
    IndexStatus,
    generations::Generations,
    metrics::Metrics,
    spec::{IndexSpec, IndexSpecs, Origin, PartSpec},
};
use bytes::Bytes;
use parking_lot::RwLock;
use rondel_buckets::Bucket;
use rondel_core::{env::Env, local::Follower as _, store::StoreError};
use rondel_fulltext::SegmentError;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

/// The number of hash tree leaves, or cells.
const CELLS: usize = 1 << 16;

/// Returns the cell of a ring position.
fn cell_of(position: u64) -> u16 {
    (position >> 48) as u16
}

/// The memory that one index may use.
#[derive(Clone, Copy)]
pub(crate) struct MemoryLimits {
    /// The documents of a new segment.
    batch_bytes: usize,
    /// Indexing pauses while the segments in memory are larger, which happens if the disk is slow or full. It exceeds the size at
    /// which they are written.
    unwritten_bytes: u64,
    /// A merge holds its output in memory, so this bounds its inputs.
    merge_bytes: u64,
}

impl MemoryLimits {
    /// Returns the limits for a node of this much memory.
    pub(crate) fn of(memory_bytes: u64) -> Self {
        Self {
            batch_bytes: usize::try_from(memory_bytes / 64).unwrap_or(usize::MAX).clamp(4 << 20, 48 << 20),
            unwritten_bytes: (memory_bytes / 32).clamp(16 << 20, 32 << 20),
            merge_bytes: (memory_bytes / 16).clamp(32 << 20, 128 << 20),
        }
    }
}

/// What the indexers of a node share.
pub(crate) struct Context {
    pub(crate) env: Env,
    pub(crate) directory: PathBuf,
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) limits: MemoryLimits,
    pub(crate) registry: Arc<Registry>,
    pub(crate) metrics: Metrics,
}

/// Why an indexer can't do its work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("the rows can't be read: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Segment(#[from] SegmentError),
    #[error("the index can't be written: {0}")]
    Disk(#[from] io::Error),
    #[error("a segment is corrupt or can't be read")]
    Corrupt,
    #[error("the index was changed or deleted")]
    Stopped,
}

/// The node's copies of all generations of all indexes.
#[derive(Default)]
pub(crate) struct Registry {
    by_stem: RwLock<BTreeMap<String, Arc<LocalIndex>>>,
    /// Spares writers the lock on a node without indexes.
    has_parts: AtomicBool,
}

impl Registry {
    pub(crate) fn get(&self, index: &str, origin: Origin, version: u64) -> Option<Arc<LocalIndex>> {
        let is_wanted =
            |part: &PartSpec| part.version == version && part.origin == origin && part.index == index;
        self.by_stem.read().values().find(|local| is_wanted(&local.part)).cloned()
    }

    fn of(&self, part: &PartSpec) -> Option<Arc<LocalIndex>> {
        self.get(&part.index, part.origin, part.version)
    }

    pub(crate) fn is_open(&self, part: &PartSpec) -> bool {
        self.of(part).is_some_and(|local| local.lock().is_open)
    }

    pub(crate) fn is_built(&self, spec: &IndexSpec) -> bool {
        spec.parts.iter().all(|part| self.of(part).is_some_and(|local| local.lock().is_built))
    }

    /// Returns a part that covers a bucket and can't keep up with its writes.
    pub(crate) fn overloaded(&self, bucket: &Bucket) -> Option<Arc<LocalIndex>> {
        if !self.has_parts.load(Relaxed) {
            return None;
        }

        let prefix = bucket.prefix();
        self.by_stem.read().values().find(|local| local.follows(&prefix) && local.is_overloaded()).cloned()
    }

    /// Returns the largest generation whose segments a new part can begin with.
    fn donor(&self, part: &PartSpec) -> Option<Arc<LocalIndex>> {
        let is_usable = |local: &&Arc<LocalIndex>| {
            (&local.part.index, local.part.origin, local.part.content)
                == (&part.index, part.origin, part.content)
                && local.lock().is_open
                && !local.is_corrupt.load(Relaxed)
        };
        self.by_stem.read().values().filter(is_usable).max_by_key(|local| local.lock().documents).cloned()
    }

    fn insert(&self, index: Arc<LocalIndex>) {
        let mut by_stem = self.by_stem.write();
        let earlier = by_stem
            .values()
            .filter(|it| it.part.index == index.part.index && it.part.origin == index.part.origin);
        index.lock().corrupt_segments = earlier.map(|it| it.lock().corrupt_segments).max().unwrap_or(0);

        by_stem.insert(index.part.file_stem(), index);
        self.has_parts.store(true, Relaxed);
    }

    /// Forgets the parts whose files don't have one of these stems.
    pub(crate) fn retain(&self, stems: &BTreeSet<String>) {
        let mut by_stem = self.by_stem.write();
        by_stem.retain(|stem, _| stems.contains(stem));
        self.has_parts.store(!by_stem.is_empty(), Relaxed);
    }

    /// Returns the state of each index's target generation.
    pub(crate) fn status(&self, specs: &IndexSpecs, now: Instant) -> Vec<IndexStatus> {
        let statuses = specs.iter().map(|(name, spec)| {
            let error = spec.as_ref().err().map(ToString::to_string);
            let mut status = IndexStatus { name: name.clone(), error, ..IndexStatus::default() };
            for part in spec.iter().flat_map(|spec| &spec.target.parts) {
                match self.of(part) {
                    Some(index) => index.add_to(&mut status, now),
                    None => status.unverified_cells = 1 << 16,
                }
            }
            if spec.as_ref().is_ok_and(Generations::is_switching) {
                // Clients wait for 0 before they rely on a change.
                status.unverified_cells = status.unverified_cells.max(1);
            }
            status
        });
        statuses.collect()
    }

    /// Returns the key and digest of each row of an index, sorted. Keys that can't be read are left out.
    pub(crate) fn rows(&self, spec: &IndexSpec) -> Vec<(Bytes, u64)> {
        let parts = spec.parts.iter().filter_map(|part| self.of(part));
        let mut rows = Vec::new();
        for live in parts.flat_map(|part| part.lock().segments.to_vec()) {
            let row = |doc| Some((live.segment.key(doc).ok()?, live.segment.digest(doc)));
            rows.extend(segments::live_rows(&live).filter_map(row));
        }
        rows.sort();
        rows
    }
}
