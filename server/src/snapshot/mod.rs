//! A typed snapshot of a node's metrics.
//!
//! A node takes its own from a [`MetricsTap`], for Riak's `/stats` and its health history. `rondel top` parses that of another
//! node from the Prometheus text exposition format, and skips a line that does not parse.

mod tap;

pub use tap::MetricsTap;

use crate::admission::{Api, CLIENT_REQUESTS, CLIENT_SECONDS, Outcome, RequestKind};
use std::{borrow::Cow, sync::Arc};

/// The histogram of coordinated requests, with the labels `service`, `operation` and `outcome`.
const REQUEST_SECONDS: &str = "rondel_core_request_seconds";

/// Where a node's own snapshots come from.
#[derive(Clone)]
#[non_exhaustive]
pub enum MetricsSource {
    /// The recorder's tap, which has only the metrics that the node reads.
    Tap(Arc<MetricsTap>),
    /// A function that renders all metrics as text, for a program whose recorder has no tap.
    Text(Arc<dyn Fn() -> String + Send + Sync>),
}

impl MetricsSource {
    /// Takes a snapshot, and passes it to `read`.
    pub fn read<T>(&self, read: impl FnOnce(&MetricsSnapshot<'_>) -> T) -> T {
        match self {
            Self::Tap(tap) => tap.read(read),
            Self::Text(render) => read(&MetricsSnapshot::parse(&render())),
        }
    }
}

/// The values of a node's metrics at one instant. Borrows from its text or its tap.
///
/// ```
/// use rondel_server::snapshot::MetricsSnapshot;
///
/// let snapshot = MetricsSnapshot::parse("hints{to=\"a\"} 2\nhints{to=\"b\"} 3\n");
/// assert_eq!(snapshot.sum("hints"), 5.0);
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MetricsSnapshot<'a> {
    samples: Vec<Sample<'a>>,
    is_tapped: bool,
}

/// The requests of one kind that a node has coordinated since its process started.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct RequestHistogram {
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that failed. They are in neither `sum_s` nor `buckets`.
    pub failed: u64,
    /// Requests that a permission, a quota or a rate limit has refused. Core refuses none.
    pub refused: u64,
    /// Total latency of the successful requests, in seconds.
    pub sum_s: f64,
    /// Cumulative buckets in ascending order: an upper bound in seconds, and how many successful requests took at most
    /// that long. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
}

impl<'a> MetricsSnapshot<'a> {
    /// Parses the text of `/metrics`. Skips comments and malformed lines.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        Self {
            samples: text.lines().filter(|line| !line.starts_with('#')).filter_map(Sample::parse).collect(),
            is_tapped: false,
        }
    }

    /// Returns the value of a counter or gauge, summed over its labels; 0 if the node has no such metric.
    #[must_use]
    pub fn sum(&self, name: &str) -> f64 {
        self.named(name).fold(0.0, |sum, sample| sum + sample.value)
    }

    /// Returns the reads of one service, or of all services together.
    #[must_use]
    pub fn reads(&self, service: Option<&str>) -> RequestHistogram {
        self.requests("read", service)
    }

    /// Returns the writes of one service, or of all services together.
    #[must_use]
    pub fn writes(&self, service: Option<&str>) -> RequestHistogram {
        self.requests("update", service)
    }

    /// Returns the requests of one kind as the clients of an API have seen them. A client's own error counts as a
    /// success. `None` if the node does not serve the API, or runs a release without these metrics.
    #[must_use]
    pub fn client_requests(&self, api: Api, kind: RequestKind) -> Option<RequestHistogram> {
        let is_selected = |sample: &&Sample<'_>| {
            (sample.name == CLIENT_REQUESTS || sample.name.starts_with(CLIENT_SECONDS))
                && sample.label("api") == Some(api.label())
                && sample.label("operation") == Some(kind.label())
        };

        let mut found = None::<RequestHistogram>;
        for sample in self.samples.iter().filter(is_selected) {
            let histogram = found.get_or_insert_default();
            let has = |outcome: Outcome| sample.label("outcome") == Some(outcome.label());
            match sample.name.strip_prefix(CLIENT_SECONDS) {
                Some("_bucket") => histogram.add_bucket(sample),
                Some("_sum") => histogram.sum_s += sample.value,
                Some("_count") => sample.add_to(&mut histogram.succeeded),
                None if has(Outcome::Failed) => sample.add_to(&mut histogram.failed),
                None if has(Outcome::Refused) => sample.add_to(&mut histogram.refused),
                _ => {}
            }
        }
        found
    }

    /// Returns a counter or gauge, summed over the series in which `label` has this value.
    #[must_use]
    pub fn sum_where(&self, name: &str, label: &str, value: &str) -> f64 {
        self.named(name).filter(|sample| sample.label(label) == Some(value)).map(|sample| sample.value).sum()
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Sample<'a>> {
        debug_assert!(!self.is_tapped || tap::NUMBERS.contains(&name), "add `{name}` to the tap");
        self.samples.iter().filter(move |sample| sample.name == name)
    }

    fn requests(&self, operation: &str, service: Option<&str>) -> RequestHistogram {
        let mut histogram = RequestHistogram::default();
        for sample in &self.samples {
            let Some(suffix) = sample.name.strip_prefix(REQUEST_SECONDS) else { continue };
            let is_of_service = service.is_none() || sample.label("service") == service;
            if !is_of_service || sample.label("operation") != Some(operation) {
                continue;
            }
            match (suffix, sample.label("outcome")) {
                ("_bucket", Some("ok")) => histogram.add_bucket(sample),
                ("_sum", Some("ok")) => histogram.sum_s += sample.value,
                ("_count", Some("ok")) => sample.add_to(&mut histogram.succeeded),
                ("_count", Some(_)) => sample.add_to(&mut histogram.failed),
                _ => {}
            }
        }
        histogram
    }
}

