//! The log writer: appends groups of batches to the newest segment, with one fsync per group.

use super::{
    LogConfig,
    bases::{Bases, Patches},
    encoder::Encoder,
    group::{BORROWED_BYTES_MIN, EncodedGroup},
    parity::Parity,
    record,
    recovery::Tail,
    segment::{self, PAGE_BYTES, RECORDS_AT, Segments, trailer_room},
    tail_copy::TailCopy,
};
use crate::memtable::Change;
use parking_lot::Mutex;
use rondel_env::{Env, is_shortage};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

/// A batch queued for the log.
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) changes: Vec<Change>,
}

/// While groups are small, the writer leaves a growing file for a preallocated one after writing `1 / GROWING_SHARE` of
/// a segment.
const GROWING_SHARE: u64 = 32;
/// How long records stay in a partly filled page before it is copied. A busy log fills the page sooner.
const COPY_TAIL_AFTER: Duration = Duration::from_secs(1);

/// Appends groups. One per log.
pub(crate) struct Writer {
    env: Env,
    segments: Arc<Mutex<Segments>>,
    config: LogConfig,
    tail: Tail,
    /// The parity of the tail's segment.
    parity: Parity,
    /// When to copy the last page, or `None` if it has no new records.
    copy_due: Option<Instant>,
    /// Whether the tail's file was not preallocated, and so grows with each write.
    growing: bool,
    /// The last batch that is durable.
    durable: u64,
    /// Whether the tail may end in a torn write. If so, nothing more is appended to this segment.
    torn: bool,
    /// Whether a full merge wants the tail's segment to end.
    is_outdated: bool,
    encoder: Encoder,
    /// `None` if the log writes no patches.
    bases: Option<Bases>,
    buffer: Vec<u8>,
}

/// The result of a group commit.
pub(crate) struct Written {
    /// Bytes written, including padding and parity.
    pub(crate) bytes: u64,
    /// Bytes by which compression shortened the records.
    pub(crate) saved_bytes: u64,
    /// The segment number and file offset of the first record.
    pub(crate) start: (u64, u64),
    /// The length of each change's record.
    pub(crate) lengths: Vec<u64>,
    /// The changes that were written as patches.
    pub(crate) patches: Patches,
    /// The duration of the fsync.
    pub(crate) sync: Duration,
    /// Whether the group started a new segment.
    pub(crate) rolled: bool,
    /// Whether the next segment's file should now be prepared.
    pub(crate) next_wanted: bool,
}

impl Writer {
    pub(crate) fn new(
        env: Env,
        segments: Arc<Mutex<Segments>>,
        config: LogConfig,
        tail: Tail,
        durable: u64,
        compresses: bool,
    ) -> Self {
        let growing = !tail.file.is_prepared;
        Self {
            env,
            segments,
            config,
            parity: Parity::new(tail.header.seed()),
            copy_due: None,
            tail,
            growing,
            durable,
            torn: false,
            is_outdated: false,
            encoder: Encoder::new(compresses),
            bases: None,
            buffer: Vec::new(),
        }
    }

    /// Makes the writer use patches.
    pub(crate) fn with_bases(self, bases: Option<Bases>) -> Self {
        Self { bases, ..self }
    }

