//! The storage engine: one store per node, shared by all stateful vnodes.
//!
//! Writes use group commit. [`Store::apply`] makes a batch visible immediately and returns its [`Lsn`], and
//! [`Store::progress`] reports the highest durable LSN. One fsync therefore serves all vnodes, and writers never block.
//! Reads do not block either: [`Store::peek`] answers from memory, or reports that the row must be fetched with
//! [`Store::read`].
//!
//! Rows are ordered by table, ring position and key, never by partition number, so a ring split moves none. The store
//! treats values as opaque bytes; [`row`] defines their format.

mod cache;
#[cfg(feature = "testing")]
pub mod conformance;
mod conversion;
mod deleted;
mod descending;
pub mod durable;
mod error;
mod files;
mod filter;
mod gaps;
mod hash_tree;
pub mod inspect;
mod key;
mod log;
mod log_store;
mod memory;
mod memtable;
mod merge;
mod meters;
mod mutant;
mod options;
mod patch;
mod pointer_cache;
mod readers;
mod reading;
mod redb_file;
mod redb_store;
pub mod row;
mod row_reader;
mod runs;
mod scan;
mod scrub;
mod sequence;
mod serving;
mod space;
mod stamp;
mod stored;
mod tables;
mod totals;
mod view;

pub use error::{OpenError, StoreError};
pub use gaps::Gap;
pub use hash_tree::{CellSums, SumChange, cell_of, range_of_cell};
pub use log::{LogConfig, Loss, Recovery};
pub use log_store::LogStore;
pub use memory::MemoryStore;
pub use meters::{FullMergeStats, RunStats, StoreMeters, StoreStats, ValueLogStats};
#[doc(hidden)]
pub use meters::{RunMetrics, ValueLogMetrics};
#[doc(hidden)]
#[expect(deprecated, reason = "the name is released")]
pub use mutant::Mutant;
#[expect(deprecated, reason = "the name is released")]
pub use options::Compression;
#[cfg(feature = "testing")]
pub use options::EarlierFormat;
pub use options::StoreOptions;
pub use redb_store::RedbStore;
pub use row_reader::RowReader;
pub use scan::{ScanSlice, ScannedRow, ValueFilter};
pub use sequence::{ChangedKeys, SequenceCursor, UntrackedError};
pub use tables::FORMAT_MAX;
pub use totals::{ByClass, Counts, Families, FamilyOf, Total, TotalChange, WriteTimeOf, weigh};

use bytes::Bytes;
use rondel_env::{BoxFuture, Disk, Pace, wake_in_order};
use rondel_proto::id::Position;
use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    pin::Pin,
    time::Duration,
};
use tokio::sync::watch;

/// A log sequence number. Batches are numbered in `apply` order, starting from 1 each time the store is opened. The
/// store's internal batches also consume numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

/// Identifies a table in a store, such as a service's items, hints or metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u32);

impl TableId {
    /// Returns whether the table's values are [`row::Row`]s. The low four bits of the id give the kind of table; 0
    /// means rows.
    #[must_use]
    pub const fn holds_rows(self) -> bool {
        self.0 & 0xF == 0
    }

    /// Returns whether the table's values are index entries, which end with a [`row::entry_checksum`].
    pub(crate) const fn holds_entries(self) -> bool {
        self.0 & 0xF == 3
    }
}

/// The full key of a row. Rows are sorted by it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey {
    /// The table.
    pub table: TableId,
    /// The ring position of the key.
    pub position: Position,
    /// The key within its service.
    pub key: Bytes,
}

impl fmt::Debug for RowKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:08x}/{}/{}", self.table.0, self.position, self.key.escape_ascii())
    }
}

/// A physical write of one row: its new bytes or its removal, never a logical operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The key of the row.
    pub at: RowKey,
    /// The new value, or `None` to remove the row.
    pub value: Option<Bytes>,
}

/// The result of an in-memory lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peek {
    /// The current row, or `None` if it is absent. The row was either written by this process or verified when it was
    /// read.
    Known(Option<Bytes>),
    /// The row must be read from disk.
    Unknown,
}

