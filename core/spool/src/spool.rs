//! The spool's directory, and each client's share of its space.
//!
//! A client may use as much as remains free, and so never more than half. That leaves room for the next client without
//! knowing their number in advance.

use crate::{SpoolFile, Turnstiles};
use metrics::{Counter, Gauge, Recorder, Unit, counter, describe_counter, describe_gauge, gauge};
use parking_lot::{Mutex, MutexGuard};
use rondel_env::Env;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// A node's temporary files for slow transfers. Cheap to clone.
#[derive(Clone)]
pub struct Spool(Arc<Inner>);

struct Inner {
    env: Env,
    dir: PathBuf,
    disk_reserve_bytes: u64,
    next_file: AtomicU64,
    /// The bytes in use, by client.
    usage: Mutex<BTreeMap<String, u64>>,
    threads: Arc<Semaphore>,
    turnstiles: Turnstiles,
    bytes: Gauge,
    failures: Counter,
    failed_at: Mutex<Option<Instant>>,
}

/// Data could not be spooled. A later retry can succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SpoolError {
    /// The client has used up its share, or the disk is nearly full.
    #[error("the node is busy with other large objects: try again later")]
    Full,
    /// The disk has failed.
    #[error("the node can't use its spool directory: {0}")]
    Io(#[from] io::Error),
}

impl Spool {
    /// Returns the spool of a data directory, and begins to remove the files of an earlier process. Call it once per
    /// node. The spool leaves `disk_reserve_bytes` of the disk free.
    #[must_use]
    pub fn new(env: &Env, data_dir: &Path, disk_reserve_bytes: u64, recorder: &dyn Recorder) -> Self {
        let dir = data_dir.join("spool");
        let threads = Arc::new(Semaphore::new(0));
        env.spawn("spool cleanup", remove_earlier_files(env.clone(), dir.clone(), Arc::clone(&threads)));

        metrics::with_local_recorder(recorder, || {
            describe_gauge!(BYTES, Unit::Bytes, "Data of slow transfers in temporary files");
            describe_counter!(FAILURES, Unit::Count, "Transfers for which the spool was full or failed");
            Self(Arc::new(Inner {
                env: env.clone(),
                dir,
                disk_reserve_bytes,
                next_file: AtomicU64::new(0),
                usage: Mutex::default(),
                threads,
                turnstiles: Turnstiles::default(),
                bytes: gauge!(BYTES),
                failures: counter!(FAILURES),
                failed_at: Mutex::default(),
            }))
        })
    }

    /// Returns an empty file, if `client` has room for `bytes` more now. Space is charged only as it is written.
    ///
    /// # Errors
    /// [`SpoolError`].
    pub async fn create(&self, client: &str, bytes: usize) -> Result<SpoolFile, SpoolError> {
        let spool = self.clone();
        let owner = client.to_owned();
        self.run(client, move || {
            spool.env().disk().create_dir_all(&spool.0.dir)?;
            drop(spool.usage_with_room(&owner, bytes as u64)?);

            let number = spool.0.next_file.fetch_add(1, Ordering::Relaxed);
            let path = spool.0.dir.join(number.to_string());
            Ok(SpoolFile::new(spool, owner, path))
        })
        .await
    }

    /// Whether the spool was full or has failed within this time.
    #[must_use]
    pub fn has_failed_within(&self, period: Duration) -> bool {
        self.0.failed_at.lock().is_some_and(|at| self.env().now() < at + period)
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// Runs file I/O off the request threads.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        client: &str,
        work: impl FnOnce() -> Result<T, SpoolError> + Send + 'static,
    ) -> Result<T, SpoolError> {
        let thread = self.0.turnstiles.pass(client, Arc::clone(&self.0.threads).acquire_owned()).await;
        let done = self.env().block(move || {
            let _thread = thread;
            work()
        });
        done.await.map_err(io::Error::other)?.inspect_err(|_| {
            self.0.failures.increment(1);
            *self.0.failed_at.lock() = Some(self.env().now());
        })
    }

    /// Charges a client for more space. Blocks.
    pub(crate) fn charge(&self, client: &str, bytes: u64) -> Result<(), SpoolError> {
        *self.usage_with_room(client, bytes)?.entry(client.to_owned()).or_default() += bytes;
        self.0.bytes.increment(bytes as f64);
        Ok(())
    }

    /// Removes a file, and refunds its space. Blocks.
    pub(crate) fn release(&self, client: &str, path: &Path, bytes: u64) {
        remove(self.env(), path);
        self.0.bytes.decrement(bytes as f64);

        let mut usage = self.0.usage.lock();
        if let Some((client, used)) = usage.remove_entry(client).filter(|(_, used)| *used > bytes) {
            usage.insert(client, used - bytes);
        }
    }

    fn usage_with_room(
        &self,
        client: &str,
        bytes: u64,
    ) -> Result<MutexGuard<'_, BTreeMap<String, u64>>, SpoolError> {
        let on_disk = self.env().disk().free_bytes(&self.0.dir)?.saturating_sub(self.0.disk_reserve_bytes);
        let usage = self.0.usage.lock();
        let free = on_disk.min(BYTES_MAX.saturating_sub(usage.values().sum()));
        let used = usage.get(client).copied().unwrap_or(0);
        if used + bytes <= free.saturating_sub(bytes) { Ok(usage) } else { Err(SpoolError::Full) }
    }
}

/// Empties the directory, and only then admits file operations, since new files reuse the old names.
async fn remove_earlier_files(env: Env, dir: PathBuf, threads: Arc<Semaphore>) {
    let owner = env.clone();
    let remove_all =
        move || owner.disk().list(&dir).unwrap_or_default().iter().for_each(|path| remove(&owner, path));

    // This fails only while the node stops.
    let _ = env.block(remove_all).await;
    threads.add_permits(THREADS_MAX);
}

fn remove(env: &Env, path: &Path) {
    if let Err(error) = env.disk().remove(path) {
        tracing::warn!(%error, path = %path.display(), "cannot remove a spool file");
    }
}

/// The size of the spool. Half of it holds an S3 chunk for each connection that a listener allows.
const BYTES_MAX: u64 = 16 << 30;
/// The most concurrent file operations, which share the node's blocking threads with the store.
const THREADS_MAX: usize = 4;

const BYTES: &str = "rondel_spool_bytes";
const FAILURES: &str = "rondel_spool_failures_total";
