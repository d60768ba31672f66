//! One run of `rondel bench`: its load and its report.

use anyhow::{Context, bail};
use serde::Deserialize;
use std::{collections::BTreeMap, path::Path, process::Stdio, time::Duration};
use tokio::process::{Child, Command};

/// Defaults that most runs share.
pub(crate) const CONNECTIONS: u32 = 64;
pub(crate) const VALUE_BYTES: u32 = 1024;

/// The parameters of one run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Load {
    /// The share of gets, 0 to 1.
    pub(crate) read_share: f64,
    /// Requests per second, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    /// Seconds of warm-up, and of measurement.
    pub(crate) warmup: u32,
    pub(crate) seconds: u32,
    /// How many keys there are.
    pub(crate) keys: u64,
    /// Runs with different seeds ask for different keys.
    pub(crate) seed: u64,
    pub(crate) connections: u32,
    pub(crate) of: DataKind,
}

impl Load {
    /// Whether every key is written first, which gives puts a causal context.
    pub(crate) fn preloads(&self) -> bool {
        self.read_share < 1.0 && self.of != DataKind::Nothing
    }
}

/// The kind of data stored under a load's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataKind {
    /// Values of [`VALUE_BYTES`].
    Values,
    /// As `Values`, with a Zipfian choice of keys (exponent 0.99) instead of a uniform one.
    ZipfianValues,
    /// No preloaded values: each put creates a key.
    Nothing,
    Counters,
    /// Sets with this number of elements.
    Sets(u32),
}

impl DataKind {
    /// The bucket type of a data type, and its property.
    pub(crate) const TYPES: [[&str; 2]; 2] = [["counters", "datatype=counter"], ["sets", "datatype=set"]];

    fn arguments(self) -> Vec<String> {
        match self {
            Self::Values | Self::Nothing => vec![format!("--value-size={VALUE_BYTES}")],
            Self::ZipfianValues => {
                vec![format!("--value-size={VALUE_BYTES}"), "--distribution=zipf".to_owned()]
            }
            Self::Counters => vec!["--datatype=counter".to_owned(), "--bucket-type=counters".to_owned()],
            Self::Sets(elements) => vec![
                "--datatype=set".to_owned(),
                "--bucket-type=sets".to_owned(),
                format!("--elements={elements}"),
                // Each set size has its own bucket.
                format!("--bucket=of-{elements}"),
            ],
        }
    }
}

/// The fields that the benchmarks use from the report of `rondel bench`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Report {
    pub(crate) ops_per_s: f64,
    pub(crate) gets: RequestStats,
    pub(crate) puts: RequestStats,
    pub(crate) load: LoadSummary,
}

/// The results for one kind of request.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct RequestStats {
    pub(crate) ops: u64,
    pub(crate) notfound: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) latency_ms: Option<Latency>,
}

/// Latency statistics in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    #[serde(rename = "p99.9")]
    pub(crate) p99_9: f64,
}

/// The measurement window, and the number of due requests that were never sent.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct LoadSummary {
    pub(crate) measured_from_unix_ms: u64,
    pub(crate) seconds: u32,
    pub(crate) not_started: u64,
}

impl Report {
    /// The number of answered requests.
    pub(crate) fn ops(&self) -> u64 {
        self.gets.ops + self.puts.ops
    }

    /// The latencies of gets and then puts, omitting a kind that the load did not include.
    pub(crate) fn latencies(&self) -> impl Iterator<Item = Latency> {
        [self.gets.latency_ms, self.puts.latency_ms].into_iter().flatten()
    }

    /// The start and end of the measurement, in Unix time.
    pub(crate) fn window(&self) -> (Duration, Duration) {
        let from = Duration::from_millis(self.load.measured_from_unix_ms);
        (from, from + Duration::from_secs(self.load.seconds.into()))
    }

    /// Counts each kind of fault: errors, written keys that were not found, and due requests that were never sent. One
    /// unsent request per connection is tolerated, since it may just have missed the end.
    pub(crate) fn faults(&self) -> BTreeMap<String, u64> {
        let mut faults = BTreeMap::new();
        for kind in [&self.gets, &self.puts] {
            for (text, count) in &kind.errors {
                *faults.entry(text.clone()).or_default() += count;
            }
            *faults.entry("not found".to_owned()).or_default() += kind.notfound;
        }
        faults
            .insert("due and not begun".to_owned(), self.load.not_started.saturating_sub(CONNECTIONS.into()));
        faults.retain(|_, count| *count > 0);
        faults
    }
}

/// A running `rondel bench` process. It is killed on drop.
pub(crate) struct Run {
    child: Child,
    pub(crate) pid: u32,
}

