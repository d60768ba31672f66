//! The CPUs and memory of a machine or container, and the default sizes that follow from them.
//!
//! Core never detects them itself: [`NodeConfig::new`](super::NodeConfig::new) has fixed sizes, so a simulation runs
//! alike on every machine.

use crate::store::{LogConfig, StoreConfig};
use std::{fs, path::Path, thread};

/// The CPUs and memory for which a node sizes its threads and caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// The number of CPU cores.
    pub cores: usize,
    /// The memory, in bytes. `None` if it is unknown, as on macOS; sizes are then those for 2 GiB.
    pub memory_bytes: Option<u64>,
}

impl Resources {
    /// Returns what this process may use, within the limits of its cgroup (v1 or v2).
    #[must_use]
    pub fn detect() -> Self {
        Self {
            // The standard library observes CPU quotas and affinity.
            cores: thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_limit(|path| fs::read_to_string(path).ok()),
        }
    }

    /// Returns the default number of lanes, and of network threads: one per core, if memory allows.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.cores.min(saturating_usize(self.memory() / MEMORY_PER_THREAD)).clamp(1, THREADS_MAX)
    }

    /// Returns the store's default configuration. With the value pointer cache, it takes under a third of the memory
    /// from 1 GiB on. The rest is for requests, the allocator and the operating system's page cache.
    #[must_use]
    pub fn store(&self) -> StoreConfig {
        let fixed = StoreConfig::default();
        // A larger backlog would prolong recovery.
        let backlog_bytes_max = (self.memory() / 12).min(512 << 20);

        StoreConfig {
            cache_bytes: self.memory() / 16,
            page_cache_bytes: saturating_usize(self.memory() / 8),
            // It does not grow, because a store of B-trees allocates it at once, and rebuilds it for a new size.
            filter_bytes: saturating_usize(self.memory() / 32).min(fixed.filter_bytes),
            backlog_bytes_max,
            readers_max: (self.threads() * 8).clamp(fixed.readers_max, Self::READERS_MAX.into()),
            log: Self::log_for_backlog(backlog_bytes_max),
            ..fixed
        }
    }

    /// Returns the default size of the value pointer cache. It has a cap, since it is allocated at once.
    #[must_use]
    pub fn pointer_cache_bytes(&self) -> u64 {
        (self.memory() / 32).min(1 << 30)
    }

    /// Returns the default for [`Builder::row_memory_bytes`](super::Builder::row_memory_bytes).
    #[must_use]
    pub fn row_memory_bytes(&self) -> usize {
        saturating_usize(self.memory() / 4)
    }

    /// Returns a log configuration whose limit does not force a flush before a backlog of this size is full.
    #[must_use]
    pub fn log_for_backlog(backlog_bytes_max: u64) -> LogConfig {
        let fixed = LogConfig::default();
        LogConfig { log_bytes_max: fixed.log_bytes_max.max(backlog_bytes_max.saturating_mul(4)), ..fixed }
    }

    fn memory(&self) -> u64 {
        self.memory_bytes.unwrap_or(2 << 30).max(MEMORY_PER_THREAD)
    }

    /// The most concurrent disk reads. They leave half of tokio's 512 blocking threads to syncs and flushes.
    pub const READERS_MAX: u16 = 256;
}

/// Returns the smallest of the machine's memory and the limits of the process's cgroup and its ancestors.
fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let mut limit = total.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1024);

    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for (controllers, group) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
        let (mount, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };

        // A container may see the host's path of its group, but has that group mounted as the root.
        for ancestor in Path::new(group).ancestors() {
            let dir = Path::new(mount).join(ancestor);
            let limits = files.iter().filter_map(|file| read(&dir.join(file))?.trim().parse().ok());
            limit = limits.fold(limit, u64::min);
        }
    }
    Some(limit)
}

fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Each thread has its own heap, so a small container on a large host must not start one per core.
const MEMORY_PER_THREAD: u64 = 128 << 20;
/// A lane serves whole partitions, of which a cluster has 64 by default.
const THREADS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let proc = [("/proc/meminfo", "MemTotal:  8 kB\n"), ("/proc/self/cgroup", groups)];
        memory_limit(|path| {
            let mut files = proc.iter().chain(limits);
            let file = files.find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_tightest_limit_of_a_cgroup_and_its_ancestors_applies() {
        assert_eq!(limit("0::/", &[("memory.max", "max\n")]), Some(8192));
        assert_eq!(limit("0::/", &[("memory.max", "700\n"), ("memory.high", "600\n")]), Some(600));
        assert_eq!(limit("0::/a/b", &[("a/b/memory.max", "900"), ("a/memory.max", "500")]), Some(500));

        let v1 = "5:cpu:/b\n4:memory:/docker/a\n0::/";
        assert_eq!(limit(v1, &[("memory/docker/a/memory.limit_in_bytes", "400")]), Some(400));
        assert_eq!(limit(v1, &[("memory/memory.limit_in_bytes", "300")]), Some(300));
        assert_eq!(limit(v1, &[("memory/memory.limit_in_bytes", "9223372036854771712")]), Some(8192));
        assert_eq!(memory_limit(|_| None), None);
    }

    #[test]
    fn sizes_follow_memory_but_the_filter_keeps_its_size() {
        let sizes = |mib: u64| {
            let resources = Resources { cores: 48, memory_bytes: Some(mib << 20) };
            let store = resources.store();
            assert_eq!(store.filter_bytes, StoreConfig::default().filter_bytes);

            let caches = store.cache_bytes + store.page_cache_bytes as u64 + resources.pointer_cache_bytes();
            (resources.threads(), store.readers_max, (caches + store.backlog_bytes_max) >> 20)
        };

        assert_eq!(sizes(512), (4, 64, 154));
        assert_eq!(sizes(65_536), (48, 256, 13_824));
    }
}
