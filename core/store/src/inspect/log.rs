//! Offline inspection of the write-ahead log.

use super::{FileKind, FileReport};
use crate::{
    Loss, RowKey, StoreError,
    log::{
        InspectedSegment, Needed, io_error,
        recovery::{FIRST_MARK, LOG_MARK},
        segment::LiveValues,
        segments_of, skips_unused,
        values::Values,
    },
    redb_file::Untouched,
    tables::{APPLIED_MARK, Tables},
};
use bytes::Bytes;
use rondel_env::Disk;
use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

/// One record of the log.
#[derive(Debug, Clone)]
pub struct LogRecord {
    /// The segment's file.
    pub segment: PathBuf,
    /// The record's byte offset in the file.
    pub offset: u64,
    /// The batch number, counted across all incarnations of the store. For a seal, the last batch of its group.
    pub number: u64,
    /// The decoded content of the record.
    pub recorded: Recorded,
}

/// The content of a log record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recorded {
    /// The row has a new value.
    Put {
        /// The row's key, or `None` if it can't be decoded.
        at: Option<RowKey>,
        /// The length of the value, in bytes.
        value_bytes: usize,
    },
    /// The row was removed.
    Removed {
        /// The row's key, or `None` if it can't be decoded.
        at: Option<RowKey>,
    },
    /// A seal, the commit record that ends a group of batches.
    Sealed {
        /// The last batch that was durable when the seal was written.
        durable: u64,
    },
}

/// The result of scanning the log.
#[derive(Debug, Clone, Default)]
pub struct LogSummary {
    /// The number of segments that recovery would replay.
    pub segments: u64,
    /// The number of records in those segments.
    pub records: u64,
    /// The last complete batch, if any.
    pub last: Option<u64>,
    /// The file and offset at which the last group ends.
    pub end: Option<(PathBuf, u64)>,
    /// Acknowledged batches that can't be read, if any.
    pub loss: Option<Loss>,
}

/// The segments of a store.
pub(super) struct Log {
    log: Option<u128>,
    needed: Vec<InspectedSegment>,
    spare: Vec<InspectedSegment>,
    /// Bytes of live values, by segment.
    live: LiveValues,
    /// The required segments and the next batch number, if the data files record them.
    expected: Option<(Needed, u64)>,
}

impl Log {
    pub(super) fn find(disk: &Arc<dyn Disk>, store: &Path) -> Result<Self, StoreError> {
        let all = segments_of(disk, &store.join("log"))?;
        let marks = Marks::read(&**disk, store)?;
        // Without metadata from the data files, use the newest incarnation's segments.
        let newest = all.iter().filter_map(|segment| segment.header()).max_by_key(|(_, number)| *number);
        let (log, segments) = match (&marks, newest) {
            (Some(marks), _) => (Some(marks.log), marks.needed),
            (None, Some((log, number))) => (Some(log), Needed::from(number >> 32 << 32)),
            (None, None) => (None, Needed::from(0)),
        };
        let is_needed = |segment: &InspectedSegment| {
            segment.header().is_some_and(|(of, number)| Some(of) == log && segments.has(number))
        };
        let (mut needed, spare): (Vec<_>, Vec<_>) = all.into_iter().partition(is_needed);
        needed.sort_unstable_by_key(InspectedSegment::header);
        let expected = marks.as_ref().map(|marks| (marks.needed, marks.next));
        let live = marks.map(|marks| marks.live).unwrap_or_default();
        Ok(Self { log, needed, spare, live, expected })
    }

    /// Passes each record to `seen`, for as long as the sequence is unbroken.
    pub(super) fn walk(
        &self,
        seen: &mut dyn FnMut(usize, LogRecord) -> ControlFlow<()>,
    ) -> Result<LogSummary, StoreError> {
        let mut summary = LogSummary::default();
        let needed = self.expected.map(|(needed, _)| needed);
        let (mut number, mut next) = (needed.map(Needed::first), self.expected.map(|(_, next)| next));
        let mut behind = None;
        for (index, segment) in self.needed.iter().enumerate() {
            let Some((_, own)) = segment.header() else { continue };
            let first = segment.first();
            let is_next = |number| number == own || skips_unused(number..own, behind == Some(first));
            if !number.is_none_or(is_next) || next.is_some_and(|next| first > next) {
                let from = next.unwrap_or(first);
                summary.loss = Some(Loss { from, durable: first.saturating_sub(1) });
                break;
            }
            summary.segments += 1;
            let mut broken_off = false;
            behind = Some(first);
            let end = segment.walk(&mut |record| {
                summary.records += 1;
                if matches!(record.recorded, Recorded::Sealed { .. }) {
                    summary.last = Some(record.number);
                    behind = Some(record.number + 1);
                }
                let go_on = seen(index, record);
                broken_off = go_on.is_break();
                go_on
            })?;
            summary.end = Some((segment.path().to_owned(), end.offset));
            if broken_off {
                break;
            }
            let reached =
                summary.last.unwrap_or(0).max(next.map_or(0, |next| next - 1)).max(first.saturating_sub(1));
            if let Some(durable) = end.claim.filter(|claim| *claim > reached) {
                summary.loss = Some(Loss { from: reached + 1, durable });
                break;
            }
            number = Some(needed.map_or(own + 1, |needed| needed.after(own)));
            next = Some(reached + 1);
        }
        let is_there =
            |number| self.needed.iter().any(|segment| segment.header().is_some_and(|of| of.1 == number));
        if summary.loss.is_none() && needed.is_some_and(|needed| !is_there(needed.newest())) {
            summary.loss = next.map(|from| Loss { from, durable: 0 });
        }
        Ok(summary)
    }

