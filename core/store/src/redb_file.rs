//! redb storage backends over the node's disk abstraction.

use super::{
    StoreError,
    reading::{is_of_place, reading},
};
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use rondel_env::File;
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

/// Block size of the in-memory overlay of an inspected file.
const PIECE_BYTES: u64 = 4096;

/// Bytes written to a file before writeback is forced. An fsync of the log waits for all queued disk writes, and these
/// are random. At an eighth of this size, the log fills up before a flush completes.
const BURST_BYTES: u64 = 128 << 10;

/// Write accounting shared by a store's data files.
#[derive(Debug, Clone, Default)]
pub(super) struct Writing(Arc<Writes>);

#[derive(Debug, Default)]
struct Writes {
    bytes: AtomicU64,
    /// Serializes writeback across files.
    turn: Mutex<()>,
    /// Whether writers wait for the flush.
    is_hurried: AtomicBool,
}

impl Writing {
    /// Bytes written so far.
    pub(super) fn bytes(&self) -> u64 {
        self.0.bytes.load(Relaxed)
    }

    pub(super) fn count(&self, bytes: u64) {
        self.0.bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn set_hurried(&self, is_hurried: bool) {
        self.0.is_hurried.store(is_hurried, Relaxed);
    }

    /// Yields the CPU to requests, unless they wait for the flush.
    pub(super) fn give_way(&self) {
        if !self.0.is_hurried.load(Relaxed) {
            rondel_env::give_way();
        }
    }
}

/// A flag that is set once a file is known to be corrupt.
#[derive(Debug, Default)]
pub(super) struct Flaw(AtomicBool);

impl Flaw {
    /// Passes `result` through, and sets the flag if it shows corruption.
    pub(super) fn noted<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        match result {
            Err(StoreError::Damaged(_)) => self.0.store(true, Relaxed),
            // After a failed read, redb refuses all further operations on the file.
            Err(StoreError::Stopped) if self.is_known() => {
                return Err(StoreError::Damaged("it could not be read before".to_owned()));
            }
            _ => {}
        }
        result
    }

    pub(super) fn is_known(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// A redb storage backend for one file. redb's file lock is unnecessary, because the node locks its directory.
///
/// After any failed fsync, all writes are refused. Otherwise, closing redb would commit references to pages that were
/// lost.
#[derive(Debug, Clone)]
pub(super) struct RedbFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: Arc<dyn File>,
    writing: Writing,
    /// The file's length. redb asks for it when it opens the file, and makes every later change.
    known_len: AtomicU64,
    /// Bytes written since the last writeback or fsync.
    burst: AtomicU64,
    /// Whether an fsync has failed. Earlier writes may be lost, and a later fsync would not report that.
    failed: AtomicBool,
    flaw: Arc<Flaw>,
}

impl RedbFile {
    pub(super) fn new(file: Arc<dyn File>, writing: Writing) -> Self {
        let (burst, failed, flaw) = (AtomicU64::new(0), AtomicBool::new(false), Arc::default());
        Self(Arc::new(Shared { file, writing, known_len: AtomicU64::new(0), burst, failed, flaw }))
    }

    /// Returns the file's length without asking the disk.
    pub(super) fn known_len(&self) -> u64 {
        self.0.known_len.load(Relaxed)
    }

    pub(super) fn handle(&self) -> Arc<dyn File> {
        Arc::clone(&self.0.file)
    }

    pub(super) fn writing(&self) -> Writing {
        self.0.writing.clone()
    }

    /// Returns the file's corruption flag.
    pub(super) fn flaw(&self) -> Arc<Flaw> {
        Arc::clone(&self.0.flaw)
    }

    /// Writes back dirty pages, one data file at a time.
    fn write_back(&self) -> io::Result<()> {
        let _turn = self.0.writing.0.turn.lock();
        self.taken(|file| file.write_back())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.taken(|file| file.sync())
    }

