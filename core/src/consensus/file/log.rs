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
    durable::DurableError,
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
    /// Durably creates an empty log. No snapshot that needs a log may be on disk.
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
        let damaged = |what: &str| DurableError::Damaged { path: path.to_owned(), what: what.to_owned() };
        let file = match disk.open(path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(damaged("it is missing")),
            opened => opened.map_err(io_at(path))?,
        };
        if file.len().map_err(io_at(path))? < FILE_BYTES {
            return Err(damaged("it was truncated"));
        }
        let mut bytes = vec![0; 2 * HALF_BYTES];
        file.read_at(0, &mut bytes).map_err(io_at(path))?;
        let (halves, mut records, mut at) = (<[&[u8]; 2]>::from(bytes.split_at(HALF_BYTES)), Vec::new(), 0);
        loop {
            let copies = halves.map(|half| body_of(&half[at..], tag(snapshot, at)));
            let Some(body) = copies[0].or(copies[1]) else { break };
            let record = framed(tag(snapshot, at), body);
            for half in (0..2).filter(|half| copies[*half] != Some(body)) {
                write_copy(&*file, half, at, &record).map_err(io_at(path))?;
            }
            records.push(body.to_vec());
            at += record.len().next_multiple_of(RECORD_ALIGN);
        }
        // A crash leaves at most one copy of one record incomplete, and nothing after it.
        let begun =
            |at: usize| halves.iter().filter(|half| half[at..].starts_with(&tag(snapshot, at))).count();
        if begun(at) == 2 || (at..HALF_BYTES).step_by(RECORD_ALIGN).skip(1).any(|later| begun(later) > 0) {
            return Err(damaged("neither copy of one of its records is intact"));
        }
        Ok((Self { file, path: path.to_owned(), next: Some((snapshot, at)) }, records))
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
