//! A simulated disk with fault injection: lost and torn writes, I/O errors, corruption and lack of space.
//!
//! Writes are seen at once and durable after a sync of their file; names are durable after a sync of their directory.
//! A killed process loses nothing that it wrote; a power cut loses what was not durable, wholly or in parts (see
//! [`CrashMode`]). Operations have a cost in virtual time, which [`Env::block`](rondel_env::Env::block) waits for.

mod image;
mod mount;
mod state;

use super::{
    clock::Clock,
    process::Process,
    trace::{Event, Trace},
};
use mount::Mount;
use parking_lot::Mutex;
use rondel_env::Rng;
use state::{DiskState, Snapshot};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Which unsynced writes, lengths and directory entries survive a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CrashMode {
    /// None survive.
    LoseAll,
    /// All survive, as if they had been synced.
    KeepAll,
    /// A prefix of the changes survives.
    KeepSome,
    /// Each 4096-byte sector survives independently.
    Sectors,
    /// Each 512-byte sector survives independently, which tears pages.
    TornSectors,
}

impl CrashMode {
    /// All modes.
    pub const ALL: [Self; 5] =
        [Self::LoseAll, Self::KeepAll, Self::KeepSome, Self::Sectors, Self::TornSectors];
}

/// A way to damage a whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Spoil {
    /// Truncates it to half its length.
    Cut,
    /// Overwrites its contents with random bytes.
    Garble,
    /// Unlinks it. Open handles keep working.
    Remove,
}

impl Spoil {
    /// All kinds of damage.
    pub const ALL: [Self; 3] = [Self::Cut, Self::Garble, Self::Remove];
}

/// A disk snapshot, for rolling a disk back or cloning it to another machine.
#[derive(Debug, Clone)]
pub struct DiskImage(Snapshot);

/// A handle for injecting faults into a machine's disk. Cheap to clone.
#[derive(Clone)]
pub struct SimDisk(Arc<Inner>);

struct Inner {
    node: u32,
    clock: Arc<Clock>,
    trace: Arc<Trace>,
    state: Mutex<DiskState>,
    /// The power failed during an operation, and the machine must be stopped.
    cut: AtomicBool,
    /// Holds the files that an application writes itself. No fault but a wipe affects them.
    real: Mutex<Option<tempfile::TempDir>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Inner {}

impl SimDisk {
    pub(super) fn new(node: u32, rng: Rng, clock: Arc<Clock>, trace: Arc<Trace>) -> Self {
        Self(Arc::new(Inner {
            node,
            clock,
            trace,
            state: Mutex::new(DiskState::new(rng)),
            cut: AtomicBool::new(false),
            real: Mutex::default(),
        }))
    }

    /// Sets the probability (0 to 1) that a modifying operation fails with `EIO`.
    pub fn set_write_error_chance(&self, chance: f64) {
        self.0.state.lock().faults.write_error_chance = chance;
    }

    /// Sets the probability (0 to 1) that a read fails with `EIO`.
    pub fn set_read_error_chance(&self, chance: f64) {
        self.0.state.lock().faults.read_error_chance = chance;
    }

    /// Makes opening files fail with `EMFILE`, as for a process that has too many of them open.
    pub fn set_refuse_open(&self, refuse: bool) {
        self.0.state.lock().faults.refuse_open = refuse;
    }

    /// Sets the capacity in bytes (default 1 TiB). Writes beyond it fail with `StorageFull`, but removal still works.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.state.lock().faults.capacity = bytes;
    }

    /// Multiplies the latency of all operations by `factor`.
    pub fn set_slowness(&self, factor: f64) {
        self.0.state.lock().faults.slowness = factor;
    }

    /// Makes each further sync hang for `delay`, as on a detached network volume.
    pub fn set_sync_delay(&self, delay: std::time::Duration) {
        self.0.state.lock().faults.sync_delay = delay;
    }

    /// Makes each further read of a file hang for `delay`.
    pub fn set_read_delay(&self, delay: std::time::Duration) {
        self.0.state.lock().faults.read_delay = delay;
    }

    /// Makes syncs succeed without effect, like a faulty disk controller. A sound durability test must then fail.
    pub fn set_ignore_sync(&self, ignore: bool) {
        self.0.state.lock().faults.ignore_sync = ignore;
    }

    /// Flips one bit in a random used page. Returns the file and offset, or `None` if the disk is empty.
    #[must_use]
    pub fn flip_bit(&self) -> Option<(PathBuf, u64)> {
        self.flip_bit_where(|_| true)
    }

    /// As [`SimDisk::flip_bit`], in one of the files whose path passes the filter.
    #[must_use]
    pub fn flip_bit_where(&self, filter: impl Fn(&Path) -> bool) -> Option<(PathBuf, u64)> {
        let flipped = self.0.state.lock().flip_bit(filter);
        self.fault("flip bit", flipped.as_ref().map_or(0, |(_, offset)| *offset));
        flipped
    }