impl RequestHistogram {
    fn add_bucket(&mut self, sample: &Sample<'_>) {
        let Some(bound_s) = sample.label("le").and_then(|le| le.parse::<f64>().ok()) else { return };
        let found = self.buckets.binary_search_by(|(known_s, _)| known_s.total_cmp(&bound_s));
        let at = found.unwrap_or_else(|at| {
            self.buckets.insert(at, (bound_s, 0));
            at
        });
        sample.add_to(&mut self.buckets[at].1);
    }
}

/// One line of the text: `name{label="value",…} number`.
#[derive(Debug, Clone, PartialEq)]
struct Sample<'a> {
    name: &'a str,
    labels: Vec<(&'a str, Cow<'a, str>)>,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (name, mut rest) = line.split_at(line.find([' ', '{'])?);
        let mut labels = Vec::new();
        if let Some(mut list) = rest.strip_prefix('{') {
            while !list.starts_with('}') {
                let (label, quoted) = list.split_once("=\"")?;
                let (value, after) = take_label_value(quoted)?;
                labels.push((label, value));
                list = after.strip_prefix(',').unwrap_or(after);
            }
            rest = list.strip_prefix('}')?;
        }
        // A timestamp may follow the value.
        let value = rest.split_whitespace().next()?.parse().ok()?;
        Some(Self { name, labels, value })
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| *label == name).map(|(_, value)| &**value)
    }

    #[expect(clippy::cast_possible_truncation, reason = "counts are whole numbers, and the cast saturates")]
    fn add_to(&self, count: &mut u64) {
        *count = count.saturating_add(self.value as u64);
    }
}