    /// Returns a reader for the value log, if the log's id is known.
    pub(super) fn values(&self, disk: &Arc<dyn Disk>, store: &Path) -> Result<Option<Values>, StoreError> {
        let values = |log| Values::of_stopped(disk, &store.join("log"), log);
        self.log.map(values).transpose()
    }

    /// Reports every segment.
    pub(super) fn verify(&self, done: &mut dyn FnMut(FileReport)) -> Result<(), StoreError> {
        let mut reports = self.reports(&self.needed, FileKind::Log)?;
        let summary = self.walk(&mut |index, _| {
            reports[index].checked += 1;
            ControlFlow::Continue(())
        })?;
        if let Some(loss) = summary.loss {
            let text = format!(
                "batches from {} on were acknowledged and can't be read{}",
                loss.from,
                if loss.durable > 0 { format!(", up to {} at least", loss.durable) } else { String::new() }
            );
            // Report against the segment in which the scan ended, or else the first.
            let at = usize::try_from(summary.segments.saturating_sub(1)).unwrap_or(0);
            match reports.get_mut(at) {
                Some(report) => report.find(text),
                None => reports.push(missing(text)),
            }
        }
        let has_values = |segment: &&InspectedSegment| {
            let own = segment.header().filter(|(log, _)| Some(*log) == self.log);
            own.is_some_and(|(_, number)| self.live.contains_key(&number))
        };
        let (values, spare): (Vec<_>, Vec<_>) = self.spare.iter().partition(has_values);
        reports.extend(self.reports(values, FileKind::Values)?);
        reports.extend(self.reports(spare, FileKind::SpareLog)?);
        reports.into_iter().for_each(done);
        Ok(())
    }

    fn reports<'a>(
        &self,
        segments: impl IntoIterator<Item = &'a InspectedSegment>,
        kind: FileKind,
    ) -> Result<Vec<FileReport>, StoreError> {
        let report = |segment: &InspectedSegment| {
            let mut report = FileReport::new(segment.path(), kind, segment.bytes()?);
            let damaged = segment.damaged_headers()?;
            if damaged > 0 {
                report.find(format!("{damaged} of the 2 copies of its header can't be read"));
            }
            Ok(report)
        };
        segments.into_iter().map(report).collect()
    }
}

fn missing(text: String) -> FileReport {
    let mut report = FileReport::new(Path::new("log"), FileKind::Log, 0);
    report.find(text);
    report
}

/// The log metadata recorded in the data files.
struct Marks {
    log: u128,
    needed: Needed,
    /// The first batch that recovery would replay.
    next: u64,
    live: LiveValues,
}

impl Marks {
    /// Returns `None` if no file has log metadata. Unreadable files are skipped here and reported by row verification.
    fn read(disk: &dyn Disk, store: &Path) -> Result<Option<Self>, StoreError> {
        let mut files = Vec::new();
        for path in disk.list(store).map_err(io_error)? {
            if path.extension().is_some_and(|end| end == "redb")
                && let Ok(file) = disk.open(&path, false)
            {
                files.extend(Tables::inspect(Untouched::new(file).map_err(io_error)?));
            }
        }
        let marks = |name| files.iter().filter_map(move |file| file.mark(name).ok().flatten());
        let needed =
            Needed::of_marks(marks(FIRST_MARK).collect()).ok().and_then(|named| Needed::oldest(&named));
        let mut live = LiveValues::new();
        files.iter().for_each(|file| file.add_live_values(&mut live));
        // A new replacement file has no such entry.
        let applied = marks(APPLIED_MARK).min().and_then(|applied| u64::try_from(applied).ok());
        Ok(marks(LOG_MARK).next().zip(needed).map(|(log, needed)| Self {
            log,
            needed,
            next: applied.unwrap_or(0) + 1,
            live,
        }))
    }
}

/// Decodes a row key.
pub(crate) fn place(key: &[u8]) -> Option<RowKey> {
    crate::key::decode(&Bytes::copy_from_slice(key))
}
