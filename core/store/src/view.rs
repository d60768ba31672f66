//! The read view of both on-disk backends: memtables over the row cache over the data files.
//!
//! Writes go to the active memtable, which is frozen when full. The redb backend commits a frozen memtable directly.
//! The log backend first folds it, once it is durable: keys and value pointers move to the folded memtable, and large
//! values only to the cache.
//!
//! One lock guards the memtables and the snapshot of the data files. A memtable is retired atomically with the
//! installation of a snapshot that has its rows, so a reader sees every applied batch in full. The cache holds only a
//! row's newest folded or retired version: [`View::fill`] refuses a row that changed during its read.
//!
//! A segment may be reused between reading a value pointer and resolving it. The pointer is then obsolete, and the
//! lookup is retried.

mod aggregates;
mod changes;
mod dead_ranges;
mod last_entries;
mod live_entries;
mod look_up;
mod range;

use super::{
    Lsn, Peek, RowKey, StoreError, Write,
    cache::RowCache,
    deleted::NamedFile,
    files::Snapshots,
    key,
    log::{
        segment::KeptSegment,
        values::{NotNow, Values},
    },
    memtable::{Change, Folded, Fresh, Whole},
    pointer_cache::PointerCache,
    scrub::{self, Scrubbed, VerifiedSegments},
    sequence::ItemWrite,
    stored::{InFile, Place, Stored, is_of_rows},
    totals::Counts,
};
use bytes::Bytes;
use dead_ranges::DeadRanges;
use look_up::InMemory;
use rondel_env::give_way;
use rustc_hash::FxHasher;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher as _,
    sync::{
        Arc, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Number of hash buckets that track when their rows last changed. A collision only costs a skipped cache fill or a
/// needless memtable lookup.
const TOUCHED_GROUPS: usize = 1 << 16;
/// Rows looked up before yielding the CPU.
const ROWS_PER_TURN: usize = 16;
/// Pointers cached before yielding the CPU.
const POINTERS_PER_TURN: usize = 256;
/// Rows folded per step. Bounds how long the lock is held.
const FOLDED_ROWS: usize = 64;

/// The readable state of a store.
pub(super) struct View {
    /// The lock of `std`, because it is poisoned by a panic: a half-applied change must not be read or flushed.
    state: RwLock<ViewState>,
    cache: RowCache,
    /// Value pointers of the data files. They are current for every key that no memtable has.
    pointers: PointerCache,
    /// The value log, or `None` in a store without a log.
    values: Option<Values>,
    /// Memtable sizes, readable without the lock.
    active_bytes: AtomicU64,
    frozen_bytes: AtomicU64,
    folded_bytes: AtomicU64,
    moving_bytes: AtomicU64,
    hits: AtomicU64,
    cache_hits: AtomicU64,
    denied: AtomicU64,
    misses: AtomicU64,
    vain_reads: AtomicU64,
    pointer_hits: AtomicU64,
    pointer_misses: AtomicU64,
    looks: AtomicU64,
    skipped_entries: AtomicU64,
}

/// Read statistics of the view.
pub(super) struct Figures {
    /// Bytes in the cache.
    pub(super) cache_bytes: u64,
    /// Peeks answered from memory.
    pub(super) hits: u64,
    /// Hits answered by the row cache.
    pub(super) cache_hits: u64,
    /// Hits answered by a Bloom filter negative.
    pub(super) denied: u64,
    /// Peeks that required a disk read.
    pub(super) misses: u64,
    /// Reads of the disk that found no row.
    pub(super) vain_reads: u64,
}

/// The result of checking which value pointers are current.
pub(super) struct LiveRows {
    /// The indexes of the current pointers.
    pub(super) rows: Vec<usize>,
    /// The patches that apply to their values, by key.
    pub(super) patches: BTreeMap<Bytes, Bytes>,
    /// The LSN at which they were checked.
    pub(super) since: Lsn,
}

struct ViewState {
    /// The LSN of the newest batch.
    last: Lsn,
    /// The number of log records of all batches so far.
    queued: u64,
    active: Fresh,
    /// Immutable memtables not yet folded or committed, oldest first.
    frozen: Vec<Arc<Fresh>>,
    folded: Folded,
    /// Memtables being flushed, oldest first.
    moving: Vec<Arc<Folded>>,
    /// `None` once the store is closed.
    tables: Option<Arc<Snapshots>>,
    /// For each hash bucket, the last batch that changed one of its rows.
    touched: Vec<Lsn>,
    /// The last batch that has left `active` and `frozen`.
    folded_upto: Lsn,
    taking: Taking,
    dead_ranges: DeadRanges,
    /// The number with which items are stamped. It is 0 until the first cursor is taken.
    sequence_number: u32,
    /// The tombstones whose removal is about to be applied.
    collecting: BTreeSet<Bytes>,
}

/// Whether the store accepts batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Taking {
    Yes,
    Closed,
    Stopped,
}

