//! The data directory: its lock, its node and store identity, and its boot number.
//!
//! [`DataDir::open`] locks the directory, and formats it if it is empty or else reads its identity. An incomplete or
//! corrupt directory is refused with a message that says what to do, because a node that runs on part of its files
//! breaks promises that other nodes rely on. The store id identifies an owner or voter, so it must not outlive the
//! rows: [`DataDir::check_store`] ties the store's files to the directory by a marker row.
//!
//! Each open persists a new boot number. It also generates a start nonce and an incarnation, which are kept only in memory. A
//! node goes out of service if a member has seen it with an equal or higher boot number and another nonce. It then runs on a
//! cloned or rolled-back directory, and could serve old data as new.

mod error;
mod verify;

pub use error::DataDirError;
pub use verify::{StateFileReport, verify_state_files};

use crate::{
    consensus::file::read_latest,
    durable::{Durable, DurableError, draft_of, is_missing_or_truncated},
    env::{Disk, Env},
    membership::certificate::{Certificate, KEY_SEED_BYTES},
    store::{RowKey, Store, TableId},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::{
    Msg, Wire as _,
    id::{Hlc, Incarnation, NodeId, Position, StoreId},
    wire,
};
use std::{
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

const IDENTITY: &str = "identity";
const BOOT: &str = "boot";
/// The file with the consensus state.
const DECIDED: &str = "decided";
/// The file with the changes of the consensus state since its last snapshot.
const DECIDED_LOG: &str = "decided.log";
/// The file with the schema versions that each service has had.
const LAYOUTS: &str = "layouts";
/// The file that records rollbacks and forks.
const SAFEGUARDS: &str = "safeguards";
/// The file in which the bootstrapping node keeps the secret of its join token.
#[doc(hidden)]
pub const JOIN_SECRET: &str = "join-secret";
/// The lock of [`Disk::lock`].
const LOCK: &str = "LOCK";
/// Files of the store begin with this.
const STORE_PREFIX: &str = "store";

/// The number of start times that are kept. This many starts within an hour count as frequent restarts.
const STARTS_KEPT: usize = 4;
const HOUR_MS: u64 = 3_600_000;

/// The table that holds only the store's marker rows.
pub const MARK_TABLE: TableId = TableId(u32::MAX);

/// The permanent identity of a data directory.
#[wire(crate = rondel_proto, released = 0x3b52_cf13_b038_afca)]
#[derive(PartialEq, Eq)]
struct Identity {
    node: NodeId,
    store: StoreId,
    key_seed: [u8; KEY_SEED_BYTES],
    certificate: Vec<u8>,
}

/// The metadata that changes between starts.
#[wire(crate = rondel_proto, released = 0x14cf_ea07_8b27_1880)]
#[derive(PartialEq, Eq)]
struct Boot {
    store: StoreId,
    number: u64,
    alive: Hlc,
    clock_bound: Hlc,
    store_marked: bool,
    took_part: bool,
    /// The times of the last starts, in Unix milliseconds.
    starts_ms: Vec<u64>,
}

/// The row that ties a store's file to its directory.
#[wire(crate = rondel_proto)]
struct StoreMark {
    node: NodeId,
    store: StoreId,
}

/// The result of checking a store against its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreCheck {
    /// The store belongs to this directory.
    Ours,
    /// The store is new, or the node stopped before it had marked it. Before any other write, write
    /// [`DataDir::store_mark`], wait until it is durable, and call [`DataDir::set_store_marked`].
    Unmarked,
}

/// An open data directory. It stays locked until the node shuts down or this value is dropped.
pub struct DataDir {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    identity: Identity,
    certificate: Certificate,
    /// The durable boot record. Tasks read it, so no I/O may run under this lock.
    boot: Mutex<Boot>,
    /// Held while the boot record changes, and so during a sync.
    boot_file: Mutex<Durable<Boot>>,
    /// The last time that the node was alive before this start.
    alive_at_open: Hlc,
    start_nonce: u64,
    incarnation: Incarnation,
    lock: Mutex<Option<Box<dyn Send + Sync>>>,
}

impl DataDir {
    /// Returns the members' addresses, by the cluster state in a directory that need not be open. There
    /// are none if the directory is in no cluster or can't be read. Blocks on the disk.
    #[must_use]
    pub fn member_addresses(disk: &dyn Disk, path: &Path) -> Vec<SocketAddr> {
        let Ok(record) = read_latest(disk, &path.join(DECIDED)) else { return Vec::new() };
        let members = record.state.topology.members.iter();
        members
            .flat_map(|member| [&member.addr, &member.bulk_addr])
            .filter_map(|addr| addr.parse().ok())
            .collect()
    }

    /// Opens a directory and durably increments its boot number. A missing or empty directory is created and formatted.
    ///
    /// Blocks on the disk: call it before the node serves, or from [`Env::block`].
    ///
    /// # Errors
    /// [`DataDirError`], whose message says what to do. Nothing has changed, except perhaps the boot number.
    pub fn open(env: &Env, path: &Path) -> Result<Self, DataDirError> {
        refuse_if_unmounted(&*env.disk(), path)?;
        Self::open_ignoring_mounts(env, path)
    }

    /// As [`open`](Self::open), but also creates a directory below a file system that is not mounted.
    #[doc(hidden)]
    pub fn open_ignoring_mounts(env: &Env, path: &Path) -> Result<Self, DataDirError> {
        let disk = env.disk();
        disk.create_dir_all(path).map_err(|error| DataDirError::of_io(path, error))?;
        // Checked before locking, which would leave a lock file in a foreign directory, and again under the lock.
        refuse_if_foreign(&disk, path)?;
        let lock = disk.lock(path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => DataDirError::InUse { path: path.to_owned() },
            _ => DataDirError::of_io(path, error),
        })?;
        let identity = match Durable::<Identity>::open(Arc::clone(&disk), &path.join(IDENTITY)) {
            Ok(Some((_, identity))) => identity,
            Ok(None) => format(env, &disk, path)?,
            Err(error) => return Err(DataDirError::of_file(path, error)),
        };
        let certificate = Certificate::of(&identity.key_seed, &identity.certificate)
            .map_err(|error| DataDirError::Damaged { path: path.join(IDENTITY), what: error.to_string() })?;
        let (boot_file, boot) = count_start(&disk, path, identity.store, env.wall_ms())?;
        Ok(Self {
            path: path.to_owned(),
            disk,
            certificate,
            alive_at_open: boot.alive,
            boot: Mutex::new(boot),
            boot_file: Mutex::new(boot_file),
            start_nonce: env.random_u64(),
            incarnation: Incarnation(env.random_u64()),
            identity,
            lock: Mutex::new(Some(lock)),
        })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk that holds the directory.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// Returns the path of the consensus state.
    #[must_use]
    pub fn decided_path(&self) -> PathBuf {
        self.path.join(DECIDED)
    }

    /// Returns the path of the services' schema versions.
    #[doc(hidden)]
    pub fn layouts_path(&self) -> PathBuf {
        self.path.join(LAYOUTS)
    }

    #[doc(hidden)]
    pub fn safeguards_path(&self) -> PathBuf {
        self.path.join(SAFEGUARDS)
    }

    /// Returns when the file with the identity was created, if the file system tells. Blocks on the disk.
    #[doc(hidden)]
    pub fn created_ms(&self) -> Option<u64> {
        self.disk.created_ms(&self.path.join(IDENTITY))
    }

    /// Writes the identity and the boot record anew if their files are lost, and returns whether any was. Blocks on the disk.
    #[doc(hidden)]
    pub fn restore_files(&self) -> Result<bool, DurableError> {
        let lost =
            |name| Some(self.path.join(name)).filter(|path| is_missing_or_truncated(&*self.disk, path));
        let identity_path = lost(IDENTITY);
        let boot_path = lost(BOOT);
        if identity_path.is_none() && boot_path.is_none() {
            return Ok(false);
        }

        let mut boot_file = self.boot_file.lock();
        if let Some(path) = identity_path {
            Durable::create(self.disk(), &path, &self.identity)?;
        }
        if let Some(path) = boot_path {
            let boot = self.boot.lock().clone();
            *boot_file = Durable::create(self.disk(), &path, &boot)?;
        }
        Ok(true)
    }

    /// The node that the directory belongs to.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// The store that the directory holds.
    #[must_use]
    pub fn store(&self) -> StoreId {
        self.identity.store
    }

    /// The node's key and certificate.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns how many times the directory has been opened, including this time.
    #[must_use]
    pub fn boot_number(&self) -> u64 {
        self.boot.lock().number
    }

    /// Whether the directory was opened more than three times within an hour, including this time.
    #[must_use]
    pub fn started_often(&self) -> bool {
        is_often(&self.boot.lock().starts_ms)
    }

    /// Returns a random number that distinguishes this start from one of a cloned or rolled-back directory with the
    /// same boot number.
    #[must_use]
    pub fn start_nonce(&self) -> u64 {
        self.start_nonce
    }

    /// Returns the store's incarnation, which was generated at this open.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns when the node was last alive before this start, or zero if never. A store that was down for long must pass the
    /// stale replica check.
    #[must_use]
    pub fn alive_at_open(&self) -> Hlc {
        self.alive_at_open
    }

    /// Returns the upper bound on the clock values that the node may have issued before this start, or zero if none.
    #[must_use]
    pub fn clock_bound(&self) -> Hlc {
        self.boot.lock().clock_bound
    }

    /// Durably records that the node is alive at `now`. The recorded time never decreases. Blocks on the disk.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: stop the node.
    pub fn set_alive(&self, now: Hlc) -> Result<(), DataDirError> {
        self.change_boot(|boot| boot.alive = boot.alive.max(now))
    }

    /// Durably records that clock values below `bound` may be issued. The bound never decreases. Blocks on the disk.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: stop the node.
    pub fn set_clock_bound(&self, bound: Hlc) -> Result<(), DataDirError> {
        self.change_boot(|boot| boot.clock_bound = boot.clock_bound.max(bound))
    }

    /// Like [`Self::set_clock_bound`], but also discards later times, which a wrong clock has left.
    #[doc(hidden)]
    pub fn replace_clock_bound(&self, bound: Hlc) -> Result<(), DataDirError> {
        self.change_boot(|boot| {
            boot.clock_bound = bound;
            boot.alive = boot.alive.min(bound);
        })
    }

    /// Returns the keys of the store's marker rows: one in each of `parts` equal ranges of the ring. `parts` is a power
    /// of two.
    #[must_use]
    pub fn store_mark_keys(parts: usize) -> Vec<RowKey> {
        let bits = u64::BITS - parts.trailing_zeros();
        let at = |part: usize| RowKey {
            table: MARK_TABLE,
            position: Position((part as u64).checked_shl(bits).unwrap_or(0)),
            key: Bytes::from_static(b"store"),
        };
        (0..parts).map(at).collect()
    }

    /// Returns one key in each data file, for metadata that must survive the loss of any file.
    #[doc(hidden)]
    pub fn in_each_file(store: &dyn Store, table: TableId, key: &'static [u8]) -> Vec<RowKey> {
        let marks = Self::store_mark_keys(store.files()).into_iter();
        marks.map(|mark| RowKey { table, position: mark.position, key: Bytes::from_static(key) }).collect()
    }

    /// Returns the value of this directory's marker rows.
    #[must_use]
    pub fn store_mark(&self) -> Bytes {
        StoreMark { node: self.identity.node, store: self.identity.store }.encode()
    }

    /// Checks that a store with this marker, or with none, belongs to this directory.
    ///
    /// # Errors
    /// [`DataDirError::StoreMissing`] if this directory's store is lost, or [`DataDirError::Mixed`] if the store
    /// belongs to another directory. The store must not be used.
    pub fn check_store(&self, mark: Option<&Bytes>) -> Result<StoreCheck, DataDirError> {
        let path = self.path.join(STORE_PREFIX);
        let Some(mark) = mark else {
            return match self.boot.lock().store_marked {
                false => Ok(StoreCheck::Unmarked),
                true => Err(DataDirError::StoreMissing { path: self.path.clone() }),
            };
        };
        let mark = Msg::<StoreMark>::from_bytes(mark.clone())
            .map_err(|error| DataDirError::Damaged { path: path.clone(), what: error.to_string() })?
            .to_owned();
        if (mark.node, mark.store) != (self.identity.node, self.identity.store) {
            return Err(DataDirError::Mixed { path, found: mark.store, expected: self.identity.store });
        }
        // Until the directory has recorded the marking, a loss of the store would go unnoticed.
        Ok(if self.boot.lock().store_marked { StoreCheck::Ours } else { StoreCheck::Unmarked })
    }

    /// Whether the directory has held a store. If so, a missing store was lost, and must not be replaced by a new one.
    #[must_use]
    pub fn holds_store(&self) -> bool {
        self.boot.lock().store_marked
    }

    /// Durably records that the store is marked. From then on an unmarked store is refused. Blocks on the disk.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: stop the node.
    pub fn set_store_marked(&self) -> Result<(), DataDirError> {
        self.change_boot(|boot| boot.store_marked = true)
    }

    /// Whether the directory has held consensus state. If so, missing state was lost: starting afresh would forget
    /// promises and put old rows into a new cluster.
    #[must_use]
    pub fn took_part(&self) -> bool {
        self.boot.lock().took_part
    }

    /// Durably records that the directory holds consensus state. Blocks on the disk.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: stop the node.
    pub fn set_took_part(&self) -> Result<(), DataDirError> {
        self.change_boot(|boot| boot.took_part = true)
    }

    /// Unlocks the directory after the node has stopped. Later metadata updates are dropped. Blocks on the disk.
    #[doc(hidden)]
    pub fn release(&self) {
        // Hold the file's mutex, so that no write is in progress.
        let _boot_file = self.boot_file.lock();
        self.lock.lock().take();
    }

    fn is_released(&self) -> bool {
        self.lock.lock().is_none()
    }

    /// Raises the boot number, so that the next start has a higher one than `number`. Blocks on the disk.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: stop the node.
    pub fn pass_boot(&self, number: u64) -> Result<(), DataDirError> {
        self.change_boot(|boot| boot.number = boot.number.max(number))
    }

    fn change_boot(&self, change: impl FnOnce(&mut Boot)) -> Result<(), DataDirError> {
        let mut file = self.boot_file.lock();
        let boot = self.boot.lock().clone();
        let mut next = boot.clone();
        change(&mut next);

        if next != boot && !self.is_released() {
            file.write(&next).map_err(|error| DataDirError::of_file(&self.path, error))?;
            *self.boot.lock() = next;
        }
        Ok(())
    }
}

impl fmt::Debug for DataDir {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = out.debug_struct("DataDir");
        out.field("path", &self.path).field("node", &self.identity.node).field("store", &self.identity.store);
        out.finish_non_exhaustive()
    }
}

