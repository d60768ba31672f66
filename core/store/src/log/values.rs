//! The value log: reads values from log segments through their value pointers.

use super::{
    LogConfig,
    dictionary::Dictionary,
    record::{self, Body, Record, record_bytes},
    recovery::io_error,
    repair::{is_within_records, repair_retained},
    segment::{Header, KeptSegment, OpenSegment, RECORDS_AT, SegmentFile, Segments},
    walk::SegmentRecords,
};
use crate::{
    StoreError,
    deleted::NamedFile,
    memtable::Change,
    reading::{READS_IN_FLIGHT, is_of_place, open_error, reading},
    row,
    stored::{Place, is_of_rows},
};
use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::{
    OptionsBuilder, UnitWeighter,
    sync::{Cache, DefaultLifecycle},
};
use rondel_env::{Disk, give_way};
use rustc_hash::FxBuildHasher;
use std::{collections::BTreeSet, fmt, io, path::Path, sync::Arc};

/// Records scanned before yielding the CPU; some tens of microseconds of work.
const RECORDS_PER_TURN: usize = 64;
/// Retained segments may take `1 / OPEN_SHARE` of the limit on open files. Runs and clients need the rest.
const OPEN_SHARE: u64 = 8;
const OPEN_MAX: usize = 1 << 20;

/// A non-blocking read failed: the data needs disk I/O, or is unreadable.
#[derive(Debug)]
pub(crate) struct NotNow;

impl From<StoreError> for NotNow {
    fn from(_: StoreError) -> Self {
        Self
    }
}

/// Resolves value pointers.
pub(crate) struct Values {
    disk: Arc<dyn Disk>,
    segments: Arc<Mutex<Segments>>,
    log: u128,
    open: Cache<u64, OpenSegment, UnitWeighter, FxBuildHasher>,
    /// The segments whose repair was tried, or `None` if the files must not be changed.
    repairs: Option<Mutex<BTreeSet<u64>>>,
}

impl fmt::Debug for Values {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Values").field("log", &self.log).finish_non_exhaustive()
    }
}

impl Values {
    pub(crate) fn new(disk: Arc<dyn Disk>, segments: Arc<Mutex<Segments>>, log: u128) -> Self {
        let open_max =
            usize::try_from(disk.open_files_max() / OPEN_SHARE).unwrap_or(OPEN_MAX).clamp(1, OPEN_MAX);
        // Use one shard, so that eviction does not depend on the number of CPUs.
        let options = OptionsBuilder::new()
            .shards(1)
            .weight_capacity(open_max as u64)
            .estimated_items_capacity(open_max)
            .build()
            .expect("every required option is set");
        let open = Cache::with_options(options, UnitWeighter, FxBuildHasher, DefaultLifecycle::default());
        Self { disk, segments, log, open, repairs: Some(Mutex::default()) }
    }

    /// Opens the value log of a stopped store.
    pub(crate) fn of_stopped(disk: &Arc<dyn Disk>, directory: &Path, log: u128) -> Result<Self, StoreError> {
        let segments =
            Segments::find(Arc::clone(disk), directory, 0, log, |_| true, |_| true).map_err(io_error)?;
        Ok(Self { repairs: None, ..Self::new(Arc::clone(disk), Arc::new(Mutex::new(segments)), log) })
    }

    /// Reads the value of `key` at `place`. Returns `None` if the record there is invalid or belongs to another key.
    /// A bad block of a retained segment is repaired first, if possible.
    ///
    /// # Errors
    /// I/O errors. A missing file, a short file or an unreadable sector yields `None` instead.
    pub(crate) fn read(&self, key: &[u8], place: Place) -> Result<Option<Bytes>, StoreError> {
        let Some(segment) = self.open(place.segment)? else { return Ok(None) };
        match self.read_from(&segment, key, place)? {
            None if self.try_repair(&segment, place) => self.read_from(&segment, key, place),
            value => Ok(value),
        }
    }

    /// Returns whether the record at `place` may have been repaired, by this reader or a concurrent one.
    fn try_repair(&self, segment: &OpenSegment, place: Place) -> bool {
        let Some(repairs) = &self.repairs else { return false };
        if !self.segments.lock().kept().contains_key(&place.segment) {
            return false;
        }

        // The lock makes other readers of the block wait, and keeps at most one segment in memory.
        let mut tried = repairs.lock();
        if !tried.contains(&place.segment)
            && !is_within_records(segment, self.header(place.segment).seed(), place)
        {
            tried.insert(place.segment);
            if let Err(error) = repair_retained(&*self.disk, &self.segments, place.segment) {
                tracing::warn!(%error, segment = place.segment, "cannot repair a log segment");
            }
        }
        true
    }