impl View {
    pub(super) fn new(tables: Snapshots, cache_bytes: u64, log: Option<(Values, PointerCache)>) -> Self {
        let (values, pointers) = log.unzip();
        let state = ViewState {
            last: Lsn(0),
            queued: 0,
            active: Fresh::default(),
            frozen: Vec::new(),
            folded: Folded::default(),
            moving: Vec::new(),
            tables: Some(Arc::new(tables)),
            touched: vec![Lsn(0); TOUCHED_GROUPS],
            folded_upto: Lsn(0),
            taking: Taking::Yes,
            dead_ranges: DeadRanges::default(),
            sequence_number: 0,
            collecting: BTreeSet::new(),
        };
        Self {
            state: RwLock::new(state),
            cache: RowCache::new(cache_bytes),
            pointers: pointers.unwrap_or_else(|| PointerCache::new(0)),
            values,
            active_bytes: AtomicU64::new(0),
            frozen_bytes: AtomicU64::new(0),
            folded_bytes: AtomicU64::new(0),
            moving_bytes: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            cache_hits: AtomicU64::new(0),
            denied: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            vain_reads: AtomicU64::new(0),
            pointer_hits: AtomicU64::new(0),
            pointer_misses: AtomicU64::new(0),
            looks: AtomicU64::new(0),
            skipped_entries: AtomicU64::new(0),
        }
    }

    /// Makes a batch visible, along with its `counts`. Calls `queue` under the lock with the batch's LSN and changes.
    pub(super) fn apply(
        &self,
        batch: Vec<Write>,
        counts: Counts<'_>,
        queue: impl FnOnce(Lsn, &[Change]),
    ) -> Result<Lsn, StoreError> {
        let changes = batch.into_iter().map(|write| (key::encode(&write.at), write.value)).collect();
        self.apply_to(&mut self.write(), changes, counts, ItemWrite::Put, queue)
    }

    /// Rewrites the rows that have not changed after `since`, and returns the others, which may have.
    pub(super) fn apply_unchanged(
        &self,
        rows: Vec<Change>,
        since: Lsn,
        queue: impl FnOnce(Lsn, &[Change]),
    ) -> Result<Vec<Change>, StoreError> {
        let mut state = self.write();
        let is_unchanged = |(key, _): &Change| state.touched[group(key)] <= since;
        let (unchanged, others) = rows.into_iter().partition(is_unchanged);
        self.apply_to(&mut state, unchanged, Counts::default(), ItemWrite::Upkeep, queue)?;
        Ok(others)
    }