/// The result of a read that loads a row only up to a size.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a row is loaded or not, and callers must handle both")]
pub enum BoundedRow {
    /// The row, or `None` if it is absent. It may exceed the size if it was in memory, or is stored with its key.
    Loaded(Option<Bytes>),
    /// The row has about this many bytes, and has not been read.
    TooLarge(usize),
}

/// The bounds of a range scan, and the size limits for one slice of it.
#[derive(Debug, Clone)]
pub struct RangeQuery {
    /// The table.
    pub table: TableId,
    /// The first position.
    pub first: Position,
    /// The last position, inclusive.
    pub last: Position,
    /// Resume after this position and key, where the previous slice ended.
    pub after: Option<(Position, Bytes)>,
    /// The maximum number of rows to return.
    pub rows_max: usize,
    /// The slice ends once its keys and values total this many bytes.
    pub bytes_max: usize,
}

/// One page of a range scan, in key order. A row that exists throughout the scan is returned exactly once.
#[derive(Debug, Clone, Default)]
pub struct Slice {
    /// The rows.
    pub rows: Vec<(RowKey, Bytes)>,
    /// Whether the scan is complete. If not, the next slice resumes after the last row.
    pub end: bool,
}

/// A store's durable LSN and failure state.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// Every batch up to this one is durable.
    pub durable: Lsn,
    /// The error that permanently stopped the store, if any. Batches above `durable` may be lost.
    pub failed: Option<StoreError>,
}

/// Admission control for client writes. More restrictive variants compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admission {
    /// The store accepts all writes.
    Open,
    /// The backlog is growing: new client writes should be delayed briefly.
    Slow,
    /// The backlog has reached its limit: new client writes are refused.
    Full,
    /// Free disk space is below the reserve: new client writes are refused, but deletes still work.
    DiskFull,
}

/// The on-disk storage backend. It is fixed when the data directory is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Backend {
    /// A write-ahead log and memtables in front of redb data files. A write is durable after one fsync of the log.
    #[default]
    Log,
    /// A single redb file. A write is durable after one redb transaction. This is the reference backend for
    /// comparisons.
    Redb,
}

impl Backend {
    /// Returns the name of the backend's file or subdirectory in a data directory.
    #[must_use]
    pub const fn name_in_directory(self) -> &'static str {
        match self {
            Self::Log => "store",
            Self::Redb => "store.redb",
        }
    }

    /// Detects the backend of a data directory, or returns `None` if it has no store. Blocks.
    #[must_use]
    pub fn found_in(disk: &dyn Disk, data_dir: &Path) -> Option<Self> {
        if disk.open(&data_dir.join(Self::Redb.name_in_directory()), false).is_ok() {
            return Some(Self::Redb);
        }
        let files = disk.list(&data_dir.join(Self::Log.name_in_directory()));
        files.is_ok_and(|files| !files.is_empty()).then_some(Self::Log)
    }
}

