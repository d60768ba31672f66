//! Crash recovery: replays the batches in the write-ahead log that the data files lack.
//!
//! Recovery replays complete groups in order, from the oldest needed segment. A segment ends at its first unreadable
//! record. That is normally the torn tail of an unacknowledged write. It is a [`Loss`] of acknowledged batches if there
//! is evidence that a later batch was durable: a later seal, a later segment (started only when all earlier batches are
//! durable), or a data file that has the batch. The whole ring is then marked lost, and rebuilt from other replicas.
//! Before that, recovery tries to get past the record: it repairs a bad block from the segment's parity or tail copy,
//! skips flushed groups, and corrects single flipped bits. A tail copy is also evidence that its batches were durable.
//!
//! Either way, recovery starts a new segment and never appends to the old one. The replayed rows normally become the
//! oldest memtable, and their segments stay needed until it is flushed. Recovery writes them to the data files itself
//! if they are too many, if batches were lost, or if the previous incarnation crashed before flushing its own recovered
//! rows.
//!
//! Both paths end with one transaction per data file. No segment in any file's checkpoint is reused before the last of
//! these commits, so an interrupted recovery loses nothing. Its new segment may appear in only some checkpoints, or in
//! none, so the next incarnation takes a number above all that have been used.
//!
//! Replay never continues behind a loss. If the lost group had a row with its index entries, and a later group rewrote
//! the row alone, no query would find it. Nor does the log list each batch's keys to confine a loss, because a batch
//! also changes index entries and markers at other positions.

use super::{
    correction::correct_bit,
    dictionary::Dictionary,
    image::SegmentImage,
    needed::{self, Needed},
    record::{self, Body, Seed},
    segment::{self, Header, LiveValues, RECORDS_AT, SegmentFile, Segments},
    tail_copy::TailCopy,
    values,
    walk::SegmentRecords,
};
use crate::{
    StoreConfig, StoreError,
    files::StoreFiles,
    gaps::{FileLoss, GAPS_MARK},
    key,
    memtable::Folded,
    row::Share,
    sequence::{CursorHistory, HISTORY_ROW, ItemWrite, SEQUENCE_MARK},
    stored::{InFile, Stored},
    tables::{APPLIED_MARK, Tables, make_directory},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_env::Disk;
use std::{io, path::Path, sync::Arc};

/// The metadata entry for the checkpoint. Every data file has one, since any file can be lost. The oldest counts,
/// because each file advances its own only once it is up to date.
pub(crate) const FIRST_MARK: &str = "log first";
/// The metadata entry for the log id, in every data file.
pub(crate) const LOG_MARK: &str = "log";
/// The first builds recorded a loss here and refused to start. It is handled like a newly found loss. 0 means none.
const LOST_FROM_MARK: &str = "lost from";
/// The most damaged records that recovery gets past in one segment. Each may cost a sync.
const REPAIRS_MAX: usize = 256;

/// Returns the log metadata for a replacement data file, derived from the surviving `files`.
pub(crate) fn marks_of<'a>(
    files: impl Iterator<Item = &'a Tables> + Clone,
) -> Result<Vec<(&'static str, u128)>, StoreError> {
    let kept = |name| {
        let marks = files.clone().map(move |file| file.mark(name));
        marks.filter_map(Result::transpose).collect::<Result<Vec<u128>, _>>()
    };
    let needed = Needed::oldest(&Needed::of_marks(kept(FIRST_MARK)?)?);
    let marks = [(LOG_MARK, kept(LOG_MARK)?.first().copied()), (FIRST_MARK, needed.map(Needed::mark))];
    Ok(marks.into_iter().filter_map(|(name, mark)| Some((name, mark?))).collect())
}

/// The outcome of log recovery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The number of batches replayed.
    pub batches: u64,
    /// The number of segments read.
    pub segments: u64,
    /// Acknowledged batches that were lost, if any. After recovery, the store's lost ranges reflect this.
    pub loss: Option<Loss>,
    /// The number of missing segments that held live values. The affected rows read as corrupt.
    pub lost_values: u64,
}

/// A loss of acknowledged batches. The store must be rebuilt from other replicas. The affected segments are kept, with
/// the extension `.lost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// The first lost batch, numbered across all incarnations.
    pub from: u64,
    /// The last batch known to have been acknowledged, or 0 if unknown.
    pub durable: u64,
}