    fn apply_to(
        &self,
        state: &mut ViewState,
        changes: Vec<Change>,
        counts: Counts<'_>,
        puts: ItemWrite,
        queue: impl FnOnce(Lsn, &[Change]),
    ) -> Result<Lsn, StoreError> {
        match state.taking {
            Taking::Yes => {}
            Taking::Closed => return Err(StoreError::Closed),
            Taking::Stopped => return Err(StoreError::Stopped),
        }
        if changes.is_empty() {
            return Ok(state.last);
        }
        let lsn = Lsn(state.last.0 + 1);
        state.last = lsn;
        for (key, value) in &changes {
            state.touched[group(key)] = lsn;
            if value.is_some() && key::table_and_position(key).is_some_and(|(table, _)| table.holds_entries())
            {
                state.dead_ranges.note_write(lsn, key);
            }
        }
        queue(lsn, &changes);
        for (key, value) in changes {
            let write = match value {
                Some(_) => puts,
                None => state.collecting.take(&key).map_or(ItemWrite::Upkeep, |_| ItemWrite::Collection),
            };
            let stamp = write.stamp(&key, state.sequence_number);
            state.active.put_stamped(key, Whole { value, queued: state.queued }, stamp);
            state.queued += 1;
        }
        if let Some(changed) = &mut state.active.sums {
            for change in counts.sums {
                changed.change(*change);
            }
            counts.totals.iter().for_each(|change| state.active.totals.change(change));
        }
        state.active.reaches(lsn, 1);
        self.active_bytes.store(state.active.bytes, Relaxed);
        Ok(lsn)
    }

    /// Returns whether the store accepts batches.
    pub(super) fn taking(&self) -> Taking {
        self.read_state().taking
    }

    /// Stops accepting batches.
    pub(super) fn close(&self) {
        let mut state = self.write();
        if state.taking == Taking::Yes {
            state.taking = Taking::Closed;
        }
    }

    /// Stops accepting batches, after an error.
    pub(super) fn stop(&self) {
        self.write().taking = Taking::Stopped;
    }

    /// Releases the snapshot before the data files are closed. Rows that are only on disk become unreadable.
    pub(super) fn release_tables(&self) {
        let released = self.write().tables.take();
        drop(released);
    }

    /// Freezes the active memtable, which stays visible. Returns `None` if it is empty.
    pub(super) fn freeze(&self) -> Option<Arc<Fresh>> {
        let mut state = self.write();
        if state.active.is_empty() {
            return None;
        }
        let frozen = Arc::new(std::mem::take(&mut state.active));
        self.active_bytes.store(0, Relaxed);
        self.frozen_bytes.fetch_add(frozen.bytes, Relaxed);
        state.frozen.push(Arc::clone(&frozen));
        Some(frozen)
    }

    /// Makes the rows from recovery visible. Must be called before the first batch.
    pub(super) fn take_back(&self, mut left: Folded) -> Arc<Folded> {
        left.sums = None;
        let left = Arc::new(left);
        self.moving_bytes.fetch_add(left.bytes, Relaxed);
        self.write().moving.push(Arc::clone(&left));
        left
    }

    /// Folds the oldest frozen memtable, replacing each row with the result of `stored`. Folds must not run
    /// concurrently.
    pub(super) fn fold(&self, frozen: &Arc<Fresh>, stored: impl Fn(&[u8], &Whole) -> Option<Stored>) {
        // Update the cache before rows leave the frozen memtable, which readers check first. Removed rows are evicted.
        let mut rows = frozen.stamped();
        loop {
            let some: Vec<_> = rows.by_ref().take(FOLDED_ROWS).collect();
            if some.is_empty() {
                break;
            }
            for (key, Whole { value, .. }, _) in &some {
                // Index entries and hints are read by scans, which bypass the cache.
                self.cache.replace(key, value.as_ref().filter(|_| is_of_rows(key)));
            }
            let folded: Vec<_> = some
                .into_iter()
                .map(|(key, whole, stamp)| (key.clone(), stored(key, whole), stamp))
                .collect();
            give_way();
            let mut state = self.write();
            for (key, stored, stamp) in folded {
                state.folded.put_stamped(key, stored, stamp);
            }
            self.folded_bytes.store(state.folded.bytes, Relaxed);
        }
        let mut state = self.write();
        state.folded.reaches(frozen.last, frozen.batches);
        if let (Some(sums), Some(others)) = (&mut state.folded.sums, &frozen.sums) {
            sums.add(others);
            state.folded.totals.add(&frozen.totals);
        }
        state.let_go(frozen);
        self.frozen_bytes.fetch_sub(frozen.bytes, Relaxed);
    }