/// Returns the name, shape and released hash of each of the directory's record types.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub fn schemas() -> [(&'static str, [u64; 2]); 2] {
    use rondel_proto::Schema;
    [("Identity", [Identity::SHAPE, Identity::HASH]), ("Boot", [Boot::SHAPE, Boot::HASH])]
}

/// Gives an empty directory an identity. The directory counts as empty until the identity file has its final name.
fn format(env: &Env, disk: &Arc<dyn Disk>, path: &Path) -> Result<Identity, DataDirError> {
    refuse_if_not_empty(disk, path)?;
    sync_path(disk, path).map_err(|error| DataDirError::of_io(path, error))?;
    let node = NodeId(env.random_u128());
    let mut key_seed = [0; KEY_SEED_BYTES];
    env.entropy(&mut key_seed);
    let certificate = Certificate::self_signed(&key_seed, node);
    let identity = Identity {
        node,
        store: StoreId(env.random_u128()),
        key_seed,
        certificate: certificate.der().to_vec(),
    };
    Durable::create(Arc::clone(disk), &path.join(IDENTITY), &identity)
        .map_err(|error| DataDirError::of_file(path, error))?;
    Ok(identity)
}

/// Syncs a directory's ancestors. Any of them may be new, and losing one in a crash would lose the directory.
fn sync_path(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<()> {
    for above in path.ancestors().skip(1) {
        match disk.sync_dir(above).map_err(|error| (error.kind(), error)) {
            Ok(()) => {}
            // A directory that this user can't open was not just created. Some file systems can't sync directories.
            Err((
                io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported,
                _,
            )) => return Ok(()),
            Err((_, error)) => return Err(error),
        }
    }
    Ok(())
}

/// Refuses to create a node below an empty mount point, where its data would be if the disk were mounted.
fn refuse_if_unmounted(disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
    if disk.open(&path.join(IDENTITY), false).is_ok() {
        return Ok(());
    }
    let Some(point) = disk.missing_mount(path) else { return Ok(()) };

    Err(DataDirError::Io { path: path.to_owned(), source: io::Error::other(error::UnmountedError { point }) })
}

/// Refuses a non-empty directory that has no identity file.
fn refuse_if_foreign(disk: &Arc<dyn Disk>, path: &Path) -> Result<(), DataDirError> {
    let names = disk.list(path).map_err(|error| DataDirError::of_io(path, error))?;
    match names.contains(&path.join(IDENTITY)) {
        true => Ok(()),
        false => refuse_if_not_empty(disk, path),
    }
}

fn refuse_if_not_empty(disk: &Arc<dyn Disk>, path: &Path) -> Result<(), DataDirError> {
    let draft = draft_of(Path::new(IDENTITY));
    let names = disk.list(path).map_err(|error| DataDirError::of_io(path, error))?;
    let mut names = names.iter().filter_map(|name| name.file_name());
    let Some(name) = names.find(|name| *name != LOCK && *name != draft.as_os_str()) else { return Ok(()) };
    let file = name.to_string_lossy().into_owned();
    let path = path.to_owned();
    match [BOOT, DECIDED, DECIDED_LOG, LAYOUTS, SAFEGUARDS].contains(&file.as_str())
        || file.starts_with(STORE_PREFIX)
    {
        true => Err(DataDirError::NoIdentity { path, file }),
        false => Err(DataDirError::Foreign { path, file }),
    }
}

/// Whether there were `STARTS_KEPT` starts within one hour.
fn is_often(starts_ms: &[u64]) -> bool {
    match starts_ms {
        [first, .., last] => starts_ms.len() == STARTS_KEPT && last.abs_diff(*first) < HOUR_MS,
        _ => false,
    }
}

fn count_start(
    disk: &Arc<dyn Disk>,
    path: &Path,
    store: StoreId,
    now_ms: u64,
) -> Result<(Durable<Boot>, Boot), DataDirError> {
    let file_path = path.join(BOOT);
    let of_file = |error| DataDirError::of_file(path, error);
    let Some((mut file, mut boot)) = Durable::<Boot>::open(Arc::clone(disk), &file_path).map_err(of_file)?
    else {
        return first_start(disk, path, store, now_ms);
    };
    if boot.store != store {
        return Err(DataDirError::Mixed { path: file_path, found: boot.store, expected: store });
    }
    boot.number += 1;
    boot.starts_ms.push(now_ms);
    let old = boot.starts_ms.len().saturating_sub(STARTS_KEPT);
    boot.starts_ms.drain(..old);
    file.write(&boot).map_err(of_file)?;
    Ok((file, boot))
}

/// Creates the boot record. It may be missing only after formatting, before there is a store or consensus state.
fn first_start(
    disk: &Arc<dyn Disk>,
    path: &Path,
    store: StoreId,
    now_ms: u64,
) -> Result<(Durable<Boot>, Boot), DataDirError> {
    let files = disk.list(path).map_err(|error| DataDirError::of_io(path, error))?;
    let used = |file: &PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name == DECIDED || name.starts_with(STORE_PREFIX)
    };
    if files.iter().any(used) {
        return Err(DataDirError::Damaged { path: path.join(BOOT), what: "it is missing".to_owned() });
    }
    let boot = Boot {
        store,
        number: 1,
        alive: Hlc(0),
        clock_bound: Hlc(0),
        store_marked: false,
        took_part: false,
        starts_ms: vec![now_ms],
    };
    let file = Durable::create(Arc::clone(disk), &path.join(BOOT), &boot)
        .map_err(|error| DataDirError::of_file(path, error))?;
    Ok((file, boot))
}

#[cfg(test)]
mod tests;
