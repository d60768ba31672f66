//! Moves files between the free list and the log's segments.
//!
//! Reads on the runtime take the lock of [`Segments`], so these functions release it for their I/O. They all block.

use super::{Header, KeptSegment, Live, LiveValues, NewFile, PAGE_BYTES, RECORDS_AT, SegmentFile, Segments};
use crate::{
    deleted::DeletedError,
    log::{dictionary::Dictionary, recovery::Tail},
};
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Starts the next segment at batch `first`. The header is written but not synced. If no file is free, one is created
/// on demand: that is slower than a preallocated file, but the log never stalls.
///
/// Only the log's one writer calls this, so no other thread takes the segment's number meanwhile.
pub(in crate::log) fn begin(
    segments: &Mutex<Segments>,
    first: u64,
    dictionary: Dictionary,
) -> io::Result<Tail> {
    let mut locked = segments.lock();
    let header = Header { log: locked.log, number: locked.next_number, first };
    let begun = locked.begun.take();
    drop(locked);

    let file = begun.map_or_else(|| take_with_room(segments), Ok)?;
    if let Err(error) = file.write_header(&header, &dictionary) {
        // The header may have reached the file, and no two files may share a segment number.
        segments.lock().begun = Some(file);
        return Err(error);
    }

    let mut locked = segments.lock();
    locked.next_number += 1;
    locked.live.push_back(Live {
        number: header.number,
        first,
        bytes: 0,
        is_durable: false,
        file: file.clone(),
        dictionary: dictionary.clone(),
    });
    Ok(Tail { header, file, dictionary, at: RECORDS_AT })
}

/// Takes or creates a file for a new segment, with space for the header.
fn take_with_room(segments: &Mutex<Segments>) -> io::Result<SegmentFile> {
    let segment_bytes = segments.lock().segment_bytes;
    let file = take_or_create(segments)?;

    let made_room = file.bytes.len().and_then(|len| match len {
        // The file grew to hold a group larger than a segment.
        len if len > segment_bytes => file.bytes.set_len(segment_bytes),
        len if len < RECORDS_AT => file.bytes.write_at(0, &[0; 2 * PAGE_BYTES]),
        _ => Ok(()),
    });
    match made_room {
        Ok(()) => Ok(file.measured(segment_bytes)),
        Err(error) => {
            segments.lock().free.push(file);
            Err(error)
        }
    }
}

fn take_or_create(segments: &Mutex<Segments>) -> io::Result<SegmentFile> {
    loop {
        let mut locked = segments.lock();
        let prepared = locked.free.iter().rposition(|file| file.is_prepared);
        let Some(index) = prepared.or(locked.free.len().checked_sub(1)) else {
            let new = locked.reserve();
            drop(locked);
            return create_empty(new);
        };
        let file = locked.free.swap_remove(index);
        drop(locked);

        // A free file holds no data, so its deletion is no reason to stop.
        if !file.named().is_deleted() {
            return Ok(file);
        }
    }
}

fn create_empty(NewFile { disk, path, .. }: NewFile) -> io::Result<SegmentFile> {
    let directory = path.parent().unwrap_or(Path::new(".")).to_owned();
    let created = disk.open(&path, true).and_then(|bytes| disk.sync_dir(&directory).map(|()| bytes));
    match created {
        Ok(bytes) => Ok(SegmentFile { bytes, path, is_prepared: false }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(io::Error::other(DeletedError(directory)))
        }
        Err(error) => Err(error),
    }
}

/// Frees the segments before `first_needed`, except those with live values. Returns the free files beyond `free_max`,
/// to be deleted with [`remove`](super::remove).
pub(crate) fn trim(
    segments: &Mutex<Segments>,
    first_needed: u64,
    live: &LiveValues,
    free_max: usize,
) -> Vec<PathBuf> {
    let freeing = Arc::clone(&segments.lock().freeing);
    let _freeing = freeing.lock();

    let mut locked = segments.lock();
    let unused = locked.take_unused(first_needed, live);
    let mut too_many = locked.take_surplus(free_max);
    let disk = Arc::clone(&locked.disk);
    let segment_bytes = locked.segment_bytes;
    drop(locked);

    for UnusedSegment { number, path, file } in unused {
        let is_wanted =
            |segments: &Segments| segments.free.len() < free_max && number >= segments.first_reused;
        if !is_wanted(&segments.lock()) {
            too_many.push(path);
            continue;
        }

        // Delete a file that can't be opened; the log will create another.
        let file = file.or_else(|| SegmentFile::open(&*disk, &path).ok());
        let file = file.map(|file| file.measured(segment_bytes));

        // A full merge may have begun meanwhile, which must leave no old value in a free file.
        let mut locked = segments.lock();
        match file.filter(|_| is_wanted(&locked)) {
            Some(file) => locked.free.push(file),
            None => too_many.push(path),
        }
    }
    too_many
}

/// Runs `write` if the segment `number` is retained, and keeps its file from being freed and reused meanwhile.
pub(in crate::log) fn while_retained<T>(
    segments: &Mutex<Segments>,
    number: u64,
    write: impl FnOnce() -> T,
) -> Option<T> {
    let freeing = Arc::clone(&segments.lock().freeing);
    let _freeing = freeing.lock();

    let is_retained = segments.lock().kept.contains_key(&number);
    is_retained.then(write)
}

/// A segment that recovery does not need, and that holds no live values.
struct UnusedSegment {
    number: u64,
    path: PathBuf,
    /// `None` for a retained segment, whose file is closed.
    file: Option<SegmentFile>,
}

impl Segments {
    /// Retains the segments before `first_needed` that have live values, and takes out all that have none.
    fn take_unused(&mut self, first_needed: u64, live: &LiveValues) -> Vec<UnusedSegment> {
        let mut unused = Vec::new();
        while let Some(oldest) = self.live.front()
            && oldest.number < first_needed
            && let Some(Live { number, bytes, file, .. }) = self.live.pop_front()
        {
            if live.contains_key(&number) {
                self.kept.insert(number, KeptSegment { path: file.path, bytes });
            } else {
                unused.push(UnusedSegment { number, path: file.path.clone(), file: Some(file) });
            }
        }

        let dead = self.kept.extract_if(.., |number, _| !live.contains_key(number));
        unused.extend(dead.map(|(number, kept)| UnusedSegment { number, path: kept.path, file: None }));
        unused
    }
}