    /// Freezes the folded memtable, which stays visible. Returns `None` if it is empty. Must not be called during a
    /// fold.
    pub(super) fn freeze_folded(&self) -> Option<Arc<Folded>> {
        let mut state = self.write();
        if state.folded.is_empty() {
            return None;
        }
        let moving = Arc::new(std::mem::take(&mut state.folded));
        self.folded_bytes.store(0, Relaxed);
        self.moving_bytes.fetch_add(moving.bytes, Relaxed);
        state.moving.push(Arc::clone(&moving));
        Some(moving)
    }

    /// Retires the oldest frozen memtable, whose rows are now in `tables`.
    pub(super) fn retire(&self, frozen: &Arc<Fresh>, tables: Snapshots) {
        // Update the cache before rows leave the memtable, so that they are always in at least one. Removed rows are
        // evicted: the data files show their absence.
        for (key, Whole { value, .. }) in frozen.iter() {
            self.cache.replace(key, value.as_ref());
        }
        self.replace_tables(tables, |state| {
            state.let_go(frozen);
            self.frozen_bytes.fetch_sub(frozen.bytes, Relaxed);
        });
    }

    /// Retires the oldest flushed memtable, whose rows are now in `tables`.
    pub(super) fn retire_folded(&self, moved: &Arc<Folded>, tables: Snapshots) {
        // Update the pointers while the memtable still hides them from readers.
        let is_needed = self.cache.is_nearly_full();
        for (number, (key, stored)) in moved.iter().filter(|(key, _)| is_of_rows(key)).enumerate() {
            if number % POINTERS_PER_TURN == POINTERS_PER_TURN - 1 {
                give_way();
            }
            let unpatched = stored.as_ref().filter(|stored| stored.patch().is_none());
            self.pointers.replace(key, unpatched.and_then(Stored::place), || is_needed);
        }
        self.replace_tables(tables, |state| {
            state.moving.retain(|other| !Arc::ptr_eq(other, moved));
            self.moving_bytes.fetch_sub(moved.bytes, Relaxed);
        });
    }

    /// Releases memory that the caches do not need.
    pub(super) fn tidy_up(&self) {
        self.cache.tidy_up();
        if !self.cache.is_nearly_full() {
            self.pointers.clear();
        }
    }

    /// Returns the retained log segments that readers have left open.
    pub(super) fn open_retained_segments(&self) -> Vec<NamedFile> {
        self.values.as_ref().map(Values::open_retained).unwrap_or_default()
    }

    /// Closes cached handles of log files, so that deleted ones release their space.
    pub(super) fn close_removed_files(&self) {
        if let Some(values) = &self.values {
            values.close_files();
        }
    }

    /// Installs a new snapshot of the data files, without retiring a memtable.
    pub(super) fn exchange_tables(&self, tables: Snapshots) {
        self.replace_tables(tables, |_| {});
    }

    /// Returns whether reads go to a data file that is known to be corrupt.
    pub(super) fn has_corrupt_file(&self) -> bool {
        self.read_state().tables.as_ref().is_some_and(|tables| tables.is_damaged())
    }

    /// Installs a snapshot that may lack rows of a corrupt data file. The caches must not hide that from a rebuild.
    pub(super) fn lose_tables(&self, tables: Snapshots) {
        self.replace_tables(tables, |_| self.pointers.clear());
        self.cache.clear();
    }

    /// Installs `tables`, atomically with `leave`, which retires the memtables that they cover.
    fn replace_tables(&self, tables: Snapshots, leave: impl FnOnce(&mut ViewState)) {
        let tables = Arc::new(tables);
        let mut state = self.write();
        leave(&mut state);
        let before = state.tables.replace(tables);
        drop(state);
        // Closing a file blocks on the disk, so do it outside the lock.
        drop(before);
    }

    /// Returns the segments that the scrubber verifies in storage order, each with its file unless that is missing.
    pub(super) fn value_segments(&self) -> Vec<(u64, Option<KeptSegment>)> {
        let tables = self.read_state().tables.clone();
        let (Some(tables), Some(values)) = (tables, &self.values) else { return Vec::new() };
        tables.checksummed_values().into_keys().map(|number| (number, values.extent(number))).collect()
    }