    /// Appends a group of batches atomically and syncs it. Blocks.
    ///
    /// # Errors
    /// I/O errors. If [`is_shortage`](rondel_env::is_shortage) holds, nothing is lost and the group can be retried.
    pub(crate) fn append(&mut self, group: &[Batch]) -> io::Result<Written> {
        let (Some(first), Some(last)) = (group.first(), group.last()) else {
            return Err(io::Error::other("an empty group has no place in the log"));
        };
        let changes = || group.iter().flat_map(|batch| &batch.changes);
        let patches = self.bases.as_ref().map(|bases| bases.patches(changes())).unwrap_or_default();
        let bytes_max = record::group_bytes(changes(), &patches);
        let trailer_bytes = trailer_room(self.config.segment_bytes);
        // A group larger than a segment gets one to itself, whose file grows.
        let is_full =
            self.tail.at > RECORDS_AT && self.tail.at + bytes_max + trailer_bytes > self.config.segment_bytes;
        if self.segments.lock().take_clean_request() {
            self.encoder.forget_sample();
            self.is_outdated = true;
        }
        let rolled = is_full || self.torn || self.is_outdated || self.can_leave_growing();
        let copied_bytes = if rolled && trailer_bytes > 0 { self.copy_tail()? } else { 0 };
        if rolled {
            let dictionary = self.encoder.begin_segment(self.config.segment_bytes);
            let tail = segment::begin(&self.segments, first.number, dictionary)?;
            self.parity = Parity::new(tail.header.seed());
            self.copy_due = None;
            self.tail = tail;
            self.growing = !self.tail.file.is_prepared;
            self.torn = false;
            self.is_outdated = false;
        }

        let seed = self.tail.header.seed();
        let mut encoded = EncodedGroup::new(&mut self.buffer);
        let mut lengths = Vec::with_capacity(group.iter().map(|batch| batch.changes.len()).sum());
        for batch in group {
            for change in &batch.changes {
                let before = encoded.bytes();
                match change {
                    (key, _) if patches.contains_key(&lengths.len()) => {
                        let stored = patches[&lengths.len()].encode(key);
                        record::write_patch(encoded.buffer, seed, batch.number, key, stored.as_ref());
                    }
                    (key, Some(value)) if value.len() >= BORROWED_BYTES_MIN => {
                        record::write_put_prefix(encoded.buffer, seed, batch.number, key, value);
                        encoded.push_borrowed(value);
                    }
                    _ => self.encoder.write(
                        encoded.buffer,
                        (seed, &self.tail.dictionary),
                        batch.number,
                        change,
                    ),
                }
                lengths.push(encoded.bytes() - before);
            }
        }
        record::write_seal(encoded.buffer, seed, last.number, self.durable);

        let bytes = encoded.bytes();
        let padded_bytes = encoded
            .write(&*self.tail.file.bytes, self.tail.at, &mut self.parity)
            .inspect_err(|_| self.torn = true)?;
        let began = self.env.now();
        self.tail.file.commit()?;
        let sync = self.env.now() - began;
        self.tail.file.check_reaches(self.tail.at).map_err(io::Error::other)?;

        let start = (self.tail.header.number, self.tail.at);
        if let Some(bases) = &self.bases {
            let mut end = self.tail.at;
            let whole = changes().zip(&lengths).enumerate().filter_map(|(index, (change, bytes))| {
                end += bytes;
                (!patches.contains_key(&index)).then_some((change, end - bytes, *bytes))
            });
            bases.note_written(&self.config, self.tail.header.number, whole);
        }

        let next_wanted = self.advance(bytes);
        self.durable = last.number;
        let saved_bytes = bytes_max.saturating_sub(bytes);
        Ok(Written {
            bytes: copied_bytes + padded_bytes,
            saved_bytes,
            start,
            lengths,
            patches,
            sync,
            rolled,
            next_wanted,
        })
    }

    /// Returns when [`Writer::copy_tail`] should be called, if it has anything to do.
    pub(crate) fn copy_due(&self) -> Option<Instant> {
        self.copy_due
    }

    /// Writes and syncs a [`TailCopy`] if there are new records, and returns the bytes written. Blocks.
    ///
    /// # Errors
    /// I/O errors, which are fatal. A full disk only leaves the page without a copy.
    pub(crate) fn copy_tail(&mut self) -> io::Result<u64> {
        // After a torn write, the parity has records that are not durable.
        if self.copy_due.take().is_none() || self.torn {
            return Ok(0);
        }

        let end = usize::try_from(self.tail.at - RECORDS_AT).map_err(io::Error::other)?;
        let copy = TailCopy { end, last: self.durable, records: self.parity.pending().to_vec() };
        let bytes = copy.encode(self.tail.header.seed());
        match self.tail.file.bytes.write_at(RECORDS_AT + copy.offset() as u64, &bytes) {
            Err(error) if is_shortage(&error) => return Ok(0),
            written => written?,
        }

        self.tail.file.commit()?;
        Ok(bytes.len() as u64)
    }

    /// Moves the tail past a durable group, and returns whether the next segment's file should now be prepared.
    fn advance(&mut self, bytes: u64) -> bool {
        let fills_page = self.tail.at % PAGE_BYTES as u64 + bytes >= PAGE_BYTES as u64;
        if fills_page || self.copy_due.is_none() {
            self.copy_due = Some(self.env.now() + COPY_TAIL_AFTER);
        }

        let was_due = self.tail.at >= self.next_wanted_at();
        self.tail.at += bytes;
        let is_due = self.tail.at >= self.next_wanted_at();

        let mut segments = self.segments.lock();
        let had_large_groups = segments.has_large_groups();
        segments.note_written(bytes);
        // A file that was prepared for large groups is empty, and small groups need it filled.
        is_due && (!was_due || (had_large_groups && !segments.has_large_groups()))
    }

    /// Returns the offset at which the next segment should be preallocated.
    fn next_wanted_at(&self) -> u64 {
        let share = if self.growing { GROWING_SHARE } else { 2 };
        RECORDS_AT + self.config.segment_bytes / share
    }

    fn can_leave_growing(&self) -> bool {
        if !self.growing || self.tail.at < self.next_wanted_at() {
            return false;
        }
        let segments = self.segments.lock();
        !segments.has_large_groups() && !segments.wants_spare()
    }

    /// Returns the offset of the next group, unless it starts a new segment.
    #[cfg(test)]
    pub(super) fn position(&self) -> u64 {
        self.tail.at
    }
}