/// A log that is ready to be written to.
pub(crate) struct Recovered {
    pub(crate) recovery: Recovery,
    /// The last batch of earlier incarnations. Numbering continues after it.
    pub(crate) last: u64,
    /// Recovered rows that are durable in the log but not yet flushed.
    pub(crate) rows: Folded,
    pub(crate) segments: Segments,
    /// The log id.
    pub(crate) log: u128,
    /// Where the next group will be written.
    pub(crate) tail: Tail,
    /// At least the number of the last cursor that the store has issued.
    pub(crate) sequence_number: u32,
}

/// The end of the records in a segment.
#[derive(Clone)]
pub(crate) struct Tail {
    pub(super) header: Header,
    pub(super) file: SegmentFile,
    pub(super) dictionary: Dictionary,
    pub(super) at: u64,
}

/// Recovers the log in `directory`. `new_log` becomes its id if it is new. Blocks.
pub(crate) fn recover(
    disk: Arc<dyn Disk>,
    directory: &Path,
    files: &StoreFiles,
    config: &StoreConfig,
    new_log: u128,
) -> Result<Recovered, StoreError> {
    make_directory(&*disk, directory).map_err(io_error)?;
    // A killed process may have created files without syncing the directory.
    disk.sync_dir(directory).map_err(io_error)?;
    let log = files.marks(LOG_MARK)?.first().copied().unwrap_or(new_log);
    let named = Needed::of_marks(files.marks(FIRST_MARK)?)?;
    let needed = Needed::oldest(&named);
    let is_named = |number| named.iter().any(|needed| needed.has(number));
    let is_needed = |number| needed.is_some_and(|needed| needed.has(number));
    let live = files.live_values();
    let is_kept = |number| live.contains_key(&number) && !is_named(number);
    let segments = Segments::find(disk, directory, config.log.segment_bytes, log, is_kept, is_named);
    let mut segments = segments.map_err(io_error)?;
    let lost_values = lost_values(&live, &segments, is_kept);
    let present = present(&segments, log)?;
    let used = present.iter().map(|(header, _)| header.number).chain(live.keys().copied());
    segments.set_opening(next_opening(&named, used));
    let aside =
        segments.set_aside(|file| present.iter().any(|(of, other)| other.is(file) && is_named(of.number)));
    let chain: Vec<_> = present.into_iter().filter(|(header, _)| is_needed(header.number)).collect();

    // A newly created data file receives everything in the log.
    let oldest = chain.first().map_or(1, |(header, _)| header.first);
    let applied = files.all().iter().map(|file| applied(file, oldest)).collect::<Result<Vec<_>, _>>()?;
    let mut opening = Opening { files, applied: &applied, log, segments: Mutex::new(segments) };
    let has_gaps =
        files.all().iter().map(|file| Ok(file.loss()?.parts != 0)).collect::<Result<Vec<_>, StoreError>>()?;
    let is_orphan = |file: usize, base| has_gaps[file] && !live.contains_key(&base) && !is_needed(base);
    let mut replay = LogReplay::new(files, &applied, &is_orphan, config);
    let flushed_number = files.marks(SEQUENCE_MARK)?.into_iter().max().unwrap_or(0);
    replay.sequence_number = u32::try_from(flushed_number).unwrap_or(u32::MAX);
    if let Some(needed) = needed {
        replay.read(needed, &chain)?;
        // Data files commit one at a time, so the log must durably hold whatever any of them receives.
        replay.prove().map_err(io_error)?;
    }
    // A file without a readable header may be the newest segment, whose absence nothing else shows.
    if replay.recovery.loss.is_none() && !opening.segments.get_mut().unreadable().is_empty() {
        replay.lose(0);
    }
    if replay.recovery.loss.is_none() {
        replay.recovery.loss = loss_of_first_builds(files)?;
    }
    let last = replay.next - 1;
    let waiting = needed.filter(|needed| replay.can_wait(*needed));
    let (rows, tail) = match waiting {
        Some(needed) => opening.leave(&mut replay, needed, aside, last)?,
        None => (Folded::default(), opening.put_into_tables(&mut replay, aside, last)?),
    };
    if let Some(loss) = replay.recovery.loss {
        tracing::error!(
            from = loss.from,
            durable = loss.durable,
            "acknowledged writes are missing from the store's log; they will be rebuilt from other replicas"
        );
    }
    let recovery = Recovery { lost_values, ..replay.recovery };
    Ok(Recovered {
        recovery,
        last,
        rows,
        segments: opening.segments.into_inner(),
        log,
        tail,
        sequence_number: replay.sequence_number,
    })
}