    fn taken(&self, take: impl FnOnce(&dyn File) -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        self.0.burst.store(0, Relaxed);
        let taken = take(&*self.0.file);
        if taken.is_err() {
            self.0.failed.store(true, Relaxed);
        }
        taken
    }

    fn check(&self) -> io::Result<()> {
        if self.0.failed.load(Relaxed) { Err(io::Error::other("an earlier sync has failed")) } else { Ok(()) }
    }
}

impl StorageBackend for RedbFile {
    fn len(&self) -> Result<u64, BackendError> {
        let len = reading(|| self.0.file.len())?;
        self.0.known_len.store(len, Relaxed);
        Ok(len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        reading(|| self.0.file.read_at(offset, out)).map_err(|error| {
            if !is_of_place(&error) {
                return error.into();
            }
            // Set the flag first: after this error, redb refuses everything without giving the cause.
            self.0.flaw.0.store(true, Relaxed);
            io::Error::new(io::ErrorKind::InvalidData, error).into()
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check()?;
        self.0.file.set_len(len)?;
        self.0.known_len.store(len, Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check()?;
        let bytes = data.len() as u64;
        self.0.writing.count(bytes);
        self.0.file.write_at(offset, data)?;
        self.0.known_len.fetch_max(offset + bytes, Relaxed);
        if self.0.burst.fetch_add(bytes, Relaxed) + bytes >= BURST_BYTES {
            self.write_back()?;
        }
        Ok(())
    }
}

/// A copy-on-write overlay for inspection: redb's writes stay in memory and are discarded on drop.
#[derive(Debug)]
pub(super) struct Untouched {
    file: Arc<dyn File>,
    file_bytes: u64,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    len: u64,
    /// Modified blocks, by number.
    pieces: BTreeMap<u64, Vec<u8>>,
}

impl Untouched {
    pub(super) fn new(file: Arc<dyn File>) -> io::Result<Self> {
        let len = file.len()?;
        Ok(Self { file, file_bytes: len, changes: Mutex::new(Changes { len, pieces: BTreeMap::new() }) })
    }

    /// Returns the current contents of a block, zero-padded past the end of the file.
    fn piece(&self, changes: &Changes, number: u64) -> io::Result<Vec<u8>> {
        if let Some(piece) = changes.pieces.get(&number) {
            return Ok(piece.clone());
        }
        let mut piece = vec![0; as_len(PIECE_BYTES)?];
        let there = self.file_bytes.saturating_sub(number * PIECE_BYTES).min(PIECE_BYTES);
        if there > 0 {
            reading(|| self.file.read_at(number * PIECE_BYTES, &mut piece[..as_len(there)?]))?;
        }
        Ok(piece)
    }
}

/// Splits an access into blocks, yielding each block's number, the offset in it and the length.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let (mut at, end) = (offset, offset + len as u64);
    std::iter::from_fn(move || {
        let number = at / PIECE_BYTES;
        let step = ((number + 1) * PIECE_BYTES).min(end).saturating_sub(at);
        let begin = at % PIECE_BYTES;
        at += step;
        // Both are at most the block size.
        (step > 0).then(|| (number, usize::try_from(begin).unwrap_or(0), usize::try_from(step).unwrap_or(0)))
    })
}

fn as_len(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(io::Error::other)
}

impl StorageBackend for Untouched {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes.lock();
        if offset + out.len() as u64 > changes.len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        if changes.pieces.is_empty() && offset + out.len() as u64 <= self.file_bytes {
            return Ok(reading(|| self.file.read_at(offset, out))?);
        }
        let mut done = 0;
        for (number, begin, step) in pieces(offset, out.len()) {
            let piece = self.piece(&changes, number)?;
            out[done..done + step].copy_from_slice(&piece[begin..begin + step]);
            done += step;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        if len < changes.len {
            // Zero the truncated range, in case the file grows again.
            for number in len / PIECE_BYTES..changes.len.div_ceil(PIECE_BYTES) {
                let mut piece = self.piece(&changes, number)?;
                let kept = as_len(len.saturating_sub(number * PIECE_BYTES).min(PIECE_BYTES))?;
                piece[kept..].fill(0);
                changes.pieces.insert(number, piece);
            }
        }
        changes.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        let mut done = 0;
        for (number, begin, step) in pieces(offset, data.len()) {
            let mut piece = self.piece(&changes, number)?;
            piece[begin..begin + step].copy_from_slice(&data[done..done + step]);
            changes.pieces.insert(number, piece);
            done += step;
        }
        changes.len = changes.len.max(offset + data.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_env::Rng;
    use rondel_sim::Sim;
    use std::path::Path;

    /// A file that discards writes, and counts the bytes not yet written back.
    #[derive(Debug, Default)]
    struct Counting {
        waiting: AtomicU64,
        most: AtomicU64,
        refuses: AtomicBool,
    }

    impl File for Counting {
        fn len(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn write_at(&self, _: u64, bytes: &[u8]) -> io::Result<()> {
            let waiting = self.waiting.fetch_add(bytes.len() as u64, Relaxed) + bytes.len() as u64;
            self.most.fetch_max(waiting, Relaxed);
            Ok(())
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn write_back(&self) -> io::Result<()> {
            if self.refuses.load(Relaxed) {
                return Err(io::Error::other("the disk takes nothing"));
            }
            self.waiting.store(0, Relaxed);
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            self.waiting.store(0, Relaxed);
            Ok(())
        }
    }

    #[test]
    fn the_disk_is_never_given_more_than_a_burst_at_a_time() {
        let (counting, writing) = (Arc::new(Counting::default()), Writing::default());
        let file = RedbFile::new(counting.clone(), writing.clone());
        for page in 0..1000 {
            file.write(page * PIECE_BYTES, &[0; 4096]).unwrap();
        }
        assert_eq!(writing.bytes(), 1000 * PIECE_BYTES);
        assert_eq!(counting.most.load(Relaxed), BURST_BYTES);
    }

    #[test]
    fn what_the_disk_did_not_take_ends_all_writing_as_a_failed_sync_does() {
        let counting = Arc::new(Counting::default());
        let file = RedbFile::new(counting.clone(), Writing::default());
        counting.refuses.store(true, Relaxed);
        assert!((0..1000).any(|page| file.write(page * PIECE_BYTES, &[0; 4096]).is_err()));
        counting.refuses.store(false, Relaxed);
        file.write(0, &[0; 4096]).unwrap_err();
        file.set_len(0).unwrap_err();
        file.sync_data().unwrap_err();
    }

    #[test]
    fn an_untouched_file_reads_as_it_was_written_and_stays_as_it_is() {
        let sim = Sim::new(1);
        let file = sim.node_env(0).disk().open(Path::new("/file"), true).unwrap();
        let whole: Vec<u8> = (0..20_000_u32).map(|byte| byte.to_le_bytes()[0]).collect();
        file.write_at(0, &whole).unwrap();
        let (untouched, mut model) = (Untouched::new(Arc::clone(&file)).unwrap(), whole.clone());
        let mut rng = Rng::from_seed(3);
        for _ in 0..2000 {
            let (at, len) = (rng.index(model.len().max(1)), rng.index(9000));
            match rng.below(8) {
                0 => {
                    let len = rng.index(40_000);
                    untouched.set_len(len as u64).unwrap();
                    model.resize(len, 0);
                }
                1..4 => {
                    let data = vec![rng.u64().to_le_bytes()[0]; len];
                    untouched.write(at as u64, &data).unwrap();
                    model.resize(model.len().max(at + len), 0);
                    model[at..at + len].copy_from_slice(&data);
                }
                _ => {
                    let mut out = vec![0; len.min(model.len() - at.min(model.len()))];
                    untouched.read(at as u64, &mut out).unwrap();
                    assert_eq!(out, model[at.min(model.len())..][..out.len()]);
                }
            }
            assert_eq!(untouched.len().unwrap(), model.len() as u64);
        }
        let mut now = vec![0; whole.len()];
        file.read_at(0, &mut now).unwrap();
        assert!(now == whole);
    }
}
