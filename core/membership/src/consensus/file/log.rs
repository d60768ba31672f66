//! The log of consensus updates since the last snapshot.
//!
//! The file has two halves of fixed size, which hold the same records. An append writes and syncs one half, then the
//! other. A crash therefore tears at most one copy, and the corruption of one copy loses nothing.
//!
//! ```text
//! record, at a multiple of 512   tag [8] | length u32 | check [16] | body
//! ```
//!
//! `tag` is a hash of the snapshot's id and the record's offset, and `check` a hash of the tag and the body. So a new
//! snapshot invalidates all records at once, and the log never has to be emptied.

use crate::{
    durable::{DurableError, read_unless_bad},
    env::{Disk, File},
};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Room for the three records of 256 small entries: a promise, an acceptance and the entry itself.
const HALF_BYTES: usize = 512 << 10;
const FILE_BYTES: u64 = 2 * HALF_BYTES as u64;
/// The unit in which a disk loses data.
const BLOCK_BYTES: usize = 4096;
const RECORD_ALIGN: usize = 512;
const TAG_BYTES: usize = 8;
const CHECK_BYTES: usize = 16;

/// The id of the snapshot that a log continues.
pub(super) type SnapshotId = [u8; 32];

#[derive(Debug)]
pub(super) struct Log {
    file: Arc<dyn File>,
    path: PathBuf,
    /// The snapshot and the offset of the next record. `None` after a failed write, until the next snapshot.
    next: Option<(SnapshotId, usize)>,
}

impl Log {
    /// Durably creates an empty log. The snapshot on disk must not depend on an existing one.
    pub(super) fn create(disk: &dyn Disk, path: &Path) -> Result<Self, DurableError> {
        let created = || {
            let file = disk.open(path, true)?;
            file.set_len(0)?;
            file.set_len(FILE_BYTES)?;
            file.sync()?;
            path.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))?;
            Ok(file)
        };
        Ok(Self { file: created().map_err(io_at(path))?, path: path.to_owned(), next: None })
    }

    /// Opens the log, and returns the records that follow a snapshot. A record with one intact copy gets its second.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        snapshot: SnapshotId,
    ) -> Result<(Self, Vec<Vec<u8>>), DurableError> {
        let contents = Contents::read(disk, path, snapshot)?;
        contents.repair().map_err(io_at(path))?;

        let Contents { file, records, end, .. } = contents;
        Ok((Self { file, path: path.to_owned(), next: Some((snapshot, end)) }, records))
    }

    /// Whether another program has deleted or truncated the file.
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.file.is_at(&self.path), Ok(false)) || self.file.len().is_ok_and(|len| len < FILE_BYTES)
    }

    /// Continues a new snapshot, which must be durable.
    pub(super) fn follow(&mut self, snapshot: SnapshotId) {
        self.next = Some((snapshot, 0));
    }

    /// Appends a record durably. Returns false, and writes nothing, if a new snapshot is needed instead.
    pub(super) fn append(&mut self, body: &[u8]) -> Result<bool, DurableError> {
        let Some((snapshot, at)) = self.next.take().filter(|_| body.len() < HALF_BYTES) else {
            return Ok(false);
        };
        let record = framed(tag(snapshot, at), body);
        if at + record.len() > HALF_BYTES {
            return Ok(false);
        }
        (0..2).try_for_each(|half| write_copy(&*self.file, half, at, &record)).map_err(io_at(&self.path))?;
        self.next = Some((snapshot, at + record.len().next_multiple_of(RECORD_ALIGN)));
        Ok(true)
    }
}

/// What can be read of a log that has a copy of each record.
pub(super) struct Contents {
    file: Arc<dyn File>,
    pub(super) records: Vec<Vec<u8>>,
    /// The offset after the last record.
    end: usize,
    /// The file offset of a block that the disk can't read.
    bad_block: Option<u64>,
    missing: Vec<MissingCopy>,
}

/// A record that only the other half has.
struct MissingCopy {
    half: usize,
    at: usize,
    record: Vec<u8>,
    /// Whether the copy's tag is there.
    is_begun: bool,
}

impl Contents {
    /// Reads the records that follow a snapshot, and changes nothing.
    pub(super) fn read(disk: &dyn Disk, path: &Path, snapshot: SnapshotId) -> Result<Self, DurableError> {
        let damaged = |what: &str| DurableError::Damaged { path: path.to_owned(), what: what.to_owned() };
        let file = match disk.open(path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(damaged("it is missing")),
            opened => opened.map_err(io_at(path))?,
        };
        if file.len().map_err(io_at(path))? < FILE_BYTES {
            return Err(damaged("it was truncated"));
        }
        let mut bytes = vec![0; 2 * HALF_BYTES];
        let bad_block = read_around_bad_block(&*file, &mut bytes).map_err(io_at(path))?;

        let halves = <[&[u8]; 2]>::from(bytes.split_at(HALF_BYTES));
        let is_begun = |half: usize, at: usize| halves[half][at..].starts_with(&tag(snapshot, at));
        let mut records = Vec::new();
        let mut missing = Vec::new();
        let mut at = 0;
        loop {
            let copies = halves.map(|half| body_of(&half[at..], tag(snapshot, at)));
            let Some(body) = copies[0].or(copies[1]) else { break };
            let record = framed(tag(snapshot, at), body);
            let next = at + record.len().next_multiple_of(RECORD_ALIGN);
            if let Some(half) = copies.iter().position(|copy| *copy != Some(body)) {
                missing.push(MissingCopy { half, at, record, is_begun: is_begun(half, at) });
            }
            records.push(body.to_vec());
            at = next;
        }

        // A crash leaves at most one copy of one record incomplete, and nothing after it.
        let begun = |at: usize| (0..2).filter(|half| is_begun(*half, at)).count();
        if begun(at) == 2 || (at..HALF_BYTES).step_by(RECORD_ALIGN).skip(1).any(|later| begun(later) > 0) {
            return Err(damaged("neither copy of one of its records is intact"));
        }
        Ok(Self { file, records, end: at, bad_block, missing })
    }

