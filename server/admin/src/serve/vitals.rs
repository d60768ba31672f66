//! Self-monitoring: a node samples its own metrics every few seconds, and keeps an hour of history.

use crate::{
    api::vitals::{DataFiles, NodeHistory, RecentEvents, ReplicaLoad, Vitals},
    rates::{Rate, Sample},
};
use nix::{
    sys::resource::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};
use parking_lot::Mutex;
use rondel_core::{Cluster, node::Resources};
use rondel_server::{
    admission::{Api, RequestKind},
    snapshot::{MetricsSnapshot, MetricsSource},
};
use std::{
    collections::VecDeque,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// The sampling interval. Current rates come from the latest samples.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The number of samples in one point of the history.
const LOOKS_PER_POINT: usize = 3;
/// One hour of points.
const POINTS_MAX: usize = 240;
const POINTS_PER_MINUTE: usize = 4;
/// How long frequent restarts are reported.
const STARTS_TOLD: Duration = Duration::from_hours(1);
/// The p99 latency above which a node counts as slow.
const SLOW_US: u64 = 100_000;

/// A series of the history: its name, and how to read its value from a point.
type Series = (&'static str, fn(&Point) -> Option<f64>);

const SERIES: [Series; 14] = [
    ("reads_per_s", |point| Some(point.reads.per_s.round())),
    ("writes_per_s", |point| Some(point.writes.per_s.round())),
    ("failed", |point| Some((point.reads.failed + point.writes.failed) as f64)),
    ("refused", |point| Some((point.reads.refused + point.writes.refused) as f64)),
    ("processors_busy", |point| Some((point.processors_busy * 100.0).round() / 100.0)),
    ("memory_bytes", |point| Some(point.memory_bytes as f64)),
    ("disk_used_bytes", |point| Some(point.disk_used_bytes as f64)),
    ("hints", |point| Some(point.hints as f64)),
    ("reads_p50_us", |point| point.reads.p50_us.map(|us| us as f64)),
    ("reads_p99_us", |point| point.reads.p99_us.map(|us| us as f64)),
    ("reads_p999_us", |point| point.reads.p999_us.map(|us| us as f64)),
    ("writes_p50_us", |point| point.writes.p50_us.map(|us| us as f64)),
    ("writes_p99_us", |point| point.writes.p99_us.map(|us| us as f64)),
    ("writes_p999_us", |point| point.writes.p999_us.map(|us| us as f64)),
];

/// A node's current vitals and history. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Watch(Arc<Mutex<WatchState>>);

#[derive(Debug, Default)]
struct WatchState {
    /// The latest samples, as many as a point needs.
    looks: VecDeque<Observation>,
    points: VecDeque<Point>,
    vitals: Vitals,
    until_ms: u64,
}

#[derive(Debug)]
struct Observation {
    sample: Sample,
    processor_time: Duration,
}

/// One point of the history.
#[derive(Debug, Clone, Default)]
struct Point {
    reads: Rate,
    writes: Rate,
    /// The requests whose failures are a finding. Jobs have their own rule, and pings fail on a node that is not ready.
    data_requests: Rate,
    /// The reads and the writes whose latency is a finding. Listings and S3 transfers take as long as they are large.
    key_requests: [Rate; 2],
    seconds: f64,
    processors_busy: f64,
    memory_bytes: u64,
    disk_used_bytes: u64,
    hints: u64,
    hook_backlog: u64,
    /// Counted since the process started.
    turned_away: u64,
    unknown_writes: u64,
    lacked_items: u64,
    compared: u64,
    replica_operations: u64,
    hot_key_refusals: u64,
    shed_requests: u64,
    memory_refusals: u64,
    jobs_ok: u64,
    jobs_failed: u64,
    index_reads: u64,
    filter_negatives: u64,
    filter_false_positives: u64,
}

impl Watch {
    pub(super) fn vitals(&self) -> Vitals {
        self.0.lock().vitals.clone()
    }

    /// Returns the history of the last hour, by series.
    pub(super) fn past(&self) -> NodeHistory {
        let seen = self.0.lock();
        let figures = SERIES.iter().map(|(name, of)| {
            let figures: Vec<Option<f64>> = seen.points.iter().map(of).collect();
            ((*name).to_owned(), figures)
        });
        let every = LOOK_EVERY * u32::try_from(LOOKS_PER_POINT).unwrap_or(1);
        NodeHistory {
            until_ms: seen.until_ms,
            every_ms: u64::try_from(every.as_millis()).unwrap_or(u64::MAX),
            series: figures.collect(),
        }
    }

    /// Samples the metrics for as long as the node runs.
    pub(super) async fn keep(
        self,
        cluster: Cluster,
        metrics: MetricsSource,
        dir: PathBuf,
        link_lag_max_s: u64,
        transfers: Option<Arc<rondel_spool::Budget>>,
    ) {
        self.0.lock().vitals.link_lag_max_s = Some(link_lag_max_s);
        let env = cluster.env().clone();
        let (began, started_often) = (env.now(), cluster.was_started_often());
        for look in 1..usize::MAX {
            cluster.refresh_metrics();
            let now = env.now();
            let place = dir.clone();
            let disk = env.block(move || space(&place)).await.unwrap_or_default();
            let hints = cluster.hints().iter().map(|(_, hints)| hints).sum();
            let machine = Machine::now(disk);
            let hottest = super::hot_keys::shares(&cluster);
            let running = now.saturating_duration_since(began);
            let point_at_ms = (look % LOOKS_PER_POINT == 0).then(|| env.unix_ms());
            if let MetricsSource::Tap(tap) = &metrics {
                // Riak's `/stats` reports it, and nobody may be scraping.
                metrics::with_local_recorder(&**tap, || {
                    metrics::gauge!("process_resident_memory_bytes").set(machine.memory_bytes as f64);
                    if let Some(budget) = &transfers {
                        let used_bytes = budget.used_bytes() as f64;
                        metrics::gauge!("rondel_core_memory_bytes", "part" => "transfers").set(used_bytes);
                    }
                });
            }
            metrics.read(|snapshot| {
                let mut seen = self.0.lock();
                seen.look(snapshot, (now, running), hints, &machine, point_at_ms);
                seen.vitals.started_often = started_often && running < STARTS_TOLD;
                seen.vitals.hottest = hottest;
            });
            env.sleep_to_tick(LOOK_EVERY).await;
        }
    }
}

impl WatchState {
    fn look(
        &mut self,
        metrics: &MetricsSnapshot<'_>,
        (now, running): (Instant, Duration),
        hints: u64,
        machine: &Machine,
        point_at_ms: Option<u64>,
    ) {
        self.take(metrics, now, machine);
        self.vitals.running_s = running.as_secs();
        if let Some(at_ms) = point_at_ms {
            self.note(metrics, hints, machine);
            self.until_ms = at_ms;
        }
    }

    /// Takes a sample, and updates the vitals.
    fn take(&mut self, metrics: &MetricsSnapshot<'_>, at: Instant, machine: &Machine) {
        let sample = Sample::new(metrics, String::new(), at);
        self.looks.push_back(Observation { sample, processor_time: machine.processor_time });
        while self.looks.len() > LOOKS_PER_POINT + 1 {
            self.looks.pop_front();
        }
        let before = self.looks.len().saturating_sub(3);
        let (rates, processors_busy) = self.since(before);
        let certificate = metrics.sum("rondel_cli_certificate_expires_seconds");
        self.vitals = Vitals {
            running_s: self.vitals.running_s,
            started_often: self.vitals.started_often,
            reads: rates.map(|[reads, _]| reads),
            writes: rates.map(|[_, writes]| writes),
            apis: self.window(before).map(|(before, now)| now.apis_since(before)).unwrap_or_default(),
            processors: thread::available_parallelism().map_or(0, |count| count.get() as u64),
            processors_busy,
            memory_bytes: machine.memory_bytes,
            machine_memory_bytes: machine.machine_memory_bytes,
            disk_bytes: machine.disk_bytes,
            disk_free_bytes: machine.disk_free_bytes,
            files_max: getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft),
            clock_behind_ms: whole(metrics.sum("rondel_core_clock_behind_seconds") * 1000.0),
            clock_unconfirmed_ms: whole(metrics.sum("rondel_core_clock_unconfirmed_seconds") * 1000.0),
            clock_jump_ms: whole(metrics.sum("rondel_core_clock_jump_seconds") * 1000.0),
            future_timestamp_ms: whole(metrics.sum("rondel_core_future_timestamp_seconds") * 1000.0),
            certificate_ends_s: (certificate != 0.0).then(|| count(certificate.max(0.0))),
            tls_reload_fails: metrics.sum("rondel_cli_tls_reload_failing") > 0.0,
            target_file_fails: metrics.sum("rondel_cli_target_files_failing") > 0.0,
            link_lag_s: count(metrics.sum("rondel_core_link_lag_seconds")),
            link_lag_max_s: self.vitals.link_lag_max_s,
            hottest: self.vitals.hottest,
            lately: self.vitals.lately.clone(),
            data_files: data_files(metrics),
            ..Vitals::default()
        };
    }

    /// Returns the sample at index `before`, and the latest one.
    fn window(&self, before: usize) -> Option<(&Sample, &Sample)> {
        Some((&self.looks.get(before)?.sample, &self.looks.back()?.sample))
    }

    /// Returns the rate of the selected requests over all samples.
    fn rate(&self, is_selected: impl Fn(Option<Api>, RequestKind) -> bool) -> Rate {
        self.window(0).and_then(|(before, now)| now.rate_since(before, is_selected)).unwrap_or_default()
    }

    /// Returns the request rates and the CPU usage since the sample at index `before`.
    fn since(&self, before: usize) -> (Option<[Rate; 2]>, f64) {
        let (Some(before), Some(now)) = (self.looks.get(before), self.looks.back()) else {
            return (None, 0.0);
        };
        let seconds = now.sample.seconds_since(&before.sample);
        let used = now.processor_time.saturating_sub(before.processor_time).as_secs_f64();
        (now.sample.since(&before.sample), if seconds > 0.0 { used / seconds } else { 0.0 })
    }

    /// Adds a point to the history, and updates the recent events.
    fn note(&mut self, metrics: &MetricsSnapshot<'_>, hints: u64, machine: &Machine) {
        let (rates, processors_busy) = self.since(0);
        let [reads, writes] = rates.unwrap_or_default();
        let counted = |names: &[&str]| names.iter().map(|name| count(metrics.sum(name))).sum();
        let first_and_last = self.looks.front().zip(self.looks.back());
        let seconds = first_and_last.map_or(0.0, |(first, last)| last.sample.seconds_since(&first.sample));
        let jobs = |outcome| count(metrics.sum_where("rondel_mapreduce_jobs_total", "outcome", outcome));
        let data_requests = self.rate(|_, kind| !matches!(kind, RequestKind::MapReduce | RequestKind::Other));
        let key_requests = [RequestKind::Read, RequestKind::Write].map(|wanted| {
            self.rate(|api, kind| {
                kind == wanted && !matches!(api, Some(Api::S3 | Api::DynamoDb | Api::Admin))
            })
        });

        self.points.push_back(Point {
            reads,
            writes,
            data_requests,
            key_requests,
            hook_backlog: counted(&["rondel_script_hook_backlog_writes"]),
            jobs_ok: jobs("ok"),
            jobs_failed: jobs("failed") + jobs("timeout") + jobs("refused"),
            seconds,
            processors_busy,
            memory_bytes: machine.memory_bytes,
            disk_used_bytes: machine.disk_bytes.saturating_sub(machine.disk_free_bytes),
            hints,
            turned_away: counted(&[
                "rondel_cli_pb_connections_refused_total",
                "rondel_cli_http_connections_refused_total",
                "rondel_s3_connections_refused_total",
                "rondel_dynamodb_connections_refused_total",
            ]),
            unknown_writes: counted(&["rondel_core_foreign_dots_total"]),
            lacked_items: counted(&["rondel_core_exchanged_rows_total"]),
            compared: counted(&["rondel_core_compared_partitions_total"]),
            replica_operations: counted(&["rondel_core_replica_operations_total"]),
            hot_key_refusals: counted(&["rondel_core_hot_key_refusals_total"]),
            memory_refusals: counted(&["rondel_core_memory_refusals_total"]),
            shed_requests: counted(&[
                "rondel_core_shed_requests_total",
                "rondel_admission_shed_requests_total",
            ]),
            index_reads: counted(&["rondel_core_store_index_reads_total"]),
            filter_negatives: counted(&["rondel_core_store_denied_total"]),
            filter_false_positives: counted(&["rondel_core_store_vain_reads_total"]),
        });
        while self.points.len() > POINTS_MAX {
            self.points.pop_front();
        }
        self.vitals.lately = lately(&self.points);
    }
}

fn data_files(metrics: &MetricsSnapshot<'_>) -> DataFiles {
    let gauge = |name| count(metrics.sum(name));
    DataFiles {
        bytes: gauge("rondel_core_store_file_bytes"),
        runs_max: gauge("rondel_core_store_runs"),
        is_blocked: gauge("rondel_core_store_merges_blocked") > 0,
        merge_lacking_bytes: gauge("rondel_core_store_merge_lacking_bytes"),
        write_lacking_bytes: gauge("rondel_core_store_write_lacking_bytes"),
        is_unconverted: gauge("rondel_core_store_btree_files") > 0
            && gauge("rondel_core_store_converting") == 0,
        index_bytes: gauge("rondel_core_store_index_bytes"),
        index_cache_bytes: gauge("rondel_core_store_index_cache_bytes"),
    }
}

fn lately(points: &VecDeque<Point>) -> RecentEvents {
    let last = |minutes: usize| points.range(points.len().saturating_sub(minutes * POINTS_PER_MINUTE)..);
    // Counts from before the first point are outside the window, unless the process is younger than the window.
    let grown = |of: fn(&Point) -> u64, minutes: usize| {
        let behind = points.len().checked_sub(minutes * POINTS_PER_MINUTE + 1);
        let before = behind.and_then(|at| points.get(at)).map_or(0, of);
        points.back().map_or(0, of).saturating_sub(before)
    };
    let done = |point: &Point| count(point.data_requests.per_s * point.seconds);
    let failed = |point: &Point| point.data_requests.failed;
    let is_slow = |point: &&Point| {
        point.key_requests.iter().any(|rate| rate.per_s > 0.0 && rate.p99_us.is_none_or(|us| us > SLOW_US))
    };
    let is_whole = points.len() >= POINTS_MAX;
    let lacked = |point: &Point| point.lacked_items;
    let mut tens = points.iter().step_by(10 * POINTS_PER_MINUTE).map(lacked).chain(points.back().map(lacked));
    let first = tens.next().unwrap_or(0);
    RecentEvents {
        requests: last(5).map(|point| done(point) + failed(point)).sum(),
        failed: last(5).map(failed).sum(),
        failed_now: Some(last(1).map(failed).sum()),
        is_slow: 2 * last(10).filter(is_slow).count() > 10 * POINTS_PER_MINUTE,
        turned_away: grown(|point| point.turned_away, 5),
        turned_away_now: Some(grown(|point| point.turned_away, 1)),
        unknown_writes: grown(|point| point.unknown_writes, 60),
        lacks_items: is_whole
            && tens
                .scan(first, |before, now| Some(now > std::mem::replace(before, now)))
                .all(|has_grown| has_grown),
        compares_nothing: is_whole
            && points.back().map(|point| point.compared) == points.front().map(|point| point.compared)
            && points.front().is_some_and(|point| point.compared > 0),
        hot_key_refusals: grown(|point| point.hot_key_refusals, 5),
        shed_requests: grown(|point| point.shed_requests, 5),
        memory_refusals: grown(|point| point.memory_refusals, 5),
        jobs: grown(|point| point.jobs_ok + point.jobs_failed, 5),
        jobs_failed: grown(|point| point.jobs_failed, 5),
        index_reads: grown(|point| point.index_reads, 5),
        filter_negatives: grown(|point| point.filter_negatives, 5),
        filter_false_positives: grown(|point| point.filter_false_positives, 5),
        hook_backlog: last(1).map(|point| point.hook_backlog).min().unwrap_or(0),
        replica_load: replica_load(points),
    }
}

/// Returns the load of the last five minutes, if the points cover them.
fn replica_load(points: &VecDeque<Point>) -> Option<ReplicaLoad> {
    let first = points.len().checked_sub(5 * POINTS_PER_MINUTE + 1)?;
    let rate = |(before, point): (&Point, &Point)| {
        point.replica_operations.saturating_sub(before.replica_operations) as f64 / point.seconds.max(1.0)
    };
    let rates: Vec<f64> = points.range(first..).zip(points.range(first + 1..)).map(rate).collect();
    Some(ReplicaLoad {
        mean_per_s: (rates.iter().sum::<f64>() / rates.len() as f64).round(),
        lowest_per_s: rates.into_iter().reduce(f64::min)?.round(),
    })
}

/// Resource figures from the operating system.
#[derive(Debug, Default)]
struct Machine {
    processor_time: Duration,
    memory_bytes: u64,
    machine_memory_bytes: u64,
    disk_bytes: u64,
    disk_free_bytes: u64,
}

impl Machine {
    fn now((disk_bytes, disk_free_bytes): (u64, u64)) -> Self {
        Self {
            processor_time: clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)
                .map_or(Duration::ZERO, Duration::from),
            memory_bytes: kibibytes("/proc/self/status", "VmRSS:"),
            machine_memory_bytes: Resources::detect().memory_bytes.unwrap_or(0),
            disk_bytes,
            disk_free_bytes,
        }
    }
}