    /// Verifies one slice of the data files. Blocks.
    pub(super) fn scrub(
        &self,
        place: scrub::ScrubPlace,
        verified: Option<&VerifiedSegments>,
    ) -> Result<Scrubbed, StoreError> {
        let tables = self.read_state().tables.clone().ok_or(StoreError::Closed)?;
        let mut scrubbed = scrub::scrub(&tables, place, verified, &|key, place| self.value_at(key, place))?;
        // Recheck each finding: a repair may not be flushed yet, or the value may have moved.
        let mut damaged = Vec::new();
        for key in std::mem::take(&mut scrubbed.damaged) {
            let is_unheard_of = tables.deny(&key);
            let (in_memory, now) = {
                let state = self.read_state();
                (state.memtables(&key).is_some(), state.tables.clone().ok_or(StoreError::Closed)?)
            };
            if in_memory {
                continue;
            }
            // The key exists but was never written, so it is a corrupted key that hides another row.
            if is_unheard_of && now.get::<StoreError>(&key)?.is_some() {
                return Err(now.blame(&key, "it has a key that was never written"));
            }
            if !self
                .stored_row(&key, |place| self.value_at(&key, place))?
                .is_none_or(|(_, row)| scrub::is_sound(&key, &row))
            {
                damaged.push(key);
            }
        }
        scrubbed.damaged = damaged;
        Ok(scrubbed)
    }

