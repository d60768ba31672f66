//! Repairs a bad block of a retained segment when a value read meets it.
//!
//! Only retained segments qualify. The writer has left them, and recovery never replays them, so a repair can't bring
//! back a torn group. It reads the whole segment, and is therefore tried once per segment and run. That attempt is kept
//! for damage across records: damage within a record costs one row, which the other replicas restore.

use super::{
    image::SegmentImage,
    record::{self, Seed},
    segment::{self, OpenSegment, SegmentFile, Segments},
    tail_copy::TailCopy,
    walk::SegmentRecords,
};
use crate::stored::Place;
use parking_lot::Mutex;
use rondel_env::Disk;
use std::io;

/// More unreadable records in a row count as a bad block.
const SKIPPED_RECORDS_MAX: usize = 8;
/// Bounds what a corrupt length makes [`is_within_records`] read.
const PROBED_BYTES_MAX: usize = 1 << 20;

/// Returns whether the disk can read the record at `place`, and the lengths from there on lead to an intact one. Blocks.
pub(super) fn is_within_records(segment: &OpenSegment, seed: Seed, place: Place) -> bool {
    let read = |at: u64, len: usize| {
        let mut bytes = vec![0; len];
        segment.file.read_at(at, &mut bytes).ok().map(|()| bytes)
    };
    let len_at = |at| record::claimed_bytes(&read(at, 8)?);
    let damaged = read(u64::from(place.offset), place.bytes as usize);
    if damaged.and_then(|bytes| record::claimed_bytes(&bytes)) != Some(place.bytes as usize) {
        return false;
    }

    let mut at = u64::from(place.offset) + u64::from(place.bytes);
    for _ in 0..SKIPPED_RECORDS_MAX {
        let len = len_at(at).filter(|len| *len <= PROBED_BYTES_MAX);
        let Some(bytes) = len.and_then(|len| read(at, len)) else { return false };
        if record::read(&bytes, (seed, &segment.dictionary), 0, &mut [0; _]).is_some() {
            return true;
        }
        at += bytes.len() as u64;
    }
    false
}

/// Repairs what the tail copy and the parity of the retained segment `number` allow. Blocks.
pub(super) fn repair_retained(disk: &dyn Disk, segments: &Mutex<Segments>, number: u64) -> io::Result<()> {
    let Some(kept) = segments.lock().kept().get(&number).cloned() else { return Ok(()) };
    let file = SegmentFile::open(disk, &kept.path)?;
    let Some(header) = file.header()?.filter(|header| header.number == number) else { return Ok(()) };
    let dictionary = file.dictionary(&header)?;
    let codec = (header.seed(), &dictionary);

    let mut image = SegmentImage::read(&file)?;
    let copy = TailCopy::find(&image.bytes, 0, header.seed());
    if let Some(copy) = &copy {
        image.restore(copy);
    }

    let mut records = SegmentRecords::new(&image.bytes, codec, header.first);
    while records.next().is_some() {}
    let unreadable = records.offset();
    let ends = record::find_seals(&image.bytes, unreadable, header.seed()).map(|seal| seal.end);
    if let Some(end) = ends.chain(copy.map(|copy| copy.end)).max().filter(|end| *end > unreadable) {
        image.repair(codec, unreadable..end);
    }

    let is_written =
        segment::while_retained(segments, number, || image.write_repairs()).unwrap_or(Ok(false))?;
    if is_written { file.bytes.sync() } else { Ok(()) }
}