/// Returns the size and the free space of a file system.
fn space(dir: &Path) -> (u64, u64) {
    (fs4::total_space(dir).unwrap_or(0), fs4::available_space(dir).unwrap_or(0))
}

/// Reads a field of a file such as `/proc/meminfo`. Returns 0 if there is none, as on macOS.
fn kibibytes(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    number.unwrap_or(0) * 1024
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "such a cast keeps within the bounds"
)]
fn count(number: f64) -> u64 {
    number.round() as u64
}

#[expect(clippy::cast_possible_truncation, reason = "such a cast keeps within the bounds")]
fn whole(number: f64) -> i64 {
    number.round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(count: usize, point: impl Fn(u64) -> Point) -> VecDeque<Point> {
        (0..count as u64).map(point).collect()
    }

    #[test]
    fn what_happened_long_ago_is_forgotten() {
        let away = |at: u64| Point { turned_away: at.min(3), unknown_writes: 2, ..Point::default() };
        let now = lately(&points(10, away));
        assert_eq!((now.turned_away, now.unknown_writes), (3, 2), "the process is younger than that");
        assert_eq!(now.turned_away_now, Some(0));
        let now = lately(&points(100, away));
        assert_eq!((now.turned_away, now.unknown_writes), (0, 2));
    }

    #[test]
    fn a_minute_of_slow_requests_is_nothing_and_most_of_ten_are_something() {
        let slow = Rate { per_s: 1.0, p99_us: Some(SLOW_US * 2), ..Rate::default() };
        let point = |from: u64| {
            move |at: u64| Point {
                key_requests: [if at < from { Rate::default() } else { slow }; 2],
                ..Point::default()
            }
        };
        assert!(!lately(&points(40, point(36))).is_slow);
        assert!(lately(&points(40, point(10))).is_slow);
    }

    #[test]
    fn copies_differ_if_items_are_lacked_again_and_again_for_an_hour() {
        let point = |lacked: fn(u64) -> u64| {
            move |at: u64| Point { lacked_items: lacked(at), compared: 7 + at, ..Point::default() }
        };
        assert!(lately(&points(POINTS_MAX, point(|at| at / 39))).lacks_items);
        assert!(!lately(&points(POINTS_MAX, point(|at| at.min(100)))).lacks_items, "that is over");
        assert!(!lately(&points(40, point(|at| at))).lacks_items, "it has just started");
        let still = |at: u64| Point { compared: 7, lacked_items: at, ..Point::default() };
        assert!(lately(&points(POINTS_MAX, still)).compares_nothing);
        assert!(!lately(&points(POINTS_MAX, point(|_| 0))).compares_nothing);
    }

    #[test]
    fn the_replica_load_covers_five_whole_minutes() {
        let point =
            |at: u64| Point { replica_operations: at.min(29) * 1_500, seconds: 15.0, ..Point::default() };
        let load =
            |count| replica_load(&points(count, point)).map(|load| (load.mean_per_s, load.lowest_per_s));
        assert_eq!([load(20), load(21), load(40)], [None, Some((100.0, 100.0)), Some((50.0, 0.0))]);
    }

    #[test]
    fn requests_that_failed_count_among_all() {
        let rate = Rate { per_s: 2.0, failed: 1, ..Rate::default() };
        let now = lately(&points(100, |_| Point { data_requests: rate, seconds: 15.0, ..Point::default() }));
        assert_eq!((now.requests, now.failed, now.failed_now), (620, 20, Some(4)));
    }
}