/// Configuration of an on-disk store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The storage backend.
    pub backend: Backend,
    /// Size of the row cache, in bytes, and by default of the value pointer cache ([`StoreOptions`]). Default 64 MiB.
    pub cache_bytes: u64,
    /// Size of the data files' page cache, in bytes. Sorted runs use it and `filter_bytes` as one cache for their indexes
    /// and filters. Default 64 MiB.
    pub page_cache_bytes: usize,
    /// Total size of the Bloom filters, in bytes. They let the first write of a key skip the disk read. Ten bits per
    /// row give about 1% false positives. Only with [`Backend::Log`]; 0 disables them. Default 16 MiB.
    pub filter_bytes: usize,
    /// Limit on unflushed memtable bytes. Client writes are throttled at 80% of it and refused at the limit. A higher
    /// limit lets a flush write more rows per page. Default 160 MiB.
    pub backlog_bytes_max: u64,
    /// Limit on the bytes of rows held by in-memory services. Above it, client writes to them are refused. Default 1
    /// GiB.
    pub memory_bytes_max: u64,
    /// Maximum delay before a lazily applied batch is synced, and so the window of such batches that a crash can lose.
    /// Only with [`Backend::Log`]; capped at 500 ms. Default 200 ms.
    pub lazy_sync_within: Duration,
    /// Bytes of disk space that client writes may not use, reserved for work that frees space. Default 256 MiB.
    pub disk_reserve_bytes: u64,
    /// Interval between checks of free disk space, and for deleted files. Default 5 s.
    pub disk_check_every: Duration,
    /// Rate limit of the scrubber, in bytes per second; 0 disables it. Only with [`Backend::Log`]. It grows in
    /// proportion to a store of more than 2 TiB. Default 4 MiB.
    pub scrub_bytes_per_s: u64,
    /// Pause between scrubber passes. The first pass starts soon after the store opens. Default 1 h.
    pub scrub_pause: Duration,
    /// Rate limit for rebuilding lost rows from other owners, in bytes per second. It grows in proportion to a store of
    /// more than 2 TiB. Default 16 MiB.
    pub refill_bytes_per_s: u64,
    /// Maximum number of concurrent disk reads. Default 64.
    pub readers_max: usize,
    /// Configuration of the write-ahead log.
    pub log: LogConfig,
    /// The key prefixes for which the store counts items and bytes.
    pub families: Families,
    /// Histograms that record each group commit.
    pub meters: StoreMeters,
    /// The rate limit that the scrubber and compaction share with other background work. Unlimited by default; a node
    /// passes in its own.
    pub background: Pace,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            backend: Backend::default(),
            cache_bytes: 64 << 20,
            page_cache_bytes: 64 << 20,
            filter_bytes: 16 << 20,
            backlog_bytes_max: 160 << 20,
            memory_bytes_max: 1 << 30,
            lazy_sync_within: Duration::from_millis(200),
            disk_reserve_bytes: 256 << 20,
            disk_check_every: Duration::from_secs(5),
            scrub_bytes_per_s: 4 << 20,
            scrub_pause: Duration::from_secs(3600),
            refill_bytes_per_s: 16 << 20,
            readers_max: 64,
            log: LogConfig::default(),
            families: Families::default(),
            meters: StoreMeters::default(),
            background: Pace::default(),
        }
    }
}

/// Advice appended to errors about the permanent loss of a whole store or of its node identity.
#[doc(hidden)]
pub const IF_LOST: &str = "; if they are lost, start the node under its old name with an empty directory \
 and a new join token: it is rebuilt from the other replicas";

/// The row that tells a node at its next start that an operator has accepted a loss of rows. No service has this table.
#[doc(hidden)]
pub const ACCEPTED_LOSS: RowKey = RowKey { table: TableId(8), position: Position(0), key: Bytes::new() };

/// Returns the rate of scrubbing or rebuilding for a store of `data_bytes`. Beyond 2 TiB the configured rate grows with
/// the store, so that the time that corruption stays unrepaired does not.
#[doc(hidden)]
#[must_use]
pub fn scaled_rate(bytes_per_s: u64, data_bytes: u64) -> u64 {
    let scaled = u128::from(bytes_per_s) * u128::from(data_bytes) / (2 << 40);
    u64::try_from(scaled).unwrap_or(u64::MAX).max(bytes_per_s)
}

/// Waits until the batch `lsn` is durable.
#[doc(hidden)]
pub async fn until_durable(store: &dyn Store, lsn: Lsn) -> Result<(), StoreError> {
    let mut progress = store.progress();
    loop {
        let (durable, failed) = {
            let progress = progress.borrow_and_update();
            (progress.durable, progress.failed.clone())
        };
        if durable >= lsn {
            return Ok(());
        }
        if let Some(error) = failed {
            return Err(error);
        }
        wake_in_order(progress.changed()).await.map_err(|_| StoreError::Closed)?;
    }
}