/// The last phase of recovery, which starts a new segment and records it in the data files.
struct Opening<'a> {
    files: &'a StoreFiles,
    applied: &'a [u64],
    log: u128,
    segments: Mutex<Segments>,
}

impl Opening<'_> {
    /// Defers the recovered rows to a flush. The replayed segments stay needed, followed by the new one.
    fn leave(
        &mut self,
        replay: &mut LogReplay<'_>,
        needed: Needed,
        aside: Vec<SegmentFile>,
        last: u64,
    ) -> Result<(Folded, Tail), StoreError> {
        let read = &replay.read;
        read.iter().for_each(|read| self.segments.get_mut().keep(read));
        let tail = self.begin(last + 1)?;
        let behind = read.last().and_then(|read| needed.joined(read.header.number, tail.header.number));
        let needed = behind.expect("what can wait has been read, and had no joint");
        self.segments.get_mut().set_needed(needed);
        // Each checkpoint names both the replayed segments and the new one. The next recovery would otherwise lose the
        // deferred rows, or all later writes.
        for file in self.files.all() {
            let transaction = file.begin()?;
            transaction.mark(LOG_MARK, self.log)?;
            transaction.mark(FIRST_MARK, needed.mark())?;
            transaction.commit()?;
        }
        // The other segments are empty: only an interrupted recovery had recorded them.
        let others = aside.into_iter().filter(|file| !read.iter().any(|read| read.file.is(file)));
        self.segments
            .get_mut()
            .sort_out(others.collect(), &self.files.live_values(), false)
            .map_err(io_error)?;
        Ok((std::mem::take(&mut replay.rows), tail))
    }

    /// Writes the recovered rows to the data files, after which only the new segment is needed.
    fn put_into_tables(
        &mut self,
        replay: &mut LogReplay<'_>,
        aside: Vec<SegmentFile>,
        last: u64,
    ) -> Result<Tail, StoreError> {
        // Never append to a replayed segment: new records could make the remains of a torn group readable again.
        let tail = self.begin(last + 1)?;
        replay.move_rows()?;
        let is_lost = replay.recovery.loss.is_some();
        // The last commit completes recovery. Until then, the old segments are still needed.
        for (number, file) in self.files.all().iter().enumerate().rev() {
            let transaction = file.begin()?;
            if self.applied[number] != last || file.mark(APPLIED_MARK)?.is_none() {
                transaction.mark_applied(u128::from(last))?;
            }
            transaction.mark(LOG_MARK, self.log)?;
            transaction.mark(FIRST_MARK, Needed::from(tail.header.number).mark())?;
            if replay.sequence_number > 0 {
                transaction.mark(SEQUENCE_MARK, replay.sequence_number.into())?;
            }
            if is_lost {
                transaction.mark_loss(&FileLoss::ALL)?;
                transaction.mark(LOST_FROM_MARK, 0)?;
            }
            transaction.commit()?;
        }
        self.segments.get_mut().sort_out(aside, &self.files.live_values(), is_lost).map_err(io_error)?;
        Ok(tail)
    }

    fn begin(&mut self, first: u64) -> Result<Tail, StoreError> {
        let tail = segment::begin(&self.segments, first, Dictionary::default()).map_err(io_error)?;
        // The header must be durable before a checkpoint refers to it.
        tail.file.bytes.sync().map_err(io_error)?;
        self.segments.get_mut().note_written(0);
        Ok(tail)
    }
}

/// Returns the log's existing segments, sorted by number.
fn present(segments: &Segments, log: u128) -> Result<Vec<(Header, SegmentFile)>, StoreError> {
    let mut present = Vec::new();
    for file in segments.free() {
        if let Some(header) = file.header().map_err(io_error)?
            && header.log == log
        {
            present.push((header, file.clone()));
        }
    }
    present.sort_unstable_by_key(|(header, _)| header.number);
    Ok(present)
}

/// Returns an unused incarnation number. Both inputs count: an interrupted recovery may not have recorded its segment,
/// and a recorded segment may be missing.
fn next_opening(named: &[Needed], used: impl Iterator<Item = u64>) -> u64 {
    let named = named.iter().map(|needed| needed.newest());
    named.chain(used).max().map_or(0, needed::opening) + 1
}

