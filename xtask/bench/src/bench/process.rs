//! The output of processes, and their resource usage from `/proc`.

use anyhow::{Context, ensure};
use std::{fs, time::Duration};
use tokio::process::Command;

/// The kernel's clock ticks in `/proc`: fixed at 100 a second on every architecture that Rondel is built for.
const TICK: Duration = Duration::from_millis(10);
/// The fields of `/proc/PID/stat` after the name in parentheses, counted from 0.
const MINFLT: usize = 7;
const UTIME: usize = 11;
const STIME: usize = 12;

/// The resource usage of a process since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system CPU time.
    pub(crate) cpu: Duration,
    /// Bytes passed to write calls. (The kernel's count of bytes sent to disk includes whole folios of the page
    /// cache, hundreds of KiB for a small append.)
    pub(crate) written_bytes: u64,
    /// Bytes returned by read calls, whether from the disk or from the page cache.
    pub(crate) read_bytes: u64,
    /// Read calls, including those that declined to wait for the disk.
    pub(crate) read_calls: u64,
    /// Page faults that needed no disk.
    pub(crate) page_faults: u64,
    /// Current resident memory.
    pub(crate) resident_bytes: u64,
}

impl Usage {
    /// Reads the usage of a running process.
    ///
    /// # Errors
    /// The process is not running, or belongs to another user.
    pub(crate) fn of(pid: u32) -> anyhow::Result<Self> {
        let read = |file: &str| {
            let path = format!("/proc/{pid}/{file}");
            fs::read_to_string(&path).with_context(|| format!("cannot read {path}: does the process run?"))
        };
        let stat = read("stat")?;
        let io = read("io")?;

        let cpu = cpu_in_stat(&stat).context("/proc/PID/stat is not as expected")?;
        let page_faults = stat_field(&stat, MINFLT).context("/proc/PID/stat is not as expected")?.parse()?;
        let read_bytes = labelled(&io, "rchar:").context("no rchar in /proc/PID/io")?;
        let read_calls = labelled(&io, "syscr:").context("no syscr in /proc/PID/io")?;
        let written_bytes = labelled(&io, "wchar:").context("no wchar in /proc/PID/io")?;
        let resident_kib = labelled(&read("status")?, "VmRSS:").context("no VmRSS in /proc/PID/status")?;
        Ok(Self {
            cpu,
            written_bytes,
            read_bytes,
            read_calls,
            page_faults,
            resident_bytes: resident_kib << 10,
        })
    }

    /// Sums the usage of several processes.
    ///
    /// # Errors
    /// [`Usage::of`] fails for any of the processes.
    pub(crate) fn of_all(pids: &[u32]) -> anyhow::Result<Self> {
        pids.iter().try_fold(Self::default(), |sum, pid| {
            let Self { cpu, written_bytes, read_bytes, read_calls, page_faults, resident_bytes } =
                Self::of(*pid)?;
            Ok(Self {
                cpu: sum.cpu + cpu,
                written_bytes: sum.written_bytes + written_bytes,
                read_bytes: sum.read_bytes + read_bytes,
                read_calls: sum.read_calls + read_calls,
                page_faults: sum.page_faults + page_faults,
                resident_bytes: sum.resident_bytes + resident_bytes,
            })
        })
    }
}

/// Runs a command, and returns its standard output.
///
/// # Errors
/// The command fails. The error includes its output.
pub(crate) async fn output(command: &mut Command) -> anyhow::Result<String> {
    let shown = xtask::cargo::show(command.as_std());
    let output =
        command.kill_on_drop(true).output().await.with_context(|| format!("cannot run `{shown}`"))?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "`{shown}` failed: {stdout}{stderr}");
    Ok(stdout.into_owned())
}

/// The total non-idle time of all CPUs since boot.
///
/// # Errors
/// This system has no `/proc/stat`.
pub(crate) fn machine_busy() -> anyhow::Result<Duration> {
    let text = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    busy_in_stat(&text).context("/proc/stat is not as expected")
}

fn cpu_in_stat(stat: &str) -> Option<Duration> {
    Some(ticks(stat_field(stat, UTIME)?)? + ticks(stat_field(stat, STIME)?)?)
}

fn stat_field(stat: &str, number: usize) -> Option<&str> {
    // The name may hold spaces and parentheses itself.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_ascii_whitespace().nth(number)
}

fn busy_in_stat(stat: &str) -> Option<Duration> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let fields = line.split_ascii_whitespace().map(ticks).collect::<Option<Vec<_>>>()?;
    let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts, ..] = fields[..] else {
        return None;
    };
    Some(user + nice + system + interrupts + soft_interrupts)
}

fn ticks(field: &str) -> Option<Duration> {
    TICK.checked_mul(field.parse().ok()?)
}

/// The number in the line that begins with `label`.
pub(crate) fn labelled(text: &str, label: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(label))?;
    value.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_found_behind_any_name() {
        let stat = "42 (a) b (c) R 1 42 42 0 -1 4194304 900 0 0 0 150 75 9 9 20 0 4 0 100 1000 200 184467 1";
        assert_eq!(cpu_in_stat(stat), Some(Duration::from_millis(2250)));
        assert_eq!(stat_field(stat, MINFLT), Some("900"));
        for broken in ["", "42 (a) R 1 2", "42 (a) R 1 2 3 4 5 6 7 8 9 10 x y"] {
            assert_eq!(cpu_in_stat(broken), None, "{broken}");
        }
    }

    #[test]
    fn idle_processors_are_not_busy() {
        let stat = "cpu  100 20 30 9999 9999 4 5 7 0 0\ncpu0 1 1 1 1 1 1 1\n";
        assert_eq!(busy_in_stat(stat), Some(Duration::from_millis(1590)));
        assert_eq!(busy_in_stat("cpu0 1 2 3"), None);
        assert_eq!(busy_in_stat("cpu  1 2 3"), None);
    }

    #[test]
    fn a_labelled_line_gives_its_number() {
        assert_eq!(labelled("Name:\tx\nVmRSS:\t  1234 kB\n", "VmRSS:"), Some(1234));
        assert_eq!(labelled("rchar: 1\nwchar: 4096\n", "wchar:"), Some(4096));
        assert_eq!(labelled("VmRSS: none\n", "VmRSS:"), None);
    }

    #[test]
    fn this_process_has_used_something_and_one_that_is_none_has_not() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.resident_bytes > 0);
        assert!(machine_busy().unwrap() > Duration::ZERO);
        // This pid is above the kernel's maximum.
        assert!(Usage::of(u32::MAX).unwrap_err().to_string().contains("does the process run?"));
    }
}
