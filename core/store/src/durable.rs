//! Atomically replaced metadata records, such as the node's identity, its start count and the cluster state.
//!
//! A file has two slots. A write updates and syncs one slot, then the other, and completes when both are durable. A
//! crash therefore leaves at least one intact record, and corruption of one slot loses nothing. Without the second
//! copy, corruption would look like a torn write, and the node would revert to the previous record and forget its
//! promises. Opening returns the valid slot with the highest serial number, and repairs the other slot.
//! The header follows from the file's length, so opening repairs that too.
//!
//! ```text
//! header  at 0              magic [8] | layout u32 | 0 u32 | capacity u64 | check [16]
//! slot 0  at 4096           serial u64 | schema u64 | length u32 | 0 u32 | check [16] | archive
//! slot 1  at 4096+capacity  the same
//! ```
//!
//! Integers are little-endian. `schema` is the released hash of the record's type (see `rondel_proto::schema`). `check`
//! is the first half of the BLAKE3 hash of the preceding fields and the archive. If a record outgrows its slot, the
//! file is replaced by one with larger slots.

use crate::reading::{is_of_place, reading};
use bytes::Bytes;
use rondel_env::{Disk, File, is_shortage};
use rondel_proto::{Msg, Schema, Wire};
use std::{
    io,
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::Arc,
};

const MAGIC: &[u8; 8] = b"RONDEL2S";
const LAYOUT: u32 = 1;
const HEADER_BYTES: usize = 40;
/// The unit in which a disk loses data. A bad block can be written only whole, since a partial write reads it first.
const BLOCK_BYTES: usize = 4096;
const SLOTS_AT: u64 = 4096;
const SLOTS: u64 = 2;
const SLOT_HEADER_BYTES: usize = 40;
const CAPACITY_MIN: u64 = 64 << 10;
/// Maximum record size. A greater length indicates corruption.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// An error from reading or writing a durable record.
#[derive(Debug, thiserror::Error)]
pub enum DurableError {
    /// An I/O error. After a failed write, the file holds either the old or the new record, intact.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file is not a Rondel record file.
    #[error("{path} is not a Rondel file")]
    NotOurs {
        /// The file.
        path: PathBuf,
    },
    /// The record's format is not supported by this release.
    #[error("{path} was written by another release, in a form that this one does not read")]
    OtherRelease {
        /// The file.
        path: PathBuf,
    },
    /// The file is corrupt: it is truncated, or both slots are invalid.
    #[error("{path} is corrupt: {what}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// Writes are refused because an earlier one failed for a reason other than lack of disk space or file descriptors.
    #[error("{path}: an earlier write failed, so nothing more is written")]
    Stopped {
        /// The file.
        path: PathBuf,
    },
}

/// A durable record of type `T`, replaced atomically.
#[derive(Debug)]
pub struct Durable<T: Wire> {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Arc<dyn File>,
    capacity: u64,
    serial: u64,
    /// The slot to write first. A failed write may have torn this one, while the other is intact.
    first: u64,
    failed: bool,
    of: PhantomData<fn() -> T>,
}

impl<T: Wire> Durable<T> {
    /// Durably creates the file with its first record, atomically replacing any file at `path`.
    ///
    /// # Errors
    /// [`DurableError::Io`]: `path` holds either its previous contents or the complete new file.
    pub fn create(disk: Arc<dyn Disk>, path: &Path, record: &T) -> Result<Self, DurableError> {
        let archive = record.encode();
        let capacity = capacity_for(archive.len());
        let file =
            write_anew(&disk, path, capacity, 1, &slot_bytes::<T>(1, &archive)).map_err(io_at(path))?;
        let path = path.to_owned();
        Ok(Self { disk, path, file, capacity, serial: 1, first: 0, failed: false, of: PhantomData })
    }