/// A node's storage engine.
///
/// Every implementation **must** (the conformance suite checks each rule):
/// * number batches in `apply` order, and make them durable atomically and in that order;
/// * recover from a crash to exactly the batches up to some LSN, no lower than the last `durable` it reported;
/// * make a batch visible to `peek`, `read` and `range` as soon as `apply` returns;
/// * after a write I/O error, report `failed` once, make nothing more durable, and return `Stopped`.
pub trait Store: Send + Sync + 'static {
    /// Applies a batch and returns its LSN. The batch is visible immediately and becomes durable later.
    ///
    /// An empty batch returns the previous LSN. If a batch writes a row more than once, the last write wins. Values are
    /// not copied, so a slice of a large buffer keeps the whole buffer alive.
    ///
    /// # Errors
    /// [`StoreError`] if the store has stopped or is closed. Nothing was applied.
    fn apply(&self, batch: Vec<Write>) -> Result<Lsn, StoreError>;

    /// Like [`Store::apply`], but does not request an fsync. The batch becomes durable in order, after a short delay or
    /// with the next [`Store::apply`] (even an empty one), whichever comes first.
    ///
    /// # Errors
    /// As [`Store::apply`].
    fn apply_lazily(&self, batch: Vec<Write>) -> Result<Lsn, StoreError> {
        self.apply(batch)
    }

    /// Applies a batch together with its changes to the hash tree leaves ([`Store::sums`]). The caller supplies them,
    /// because only the writer knows each row's previous value.
    ///
    /// # Errors
    /// As [`Store::apply`].
    fn apply_summed(&self, batch: Vec<Write>, sums: &[SumChange], lazily: bool) -> Result<Lsn, StoreError> {
        let _ = sums;
        if lazily { self.apply_lazily(batch) } else { self.apply(batch) }
    }

    /// Applies a batch together with its changes to the hash tree leaves and the key prefix totals.
    ///
    /// # Errors
    /// As [`Store::apply`].
    fn apply_counted(&self, batch: Vec<Write>, counts: Counts<'_>, lazily: bool) -> Result<Lsn, StoreError> {
        self.apply_summed(batch, counts.sums, lazily)
    }

    /// Returns, for each of `beginnings`, the combined totals of the key prefixes in `table` that start with it.
    /// Returns `None` if the totals are not yet known or the store keeps none.
    fn totals(
        &self,
        table: TableId,
        beginnings: Vec<Bytes>,
    ) -> BoxFuture<Result<Option<Vec<ByClass>>, StoreError>> {
        drop((table, beginnings));
        Box::pin(async { Ok(None) })
    }

    /// Returns the hash tree leaves of `table` in `range`, which anti-entropy compares. Only items with an `n_val`
    /// greater than `above` count. Returns `None` if the hashes are not yet known or the store keeps none.
    fn sums(&self, table: TableId, range: (Position, Position), above: u8) -> Option<CellSums> {
        let _ = (table, range, above);
        None
    }

    /// Returns the combined hash of the leaves in `range`, and the number of items omitted because they have no digest.
    fn sum(&self, table: TableId, range: (Position, Position), above: u8) -> Option<(u64, u64)> {
        let CellSums { sums, undigested } = self.sums(table, range, above)?;
        let all = |of: Vec<u64>| of.into_iter().fold(0, u64::wrapping_add);
        Some((all(sums), all(undigested)))
    }

    /// Returns the replication factors of the items in `table`, in ascending order, or `None` while the hashes are
    /// unknown. A store that keeps no hashes returns none.
    fn n_vals(&self, table: TableId) -> Option<Vec<u8>> {
        let _ = table;
        Some(Vec::new())
    }

    /// Requests that the leaf hashes soon be derived from the rows, in case a writer reported incorrect changes.
    fn settle_sums(&self) {}

    /// Subscribes to the store's durable LSN and failure state.
    fn progress(&self) -> watch::Receiver<Progress>;

    /// Looks up a row in memory. Never blocks.
    fn peek(&self, at: &RowKey) -> Peek;

    /// Reads a small row from the operating system's page cache. Never waits for the disk. `None` says nothing about the
    /// row.
    fn read_now(&self, at: &RowKey) -> Option<Bytes> {
        let _ = at;
        None
    }

    /// Looks up a row in memory and in the operating system's page cache. Never waits for the disk. Returns `None` if the
    /// row must go through the reader pool.
    fn look(&self, at: &RowKey) -> Option<Option<Bytes>> {
        let _ = at;
        None
    }

    /// Reads rows on a bounded reader pool, and returns them in request order.
    ///
    /// The result may miss batches applied during the read, so call `peek` again before using it.
    fn read(&self, rows: Vec<RowKey>) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>>;

    /// Like [`Store::read`], but stops after the row that brings the result to `bytes_max`. [`RowReader`] reads a whole
    /// list this way.
    fn read_within(
        &self,
        rows: Vec<RowKey>,
        bytes_max: usize,
    ) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        let read = self.read(rows);
        Box::pin(async move { row_reader::take_within(read.await?.into_iter().map(Ok), bytes_max) })
    }

    /// Like [`Store::look`], but reports only the size of a row that has more than `bytes_max`.
    fn look_bounded(&self, at: &RowKey, bytes_max: usize) -> Option<BoundedRow> {
        let _ = bytes_max;
        self.look(at).map(BoundedRow::Loaded)
    }

    /// Like [`Store::read`], but reports only the size of each row that has more than `bytes_max`.
    fn read_bounded(
        &self,
        rows: Vec<RowKey>,
        bytes_max: usize,
    ) -> BoxFuture<Result<Vec<BoundedRow>, StoreError>> {
        let _ = bytes_max;
        let read = self.read(rows);
        Box::pin(async move { Ok(read.await?.into_iter().map(BoundedRow::Loaded).collect()) })
    }

    /// Returns one slice of a range scan, as of some instant during the call.
    fn range(&self, query: RangeQuery) -> BoxFuture<Result<Slice, StoreError>>;

    /// Like [`Store::range`], but may skip the values that `needs_value` rejects. Skipped values still count towards
    /// `bytes_max`, so a caller can read those of one slice in bounded memory.
    fn scan(&self, query: RangeQuery, needs_value: ValueFilter) -> BoxFuture<Result<ScanSlice, StoreError>> {
        drop(needs_value);
        let slice = self.range(query);
        Box::pin(async move { slice.await.map(ScanSlice::from) })
    }

    /// Like [`Store::range`], but may omit the index entries that expire before `since_ms`, without reading them.
    fn range_since(&self, query: RangeQuery, since_ms: u64) -> BoxFuture<Result<Slice, StoreError>> {
        let _ = since_ms;
        self.range(query)
    }

    /// Returns a durable cursor that precedes every batch applied after this returns, and follows those applied before the
    /// call. Returns `None` if the store has no sequence.
    fn take_cursor(&self) -> BoxFuture<Result<Option<SequenceCursor>, StoreError>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns about `rows_max` keys of the items that were stored after a cursor, without reading other items. It omits
    /// those that were removed again, except by [collection](Store::note_collected), and may list unchanged ones.
    fn changed_keys(
        &self,
        query: RangeQuery,
        since: SequenceCursor,
    ) -> BoxFuture<Result<Result<ChangedKeys, UntrackedError>, StoreError>> {
        drop((query, since));
        Box::pin(async { Ok(Err(UntrackedError::Unsupported)) })
    }

    /// Announces that the next removal of this row collects a tombstone. [`Store::changed_keys`] then either lists the key
    /// or refuses the cursors that precede the tombstone.
    fn note_collected(&self, at: &RowKey) {
        let _ = at;
    }

    /// Like [`Store::range`] for index entries. It may end at the key `before` of the last position, and omit the entries
    /// that have expired by `now_ms`. Removed and expired entries then cost only the first scan that meets them.
    fn live_entries(
        &self,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        let _ = (before, now_ms);
        self.range(query)
    }

    /// Like [`Store::live_entries`] at one position, in descending order from the key `before`, which is exclusive. To
    /// continue, pass the last key as `before`. The default scans the whole range for each slice.
    fn last_entries(
        &self,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> Pin<Box<dyn Future<Output = Result<Slice, StoreError>> + Send + '_>> {
        let _ = now_ms;
        Box::pin(descending::by_forward_scan(self, query, before))
    }

    /// Completes once the running disk reads make progress. It stays pending while the disk hangs.
    fn read_progress(&self) -> BoxFuture<()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns whether the store admits new client writes.
    fn admission(&self) -> Admission;

    /// Returns the delay for a client write under [`Admission::Slow`]. It grows as flushes or merges fall behind.
    fn write_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether the store accepts rows with tails, and writes only the tail while a row's base is unchanged.
    fn writes_patches(&self) -> bool {
        false
    }

    /// Returns whether a full disk still has enough reserve for writes that free space.
    fn has_last_room(&self) -> bool {
        false
    }

    /// Returns whether the position is in a lost range, where an absent row may still exist. Check both before and
    /// after a lookup: the store may lose or rebuild rows in between.
    fn lacks(&self, at: Position) -> bool {
        let _ = at;
        false
    }

    /// Returns whether the store has any lost range.
    fn has_gaps(&self) -> bool {
        false
    }

    /// Returns the lost ranges, each of which can be rebuilt independently.
    fn gaps(&self) -> Vec<Gap> {
        Vec::new()
    }

    /// Returns the key ranges of `table`, from position `first` through `last`, in which rows may be lost. They lie
    /// within the [`Store::gaps`], and are narrower if only a part of a file was corrupt.
    fn lost_keys(&self, table: TableId, first: Position, last: Position) -> Vec<Range<RowKey>> {
        let gaps: Vec<_> = self.gaps().iter().map(|gap| RowKey::span(table, gap.first, gap.last)).collect();
        RowKey::intersection(&gaps, &[RowKey::span(table, first, last)])
    }

    /// Durably marks these lost ranges as rebuilt. Their rows must already be durable. A range that was lost again
    /// after it was listed stays lost.
    fn fill(&self, gaps: Vec<Gap>) -> BoxFuture<Result<(), StoreError>> {
        drop(gaps);
        Box::pin(async { Ok(()) })
    }

    /// Marks the whole ring as a lost range. This is visible immediately, and durable when the future resolves.
    fn lose_all(&self) -> BoxFuture<Result<(), StoreError>> {
        let cannot = "it may lack rows that it had acknowledged, and this backend cannot rebuild lost ranges";
        Box::pin(async { Err(StoreError::Damaged(cannot.to_owned())) })
    }

    /// Returns the number of batches made durable by all earlier incarnations, or `None` if the store does not count
    /// them.
    fn batches_before(&self) -> Option<u64> {
        None
    }

    /// Returns the corrupt rows found since the last call. The keys are as read from disk.
    fn found_damaged(&self) -> Vec<RowKey> {
        Vec::new()
    }

    /// Reports a corrupt row that the caller found. Returns whether [`Store::found_damaged`] will include it.
    fn note_damaged(&self, at: RowKey) -> bool {
        drop(at);
        false
    }

    /// Reports that one corrupt row has been repaired.
    fn note_repaired(&self) {}

    /// Returns the number of data files, a power of two. The leading bits of a position select the file, and each file
    /// can be lost independently.
    fn files(&self) -> usize {
        1
    }

    /// Returns the paths of corrupt data files that the store has renamed and replaced.
    fn set_aside(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns statistics for metrics.
    fn stats(&self) -> StoreStats;

    /// Estimates the size of the rows with their values. A replaced value counts until the next flush.
    fn data_bytes(&self) -> u64 {
        self.stats().file_bytes
    }

    /// Returns statistics of the value log. They are all 0 for a store without one.
    fn value_log_stats(&self) -> ValueLogStats {
        ValueLogStats::default()
    }

    /// Returns statistics of the sorted runs. They are all 0 for a store without a log.
    fn run_stats(&self) -> RunStats {
        RunStats::default()
    }

    /// Starts to remove from the disk all values that were deleted or overwritten before the call.
    fn start_full_merge(&self) {}

    /// Returns the progress of full merges, or `None` if the store has none.
    fn full_merge_stats(&self) -> Option<FullMergeStats> {
        None
    }

    /// Makes all applied batches durable and closes the files. Later calls return [`StoreError::Closed`].
    fn close(&self) -> BoxFuture<Result<(), StoreError>>;
}