/// The state of a log replay.
struct LogReplay<'a> {
    files: &'a StoreFiles,
    /// The last batch applied to each data file.
    applied: &'a [u64],
    /// Whether a data file has lost the pointer that kept a segment alive.
    is_orphan: &'a dyn Fn(usize, u64) -> bool,
    config: &'a StoreConfig,
    rows: Folded,
    /// Whether rows have been written in partial commits, which become durable with their file's next transaction.
    moved: bool,
    recovery: Recovery,
    /// The next batch expected.
    next: u64,
    /// The segments read, with the end of each.
    read: Vec<Tail>,
    /// The offset and bytes of the newest group, which may not be durable yet.
    unproven: Option<(u64, Vec<u8>)>,
    /// At least the sequence number at which the next batch was applied.
    sequence_number: u32,
}

/// The extent of a segment's complete groups, as offsets from its first record.
struct Groups {
    /// The start of the newest group.
    newest: usize,
    end: usize,
    /// The first batch after these groups.
    next: u64,
    /// The highest batch that a seal or tail copy after an unreadable record reports as durable, or 0.
    claim: u64,
    /// Whether bad sectors may hide further groups.
    may_continue: bool,
}

impl<'a> LogReplay<'a> {
    fn new(
        files: &'a StoreFiles,
        applied: &'a [u64],
        is_orphan: &'a dyn Fn(usize, u64) -> bool,
        config: &'a StoreConfig,
    ) -> Self {
        Self {
            files,
            applied,
            is_orphan,
            config,
            rows: Folded::default(),
            moved: false,
            recovery: Recovery::default(),
            next: applied.iter().min().map_or(1, |applied| applied + 1),
            read: Vec::new(),
            unproven: None,
            sequence_number: 0,
        }
    }

    /// Replays `chain`, and records a loss if it does not cover `needed`.
    fn read(&mut self, needed: Needed, chain: &[(Header, SegmentFile)]) -> Result<(), StoreError> {
        let (mut number, mut behind) = (needed.first(), None);
        for (index, (header, file)) in chain.iter().enumerate() {
            let is_next = number == header.number
                || needed::skips_unused(number..header.number, behind == Some(header.first));
            if !is_next || header.first > self.next {
                self.lose(header.first.saturating_sub(1));
                break;
            }
            // This segment proves that the earlier ones are durable, so their rows may go to the data files.
            if self.rows.bytes > self.config.backlog_bytes_max {
                self.move_rows()?;
            }
            let following = chain.get(index + 1).map(|(following, _)| following);
            let groups = self.read_segment(header, file, following).map_err(io_error)?;
            number = needed.after(header.number);
            behind = Some(groups.next);
            if groups.claim >= self.next || (groups.may_continue && following.is_none()) {
                self.lose(if groups.claim >= self.next { groups.claim } else { 0 });
                break;
            }
        }
        if self.recovery.loss.is_none() && !chain.iter().any(|(header, _)| header.number == needed.newest()) {
            self.lose(0);
        }
        // Data files receive only durable batches, so a file that is ahead of the log also proves a loss.
        let proven = self.applied.iter().copied().max().unwrap_or(0);
        if self.recovery.loss.is_none() && self.next <= proven {
            self.lose(proven);
        }
        Ok(())
    }

