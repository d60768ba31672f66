//! An in-memory disk for unit tests. It can lose power after any byte, fail writes, and be inspected.

#![expect(clippy::unwrap_used, reason = "it is for tests alone")]

use rondel_env::{Backend, BoxFuture, Disk, Env, File, TaskHandle};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

/// An in-memory file system. After a crash, [`TestDisk::restart`] discards unsynced data, except for a prefix of the
/// interrupted write. That is the worst case for a disk that honours syncs.
#[derive(Debug, Clone, Default)]
pub struct TestDisk(Arc<Mutex<Disks>>);

#[derive(Debug, Default)]
struct Disks {
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    synced_dirs: BTreeSet<PathBuf>,
    files: Vec<Content>,
    locked: BTreeSet<PathBuf>,
    bytes_left: Option<u64>,
    /// Exhausting the byte budget simulates a full disk instead of a power cut.
    is_full: bool,
    refusal: Option<io::ErrorKind>,
}

#[derive(Debug, Default, Clone)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// The offsets of the blocks that can't be read.
    bad_blocks: BTreeSet<usize>,
}

const BLOCK_BYTES: usize = 4096;
/// The errno of a medium that fails.
const EIO: i32 = 5;

impl Content {
    fn check_blocks(&self, from: usize, len: usize) -> io::Result<()> {
        let is_hit = self.bad_blocks.iter().any(|block| *block < from + len && from < block + BLOCK_BYTES);
        if is_hit { Err(io::Error::from_raw_os_error(EIO)) } else { Ok(()) }
    }
}

impl TestDisk {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn arc(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Cuts the power after `bytes` more bytes. An operation other than a write counts as one byte.
    pub fn crash_after_bytes(&self, bytes: u64) {
        let mut disks = self.inner();
        (disks.bytes_left, disks.is_full) = (Some(bytes), false);
    }

    /// Makes the disk full after `bytes` more bytes. An operation other than a write counts as one byte.
    pub fn full_after_bytes(&self, bytes: u64) {
        let mut disks = self.inner();
        (disks.bytes_left, disks.is_full) = (Some(bytes), true);
    }

    /// Makes all modifying operations fail with `kind`.
    pub fn refuse(&self, kind: io::ErrorKind) {
        self.inner().refusal = Some(kind);
    }

    /// Restores power, and discards data that was not durable.
    pub fn restart(&self) {
        let mut disks = self.inner();
        disks.names = disks.durable_names.clone();
        for file in &mut disks.files {
            file.now = file.durable.clone();
        }
        disks.locked.clear();
        (disks.bytes_left, disks.refusal) = (None, None);
    }

    pub fn content(&self, path: &Path) -> Vec<u8> {
        let disks = self.inner();
        disks.files[disks.names[path]].now.clone()
    }

    pub fn set_content(&self, path: &Path, bytes: Vec<u8>) {
        let mut disks = self.inner();
        let next = disks.files.len();
        let index = *disks.names.entry(path.to_owned()).or_insert(next);
        disks.durable_names.insert(path.to_owned(), index);
        if index == next {
            disks.files.push(Content::default());
        }
        disks.files[index] = Content { now: bytes.clone(), durable: bytes, ..Content::default() };
    }

    /// Makes reads and partial writes of the 4 KiB block around `offset` fail with `EIO`, until it is written whole.
    pub fn break_block(&self, path: &Path, offset: usize) {
        let mut disks = self.inner();
        let index = disks.names[path];
        disks.files[index].bad_blocks.insert(offset - offset % BLOCK_BYTES);
    }

    /// Returns whether a directory has ever been synced.
    pub fn has_synced(&self, dir: &Path) -> bool {
        self.inner().synced_dirs.contains(dir)
    }

    pub fn erase(&self, path: &Path) {
        let mut disks = self.inner();
        disks.names.remove(path);
        disks.durable_names.remove(path);
    }

    fn inner(&self) -> MutexGuard<'_, Disks> {
        self.0.lock().unwrap()
    }
}