/// Splits `text` at the closing quote of a label value. Returns the unescaped value and the text after the quote.
fn take_label_value(mut text: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut unescaped = String::new();
    loop {
        let (plain, rest) = text.split_at(text.find(['"', '\\'])?);
        if let Some(rest) = rest.strip_prefix('"') {
            let value = if unescaped.is_empty() { plain.into() } else { (unescaped + plain).into() };
            return Some((value, rest));
        }
        let mut escape = rest.strip_prefix('\\')?.chars();
        unescaped.push_str(plain);
        unescaped.push(escape.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?);
        text = escape.as_str();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::ClientMetrics;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use proptest::prelude::*;
    use std::time::Duration;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_not_confused_with_longer_names() {
        let text = "# TYPE a counter\na{x=\"1\"} 2\na{x=\"2\",} 3 1700000000000\na_b 50\nc 1.5\ne{} -4\n";
        let snapshot = MetricsSnapshot::parse(text);
        assert_eq!(["a", "c", "d", "e"].map(|name| snapshot.sum(name)), [5.0, 1.5, 0.0, -4.0]);
    }

    #[test]
    fn label_values_are_unescaped_and_may_contain_separators() {
        let sample =
            Sample::parse(r#"a{x="say \"hi\", y=\"no\"} 9",path="c:\\new\nline\\",y="ü"} 2"#).unwrap();
        assert_eq!(sample.label("x"), Some(r#"say "hi", y="no"} 9"#));
        assert_eq!(sample.label("path"), Some("c:\\new\nline\\"));
        assert_eq!((sample.label("y"), sample.value), (Some("ü"), 2.0));
    }

    #[test]
    fn malformed_lines_are_skipped() {
        let text = "a\na x\na{x=\"1} 2\na{x=\"1\" 2\na{x} 2\na{x=\"\\\n\na 1\n";
        assert_eq!(MetricsSnapshot::parse(text), MetricsSnapshot::parse("a 1"));
    }

    #[test]
    fn requests_are_read_from_the_exporter_for_one_service_or_for_all() {
        let recorder = PrometheusBuilder::new().set_buckets(&[0.5, 2.0]).unwrap().build_recorder();
        let odd = "a \"b\",operation=\"update\"}\n";
        metrics::with_local_recorder(&recorder, || {
            for (service, operation, outcome, seconds) in [
                ("kv", "read", "ok", 0.25),
                ("kv", "read", "ok", 4.0),
                ("kv", "read", "failed", 8.0),
                ("kv", "update", "ok", 1.0),
                ("kv", "scan", "ok", 1.0),
                (odd, "read", "ok", 1.0),
            ] {
                let labels = [("service", service), ("operation", operation), ("outcome", outcome)];
                metrics::histogram!(REQUEST_SECONDS, &labels).record(seconds);
            }
        });
        let text = recorder.handle().render();
        let snapshot = MetricsSnapshot::parse(&text);
        let histogram = |failed, sum_s, [fast, slow, all]: [u64; 3]| RequestHistogram {
            succeeded: all,
            failed,
            refused: 0,
            sum_s,
            buckets: vec![(0.5, fast), (2.0, slow), (f64::INFINITY, all)],
        };
        assert_eq!(snapshot.reads(Some("kv")), histogram(1, 4.25, [1, 1, 2]));
        assert_eq!(snapshot.reads(Some(odd)), histogram(0, 1.0, [0, 1, 1]));
        assert_eq!(snapshot.reads(None), histogram(1, 5.25, [1, 2, 3]));
        assert_eq!(snapshot.writes(None), histogram(0, 1.0, [0, 1, 1]));
        assert_eq!(snapshot.writes(Some(odd)), RequestHistogram::default());
    }

    #[test]
    fn client_requests_are_read_back_by_api_kind_and_outcome() {
        let recorder = PrometheusBuilder::new().set_buckets(&[1.5]).unwrap().build_recorder();
        let metrics = ClientMetrics::new(&recorder, Api::Http);
        for (times, kind) in (1..).zip(RequestKind::ALL) {
            for (seconds, outcome) in (1..).zip(Outcome::ALL) {
                (0..times * seconds)
                    .for_each(|_| metrics.record(*kind, outcome, Duration::from_secs(seconds)));
            }
        }

        let text = recorder.handle().render();
        let snapshot = MetricsSnapshot::parse(&text);
        for (times, kind) in (1..).zip(RequestKind::ALL) {
            let expected = RequestHistogram {
                succeeded: 3 * times,
                refused: 3 * times,
                failed: 4 * times,
                sum_s: 5.0 * times as f64,
                buckets: vec![(1.5, times), (f64::INFINITY, 3 * times)],
            };
            assert_eq!(snapshot.client_requests(Api::Http, *kind), Some(expected), "{kind:?}");
        }
        assert_eq!(snapshot.client_requests(Api::Pb, RequestKind::Read), None);
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in r#"[aü{}=",\\ n1\n]{0,40}"#) {
            let _ = MetricsSnapshot::parse(&text);
        }
    }
}