    /// Whether nothing is corrupt. A crash may have come before the second copy of the last record.
    pub(super) fn is_intact(&self) -> bool {
        let is_unwritten = |copy: &MissingCopy| {
            let is_last = copy.at + copy.record.len().next_multiple_of(RECORD_ALIGN) == self.end;
            is_last && copy.half == 1 && !copy.is_begun
        };
        self.bad_block.is_none() && self.missing.iter().all(is_unwritten)
    }

    fn repair(&self) -> io::Result<()> {
        if let Some(offset) = self.bad_block {
            // A write of less than the block would have to read it first.
            self.file.write_at(offset, &[0; BLOCK_BYTES])?;
            self.file.sync()?;
        }
        self.missing.iter().try_for_each(|copy| write_copy(&*self.file, copy.half, copy.at, &copy.record))
    }
}

/// Reads the file with zeroes in the place of one bad block, and returns that block's offset. A second one is an error,
/// since two could hide both copies of the last vote.
fn read_around_bad_block(file: &dyn File, bytes: &mut [u8]) -> io::Result<Option<u64>> {
    if file.read_at(0, bytes).is_ok() {
        return Ok(None);
    }

    let mut bad_block = None;
    for (offset, block) in (0..).step_by(BLOCK_BYTES).zip(bytes.chunks_mut(BLOCK_BYTES)) {
        if bad_block.is_some() {
            file.read_at(offset, block)?;
        } else if !read_unless_bad(file, offset, block)? {
            block.fill(0);
            bad_block = Some(offset);
        }
    }
    Ok(bad_block)
}

fn write_copy(file: &dyn File, half: usize, at: usize, record: &[u8]) -> io::Result<()> {
    file.write_at((half * HALF_BYTES + at) as u64, record)?;
    file.sync()
}

fn framed(tag: [u8; TAG_BYTES], body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("a body fits into the log");
    [&tag[..], &length.to_le_bytes(), &hash::<CHECK_BYTES>(&tag, body), body].concat()
}

/// Returns the body of the record at the start of `bytes`, if it has this tag and is intact.
fn body_of(bytes: &[u8], tag: [u8; TAG_BYTES]) -> Option<&[u8]> {
    let (length, rest) = bytes.strip_prefix(&tag)?.split_first_chunk()?;
    let (check, rest) = rest.split_first_chunk::<CHECK_BYTES>()?;
    let body = rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    (*check == hash::<CHECK_BYTES>(&tag, body)).then_some(body)
}

fn tag(snapshot: SnapshotId, at: usize) -> [u8; TAG_BYTES] {
    hash(&snapshot, &(at as u64).to_le_bytes())
}

fn hash<const N: usize>(first: &[u8], second: &[u8]) -> [u8; N] {
    let mut hash = [0; N];
    blake3::Hasher::new().update(first).update(second).finalize_xof().fill(&mut hash);
    hash
}

fn io_at(path: &Path) -> impl Fn(io::Error) -> DurableError {
    move |source| DurableError::Io { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_disk::TestDisk;

    const SNAPSHOT: SnapshotId = [1; 32];

    #[test]
    fn one_unreadable_block_is_repaired_and_two_are_reported() {
        let disk = TestDisk::new();
        let path = Path::new("/data/decided.log");
        let records = [vec![1; 100], vec![2; BLOCK_BYTES]];
        let mut log = Log::create(&disk, path).unwrap();
        log.follow(SNAPSHOT);
        assert!(records.iter().all(|record| log.append(record).unwrap()));

        let is_intact = || Contents::read(&disk, path, SNAPSHOT).unwrap().is_intact();
        for at in [0, BLOCK_BYTES, HALF_BYTES - 1, HALF_BYTES] {
            disk.break_block(path, at);
            assert!(!is_intact());
            assert_eq!(Log::open(&disk, path, SNAPSHOT).unwrap().1, records, "block at {at}");
            disk.restart();
            assert!(is_intact());
        }

        disk.break_block(path, 0);
        disk.break_block(path, HALF_BYTES);
        Log::open(&disk, path, SNAPSHOT).unwrap_err();
    }
}