impl Run {
    /// Starts the load.
    ///
    /// # Errors
    /// The program can't be started.
    pub(crate) fn start(program: &Path, hosts: &[String], load: Load) -> anyhow::Result<Self> {
        Self::start_as(program, hosts, load, [])
    }

    /// Starts the load with credentials in the environment.
    ///
    /// # Errors
    /// The program can't be started.
    pub(crate) fn start_as<'a>(
        program: &Path,
        hosts: &[String],
        load: Load,
        login: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> anyhow::Result<Self> {
        let child = Command::new(program)
            .envs(login)
            .args(["--format", "json", "bench"])
            .args(arguments(hosts, load))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            // Only this process gets Ctrl-C, and stops the others in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        let pid = child.id().context("the client has ended before it was started")?;
        Ok(Self { child, pid })
    }

    /// Waits for the run to end, and returns its report.
    ///
    /// # Errors
    /// The process fails, or its output is not a report.
    pub(crate) async fn report(self) -> anyhow::Result<Report> {
        let output = self.child.wait_with_output().await.context("cannot await `rondel bench`")?;
        if !output.status.success() {
            bail!("`rondel bench` failed ({}); what it says stands above", output.status);
        }
        serde_json::from_slice(&output.stdout).with_context(|| {
            format!("`rondel bench` says no report: {}", String::from_utf8_lossy(&output.stdout))
        })
    }
}

fn arguments(hosts: &[String], load: Load) -> Vec<String> {
    let mut arguments = vec![format!("--hosts={}", hosts.join(","))];
    arguments.extend(load.preloads().then(|| "--preload".to_owned()));
    arguments.push(format!("--warmup={}", load.warmup));
    arguments.push(format!("--connections={}", load.connections));
    arguments.extend(load.of.arguments());
    arguments.push(format!("--seconds={}", load.seconds));
    arguments.push(format!("--keys={}", load.keys));
    arguments.push(format!("--read-share={}", load.read_share));
    arguments.push(format!("--seed={}", load.seed));
    arguments.extend(load.rate.map(|rate| format!("--rate={rate:.3}")));
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load() -> Load {
        Load {
            read_share: 1.0,
            rate: None,
            warmup: 1,
            seconds: 3,
            keys: 10,
            seed: 7,
            connections: CONNECTIONS,
            of: DataKind::Values,
        }
    }

    const REPORT: &str = r#"{"ops_per_s":1500.5,
        "gets":{"ops":3000,"ops_per_s":1000.0,"notfound":2,"siblings":0,"errors":{"timeout":1},
            "latency_ms":{"mean":1.0,"p50":0.9,"p95":2.0,"p99":3.0,"p99.9":4.0,"max":9.0}},
        "puts":{"ops":0,"ops_per_s":0.0,"notfound":0,"siblings":0,"errors":{"timeout":2},"latency_ms":null},
        "load":{"server":"n 1","connections":64,"measured_from_unix_ms":5000,"seconds":3,"rate":null,"not_started":69,"keys":10,
            "distribution":"uniform","value_size":1024,"read_share":0.5,"preload":null}}"#;

    #[test]
    fn a_report_is_read_with_all_that_went_wrong() {
        let report = serde_json::from_str::<Report>(REPORT).unwrap();
        assert_eq!((report.ops(), report.ops_per_s), (3000, 1500.5));
        assert_eq!(report.window(), (Duration::from_secs(5), Duration::from_secs(8)));
        assert_eq!(report.latencies().map(|latency| latency.p99_9).collect::<Vec<_>>(), [4.0]);
        let faults = report.faults();
        assert_eq!((faults["timeout"], faults["not found"], faults["due and not begun"]), (3, 2, 5));
        assert_eq!(faults.len(), 3);
    }

    #[test]
    fn a_rate_makes_an_open_loop_and_puts_a_preload() {
        let hosts = ["a:1".to_owned(), "b:2".to_owned()];
        let closed = arguments(&hosts, load());
        assert!(closed.contains(&"--hosts=a:1,b:2".to_owned()) && closed.contains(&"--seed=7".to_owned()));
        assert!(!closed.iter().any(|argument| argument.starts_with("--rate") || argument == "--preload"));
        let open = arguments(&hosts, Load { rate: Some(1234.5), read_share: 0.5, ..load() });
        assert!(open.contains(&"--rate=1234.500".to_owned()) && open.contains(&"--preload".to_owned()));
        let new = arguments(&hosts, Load { read_share: 0.0, of: DataKind::Nothing, ..load() });
        assert!(!new.contains(&"--preload".to_owned()), "the keys would be there");
        let sets = arguments(&hosts, Load { of: DataKind::Sets(5), ..load() });
        assert!(
            sets.contains(&"--elements=5".to_owned()) && closed.contains(&"--value-size=1024".to_owned())
        );
    }
}