    fn read_from(
        &self,
        segment: &OpenSegment,
        key: &[u8],
        place: Place,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut bytes = vec![0; place.bytes as usize];
        match reading(|| segment.file.read_at(u64::from(place.offset), &mut bytes)) {
            Err(error) if is_gone(&error) => return Ok(None),
            read => read.map_err(io_error)?,
        }
        Ok(self.value(key, place, &segment.dictionary, bytes))
    }

    /// Like [`Values::read`] for each pointer, with overlapping disk reads.
    ///
    /// Neighboring keys have their values all over the log. On Linux, a non-blocking read that misses the page cache
    /// starts the disk read, so trying several before waiting for the first keeps the disk's queue filled.
    ///
    /// # Errors
    /// As [`Values::read`].
    pub(crate) fn read_all(&self, pointers: &[(Bytes, Place)]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut values = Vec::with_capacity(pointers.len());
        for some in pointers.chunks(READS_IN_FLIGHT) {
            let start = |(key, place): &(Bytes, Place)| match self.open(place.segment)? {
                Some(segment) => self.read_cached(&segment, key, *place),
                None => Ok(None),
            };
            let started: Vec<_> = some.iter().map(start).collect();
            for ((key, place), started) in some.iter().zip(started) {
                values.push(started.or_else(|NotNow| self.read(key, *place))?);
            }
        }
        Ok(values)
    }

    /// Like [`Values::read`], but without waiting for the disk.
    ///
    /// # Errors
    /// [`NotNow`].
    pub(crate) fn read_now(&self, key: &[u8], place: Place) -> Result<Option<Bytes>, NotNow> {
        let open = match self.segments.lock().find_segment(place.segment) {
            None => return Ok(None),
            Some(open) => open.ok(),
        };
        self.read_cached(&open.or_else(|| self.open.get(&place.segment)).ok_or(NotNow)?, key, place)
    }

    fn read_cached(&self, segment: &OpenSegment, key: &[u8], place: Place) -> Result<Option<Bytes>, NotNow> {
        let mut bytes = vec![0; place.bytes as usize];
        match segment.file.read_now(u64::from(place.offset), &mut bytes) {
            Ok(true) => self.value(key, place, &segment.dictionary, bytes).map(Some).ok_or(NotNow),
            // The blocking read that follows handles errors, as it does corruption.
            Ok(false) | Err(_) => Err(NotNow),
        }
    }

    /// Returns the record's value if its checksum, key and length match.
    fn value(&self, key: &[u8], place: Place, dictionary: &Dictionary, bytes: Vec<u8>) -> Option<Bytes> {
        let seed = self.header(place.segment).seed();
        let mut scratch = [0; _];
        let found = record::read(&bytes, (seed, dictionary), 0, &mut scratch)?;
        let Body::Change { key: own, value: Some(value) } = found.body else { return None };
        if own != key || found.bytes != bytes.len() {
            return None;
        }
        let is_compressed = record_bytes(key.len(), value.len()) > bytes.len() as u64;
        if is_compressed {
            return Some(Bytes::copy_from_slice(value));
        }
        let at = bytes.len() - value.len();
        Some(Bytes::from(bytes).slice(at..))
    }

    /// Returns the retained segments that readers have left open.
    pub(crate) fn open_retained(&self) -> Vec<NamedFile> {
        let segments = self.segments.lock();
        let open = segments.kept().iter().filter_map(|(number, kept)| {
            self.open.peek(number).map(|open| NamedFile { path: kept.path.clone(), file: open.file })
        });
        open.collect()
    }

    /// Closes the files of freed segments. A deleted file does not release its space while it is open.
    pub(crate) fn close_files(&self) {
        let kept: Vec<u64> = self.segments.lock().kept().keys().copied().collect();
        self.open.retain(|number, _| kept.binary_search(number).is_ok());
    }

    pub(crate) fn extent(&self, segment: u64) -> Option<KeptSegment> {
        self.segments.lock().extent(segment)
    }