    /// Opens the file and returns it with its current record, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`DurableError`]. The stored record is unchanged.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Option<(Self, T)>, DurableError> {
        let file = match disk.open(path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_at(path)(error)),
        };
        let contents = Contents::read(&*file, path)?;
        let record = contents.record(path)?;
        contents.repair::<T>(&*file, path).map_err(io_at(path))?;

        let Contents { capacity, current: Slot { serial, .. }, .. } = contents;
        let path = path.to_owned();
        Ok(Some((
            Self { disk, path, file, capacity, serial, first: 0, failed: false, of: PhantomData },
            record,
        )))
    }

    /// Returns the current record without repairing the file.
    ///
    /// # Errors
    /// [`DurableError`], also if the file does not exist.
    pub fn read(disk: &dyn Disk, path: &Path) -> Result<T, DurableError> {
        let file = disk.open(path, false).map_err(io_at(path))?;
        Contents::read(&*file, path)?.record(path)
    }

    /// Replaces the record; it is durable when this returns.
    ///
    /// # Errors
    /// [`DurableError::Io`]: a restart finds either the old or the new record. After a shortage of disk space or file
    /// descriptors, the write can be retried. After any other error, writes return [`DurableError::Stopped`] until a
    /// restart, because a later success would not prove that this write is durable.
    pub fn write(&mut self, record: &T) -> Result<(), DurableError> {
        if self.failed {
            return Err(DurableError::Stopped { path: self.path.clone() });
        }
        self.try_write(&record.encode()).map_err(|error| {
            self.failed = !is_shortage(&error);
            io_at(&self.path)(error)
        })
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn try_write(&mut self, archive: &[u8]) -> io::Result<()> {
        // The serial number is consumed even if the write fails.
        self.serial += 1;
        let bytes = slot_bytes::<T>(self.serial, archive);
        if bytes.len() as u64 > self.capacity {
            // After a failure, the path may refer to either file, so prevent further writes to the old one.
            self.capacity = 0;
            let capacity = capacity_for(archive.len());
            self.file = write_anew(&self.disk, &self.path, capacity, self.serial, &bytes)?;
            (self.capacity, self.first) = (capacity, 0);
            return Ok(());
        }
        for slot in [self.first, SLOTS - 1 - self.first] {
            self.first = slot;
            write_slot(&*self.file, self.capacity, slot, &bytes)?;
        }
        Ok(())
    }
}

/// Verifies a record file of any type without changing it. Returns whether it is free of the corruption that
/// [`Durable::open`] repairs.
///
/// # Errors
/// [`DurableError`] if the file is missing or beyond repair.
pub fn is_intact(disk: &dyn Disk, path: &Path) -> Result<bool, DurableError> {
    let file = disk.open(path, false).map_err(io_at(path))?;
    Ok(Contents::read(&*file, path)?.is_intact())
}