    /// Replays the complete groups of a segment, and gets past the damage that loses no batch.
    fn read_segment(
        &mut self,
        header: &Header,
        file: &SegmentFile,
        following: Option<&Header>,
    ) -> io::Result<Groups> {
        let mut image = SegmentImage::read(file)?;
        let dictionary = file.dictionary(header)?;
        let codec = (header.seed(), &dictionary);
        let mut groups = Groups { newest: 0, end: 0, next: header.first, claim: 0, may_continue: false };
        let mut unreadable = self.read_groups(header, &image.bytes, codec, &mut groups);

        // A torn group must stay torn once the next segment has reused its batch numbers.
        let missing = self.next..following.map_or(u64::MAX, |following| following.first);
        let copy = TailCopy::find(&image.bytes, groups.end, header.seed())
            .filter(|copy| missing.contains(&copy.last));
        // A bad sector may hide groups that are newer than the copy. Only a following segment would reveal their loss.
        if let Some(copy) = copy.as_ref().filter(|copy| following.is_some() || image.is_readable(copy.end)) {
            image.restore(copy);
            unreadable = self.read_groups(header, &image.bytes, codec, &mut groups);
        }

        let seals: Vec<_> = record::find_seals(&image.bytes, groups.end, header.seed()).collect();
        let claims = seals.iter().map(|seal| seal.durable).chain(copy.as_ref().map(|copy| copy.last));
        groups.claim = claims.max().unwrap_or(0);

        let sealed_end = seals.last().filter(|seal| missing.contains(&seal.last)).map(|seal| seal.end);
        if let Some(end) = sealed_end.max(copy.map(|copy| copy.end)).filter(|end| *end > unreadable)
            && image.repair(codec, unreadable..end)
        {
            unreadable = self.read_groups(header, &image.bytes, codec, &mut groups);
        }
        // Value pointers will refer to the records in the file.
        if image.write_repairs()? {
            file.bytes.sync()?;
        }
        image.remap_before(groups.end)?;

        // Only batches that were durable are corrected, so that a torn write never is.
        let durable = groups.claim.max(following.map_or(0, |following| following.first.saturating_sub(1)));

        for _ in 0..REPAIRS_MAX {
            if let Some(flushed) = seals.iter().rfind(|seal| (groups.next..self.next).contains(&seal.last)) {
                // The data files have these rows. One whose value is damaged reads as corrupt, and is repaired alone.
                groups = Groups { newest: flushed.end, end: flushed.end, next: flushed.last + 1, ..groups };
            } else if durable >= groups.next
                && let Some(within) =
                    correct_bit(&mut image.bytes[unreadable..], codec, &(groups.next..=durable))
            {
                // Value pointers will refer to the record in the file.
                let at = unreadable + within;
                file.bytes.write_at(RECORDS_AT + at as u64, &image.bytes[at..=at])?;
                file.bytes.sync()?;
                tracing::error!(file = %file.path().display(), "corrected a flipped bit in the log; the disk may be failing");
            } else {
                break;
            }
            unreadable = self.read_groups(header, &image.bytes, codec, &mut groups);
        }

        groups.may_continue = image.may_hide_groups(groups.end);
        self.recovery.segments += 1;
        self.read.push(Tail {
            header: *header,
            file: file.clone(),
            dictionary,
            at: RECORDS_AT + groups.end as u64,
        });
        // A later segment proves this group durable, and overwrites this field.
        self.unproven =
            Some((RECORDS_AT + groups.newest as u64, image.bytes[groups.newest..groups.end].to_vec()));
        Ok(groups)
    }

    /// Replays the complete groups after `groups`, and adds them to it. Returns the offset of the first unreadable record.
    fn read_groups(
        &mut self,
        header: &Header,
        bytes: &[u8],
        codec: (Seed, &Dictionary),
        groups: &mut Groups,
    ) -> usize {
        let mut group: Vec<(u64, Bytes, Option<Stored>)> = Vec::new();
        let mut records = SegmentRecords::new(bytes, codec, groups.next).starting_at(groups.end);
        while let Some((at, record)) = records.next() {
            match record.body {
                Body::Change { key, value } => {
                    let stored = value.map(|value| {
                        let place = values::place(header, at, &record);
                        let layout = self.files.all()[self.files.of(key)].layout();
                        match place.filter(|_| self.config.log.for_layout(layout).keeps_in_log(key, value)) {
                            Some(place) => Stored::There(place, Share::of(value)),
                            None => Stored::Here(Bytes::copy_from_slice(value)),
                        }
                    });
                    group.push((record.number, Bytes::copy_from_slice(key), stored));
                }
                Body::Patch { key, stored } => {
                    group.push((
                        record.number,
                        Bytes::copy_from_slice(key),
                        Some(InFile::decode(key, stored).copy()),
                    ));
                }
                Body::Seal { .. } => {
                    *groups = Groups {
                        newest: groups.end,
                        end: at + record.bytes,
                        next: record.number + 1,
                        ..*groups
                    };
                    self.take(std::mem::take(&mut group));
                }
            }
        }
        // The changes after the last seal are dropped, since they may be only a part of a batch.
        records.offset()
    }

    /// Rewrites and syncs the newest group, which may exist only in the page cache. Its fsync may have been interrupted
    /// by a kill, or may have failed, in which case another fsync alone would succeed without writing anything. Older
    /// groups are durable, or this one would not have been written.
    fn prove(&self) -> io::Result<()> {
        if let (Some(tail), Some((at, group))) = (self.read.last(), &self.unproven) {
            tail.file.write_header(&tail.header, &tail.dictionary)?;
            tail.file.bytes.write_at(*at, group)?;
            tail.file.bytes.sync()?;
        }
        Ok(())
    }