    fn open(&self, segment: u64) -> Result<Option<OpenSegment>, StoreError> {
        let path = match self.segments.lock().find_segment(segment) {
            None => return Ok(None),
            Some(Ok(open)) => return Ok(Some(open)),
            Some(Err(path)) => match self.open.get(&segment) {
                Some(open) => return Ok(Some(open)),
                None => path.to_owned(),
            },
        };
        let open = || {
            let file = SegmentFile::open(&*self.disk, &path)?;
            Ok(OpenSegment { dictionary: file.dictionary(&self.header(segment))?, file: file.bytes })
        };
        match reading(open) {
            Err(error) if is_gone(&error) => Ok(None),
            opened => {
                let open = opened.map_err(open_error)?;
                self.open.insert(segment, open.clone());
                Ok(Some(open))
            }
        }
    }

    /// Returns the fields of a segment's header that seed its checksums.
    fn header(&self, segment: u64) -> Header {
        Header { log: self.log, number: segment, first: 0 }
    }
}

/// Returns whether the error means that the data is missing or on an unreadable sector.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) || is_of_place(error)
}

/// The contents of a retained segment, with its possibly live values sorted by key.
#[derive(Default)]
pub(crate) struct Content {
    /// Each row's key, value pointer and value.
    values: Vec<(Bytes, Place, Bytes)>,
}

impl Content {
    /// Reads a segment from `path`. A missing segment yields empty content. Blocks.
    ///
    /// # Errors
    /// I/O errors. An unreadable record ends the content, and live values after it keep the segment retained.
    pub(crate) fn read(disk: &dyn Disk, path: &Path, segment: u64) -> Result<Self, StoreError> {
        let read = reading(|| {
            let file = SegmentFile::open(disk, path)?;
            let header = file.header()?.filter(|header| header.number == segment);
            header
                .map(|header| Ok((header, file.dictionary(&header)?, Bytes::from(file.records()?))))
                .transpose()
        });
        let (header, dictionary, bytes) = match read {
            Ok(Some(read)) => read,
            Ok(None) => return Ok(Self::default()),
            Err(error) if is_gone(&error) => return Ok(Self::default()),
            Err(error) => return Err(open_error(error)),
        };
        let mut values = Vec::new();
        let mut records = SegmentRecords::new(&bytes, (header.seed(), &dictionary), header.first);
        for number in 0_usize.. {
            let Some((at, found)) = records.next() else { break };
            if number % RECORDS_PER_TURN == 0 {
                give_way();
            }
            let Body::Change { key, value: Some(value) } = found.body else { continue };
            let Some(place) = place(&header, at, &found) else { continue };
            if is_of_rows(key) {
                let keep = |part| {
                    if place.saved == 0 { bytes.slice_ref(part) } else { Bytes::copy_from_slice(part) }
                };
                values.push((keep(key), place, keep(value)));
            }
        }
        values
            .sort_unstable_by(|(one, of_one, _), (other, of_other, _)| (one, of_one).cmp(&(other, of_other)));
        Ok(Self { values })
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the key and value pointer at `index`.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    pub(crate) fn place(&self, index: usize) -> (Bytes, Place) {
        let (key, place, _) = &self.values[index];
        (key.clone(), *place)
    }

    /// Splits `rows` after the one that brings their total size to `bytes`.
    pub(crate) fn split_at_bytes<'a>(&self, rows: &'a [usize], bytes: u64) -> (&'a [usize], &'a [usize]) {
        let mut before = 0;
        let fits = |row: &&usize| {
            let is_room = before < bytes;
            before += self.bytes_of(std::slice::from_ref(*row));
            is_room
        };
        rows.split_at(rows.iter().take_while(fits).count())
    }

    /// Returns the total record size of `rows`.
    pub(crate) fn bytes_of(&self, rows: &[usize]) -> u64 {
        rows.iter().map(|row| u64::from(self.values[*row].1.bytes)).sum()
    }

    /// Copies the key and value at `index`. Slices would keep the whole segment in memory.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    pub(crate) fn copy(&self, index: usize) -> Change {
        let (key, _, value) = &self.values[index];
        (Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)))
    }
}

/// Returns the value pointer for the record at `at`, or `None` if it has no value or no pointer can address it.
pub(super) fn place(header: &Header, at: usize, record: &Record<'_>) -> Option<Place> {
    let Body::Change { key, value: Some(value) } = record.body else { return None };
    Place::new(
        header.number,
        RECORDS_AT + at as u64,
        record.bytes as u64,
        record_bytes(key.len(), value.len()),
    )
}

impl LogConfig {
    /// Returns whether a value stays in the value log. Values of non-row tables are small and scanned in order, and
    /// tombstones are short-lived, so both are stored inline.
    pub(crate) fn keeps_in_log(&self, key: &[u8], value: &[u8]) -> bool {
        value.len() >= self.value_bytes_min && is_of_rows(key) && !row::is_gone(value)
    }
}
