//! Request rates and latency percentiles between two samples of a node's metrics.
//!
//! They are those that clients see. A node without client listeners, or of a release without client metrics, has the
//! rates of core instead.

use rondel_server::{
    admission::{Api, RequestKind},
    snapshot::{MetricsSnapshot, RequestHistogram},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The latency histogram of the requests that a node has answered since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Histogram {
    failed: u64,
    refused: u64,
    /// Cumulative counts of successful requests, by upper bound in microseconds.
    within: BTreeMap<u64, u64>,
}

/// A node's request counters at one instant.
#[derive(Debug, Clone)]
pub struct Sample {
    at: Instant,
    /// Identifies the process, since a restart resets the counters.
    run: String,
    /// The requests by API and kind. Those of core have no API.
    requests: BTreeMap<(Option<Api>, RequestKind), Histogram>,
}

/// The requests of one kind between two samples. A percentile is the upper bound of a histogram bucket: none without
/// successful requests, or beyond the last bound.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rate {
    /// Successful requests per second, including those that ended with the client's own error.
    pub per_s: f64,
    /// The number of requests that the cluster could not serve.
    pub failed: u64,
    /// The number of requests that a permission, a quota or a rate limit has refused.
    #[serde(default)]
    pub refused: u64,
    /// The median latency of successful requests.
    pub p50_us: Option<u64>,
    /// The p99 latency of successful requests.
    pub p99_us: Option<u64>,
    /// The p99.9 latency of successful requests.
    pub p999_us: Option<u64>,
}

impl Sample {
    /// Takes the request counters from a node's metrics. `run` identifies the node's process.
    pub fn new(metrics: &MetricsSnapshot<'_>, run: String, at: Instant) -> Self {
        let mut requests = BTreeMap::new();
        for (&api, &kind) in
            Api::ALL.iter().flat_map(|api| RequestKind::ALL.iter().map(move |kind| (api, kind)))
        {
            if let Some(found) = metrics.client_requests(api, kind) {
                requests.insert((Some(api), kind), Histogram::new(&found));
            }
        }

        let has_client_listener = requests.keys().any(|(api, _)| *api != Some(Api::Admin));
        if !has_client_listener {
            requests = BTreeMap::from([
                ((None, RequestKind::Read), Histogram::new(&metrics.reads(None))),
                ((None, RequestKind::Write), Histogram::new(&metrics.writes(None))),
            ]);
        }
        Self { at, run, requests }
    }

    /// Returns the seconds between two samples.
    pub(crate) fn seconds_since(&self, before: &Self) -> f64 {
        self.at.saturating_duration_since(before.at).as_secs_f64()
    }

    /// Returns the rates of reads and of writes since an earlier sample; none if the node has restarted in between.
    /// Listings, searches and jobs count as reads.
    pub fn since(&self, before: &Self) -> Option<[Rate; 2]> {
        let reads =
            self.rate_since(before, |_, kind| !matches!(kind, RequestKind::Write | RequestKind::Other))?;
        let writes = self.rate_since(before, |_, kind| kind == RequestKind::Write)?;
        Some([reads, writes])
    }

    /// Returns the rate of all requests since an earlier sample, for each API that has ever had one.
    pub(crate) fn apis_since(&self, before: &Self) -> BTreeMap<String, Rate> {
        let used = self.requests.iter().filter(|(_, histogram)| !histogram.is_empty());
        let used: BTreeSet<Api> = used.filter_map(|((api, _), _)| *api).collect();

        let rate =
            |api: Api| Some((api.label().to_owned(), self.rate_since(before, |of, _| of == Some(api))?));
        used.into_iter().filter_map(rate).collect()
    }

    /// Returns the rate of the selected requests since an earlier sample; none if the node has restarted in between.
    pub(crate) fn rate_since(
        &self,
        before: &Self,
        is_selected: impl Fn(Option<Api>, RequestKind) -> bool,
    ) -> Option<Rate> {
        let seconds = self.seconds_since(before);
        if self.run != before.run || seconds <= 0.0 {
            return None;
        }

        let mut sum = Histogram::default();
        for (key, now) in self.requests.iter().filter(|((api, kind), _)| is_selected(*api, *kind)) {
            sum.add_growth(before.requests.get(key).unwrap_or(&Histogram::default()), now);
        }
        Some(sum.rate(seconds))
    }
}

