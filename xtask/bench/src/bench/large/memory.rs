//! Keeps a store from using the whole machine's memory as its page cache.

use super::costs::{disk_bytes, files};
use crate::bench::clock;
use anyhow::Context as _;
use std::{
    fmt, fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// At 50,000 reads a second, about 400 MB of pages return between two evictions.
const EVICT_EVERY: Duration = Duration::from_secs(2);

/// A memory limit: a cgroup, which is removed on drop, or else repeated evictions.
pub(super) struct MemoryLimit {
    pub(super) bytes: u64,
    cgroup: Option<PathBuf>,
}

impl MemoryLimit {
    pub(super) fn new(bytes: u64, parent: Option<&Path>) -> anyhow::Result<Self> {
        let cgroup = parent.map(|parent| parent.join(format!("rondel-bench-{}", std::process::id())));
        let limit = Self { bytes, cgroup };
        let Some(dir) = &limit.cgroup else { return Ok(limit) };

        fs::create_dir(dir).with_context(|| format!("cannot create the cgroup {}", dir.display()))?;
        let file = ["memory.max", "memory.limit_in_bytes"]
            .map(|name| dir.join(name))
            .into_iter()
            .find(|file| file.exists());
        fs::write(file.context("--cgroup gives its children no memory controller")?, bytes.to_string())?;
        Ok(limit)
    }

    /// Moves a process into the cgroup, if there is one.
    pub(super) fn confine(&self, pid: u32) -> anyhow::Result<()> {
        let Some(dir) = &self.cgroup else { return Ok(()) };
        fs::write(dir.join("cgroup.procs"), pid.to_string()).context("cannot move a process into the cgroup")
    }

    /// Runs `work` on a cold page cache. Without a cgroup, files that exceed the limit are evicted again and again.
    pub(super) async fn cold<T>(&self, dir: &Path, work: impl Future<Output = T>) -> T {
        let repeats = self.cgroup.is_none() && disk_bytes(dir) > self.bytes;
        let mut work = std::pin::pin!(work);
        loop {
            evict(dir);
            tokio::select! {
                done = &mut work => return done,
                () = clock::sleep(EVICT_EVERY), if repeats => {}
            }
        }
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if let Some(dir) = &self.cgroup {
            let _ = fs::remove_dir(dir);
        }
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "One node and RocksDB have caches for {} MiB, ", self.bytes >> 20)?;
        match &self.cgroup {
            Some(dir) => write!(out, "which the cgroup {} enforces.", dir.display()),
            None => write!(
                out,
                "and no cgroup. Their page cache is evicted before cold gets, scans and overwrites,\n\
                 and every {EVICT_EVERY:?} during them if the files are larger."
            ),
        }
    }
}

fn evict(dir: &Path) {
    for file in files(dir).into_iter().filter_map(|path| fs::File::open(path).ok()) {
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        drop(file);
    }
}