    /// Replays a complete group, skipping rows that the data files already have.
    fn take(&mut self, group: Vec<(u64, Bytes, Option<Stored>)>) {
        let history_key = key::encode(&HISTORY_ROW);
        for (number, key, stored) in group {
            if let Some(Stored::Here(history)) = stored.as_ref().filter(|_| key == history_key) {
                self.sequence_number = self.sequence_number.max(CursorHistory::decode(history).last_number());
            }
            if number >= self.next {
                self.recovery.batches += 1;
                self.next = number + 1;
            }

            let file = self.files.of(&key);
            if number > self.applied[file] {
                // The base of such a patch lies in a free segment. The row would read as corrupt, and could reappear at the
                // next start without its index entries.
                let is_lost =
                    matches!(&stored, Some(Stored::Patched(base, _)) if (self.is_orphan)(file, base.segment));
                let stored = stored.filter(|_| !is_lost);
                // The log does not say why a row was written, and these two never hide a change.
                let write = if stored.is_some() { ItemWrite::Put } else { ItemWrite::Collection };
                let stamp = write.stamp(&key, self.sequence_number);
                self.rows.put_stamped(key, stored, stamp);
            }
        }
    }

    /// Returns whether the rows can be deferred to a flush. A second joint is not allowed, because repeated crashes
    /// would accumulate segments.
    fn can_wait(&self, needed: Needed) -> bool {
        let is_whole = self.recovery.loss.is_none() && !self.moved;
        let fits = !self.rows.is_empty() && self.rows.bytes <= self.config.backlog_bytes_max;
        is_whole && fits && !needed.is_joined()
    }

    /// Writes the replayed rows to the data files in partial commits.
    fn move_rows(&mut self) -> Result<(), StoreError> {
        let rows = std::mem::take(&mut self.rows);
        self.moved |= !rows.is_empty();
        for (number, file) in self.files.all().iter().enumerate().rev() {
            let own = rows.of_file(number, self.files.all().len(), None);
            file.change_in_parts(own, &|key| rows.stamp(key), self.files.part_rows())?;
        }
        Ok(())
    }

    /// Records that batches from `self.next` on are lost, although all up to `durable` were acknowledged.
    fn lose(&mut self, durable: u64) {
        self.recovery.loss = Some(Loss { from: self.next, durable });
        // Never reuse a batch number that a data file has seen.
        self.next = self.next.max(self.applied.iter().max().map_or(0, |applied| applied + 1));
    }
}

/// Counts the missing segments that held live values.
fn lost_values(live: &LiveValues, segments: &Segments, is_kept: impl Fn(u64) -> bool) -> u64 {
    let is_lost = |number: &&u64| is_kept(**number) && !segments.kept().contains_key(number);
    let lost = live.keys().filter(is_lost).count() as u64;
    if lost > 0 {
        tracing::error!(
            segments = lost,
            "log segments with live values are missing; the affected \
             rows are repaired from other replicas as they are found"
        );
    }
    lost
}

/// Returns a loss recorded by one of the first builds.
fn loss_of_first_builds(files: &StoreFiles) -> Result<Option<Loss>, StoreError> {
    let from = files.marks(LOST_FROM_MARK)?.into_iter().find(|from| *from != 0);
    from.map(|from| Ok(Loss { from: as_u64(from)?, durable: 0 })).transpose()
}

/// Returns the last batch applied to a file. For a new replacement file, that is the one before `oldest`, the log's
/// first batch.
fn applied(file: &Tables, oldest: u64) -> Result<u64, StoreError> {
    match file.mark(APPLIED_MARK)? {
        Some(applied) => as_u64(applied),
        None if file.mark(GAPS_MARK)?.is_some() => Ok(oldest.saturating_sub(1)),
        None => Ok(0),
    }
}

fn as_u64(mark: u128) -> Result<u64, StoreError> {
    u64::try_from(mark).map_err(|_| StoreError::Damaged("a log marker is invalid".to_owned()))
}

pub(crate) fn io_error(error: io::Error) -> StoreError {
    StoreError::Io(Arc::new(error))
}

#[cfg(test)]
mod tests;