    /// Flips one bit in each occurrence of `bytes` (at least eight) in the files that pass `filter`. Returns the number
    /// of occurrences.
    pub fn flip_bits_of(&self, bytes: &[u8], filter: impl Fn(&Path) -> bool) -> usize {
        let flipped = self.0.state.lock().flip_bits_of(bytes, filter);
        self.fault("flip bits", flipped as u64);
        flipped
    }

    /// Returns the path and contents of each file that passes `filter`. Takes no virtual time, and ignores faults.
    #[must_use]
    pub fn read_files(&self, filter: impl Fn(&Path) -> bool) -> Vec<(PathBuf, Vec<u8>)> {
        self.0.state.lock().read_files(filter)
    }

    /// Flips one bit of the byte at `offset` of a file.
    ///
    /// # Panics
    /// If there is no such byte.
    pub fn flip_bit_at(&self, path: &Path, offset: u64) {
        self.0.state.lock().flip_bit_at(path, usize::try_from(offset).expect("the file is in memory"));
        self.fault("flip bit", offset);
    }

    /// Damages the files that pass `filter`, and returns their paths.
    pub fn spoil(&self, how: Spoil, filter: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
        let spoilt = self.0.state.lock().spoil(how, filter);
        self.fault("spoil", spoilt.len() as u64);
        spoilt
    }

    /// Deletes a directory with everything in it, like `rm -r`. Open handles keep working.
    pub fn remove_directory(&self, directory: &Path) {
        self.0.state.lock().remove_directory(directory);
        self.fault("remove directory", 0);
    }

    /// Makes reads of the files that pass `filter` fail with `EIO`, like bad sectors. Returns their paths.
    pub fn wear_out(&self, filter: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
        let worn = self.0.state.lock().wear_out(filter);
        self.fault("wear out", worn.len() as u64);
        worn
    }

    /// Makes reads of the aligned `unit_bytes` around `offset` fail with `EIO`, like a large block of a file system. A
    /// write of a whole 4 KiB page heals that page.
    pub fn break_unit(&self, path: &Path, offset: usize, unit_bytes: usize) {
        let start = offset - offset % unit_bytes;
        self.0.state.lock().break_pages(path, start..start + unit_bytes);
        self.fault("break unit", unit_bytes as u64);
    }

    /// Takes a snapshot that includes unsynced changes, as after a clean shutdown.
    #[must_use]
    pub fn snapshot(&self) -> DiskImage {
        DiskImage(self.0.state.lock().snapshot())
    }

    /// Restores a snapshot of this disk (a rollback) or of another (a cloned machine).
    ///
    /// Stop the machine first, unless the test swaps the disk under a running process. Open files that the snapshot
    /// lacks then fail with `EIO`.
    pub fn restore(&self, image: &DiskImage) {
        self.0.state.lock().restore(&image.0);
        self.fault("restore", 0);
    }

    /// Removes everything. Files that a running process has open fail with `EIO` from then on.
    pub fn wipe(&self) {
        self.0.state.lock().wipe();
        *self.0.real.lock() = None;
        self.fault("wipe", 0);
    }

    /// Returns a hash of all durable names and contents.
    #[must_use]
    pub fn image_hash(&self) -> [u8; 32] {
        *self.0.state.lock().hash().as_bytes()
    }

    /// Returns the number of modifying operations so far, as counted by
    /// [`Control::cut_power_after`](super::Control::cut_power_after).
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.state.lock().operations
    }

    /// Returns the bytes that processes have read from files so far.
    #[must_use]
    pub fn read_bytes(&self) -> u64 {
        self.0.state.lock().read_bytes
    }

    /// Returns the bytes that processes have written to files so far.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.0.state.lock().written_bytes
    }

    /// Syncs so far, of files and of directories.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.0.state.lock().syncs
    }

    /// Returns the number of changes that a power cut could lose.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.0.state.lock().pending()
    }

    /// The disk as a process sees it.
    pub(super) fn mount(&self, process: Arc<Process>) -> Mount {
        Mount::new(self.clone(), process)
    }

    pub(super) fn cut_after(&self, operations: u64, mode: CrashMode) {
        self.0.state.lock().faults.cut_after = Some((operations, mode));
    }

    pub(super) fn is_cut(&self) -> bool {
        self.0.cut.load(Ordering::Relaxed)
    }

    /// Returns the mode of a power cut that occurred during an operation and has not been completed yet.
    pub(super) fn cut_mode(&self) -> Option<CrashMode> {
        self.0.state.lock().off
    }

    /// Simulates a power cycle.
    pub(super) fn crash(&self, mode: CrashMode) {
        let mut state = self.0.state.lock();
        let unsynced = state.pending() as u64;
        state.crash(mode);
        drop(state);
        self.0.cut.store(false, Ordering::Relaxed);
        self.fault("power cut", unsynced);
    }

    /// Releases the locks of a dead process.
    pub(super) fn release(&self, process: u64) {
        self.0.state.lock().locks.retain(|_, owner| *owner != process);
    }

    fn fault(&self, fault: &'static str, amount: u64) {
        let event = Event::DiskFault { node: self.0.node, fault, amount };
        self.0.trace.record(self.0.clock.nanos(), &event);
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SimDisk").field("node", &self.0.node).finish_non_exhaustive()
    }
}