/// Returns whether a record file is missing, or has lost its end.
#[must_use]
pub fn is_missing_or_truncated(disk: &dyn Disk, path: &Path) -> bool {
    match disk.open(path, false).and_then(|file| file.len()) {
        Ok(len) => capacity_of_file(len).is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Fills `out` from `offset`, and returns `false` if a bad block prevents that. Transient errors are retried.
///
/// # Errors
/// Any other I/O error.
#[doc(hidden)]
pub fn read_unless_bad(file: &dyn File, offset: u64, out: &mut [u8]) -> io::Result<bool> {
    match reading(|| file.read_at(offset, out)) {
        Err(error) if is_of_place(&error) => Ok(false),
        read => read.map(|()| true),
    }
}

/// What can be read of a file that has an intact record.
struct Contents {
    capacity: u64,
    has_header: bool,
    current: Slot,
    /// The serial number in each slot, or 0 if the slot is torn or corrupt.
    serials: [u64; 2],
}

impl Contents {
    fn read(file: &dyn File, path: &Path) -> Result<Self, DurableError> {
        let len = file.len().map_err(io_at(path))?;
        let (capacity, header_error) = match (read_header(file, path, len), capacity_of_file(len)) {
            (Ok(capacity), _) => (capacity, None),
            (Err(error @ DurableError::OtherRelease { .. }), _) | (Err(error), None) => return Err(error),
            // The checksum of a slot confirms that the file is ours.
            (Err(error), Some(capacity)) => (capacity, Some(error)),
        };
        if len < SLOTS_AT + SLOTS * capacity {
            return Err(damaged(path, format_args!("it was truncated to {len} bytes")));
        }

        let slots = [read_slot(file, path, capacity, 0)?, read_slot(file, path, capacity, 1)?];
        let serials = slots.each_ref().map(|slot| slot.as_ref().map_or(0, |slot| slot.serial));
        match slots.into_iter().flatten().max_by_key(|slot| slot.serial) {
            Some(current) => Ok(Self { capacity, has_header: header_error.is_none(), current, serials }),
            None => {
                Err(header_error.unwrap_or_else(|| damaged(path, "neither of its two records is intact")))
            }
        }
    }

    /// An older record in one slot is no corruption: a crash came between the two writes.
    fn is_intact(&self) -> bool {
        self.has_header && !self.serials.contains(&0)
    }

    fn record<T: Wire>(&self, path: &Path) -> Result<T, DurableError> {
        if self.current.schema != T::HASH && self.current.schema != T::SHAPE {
            return Err(DurableError::OtherRelease { path: path.to_owned() });
        }
        Ok(Msg::<T>::from_bytes(self.current.archive.clone())
            .map_err(|error| damaged(path, error))?
            .to_owned())
    }

    /// Rewrites a corrupt header, and a slot that lacks the current record. That record's own slot is never written.
    fn repair<T: Wire>(&self, file: &dyn File, path: &Path) -> io::Result<()> {
        let in_whole_blocks = |mut bytes: Vec<u8>| {
            bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
            bytes
        };

        if !self.has_header {
            file.write_at(0, &in_whole_blocks(header_bytes(self.capacity)))?;
            file.sync()?;
        }
        if let Some(stale) = self.serials.iter().position(|serial| *serial != self.current.serial) {
            let bytes = slot_bytes::<T>(self.current.serial, &self.current.archive);
            write_slot(file, self.capacity, stale as u64, &in_whole_blocks(bytes))?;
        }
        if !self.is_intact() {
            tracing::warn!(file = %path.display(), "repaired a torn or corrupt state file");
        }
        Ok(())
    }
}

/// Writes and syncs a slot.
fn write_slot(file: &dyn File, capacity: u64, slot: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_at(SLOTS_AT + slot * capacity, bytes)?;
    file.sync()
}

/// Writes a complete file under a temporary name, then renames it atomically.
fn write_anew(
    disk: &Arc<dyn Disk>,
    path: &Path,
    capacity: u64,
    serial: u64,
    slot: &[u8],
) -> io::Result<Arc<dyn File>> {
    debug_assert!(serial > 0, "0 is the serial of no record");
    let draft = draft_of(path);
    let file = disk.open(&draft, true)?;
    file.set_len(0)?;
    file.set_len(SLOTS_AT + SLOTS * capacity)?;
    file.write_at(0, &header_bytes(capacity))?;
    for number in 0..SLOTS {
        file.write_at(SLOTS_AT + number * capacity, slot)?;
    }
    file.sync()?;
    disk.rename(&draft, path)?;
    if let Some(parent) = path.parent() {
        disk.sync_dir(parent)?;
    }
    disk.open(path, false)
}

/// Returns the temporary path at which a file is written before it is renamed to `path`.
#[doc(hidden)]
pub fn draft_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

fn capacity_for(archive_len: usize) -> u64 {
    (2 * (archive_len + SLOT_HEADER_BYTES) as u64).next_power_of_two().max(CAPACITY_MIN)
}

/// Returns the slot capacity of a file of `len` bytes, if a file can have that length.
fn capacity_of_file(len: u64) -> Option<u64> {
    let slots_bytes = len.checked_sub(SLOTS_AT)?;
    (slots_bytes.is_power_of_two() && slots_bytes >= SLOTS * CAPACITY_MIN).then_some(slots_bytes / SLOTS)
}

fn header_bytes(capacity: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&LAYOUT.to_le_bytes());
    out.extend_from_slice(&0_u32.to_le_bytes());
    out.extend_from_slice(&capacity.to_le_bytes());
    let check = check_of(&out, &[]);
    out.extend_from_slice(&check);
    out
}

fn slot_bytes<T: Schema>(serial: u64, archive: &[u8]) -> Vec<u8> {
    let len = u32::try_from(archive.len()).expect("records are far below the bound of a slot");
    let mut out = Vec::with_capacity(SLOT_HEADER_BYTES + archive.len());
    out.extend_from_slice(&serial.to_le_bytes());
    out.extend_from_slice(&T::HASH.to_le_bytes());
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&0_u32.to_le_bytes());
    let check = check_of(&out, archive);
    out.extend_from_slice(&check);
    out.extend_from_slice(archive);
    out
}