    /// Returns the rows whose value pointers are still current. Blocks.
    pub(super) fn still_there(&self, rows: &[(Bytes, Place)]) -> Result<LiveRows, StoreError> {
        // Capture everything under one lock: rows that leave the memtables later are not in this snapshot.
        let (in_memtables, tables, since) = {
            let state = self.read_state();
            let in_memtables: Vec<_> = rows.iter().map(|(key, _)| state.memtables(key)).collect();
            (in_memtables, state.tables.clone().ok_or(StoreError::Closed)?, state.last)
        };
        // Start all disk reads before waiting for the first.
        let start = |((key, _), found): (&(Bytes, Place), &Option<InMemory>)| {
            if found.is_some() { Ok(None) } else { tables.get::<NotNow>(key) }
        };
        let started: Vec<_> = rows.iter().zip(&in_memtables).map(start).collect();

        let mut live = LiveRows { rows: Vec::new(), patches: BTreeMap::new(), since };
        for (index, (((key, place), in_memtables), started)) in
            rows.iter().zip(in_memtables).zip(started).enumerate()
        {
            if index % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                give_way();
            }
            let own = match in_memtables {
                Some(InMemory::Elsewhere(place, patch)) => Some((place, patch)),
                Some(InMemory::Row(_)) => None,
                None => started
                    .or_else(|NotNow| tables.get::<StoreError>(key))?
                    .and_then(|stored| InFile::decode(key, &stored).pointer()),
            };
            if let Some((_, patch)) = own.filter(|(own, _)| own == place) {
                live.rows.push(index);
                live.patches.extend(patch.map(|patch| (key.clone(), patch)));
            }
        }
        Ok(live)
    }

    pub(super) fn peek(&self, at: &RowKey) -> Peek {
        // The order matters: a row replaces or evicts its cached version before it is folded, and enters the Bloom filter
        // before it leaves the memtables.
        let known = key::with_encoded(at, |key| {
            let fresh = self.read_state().fresh(key).map(|whole| whole.value.clone());
            fresh.or_else(|| self.cached(key)).or_else(|| {
                let in_memtables = self.read_state().memtables(key);
                match in_memtables {
                    Some(InMemory::Row(row)) => Some(row),
                    Some(InMemory::Elsewhere(..)) => None,
                    None => self.denies(key).then_some(None),
                }
            })
        });
        match known {
            Some(row) => {
                self.hits.fetch_add(1, Relaxed);
                Peek::Known(row)
            }
            None => {
                self.misses.fetch_add(1, Relaxed);
                Peek::Unknown
            }
        }
    }

    fn cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let cached = self.cache.get(key);
        self.cache_hits.fetch_add(u64::from(cached.is_some()), Relaxed);
        cached
    }

    /// Returns whether the Bloom filter rules out the key. Call this after checking the memtables.
    fn denies(&self, key: &[u8]) -> bool {
        let denied = self.read_state().tables.as_ref().is_some_and(|tables| tables.deny(key));
        self.denied.fetch_add(u64::from(denied), Relaxed);
        denied
    }

    /// Caches a row read at LSN `since`, unless it may have changed after that.
    pub(super) fn fill(&self, key: Bytes, row: &Option<Bytes>, since: Lsn) {
        // Hold the lock during the insert, so that no batch is applied and retired in between.
        let state = self.read_state();
        if state.touched[group(&key)] <= since {
            self.cache.put(key, row.clone());
        }
    }

    /// Bytes of rows in memtables.
    pub(super) fn memtable_bytes(&self) -> u64 {
        self.active_bytes()
            + self.frozen_bytes.load(Relaxed)
            + self.folded_bytes()
            + self.moving_bytes.load(Relaxed)
    }

    /// Returns the size of the values that are not flushed yet.
    pub(super) fn unflushed_value_bytes(&self) -> u64 {
        let state = self.read_state();
        let frozen: u64 = state.frozen.iter().map(|table| table.value_bytes).sum();
        let moving: u64 = state.moving.iter().map(|table| table.value_bytes).sum();
        state.active.value_bytes + frozen + state.folded.value_bytes + moving
    }

    /// Returns the size of the immutable memtables, in bytes.
    pub(super) fn frozen_bytes(&self) -> u64 {
        self.frozen_bytes.load(Relaxed) + self.moving_bytes.load(Relaxed)
    }

    /// Returns the size of the folded memtable, in bytes.
    pub(super) fn folded_bytes(&self) -> u64 {
        self.folded_bytes.load(Relaxed)
    }

    /// Returns the size of the active memtable, in bytes.
    pub(super) fn active_bytes(&self) -> u64 {
        self.active_bytes.load(Relaxed)
    }

    /// Returns the LSN of the newest batch.
    pub(super) fn last(&self) -> Lsn {
        self.read_state().last
    }

    pub(super) fn figures(&self) -> Figures {
        Figures {
            cache_bytes: self.cache.bytes(),
            hits: self.hits.load(Relaxed),
            cache_hits: self.cache_hits.load(Relaxed),
            denied: self.denied.load(Relaxed),
            misses: self.misses.load(Relaxed),
            vain_reads: self.vain_reads.load(Relaxed),
        }
    }

    fn read_state(&self) -> RwLockReadGuard<'_, ViewState> {
        self.state.read().expect("nothing that holds this lock panics")
    }

    fn write(&self) -> RwLockWriteGuard<'_, ViewState> {
        self.state.write().expect("nothing that holds this lock panics")
    }
}

/// The value returned for a row whose value is unreadable. The row counts as present, and always fails its checksum.
const UNREADABLE: Bytes = Bytes::from_static(b"");

impl ViewState {
    /// The row, if the newest of its versions is in a memtable that has not been folded.
    fn fresh(&self, key: &[u8]) -> Option<&Whole> {
        if self.touched[group(key)] <= self.folded_upto {
            return None;
        }
        let frozen = || self.frozen.iter().rev().find_map(|table| table.get(key));
        self.active.get(key).or_else(frozen)
    }

    /// Removes the oldest frozen memtable.
    fn let_go(&mut self, frozen: &Arc<Fresh>) {
        self.frozen.retain(|other| !Arc::ptr_eq(other, frozen));
        self.folded_upto = frozen.last;
    }
}

fn group(key: &[u8]) -> usize {
    let mut hasher = FxHasher::default();
    hasher.write(key);
    // The remainder is below the number of groups, whatever the width of `usize`.
    usize::try_from(hasher.finish() % TOUCHED_GROUPS as u64).unwrap_or(0)
}
