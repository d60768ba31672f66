//! Admission control for client writes, based on the backlog and on free disk space.

use super::{Admission, StoreConfig, Write, memtable::Change, view::View};
use bytes::Bytes;
use rondel_env::{Disk, Env, TaskHandle};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};
use tokio::sync::Notify;

/// Free space is rechecked after this many bytes of writes. A fast disk can fill a small reserve in under a second.
const LOOK_AFTER_BYTES: u64 = 8 << 20;

/// Monitors free disk space until dropped.
pub(super) struct Space {
    room: Arc<Room>,
    look: Arc<Look>,
    task: TaskHandle,
}

/// The write budget from the last check of free space.
struct Room {
    /// Bytes of writes accepted since the store was opened.
    taken: AtomicU64,
    /// The value of `taken` at which the reserve would be reached.
    full_at: AtomicU64,
    /// The value of `taken` that triggers the next check.
    look_at: AtomicU64,
    /// Whether more than half of the reserve is free, beyond `merge_bytes`.
    last: AtomicBool,
    look: Notify,
    /// The free space that merges need beyond the configured reserve.
    merge_bytes: AtomicU64,
    free_bytes: AtomicU64,
    /// The further free space that client writes need, or 0 if the disk is not full.
    lacking_bytes: AtomicU64,
    /// The garbage from which freeing it is urgent, whatever the cost.
    urgent_garbage_bytes: AtomicU64,
}

/// The free space for work that frees more. It includes most of the reserve.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkRoom {
    pub(super) free_bytes: u64,
    /// The part of the reserve that is left to the log and the manifests, unless it exceeds half of the free space.
    spared_bytes: u64,
    memtable_bytes: u64,
}

impl WorkRoom {
    pub(super) fn bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.spared_bytes.min(self.free_bytes / 2) + self.memtable_bytes)
    }

    /// Returns the further free space with which work of `needed_bytes` fits.
    pub(super) fn lacking_bytes(self, needed_bytes: u64) -> u64 {
        let used_bytes = needed_bytes + self.memtable_bytes;
        (used_bytes + self.spared_bytes.min(used_bytes)).saturating_sub(self.free_bytes)
    }
}

impl Space {
    /// Checks free space before returning, then every `disk_check_every`, or sooner under heavy writes.
    pub(super) async fn watch(env: &Env, path: &Path, config: &StoreConfig, view: &Arc<View>) -> Self {
        // If the check fails, do not assume that the disk is full.
        let (taken, open) = (AtomicU64::new(0), || AtomicU64::new(u64::MAX));
        let last = AtomicBool::new(true);
        let room = Arc::new(Room {
            taken,
            full_at: open(),
            look_at: open(),
            last,
            look: Notify::new(),
            merge_bytes: AtomicU64::new(0),
            free_bytes: open(),
            lacking_bytes: AtomicU64::new(0),
            urgent_garbage_bytes: open(),
        });
        let directory = path.parent().unwrap_or(Path::new(".")).to_owned();
        let look = Arc::new(Look {
            env: env.clone(),
            directory,
            reserve: config.disk_reserve_bytes,
            view: Arc::clone(view),
            room: Arc::clone(&room),
            is_failing: AtomicBool::new(false),
        });
        look.once().await;

        let every = config.disk_check_every;
        let watching = Arc::clone(&look);
        let task = env.worker("disk-space").spawn_essential(async move {
            loop {
                let _ = watching.env.timeout(every, watching.room.look.notified()).await;
                watching.once().await;
            }
        });
        Self { room, look, task }
    }

    /// Checks the free space now.
    pub(super) async fn refresh(&self) {
        self.look.once().await;
    }

    /// Returns the room for merges and garbage collection, as of the last check.
    pub(super) fn work_room(&self) -> WorkRoom {
        WorkRoom {
            free_bytes: self.room.free_bytes.load(Relaxed),
            spared_bytes: self.look.reserve / 8,
            memtable_bytes: self.look.view.memtable_bytes(),
        }
    }

    /// Returns the further free space that client writes need.
    pub(super) fn lacking_bytes(&self) -> u64 {
        self.room.lacking_bytes.load(Relaxed)
    }

    /// Returns whether the disk is full, and this much garbage would end that or exceeds the room left for deletes.
    ///
    /// That room does not grow with the store, so deletes would stop long before their garbage is a given share of it.
    pub(super) fn needs_garbage_freed(&self, garbage_bytes: u64) -> bool {
        garbage_bytes >= self.room.urgent_garbage_bytes.load(Relaxed).max(1)
    }

    pub(super) fn reserve_for_merges(&self, bytes: u64) {
        self.room.merge_bytes.store(bytes, Relaxed);
    }