fn check_of(head: &[u8], archive: &[u8]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(head).update(archive);
    let mut check = [0; 16];
    hasher.finalize_xof().fill(&mut check);
    check
}

/// Returns the slot capacity in the header of a file of `len` bytes.
fn read_header(file: &dyn File, path: &Path, len: u64) -> Result<u64, DurableError> {
    let mut header = [0; HEADER_BYTES];
    if len < SLOTS_AT {
        let mut magic = [0; MAGIC.len()];
        let ours = file.read_at(0, &mut magic).is_ok() && &magic == MAGIC;
        return Err(if ours || len == 0 {
            damaged(path, format_args!("it was truncated to {len} bytes"))
        } else {
            DurableError::NotOurs { path: path.to_owned() }
        });
    }
    file.read_at(0, &mut header).map_err(io_at(path))?;
    if header[..8] != *MAGIC {
        return Err(DurableError::NotOurs { path: path.to_owned() });
    }
    if header[24..] != check_of(&header[..24], &[]) {
        return Err(damaged(path, "its header fails the checksum"));
    }
    if u32_at(&header, 8) != LAYOUT {
        return Err(DurableError::OtherRelease { path: path.to_owned() });
    }
    Ok(u64_at(&header, 16))
}

struct Slot {
    serial: u64,
    schema: u64,
    archive: Bytes,
}

/// Reads a slot, or returns `None` if it is torn or corrupt.
fn read_slot(file: &dyn File, path: &Path, capacity: u64, slot: u64) -> Result<Option<Slot>, DurableError> {
    let at = SLOTS_AT + slot * capacity;
    let mut head = [0; SLOT_HEADER_BYTES];
    if !read_unless_bad(file, at, &mut head).map_err(io_at(path))? {
        return Ok(None);
    }
    let len = u64::from(u32_at(&head, 16));
    if len > RECORD_BYTES_MAX || len + SLOT_HEADER_BYTES as u64 > capacity {
        return Ok(None);
    }
    let mut archive = vec![0; usize::try_from(len).expect("bounded above")];
    if !read_unless_bad(file, at + SLOT_HEADER_BYTES as u64, &mut archive).map_err(io_at(path))? {
        return Ok(None);
    }
    let (serial, schema) = (u64_at(&head, 0), u64_at(&head, 8));
    let whole = serial > 0 && head[24..] == check_of(&head[..24], &archive);
    Ok(whole.then(|| Slot { serial, schema, archive: Bytes::from(archive) }))
}

fn u32_at(bytes: &[u8; 40], at: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|i| bytes[at + i]))
}

fn u64_at(bytes: &[u8; 40], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]))
}

fn io_at(path: &Path) -> impl Fn(io::Error) -> DurableError {
    let path = path.to_owned();
    move |source| DurableError::Io { path: path.clone(), source }
}

