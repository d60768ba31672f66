//! Request rates and latency percentiles between two samples of a node's metrics.

use rondel_server::snapshot::{MetricsSnapshot, RequestHistogram};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The latency histogram of the requests that a node has coordinated since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Histogram {
    failed: u64,
    /// Cumulative counts of successful requests, by upper bound in microseconds.
    within: BTreeMap<u64, u64>,
}

/// A node's request counters at one instant.
#[derive(Debug, Clone)]
pub struct Sample {
    at: Instant,
    /// Identifies the process, since a restart resets the counters.
    run: String,
    reads: Histogram,
    writes: Histogram,
}

/// The requests of one kind between two samples. A percentile is the upper bound of a histogram bucket: none without
/// successful requests, or beyond the last bound.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rate {
    /// Successful requests per second.
    pub per_s: f64,
    /// The number of failed requests.
    pub failed: u64,
    /// The median latency of successful requests.
    pub p50_us: Option<u64>,
    /// The p99 latency of successful requests.
    pub p99_us: Option<u64>,
    /// The p99.9 latency of successful requests.
    pub p999_us: Option<u64>,
}

impl Sample {
    /// Takes the counters of all services from a node's metrics. `run` identifies the node's process.
    pub fn new(metrics: &MetricsSnapshot<'_>, run: String, at: Instant) -> Self {
        Self {
            at,
            run,
            reads: Histogram::new(&metrics.reads(None)),
            writes: Histogram::new(&metrics.writes(None)),
        }
    }

    /// Returns the seconds between two samples.
    pub(crate) fn seconds_since(&self, before: &Self) -> f64 {
        self.at.saturating_duration_since(before.at).as_secs_f64()
    }

    /// Returns the rates of reads and of writes since an earlier sample; none if the node has restarted in between.
    pub fn since(&self, before: &Self) -> Option<[Rate; 2]> {
        let seconds = self.seconds_since(before);
        let is_same = self.run == before.run && seconds > 0.0;
        is_same.then(|| {
            [(&self.reads, &before.reads), (&self.writes, &before.writes)]
                .map(|(now, before)| now.since(before, seconds))
        })
    }
}

impl Histogram {
    fn new(requests: &RequestHistogram) -> Self {
        let in_us = |&(bound_s, count): &(f64, u64)| {
            let bound = Duration::try_from_secs_f64(bound_s).ok();
            (bound.and_then(|bound| u64::try_from(bound.as_micros()).ok()).unwrap_or(u64::MAX), count)
        };
        Self { failed: requests.failed, within: requests.buckets.iter().map(in_us).collect() }
    }

    fn since(&self, before: &Self, seconds: f64) -> Rate {
        let new = |le: u64| {
            let held = |of: &Self| of.within.get(&le).copied().unwrap_or(0);
            held(self).saturating_sub(held(before))
        };
        // The last bucket is unbounded, so it counts all requests.
        let all = self.within.keys().next_back().map_or(0, |last| new(*last));
        let bound = |share: f64| {
            let enough = |le: &&u64| new(**le) as f64 >= all as f64 * share;
            self.within.keys().find(enough).copied().filter(|le| all > 0 && *le < u64::MAX)
        };
        Rate {
            per_s: all as f64 / seconds,
            failed: self.failed.saturating_sub(before.failed),
            p50_us: bound(0.5),
            p99_us: bound(0.99),
            p999_us: bound(0.999),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt;

    fn metrics(fast: u64, all: u64, failed: u64) -> String {
        let name = "rondel_core_request_seconds";
        let labels = r#"service="kv",operation="read",outcome="ok""#;
        format!(
            "# HELP {name} text\n{name}_bucket{{{labels},le=\"0.001\"}} {fast}\n{name}_bucket{{{labels},le=\"0.5\"}} {all}\n\
             {name}_bucket{{{labels},le=\"+Inf\"}} {all}\n{name}_count{{{labels}}} {all}\n\
             {name}_count{{service=\"kv\",operation=\"read\",outcome=\"failed\"}} {failed}\n"
        )
    }

    #[test]
    fn rates_and_bounds_are_those_between_two_looks() {
        let now = rt::now();
        let before = Sample::new(&MetricsSnapshot::parse(&metrics(50, 60, 1)), "a".into(), now);
        let after = Sample::new(
            &MetricsSnapshot::parse(&metrics(147, 160, 3)),
            "a".into(),
            now + Duration::from_secs(2),
        );
        let [reads, writes] = after.since(&before).unwrap();
        let expected = Rate {
            per_s: 50.0,
            failed: 2,
            p50_us: Some(1_000),
            p99_us: Some(500_000),
            p999_us: Some(500_000),
        };
        assert_eq!((reads, writes), (expected, Rate::default()));
        let restarted =
            Sample::new(&MetricsSnapshot::parse(&metrics(1, 1, 0)), "b".into(), now + Duration::from_secs(4));
        assert_eq!(restarted.since(&after), None);
    }
}