    /// Records `bytes` of accepted writes.
    pub(super) fn took(&self, bytes: u64) {
        let taken = self.room.taken.fetch_add(bytes, Relaxed) + bytes;
        if taken >= self.room.look_at.load(Relaxed) {
            self.room.look.notify_one();
        }
    }

    /// Returns the bytes of writes accepted since the store was opened.
    pub(super) fn taken_bytes(&self) -> u64 {
        self.room.taken.load(Relaxed)
    }

    /// Returns whether the disk is too full for client writes.
    pub(super) fn is_full(&self) -> bool {
        self.room.taken.load(Relaxed) >= self.room.full_at.load(Relaxed)
    }

    /// Returns about how many bytes are free beyond the reserve.
    pub(super) fn headroom_bytes(&self) -> u64 {
        // The write budget is half of the free space.
        self.room.full_at.load(Relaxed).saturating_sub(self.taken_bytes()).saturating_mul(2)
    }

    /// Returns whether writes that free space still fit. They may use half of the reserve.
    pub(super) fn has_last_room(&self) -> bool {
        self.room.last.load(Relaxed)
    }

    /// Returns the admission state for a backlog and its limit.
    pub(super) fn admission(&self, backlog_bytes: u64, backlog_bytes_max: u64) -> Admission {
        if self.is_full() {
            Admission::DiskFull
        } else if backlog_bytes >= backlog_bytes_max {
            Admission::Full
        } else if backlog_bytes >= slow_at(backlog_bytes_max) {
            Admission::Slow
        } else {
            Admission::Open
        }
    }
}

/// Returns the threshold at which writes are throttled, for the limit `bound`.
pub(super) fn slow_at(bound: u64) -> u64 {
    bound / 5 * 4
}

impl Drop for Space {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl fmt::Debug for Space {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Space").field("full_at", &self.room.full_at).finish_non_exhaustive()
    }
}

/// The bytes of a batch of writes.
pub(super) fn bytes_of(batch: &[Write]) -> u64 {
    batch.iter().map(|write| (write.at.key.len() + write.value.as_ref().map_or(0, Bytes::len)) as u64).sum()
}

/// Returns the size of rows with encoded keys.
pub(super) fn bytes_of_rows(rows: &[Change]) -> u64 {
    rows.iter().map(|(key, value)| (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64).sum()
}

struct Look {
    env: Env,
    directory: PathBuf,
    reserve: u64,
    view: Arc<View>,
    room: Arc<Room>,
    /// Whether the last check failed. Only the first failure in a row is logged.
    is_failing: AtomicBool,
}

impl Look {
    /// Checks free space.
    async fn once(&self) {
        let (disk, directory): (Arc<dyn Disk>, _) = (self.env.disk(), self.directory.clone());
        // Read this first, so that concurrent writes are counted twice rather than missed.
        let taken = self.room.taken.load(Relaxed);
        match self.env.block(move || disk.free_bytes(&directory)).await {
            Ok(Ok(free)) => {
                self.is_failing.store(false, Relaxed);
                self.allow(taken, free);
            }
            // Keep the previous state. A disk fault surfaces in the next commit.
            Ok(Err(error)) => {
                // Otherwise every further write would trigger a check.
                self.room.look_at.store(taken + LOOK_AFTER_BYTES, Relaxed);
                if !self.is_failing.swap(true, Relaxed) {
                    tracing::warn!(%error, "cannot determine the free space on the store's disk");
                }
            }
            Err(_) => {}
        }
    }

    fn allow(&self, taken: u64, free: u64) {
        // Memtables still have to be flushed. New writes count twice: once in the log and once in the data files.
        let merge_bytes = self.room.merge_bytes.load(Relaxed);
        let kept = self.reserve.saturating_add(self.view.memtable_bytes() + merge_bytes);
        let left = free.saturating_sub(kept);
        let full = left == 0;
        let lacking_bytes = if full { (kept - free).saturating_add(1) } else { 0 };
        let delete_bytes = free.saturating_sub(self.reserve / 2 + merge_bytes);
        let urgent_garbage_bytes = if full { lacking_bytes.min(delete_bytes) } else { u64::MAX };

        let was_full = self.room.lacking_bytes.swap(lacking_bytes, Relaxed) > 0;
        self.room.free_bytes.store(free, Relaxed);
        self.room.urgent_garbage_bytes.store(urgent_garbage_bytes, Relaxed);
        self.room.last.store(delete_bytes > 0, Relaxed);
        self.room.full_at.store(if full { 0 } else { taken + left / 2 }, Relaxed);
        self.room.look_at.store(taken + LOOK_AFTER_BYTES.min(left / 4 + 1), Relaxed);
        if full != was_full {
            tracing::warn!(
                full,
                free,
                self.reserve,
                lacking_bytes,
                "free space on the store's disk has crossed the reserve"
            );
        }
    }
}
