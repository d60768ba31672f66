//! Riak's `/stats` for this node. Statistics without a counterpart in Rondel are omitted.
//!
//! They are derived from the Prometheus metrics. Riak's statistics cover the last minute, so the metrics are sampled
//! every few seconds. Reference: riak_kv_stat_bc.erl.

use super::{
    asked::{ParsedRequest, answer},
    refusal::Refusal,
};
use crate::{
    accept,
    operations::Error,
    riak::SERVER_VERSION,
    snapshot::{MetricsSnapshot, MetricsSource, RequestHistogram},
};
use axum::response::Response;
use parking_lot::Mutex;
use rondel_core::{env::Env, vnode::Vnode as _};
use rondel_kv::KvVnode;
use serde_json::{Map, Value, json};
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

/// The sampling interval.
const NOTE_EVERY: Duration = Duration::from_secs(5);
/// The window of Riak's statistics.
const MINUTE: Duration = Duration::from_secs(60);

/// The metrics of the last minute.
pub(super) struct Stats {
    source: MetricsSource,
    notes: Mutex<VecDeque<(Instant, Note)>>,
}

/// One sample of the metrics.
#[derive(Debug, Clone, Default, PartialEq)]
struct Note {
    gets: Times,
    puts: Times,
    read_repairs: f64,
    pb_connections: f64,
    memory_bytes: f64,
}

/// A latency histogram since the node's start.
#[derive(Debug, Clone, Default, PartialEq)]
struct Times {
    count: f64,
    sum_s: f64,
    /// Cumulative buckets: an upper bound in seconds, and a count.
    within: Vec<(f64, f64)>,
}

impl Stats {
    /// Starts sampling the metrics.
    pub(super) fn new(env: &Env, source: MetricsSource) -> Arc<Self> {
        let stats = Arc::new(Self { source, notes: Mutex::default() });
        let context = (env.clone(), Arc::downgrade(&stats));
        env.worker("riak-stats").spawn(context, |(env_of_task, noting)| async move {
            while let Some(stats) = noting.upgrade() {
                let note = stats.source.read(Note::of);
                stats.note(env_of_task.now(), note);
                drop(stats);
                env_of_task.sleep_to_tick(NOTE_EVERY).await;
            }
        });
        stats
    }

    /// Adds a sample. Keeps those of the last minute, and one older one.
    fn note(&self, now: Instant, note: Note) {
        let mut notes = self.notes.lock();
        notes.push_back((now, note));
        while notes.get(1).is_some_and(|(at, _)| now.saturating_duration_since(*at) >= MINUTE) {
            notes.pop_front();
        }
    }

    /// The metrics now and about a minute ago.
    fn last_minute(&self) -> (Note, Note) {
        let now = self.source.read(Note::of);
        let notes = self.notes.lock();
        let before = notes.front().map(|(_, note)| note.clone()).unwrap_or_default();
        (before, now)
    }
}

/// Returns all statistics, as JSON or as text.
pub(super) fn get(asked: &ParsedRequest<'_>) -> Result<Response, Refusal> {
    // Riak's clients detect server features from the statistics.
    let guard = &asked.http.guard;
    guard
        .knows(&asked.who)
        .inspect_err(|_| guard.note_denial(&asked.who, "/stats", None))
        .map_err(Error::from)?;
    let status = asked.http.cluster.status();
    let members: Vec<&str> = status.members.iter().map(|member| &*member.name).collect();
    let name_of = |node| status.members.iter().find(|member| member.node == node).map(|member| &*member.name);
    let connected =
        status.connections.iter().filter(|peer| peer.connected).filter_map(|peer| name_of(peer.node));
    // Riak counts the partitions that a node owns first, and Rondel all its replicas.
    let slots = status.members.iter().map(|member| member.slots).sum::<usize>().max(1) as f64;
    let partitions = |owned: usize| whole(owned as f64 / slots * status.partitions as f64);
    let ownership =
        Vec::from_iter(status.members.iter().map(|it| format!("{{'{}',{}}}", it.name, partitions(it.slots))));
    let mut figures = Map::from_iter([
        ("nodename".to_owned(), json!(status.name)),
        ("riak_kv_version".to_owned(), String::from_utf8_lossy(SERVER_VERSION).into()),
        ("rondel_version".to_owned(), env!("CARGO_PKG_VERSION").into()),
        ("ring_members".to_owned(), json!(members)),
        ("connected_nodes".to_owned(), connected.collect()),
        ("ring_ownership".to_owned(), format!("[{}]", ownership.join(",")).into()),
        ("storage_backend".to_owned(), "rondel".into()),
        ("ring_num_partitions".to_owned(), json!(status.partitions)),
        ("ring_creation_size".to_owned(), json!(status.partitions)),
    ]);
    let (before, now) = asked.http.stats.last_minute();
    put_figures(&mut figures, &before, &now);
    if accept::prefers(&asked.headers, "text/plain", "application/json") {
        return Ok(answer("text/plain", format!("{:#}\n", Value::Object(figures))));
    }
    Ok(answer("application/json", Value::Object(figures).to_string()))
}