impl Disks {
    /// Charges an operation to the byte budget.
    fn spend(&mut self, cost: u64) -> io::Result<()> {
        if let Some(kind) = self.refusal {
            return Err(kind.into());
        }
        match &mut self.bytes_left {
            Some(left) if *left < cost => {
                *left = 0;
                Err(if self.is_full {
                    io::ErrorKind::StorageFull.into()
                } else {
                    io::Error::other("the power went")
                })
            }
            Some(left) => {
                *left -= cost;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

#[derive(Debug)]
struct Handle {
    disk: TestDisk,
    index: usize,
}

impl Disk for TestDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        let mut disks = self.inner();
        let index = match (disks.names.get(path), create) {
            (Some(index), _) => *index,
            (None, false) => return Err(io::ErrorKind::NotFound.into()),
            (None, true) => {
                disks.spend(1)?;
                let index = disks.files.len();
                disks.files.push(Content::default());
                disks.names.insert(path.to_owned(), index);
                index
            }
        };
        Ok(Arc::new(Handle { disk: self.clone(), index }))
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        self.inner().spend(1)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.inner().names.keys().filter(|name| name.parent() == Some(path)).cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disks = self.inner();
        disks.spend(1)?;
        let index = disks.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        disks.names.insert(to.to_owned(), index);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disks = self.inner();
        disks.spend(1)?;
        disks.names.remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut disks = self.inner();
        disks.spend(1)?;
        disks.synced_dirs.insert(path.to_owned());
        disks.durable_names.retain(|name, _| name.parent() != Some(path));
        let names: Vec<_> = disks.names.iter().filter(|(name, _)| name.parent() == Some(path)).collect();
        let names: Vec<_> = names.into_iter().map(|(name, index)| (name.clone(), *index)).collect();
        disks.durable_names.extend(names);
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut disks = self.inner();
        disks.spend(1)?;
        if !disks.locked.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Unlock { disk: self.clone(), path: path.to_owned() }))
    }
}

struct Unlock {
    disk: TestDisk,
    path: PathBuf,
}

impl Drop for Unlock {
    fn drop(&mut self) {
        self.disk.inner().locked.remove(&self.path);
    }
}

impl File for Handle {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.inner().files[self.index].now.len() as u64)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let disks = self.disk.inner();
        let from = usize::try_from(offset).unwrap();
        disks.files[self.index].check_blocks(from, out.len())?;
        let bytes = disks.files[self.index].now.get(from..from + out.len());
        out.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut disks = self.disk.inner();
        let reach = disks.bytes_left.unwrap_or(u64::MAX).min(bytes.len() as u64);
        let outcome = disks.spend(bytes.len() as u64);
        let from = usize::try_from(offset).unwrap();
        let file = &mut disks.files[self.index];
        file.bad_blocks.retain(|block| *block < from || from + bytes.len() < block + BLOCK_BYTES);
        file.check_blocks(from, bytes.len())?;
        if outcome.is_ok() {
            put(&mut file.now, from, bytes);
        } else {
            let written = &bytes[..usize::try_from(reach).unwrap()];
            put(&mut file.now, from, written);
            put(&mut file.durable, from, written);
        }
        outcome
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut disks = self.disk.inner();
        disks.spend(1)?;
        disks.files[self.index].now.resize(usize::try_from(len).unwrap(), 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disks = self.disk.inner();
        disks.spend(1)?;
        let file = &mut disks.files[self.index];
        file.durable = file.now.clone();
        Ok(())
    }
}

fn put(content: &mut Vec<u8>, from: usize, bytes: &[u8]) {
    let end = from + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[from..end].copy_from_slice(bytes);
}

/// Returns an [`Env`] that supports only this disk, seeded randomness and a fixed wall clock.
pub fn test_env(disk: &TestDisk, seed: u64) -> Env {
    Env::new(Arc::new(TestBackend { disk: disk.clone(), rng: Mutex::new(fastrand::Rng::with_seed(seed)) }))
}

struct TestBackend {
    disk: TestDisk,
    rng: Mutex<fastrand::Rng>,
}

impl Backend for TestBackend {
    fn entropy(&self, out: &mut [u8]) {
        self.rng.lock().unwrap().fill(out);
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.arc()
    }

    fn now(&self) -> Instant {
        unreachable!("no clock in this test")
    }

    /// The wall clock is fixed.
    fn unix_time(&self) -> Duration {
        Duration::from_secs(1_700_000_000)
    }

    fn sleep_until(&self, _: Instant) -> BoxFuture {
        unreachable!("no clock in this test")
    }

    fn spawn(&self, _: &'static str, _: BoxFuture) -> TaskHandle {
        unreachable!("no tasks in this test")
    }

    fn spawn_thread(&self, _: String, _: BoxFuture) -> TaskHandle {
        unreachable!("no tasks in this test")
    }

    fn block(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture {
        unreachable!("no tasks in this test")
    }

    fn quic_runtime(&self) -> Arc<dyn quinn::Runtime> {
        unreachable!("no network in this test")
    }

    fn quic_endpoint_config(&self) -> quinn::EndpointConfig {
        unreachable!("no network in this test")
    }

    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        unreachable!("no network in this test")
    }
}