fn damaged(path: &Path, what: impl std::fmt::Display) -> DurableError {
    DurableError::Damaged { path: path.to_owned(), what: what.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::wire;
    use rondel_sim::test_disk::TestDisk;

    #[wire(crate = rondel_proto)]
    #[derive(PartialEq)]
    struct Note {
        number: u64,
        text: String,
    }

    #[wire(crate = rondel_proto)]
    struct Other {
        number: u32,
    }

    fn note(number: u64) -> Note {
        Note { number, text: "x".repeat(usize::try_from(number % 7).unwrap() * 10) }
    }

    fn path() -> &'static Path {
        Path::new("/d/note")
    }

    fn read(disk: &TestDisk) -> Result<Option<Note>, DurableError> {
        Ok(Durable::open(disk.arc(), path())?.map(|(_, note)| note))
    }

    #[test]
    fn the_last_record_written_reads_back() {
        let disk = TestDisk::new();
        assert!(read(&disk).unwrap().is_none());
        let mut file = Durable::create(disk.arc(), path(), &note(1)).unwrap();
        for number in 2..9 {
            file.write(&note(number)).unwrap();
            assert_eq!(read(&disk).unwrap(), Some(note(number)));
        }
        let (mut again, _) = Durable::<Note>::open(disk.arc(), path()).unwrap().unwrap();
        again.write(&note(9)).unwrap();
        assert_eq!(read(&disk).unwrap(), Some(note(9)));
    }

    #[test]
    fn a_crash_at_any_byte_of_any_operation_leaves_one_record_or_the_other() {
        for budget in 0..2_000 {
            let disk = TestDisk::new();
            let mut file = Durable::create(disk.arc(), path(), &note(4)).unwrap();
            file.write(&note(5)).unwrap();
            disk.crash_after_bytes(budget);
            let done = file.write(&note(6)).is_ok();
            disk.restart();
            let found = read(&disk).unwrap().unwrap();
            assert!(found == note(6) || (!done && found == note(5)), "budget {budget}: {found:?}");
            if done {
                return;
            }
        }
        panic!("the write never completed");
    }

    #[test]
    fn a_crash_while_the_file_grows_leaves_one_record_or_the_other() {
        let large = Note { number: 7, text: "y".repeat(100_000) };
        for budget in (0..).step_by(997) {
            let disk = TestDisk::new();
            let mut file = Durable::create(disk.arc(), path(), &note(6)).unwrap();
            disk.crash_after_bytes(budget);
            let done = file.write(&large).is_ok();
            disk.restart();
            let found = read(&disk).unwrap().unwrap();
            assert!(found == large || (!done && found == note(6)), "budget {budget}");
            if done {
                return;
            }
        }
    }

    #[test]
    fn after_a_failed_write_nothing_more_is_written() {
        let disk = TestDisk::new();
        let mut file = Durable::create(disk.arc(), path(), &note(1)).unwrap();
        disk.crash_after_bytes(3);
        assert!(matches!(file.write(&note(2)), Err(DurableError::Io { .. })));
        disk.restart();
        assert!(matches!(file.write(&note(3)), Err(DurableError::Stopped { .. })));
    }

    #[test]
    fn a_full_disk_in_one_write_and_a_crash_in_the_next_leave_a_whole_record() {
        let large = Note { number: 8, text: "y".repeat(100_000) };
        for (refused, step) in [(note(6), 41), (large, 9_973)] {
            'full: for full_at in (0..).step_by(step) {
                for crash_at in (0..600).step_by(37).chain([u64::MAX]) {
                    let disk = TestDisk::new();
                    let mut file = Durable::create(disk.arc(), path(), &note(4)).unwrap();
                    disk.full_after_bytes(full_at);
                    if file.write(&refused).is_ok() {
                        break 'full;
                    }
                    disk.crash_after_bytes(crash_at);
                    let done = file.write(&note(7)).is_ok();
                    assert!(done || crash_at < u64::MAX, "there is room again");
                    disk.restart();
                    let found = read(&disk).unwrap().unwrap();
                    let may_be = found == note(7) || (!done && (found == note(4) || found == refused));
                    assert!(may_be, "full after {full_at}, a crash after {crash_at}: {found:?}");
                }
            }
        }
    }

    #[test]
    fn a_flipped_byte_anywhere_leaves_the_last_record() {
        let disk = TestDisk::new();
        let mut file = Durable::create(disk.arc(), path(), &note(4)).unwrap();
        file.write(&note(5)).unwrap();
        let whole = disk.content(path());
        let second = 4096 + usize::try_from(CAPACITY_MIN).unwrap();
        for at in (0..HEADER_BYTES).chain(4096..4300).chain(second..second + 200) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x40;
            disk.set_content(path(), bytes);
            assert_eq!(read(&disk).unwrap(), Some(note(5)), "byte {at}");
        }
    }

    #[test]
    fn any_bad_block_is_reported_and_repaired_despite_a_crash() {
        let record = Note { number: 7, text: "y".repeat(40_000) };
        let second = BLOCK_BYTES + (128 << 10);
        for at in [0, BLOCK_BYTES, 3 * BLOCK_BYTES, second, second + BLOCK_BYTES] {
            for is_readable in [false, true] {
                let disk = TestDisk::new();
                Durable::create(disk.arc(), path(), &record).unwrap();
                let whole = disk.content(path());
                let mut bytes = whole.clone();
                bytes[at..][..BLOCK_BYTES].fill(0xa5);
                disk.set_content(path(), bytes);
                if !is_readable {
                    disk.break_block(path(), at);
                }
                assert!(!is_intact(&disk, path()).unwrap());

                disk.crash_after_bytes(20);
                read(&disk).unwrap_err();
                disk.restart();
                assert_eq!(read(&disk).unwrap().as_ref(), Some(&record), "block at {at}");
                disk.restart();
                assert!(is_intact(&disk, path()).unwrap() && disk.content(path()) == whole);
            }
        }
    }

    #[test]
    fn a_record_that_is_there_once_is_there_twice_after_opening() {
        let second = 4096 + usize::try_from(CAPACITY_MIN).unwrap();
        for budget in 0..2_000 {
            let disk = TestDisk::new();
            let mut file = Durable::create(disk.arc(), path(), &note(4)).unwrap();
            disk.crash_after_bytes(budget);
            let done = file.write(&note(5)).is_ok();
            disk.restart();
            let found = read(&disk).unwrap();
            // The node may already have made promises based on this record.
            for at in [4096 + 50, second + 50] {
                let whole = disk.content(path());
                let mut bytes = whole.clone();
                bytes[at] ^= 1;
                disk.set_content(path(), bytes);
                assert_eq!(read(&disk).unwrap(), found, "budget {budget}, byte {at}");
                disk.set_content(path(), whole);
            }
            if done {
                return;
            }
        }
        panic!("the write never completed");
    }

    #[test]
    fn a_cut_file_a_strange_file_and_another_form_are_told_apart() {
        let disk = TestDisk::new();
        Durable::create(disk.arc(), path(), &note(1)).unwrap();
        assert!(matches!(Durable::<Other>::open(disk.arc(), path()), Err(DurableError::OtherRelease { .. })));
        let whole = disk.content(path());
        for len in [0, 8, 100, 4096, 5000, whole.len() - 1] {
            disk.set_content(path(), whole[..len].to_vec());
            assert!(matches!(read(&disk), Err(DurableError::Damaged { .. })), "cut to {len}");
        }
        disk.set_content(path(), b"hello".to_vec());
        assert!(matches!(read(&disk), Err(DurableError::NotOurs { .. })));
        disk.set_content(path(), vec![b'z'; 9000]);
        assert!(matches!(read(&disk), Err(DurableError::NotOurs { .. })));
    }

    #[test]
    fn the_bytes_on_disk_never_change_their_meaning() {
        let disk = TestDisk::new();
        Durable::create(disk.arc(), path(), &note(1)).unwrap();
        let bytes = disk.content(path());
        let hex = |range: std::ops::Range<usize>| {
            bytes[range].iter().map(|b| format!("{b:02x}")).collect::<String>()
        };
        assert_eq!(
            hex(0..40),
            "524f4e44454c3253010000000000000000000100000000008a34d4c1ad39075626796f123af5c618"
        );
        assert_eq!(hex(4096..4104), "0100000000000000");
        assert_eq!(hex(4112..4120), "1a00000000000000");
        assert_eq!(hex(4136..4162), "7878787878787878787801000000000000008a000000eeffffff");
    }
}