fn put_figures(figures: &mut Map<String, Value>, before: &Note, now: &Note) {
    let mut put = |name: String, figure: f64| {
        figures.insert(name, whole(figure).into());
    };
    for (what, before, now) in [("get", &before.gets, &now.gets), ("put", &before.puts, &now.puts)] {
        let times = now.since(before);
        put(format!("node_{what}s"), times.count);
        put(format!("node_{what}s_total"), now.count);
        put(format!("node_{what}_fsm_time_mean"), 1e6 * times.sum_s / times.count.max(1.0));
        for (share, name) in [(0.5, "median"), (0.95, "95"), (0.99, "99"), (1.0, "100")] {
            put(format!("node_{what}_fsm_time_{name}"), 1e6 * times.quantile_s(share));
        }
    }
    put("read_repairs".to_owned(), now.read_repairs - before.read_repairs);
    put("read_repairs_total".to_owned(), now.read_repairs);
    put("pbc_active".to_owned(), now.pb_connections);
    put("memory_total".to_owned(), now.memory_bytes);
}

/// Converts a count or a number of microseconds to an integer.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "what is below zero or too large becomes the nearest number that there is"
)]
fn whole(figure: f64) -> u64 {
    figure.round() as u64
}

impl Note {
    fn of(snapshot: &MetricsSnapshot<'_>) -> Self {
        Self {
            gets: Times::of(&snapshot.reads(Some(KvVnode::NAME))),
            puts: Times::of(&snapshot.writes(Some(KvVnode::NAME))),
            read_repairs: snapshot.sum("rondel_core_read_repairs_total"),
            pb_connections: snapshot.sum("rondel_cli_pb_connections"),
            memory_bytes: snapshot.sum("process_resident_memory_bytes"),
        }
    }
}

impl Times {
    fn of(requests: &RequestHistogram) -> Self {
        let within = requests.buckets.iter().map(|&(bound_s, count)| (bound_s, count as f64));
        Self { count: requests.succeeded as f64, sum_s: requests.sum_s, within: within.collect() }
    }

    /// Returns the histogram of the requests since `before`.
    fn since(&self, before: &Self) -> Self {
        let earlier = |place: usize| before.within.get(place).map_or(0.0, |(_, count)| *count);
        let within = self.within.iter().enumerate().map(|(place, (le, count))| (*le, count - earlier(place)));
        Self { count: self.count - before.count, sum_s: self.sum_s - before.sum_s, within: within.collect() }
    }

    /// Returns a latency quantile in seconds, at the resolution of the buckets.
    fn quantile_s(&self, share: f64) -> f64 {
        let wanted = share * self.count;
        let (mut from_s, mut below) = (0.0, 0.0);
        for &(to_s, count) in self.within.iter().filter(|(to_s, _)| to_s.is_finite()) {
            if count >= wanted && count > below {
                return from_s + (to_s - from_s) * (wanted - below) / (count - below);
            }
            (from_s, below) = (to_s, count);
        }
        if self.count > 0.0 { from_s } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics(reads: [u32; 3], sum: f64) -> String {
        let labels = r#"service="kv",operation="read",outcome="ok""#;
        let [one, two, all] = reads;
        format!(
            "# HELP x y\n\
             rondel_core_request_seconds_bucket{{{labels},le=\"0.001\"}} {one}\n\
             rondel_core_request_seconds_bucket{{{labels},le=\"0.002\"}} {two}\n\
             rondel_core_request_seconds_bucket{{{labels},le=\"+Inf\"}} {all}\n\
             rondel_core_request_seconds_sum{{{labels}}} {sum}\n\
             rondel_core_request_seconds_count{{{labels}}} {all}\n\
             rondel_core_request_seconds_count{{service=\"dt\",operation=\"read\",outcome=\"ok\"}} 999\n\
             rondel_core_read_repairs_total 7\n"
        )
    }

    #[test]
    fn figures_are_of_the_last_minute_and_totals_since_the_start() {
        let before = Note::of(&MetricsSnapshot::parse(&metrics([10, 10, 10], 0.01)));
        let now = Note::of(&MetricsSnapshot::parse(&metrics([12, 18, 20], 0.03)));
        let mut figures = Map::new();
        put_figures(&mut figures, &before, &now);
        let figure = |name: &str| figures[name].as_u64().unwrap();
        assert_eq!((figure("node_gets"), figure("node_gets_total")), (10, 20));
        assert_eq!(figure("node_get_fsm_time_mean"), 2000);
        assert_eq!(figure("node_get_fsm_time_median"), 1500, "half way between the bounds of its bucket");
        assert_eq!(figure("node_get_fsm_time_99"), 2000, "the last bound that is known");
        assert_eq!((figure("node_puts"), figure("node_put_fsm_time_95")), (0, 0));
        assert_eq!((figure("read_repairs"), figure("read_repairs_total")), (0, 7));
    }
}
