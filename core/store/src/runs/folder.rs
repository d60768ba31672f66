//! What all run files of a store share: their directory, their numbering and one cache.

use super::{block::Block, index::BlockIndex};
use crate::{StoreConfig, redb_file::Writing};
use parking_lot::Mutex;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use rondel_env::Disk;
use rustc_hash::FxBuildHasher;
use std::{
    hash::BuildHasher as _,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

const EXTENSION: &str = "run";
const TYPICAL_ENTRY_BYTES: usize = 4096;
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The cache's shards follow its size instead of the CPU count, so that a simulation evicts alike on all machines.
const SHARD_BYTES: usize = 8 << 20;
const SHARDS_MAX: usize = 256;
const RECENT_BLOCKS: usize = 256;
const RECENT_BLOCK_BYTES_MAX: usize = 32 << 10;
/// Run files grow once a data file has this many, to save file descriptors.
const FILES_PER_DATA_FILE: u64 = 256;
/// The factor by which they grow at most. A merge needs free space for a few of them.
const GROWTH_MAX: u64 = 16;

/// Run files may take `1 / OPEN_SHARE` of the limit on open files.
const OPEN_SHARE: u64 = 10;

/// The directory of a store's run files.
pub(crate) struct RunFolder {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(crate) writing: Writing,
    /// Keyed by file id and offset.
    pub(super) cache: Cache<(u64, u64), CachedFrame, FrameWeight, FxBuildHasher>,
    /// A small direct-mapped cache of the blocks of items, so that lookups in storage order read each block once.
    recent_blocks: Box<[Mutex<Option<RecentBlock>>]>,
    pub(super) next_id: AtomicU64,
    /// How many more run files may stay open.
    pub(super) spare_descriptors: AtomicU64,
    /// Retired files whose last reader has finished.
    pub(super) unread: Mutex<Vec<PathBuf>>,
    /// Block indexes that lookups have read from disk.
    pub(crate) index_reads: AtomicU64,
    file_bytes_min: u64,
}

/// A block, with the id of its file and its offset.
type RecentBlock = ((u64, u64), Arc<Block>);

/// A decoded part of a run file. Blocks of items are left to the row cache and the operating system.
#[derive(Clone)]
pub(super) enum CachedFrame {
    Index(Arc<BlockIndex>),
    Block(Arc<Block>),
}

#[derive(Clone)]
pub(super) struct FrameWeight;

impl Weighter<(u64, u64), CachedFrame> for FrameWeight {
    fn weight(&self, _: &(u64, u64), frame: &CachedFrame) -> u64 {
        let bytes = match frame {
            CachedFrame::Index(index) => index.memory_bytes(),
            CachedFrame::Block(block) => block.memory_bytes(),
        };
        (bytes + ENTRY_OVERHEAD_BYTES) as u64
    }
}

impl RunFolder {
    /// `last_id` is the highest id of any file in the directory.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        directory: &Path,
        config: &StoreConfig,
        last_id: u64,
    ) -> Arc<Self> {
        let cache_bytes = config.page_cache_bytes.saturating_add(config.filter_bytes);
        let options = OptionsBuilder::new()
            .shards((cache_bytes / SHARD_BYTES).clamp(1, SHARDS_MAX))
            .weight_capacity(cache_bytes as u64)
            .estimated_items_capacity((cache_bytes / TYPICAL_ENTRY_BYTES).max(1))
            .build()
            .expect("every required option is set");

        Arc::new(Self {
            spare_descriptors: AtomicU64::new(disk.open_files_max() / OPEN_SHARE),
            disk,
            directory: directory.to_owned(),
            writing: Writing::default(),
            cache: Cache::with_options(options, FrameWeight, FxBuildHasher, DefaultLifecycle::default()),
            recent_blocks: (0..RECENT_BLOCKS).map(|_| Mutex::default()).collect(),
            next_id: AtomicU64::new(last_id + 1),
            unread: Mutex::default(),
            index_reads: AtomicU64::new(0),
            file_bytes_min: (config.log.segment_bytes / 2).max(1),
        })
    }

    /// Returns the size at which a run file is complete, in a data file whose runs take `total_bytes`.
    pub(crate) fn file_bytes_max(&self, total_bytes: u64) -> u64 {
        (total_bytes / FILES_PER_DATA_FILE).clamp(self.file_bytes_min, self.file_bytes_min * GROWTH_MAX)
    }

    /// Returns the block at a file's id and offset if it was read recently, and otherwise the result of `load`.
    pub(super) fn recent_block<E>(
        &self,
        address: (u64, u64),
        load: impl FnOnce() -> Result<Block, E>,
    ) -> Result<Arc<Block>, E> {
        let slot = &self.recent_blocks[(FxBuildHasher.hash_one(address) >> 32) as usize % RECENT_BLOCKS];
        if let Some((known, block)) = &*slot.lock()
            && *known == address
        {
            return Ok(Arc::clone(block));
        }

        let block = Arc::new(load()?);
        if block.memory_bytes() <= RECENT_BLOCK_BYTES_MAX {
            *slot.lock() = Some((address, Arc::clone(&block)));
        }
        Ok(block)
    }

    pub(crate) fn cache_capacity(&self) -> u64 {
        self.cache.capacity()
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.weight()
    }

    /// Deletes the retired files whose last reader has finished. Blocks.
    pub(crate) fn remove_unread(&self) {
        let paths = std::mem::take(&mut *self.unread.lock());
        paths.iter().for_each(|path| self.remove(path));
    }

    /// Deletes a file that no list names. Blocks.
    pub(crate) fn remove(&self, path: &Path) {
        if let Err(error) = self.disk.remove(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %path.display(), %error, "cannot delete a run file; the next start tries again");
        }
    }
}

/// The run files of one data file. Those of `rows-003.redb` have names like `rows-003-000042.run`.
#[derive(Clone)]
pub(crate) struct RunShelf {
    pub(crate) folder: Arc<RunFolder>,
    prefix: Arc<str>,
}

impl RunShelf {
    pub(crate) fn of(folder: &Arc<RunFolder>, data_file: &Path) -> Self {
        let prefix = format!("{}-", data_file.file_prefix().unwrap_or_default().display());
        Self { folder: Arc::clone(folder), prefix: prefix.into() }
    }

    pub(super) fn path(&self, id: u64) -> PathBuf {
        self.folder.directory.join(format!("{}{id:06}.{EXTENSION}", self.prefix))
    }

    pub(super) fn new_id(&self) -> u64 {
        self.folder.next_id.fetch_add(1, Relaxed)
    }

    /// Returns the run files in the directory, whether or not a list names them. Blocks.
    pub(crate) fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = self.folder.disk.list(&self.folder.directory)?;
        paths.retain(|path| id_of(path).is_some_and(|id| self.path(id) == *path));
        Ok(paths)
    }
}

/// Parses the id from the name of a run file, also of one that was set aside.
pub(crate) fn id_of(path: &Path) -> Option<u64> {
    let mut parts = path.file_name()?.to_str()?.split('.');
    let (_, id) = parts.next()?.rsplit_once('-')?;
    id.parse().ok().filter(|_| parts.next() == Some(EXTENSION))
}