impl Histogram {
    fn new(requests: &RequestHistogram) -> Self {
        let in_us = |&(bound_s, count): &(f64, u64)| {
            let bound = Duration::try_from_secs_f64(bound_s).ok();
            (bound.and_then(|bound| u64::try_from(bound.as_micros()).ok()).unwrap_or(u64::MAX), count)
        };
        Self {
            failed: requests.failed,
            refused: requests.refused,
            within: requests.buckets.iter().map(in_us).collect(),
        }
    }

    /// The last bucket is unbounded, so it counts all requests that were served.
    fn served(&self) -> u64 {
        self.within.values().next_back().copied().unwrap_or(0)
    }

    fn is_empty(&self) -> bool {
        self.served() == 0 && self.failed == 0 && self.refused == 0
    }

    /// Adds the requests that `now` has and `before` lacks. All latency histograms of a node have the same bounds.
    fn add_growth(&mut self, before: &Self, now: &Self) {
        self.failed = self.failed.saturating_add(now.failed.saturating_sub(before.failed));
        self.refused = self.refused.saturating_add(now.refused.saturating_sub(before.refused));
        for (bound_us, count) in &now.within {
            let growth = count.saturating_sub(before.within.get(bound_us).copied().unwrap_or(0));
            let sum = self.within.entry(*bound_us).or_default();
            *sum = sum.saturating_add(growth);
        }
    }

    fn rate(&self, seconds: f64) -> Rate {
        let served = self.served();
        let percentile = |share: f64| {
            let (bound_us, _) =
                self.within.iter().find(|(_, count)| **count as f64 >= served as f64 * share)?;
            (served > 0 && *bound_us < u64::MAX).then_some(*bound_us)
        };
        Rate {
            per_s: served as f64 / seconds,
            failed: self.failed,
            refused: self.refused,
            p50_us: percentile(0.5),
            p99_us: percentile(0.99),
            p999_us: percentile(0.999),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use rondel_server::admission::{ClientMetrics, Outcome};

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
            refused: 0,
            p50_us: Some(1_000),
            p99_us: Some(500_000),
            p999_us: Some(500_000),
        };
        assert_eq!((reads, writes), (expected, Rate::default()));
        let restarted =
            Sample::new(&MetricsSnapshot::parse(&metrics(1, 1, 0)), "b".into(), now + Duration::from_secs(4));
        assert_eq!(restarted.since(&after), None);
    }

    /// Returns samples a second apart of a node with these APIs, whose core has meanwhile served 100 reads.
    fn samples(apis: &[Api], requests: &[(usize, RequestKind, Outcome)]) -> [Sample; 2] {
        let recorder = PrometheusBuilder::new().set_buckets(&[0.001, 0.5]).unwrap().build_recorder();
        let listeners: Vec<_> = apis.iter().map(|api| ClientMetrics::new(&recorder, *api)).collect();
        let start = rt::now();
        let sample = |seconds: u64| {
            let text = recorder.handle().render() + &metrics(0, 100 * seconds, 0);
            Sample::new(&MetricsSnapshot::parse(&text), "a".into(), start + Duration::from_secs(seconds))
        };

        let before = sample(0);
        for (listener, kind, outcome) in requests {
            listeners[*listener].record(*kind, *outcome, Duration::from_millis(2));
        }
        [before, sample(1)]
    }

    #[test]
    fn rates_sum_the_requests_of_all_apis_and_ignore_core() {
        let requests = [
            (0, RequestKind::Read, Outcome::Ok),
            (0, RequestKind::Other, Outcome::Ok),
            (0, RequestKind::Write, Outcome::Failed),
            (1, RequestKind::List, Outcome::ClientError),
            (1, RequestKind::Write, Outcome::Refused),
        ];
        let [before, after] = samples(&[Api::Pb, Api::S3, Api::Http], &requests);

        let [reads, writes] = after.since(&before).unwrap();
        assert_eq!((reads.per_s, reads.failed, reads.p50_us), (2.0, 0, Some(500_000)));
        assert_eq!(writes, Rate { failed: 1, refused: 1, ..Rate::default() });

        let apis = after.apis_since(&before);
        assert_eq!(Vec::from_iter(apis.keys()), ["pb", "s3"]);
        assert_eq!((apis["pb"].per_s, apis["pb"].failed, apis["s3"].refused), (2.0, 1, 1));
    }

    #[test]
    fn a_node_without_client_listeners_has_the_rates_of_core() {
        let [before, after] = samples(&[Api::Admin], &[(0, RequestKind::Read, Outcome::Ok)]);
        assert_eq!(after.since(&before).unwrap().map(|rate| rate.per_s), [100.0, 0.0]);
    }
}
