//! Probabilistically bounded staleness \[PBS\]: how likely a read is to miss a recent write, for each R and W.
//!
//! The paper's WARS model draws independent delays. This predictor replays sampled real writes instead, which keeps
//! their correlations and needs no synchronized clocks. For each sample it derives when W would have been met, and for
//! how long afterwards a read would have missed the write at each owner.
//!
//! A read's delay runs from the coordinator's acknowledgement until the read leaves the coordinator's machine. The read
//! travels to a uniformly chosen owner, which answers itself and asks R − 1 uniformly chosen others.
//!
//! The prediction excludes failures. See `Operator::predict_staleness`.
//!
//! Real reads prefer fast owners, so with R ≥ 2 they can be stale less often than predicted. A reader next to a distant
//! owner, which does not wait to hear of the write, sees more stale values. An owner whose release takes no timestamps counts
//! as stale until its report has reached the coordinator, which overestimates by a round trip.

mod histogram;
#[cfg(test)]
mod tests;

use histogram::Histogram;
use rondel_proto::{id::NodeId, wire};
use std::time::Duration;

/// The age of the oldest write that a prediction uses.
pub const WINDOW: Duration = Duration::from_mins(5);

/// The delays between a write's acknowledgement and a read that a probe tries.
pub const DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(1), Duration::from_millis(10), Duration::from_millis(100)];

/// Selects the writes to predict from.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct Selection {
    #[doc(hidden)]
    pub n: u8,
    durable_max: u8,
    #[doc(hidden)]
    pub prefix: Vec<u8>,
    window_ms: u64,
}

impl Selection {
    /// Selects all sampled writes with replication factor `n`, and predicts for DW = W.
    #[must_use]
    pub fn new(n: u8) -> Self {
        Self { n, durable_max: n, prefix: Vec::new(), window_ms: u64::MAX }
    }

    /// Selects only keys that begin with `prefix`. Its first 128 bytes are compared.
    #[must_use]
    pub fn with_prefix(self, prefix: impl Into<Vec<u8>>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Predicts for writes that wait for at most this many disks, whatever their W.
    #[must_use]
    pub fn with_durable_max(self, durable_max: u8) -> Self {
        Self { durable_max, ..self }
    }

    /// Selects only the writes that began within `window`, if that is less than [`WINDOW`].
    #[doc(hidden)]
    pub fn within(self, window: Duration) -> Self {
        Self { window_ms: u64::try_from(window.as_millis()).unwrap_or(u64::MAX), ..self }
    }

    #[doc(hidden)]
    pub fn window(&self) -> Duration {
        Duration::from_millis(self.window_ms).min(WINDOW)
    }

    /// Returns the DW that the prediction assumes for a W.
    #[must_use]
    pub fn durable(&self, w: u8) -> u8 {
        w.min(self.durable_max).max(1)
    }
}

/// The predicted staleness of a cluster's recent writes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Prediction {
    /// The number of samples behind the prediction: those that every owner acknowledged.
    pub samples: u64,
    /// The estimated number of selected writes within [`WINDOW`].
    pub writes: f64,
    /// The share of the writes that also went to a fallback, from 0 to 1. Such a write can be acknowledged before W
    /// owners have it, so reads of it may be stale more often than predicted.
    pub hinted_share: f64,
    /// A prediction for each R and W from 1 to N, ordered by W and then by R. Empty without samples.
    pub quorums: Vec<QuorumPrediction>,
    /// The members that are down, did not answer, or run a release that takes no samples.
    pub silent: Vec<NodeId>,
}

impl Prediction {
    /// Returns the prediction for one R and W, if there are samples.
    #[must_use]
    pub fn quorum(&self, r: u8, w: u8) -> Option<&QuorumPrediction> {
        self.quorums.iter().find(|quorum| (quorum.r, quorum.w) == (r, w))
    }
}

/// The prediction for one pair of R and W. Durations are rounded up, by at most 6 %.
#[derive(Debug, Clone, PartialEq)]
pub struct QuorumPrediction {
    r: u8,
    w: u8,
    latency: Histogram,
    staleness: Histogram,
}

impl QuorumPrediction {
    /// Returns R.
    #[must_use]
    pub fn r(&self) -> u8 {
        self.r
    }

    /// Returns W.
    #[must_use]
    pub fn w(&self) -> u8 {
        self.w
    }

    /// Returns the write latency at the coordinator for a quantile from 0 to 1.
    #[must_use]
    pub fn write_latency(&self, quantile: f64) -> Duration {
        self.latency.first_with_tail((1.0 - quantile) * self.latency.total())
    }

    /// Returns the probability that a read misses a write if it is sent `delay` after the acknowledgement.
    #[must_use]
    pub fn stale_after(&self, delay: Duration) -> f64 {
        (self.staleness.tail(delay) / self.latency.total()).min(1.0)
    }

    /// Returns the t-visibility: how long after its acknowledgement reads see a write with `probability`.
    #[must_use]
    pub fn visibility(&self, probability: f64) -> Duration {
        self.staleness.first_with_tail((1.0 - probability) * self.latency.total())
    }
}

/// When a coordinator learnt that one owner had a write, measured from the write's start.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Arrival {
    pub in_memory: Duration,
    pub durable: Duration,
    /// In the order of sending. Empty for the coordinator itself, and for an owner that runs an earlier release.
    pub lags: Vec<Lag>,
}

/// How a read would have fared at one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct Lag {
    /// When the read would have left the coordinator, measured from the write's start.
    pub sent: Duration,
    /// How long after the read's arrival the write became readable. Zero if it was readable already.
    pub missed_by: Duration,
    pub round_trip: Duration,
}

impl Arrival {
    /// Returns for how long after `acknowledged` a read that is sent to this owner misses the write, and the read's
    /// estimated travel time. Without a measured lag, the owner counts as stale until its acknowledgement has arrived.
    fn staleness(&self, acknowledged: Duration) -> (Duration, Duration) {
        let lag = self.lags.iter().rfind(|lag| lag.sent <= acknowledged);
        let until =
            lag.map_or(self.in_memory, |lag| lag.sent.saturating_add(lag.missed_by).min(self.in_memory));
        (until.saturating_sub(acknowledged), lag.map_or(Duration::ZERO, |lag| lag.round_trip / 2))
    }
}

/// One sampled write.
#[derive(Debug, Clone, PartialEq)]
#[doc(hidden)]
pub struct Sample {
    /// The number of writes that it stands for: the inverse of the probability with which it was sampled.
    pub weight: f64,
    /// One arrival per owning node. Empty if an owner failed, or a slot was moving.
    pub arrivals: Vec<Arrival>,
    pub is_hinted: bool,
}

/// The replayed samples of one node. Summaries of several nodes add up, each weighted by its node's write rate.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
#[doc(hidden)]
pub struct Summary {
    samples: u64,
    writes: f64,
    hinted_writes: f64,
    /// Write latencies, for each W.
    latencies: Vec<Histogram>,
    /// For each of [`pairs`], by how much the probability of a stale read drops at each delay.
    staleness: Vec<Histogram>,
}

impl Summary {
    #[doc(hidden)]
    pub fn of<'a>(selection: &Selection, samples: impl IntoIterator<Item = &'a Sample>) -> Self {
        let n = usize::from(selection.n);
        let mut summary = Self {
            latencies: vec![Histogram::default(); n],
            staleness: vec![Histogram::default(); n * n],
            ..Self::default()
        };
        for sample in samples {
            summary.writes += sample.weight;
            summary.hinted_writes += if sample.is_hinted { sample.weight } else { 0.0 };
            if !sample.arrivals.is_empty() {
                summary.replay(selection, sample);
            }
        }
        summary
    }

    fn replay(&mut self, selection: &Selection, Sample { weight, arrivals, .. }: &Sample) {
        self.samples += 1;
        let sorted = |of: fn(&Arrival) -> Duration| {
            let mut times: Vec<Duration> = arrivals.iter().map(of).collect();
            times.sort_unstable();
            times
        };
        let (in_memory, durable) = (sorted(|arrival| arrival.in_memory), sorted(|arrival| arrival.durable));
        // With fewer owning nodes than slots, a quorum needs no more nodes than there are.
        let capped = |count: u8| usize::from(count).min(arrivals.len());
        let by_r = self.staleness.chunks_mut(usize::from(selection.n));
        for ((w, latency), by_r) in (1..=selection.n).zip(&mut self.latencies).zip(by_r) {
            let acknowledged = in_memory[capped(w) - 1].max(durable[capped(selection.durable(w)) - 1]);
            latency.add(acknowledged, *weight);
            let owners: Vec<_> = arrivals.iter().map(|arrival| arrival.staleness(acknowledged)).collect();
            let weight = weight / owners.len() as f64;
            for (entry, (stale_for, travel)) in
                owners.iter().enumerate().filter(|(_, owner)| !owner.0.is_zero())
            {
                // The read reaches the other owners one hop later, and is stale only while it is so at its entry.
                let others = owners.iter().enumerate().filter(|(other, _)| *other != entry);
                let mut others: Vec<Duration> =
                    others.map(|(_, other)| other.0.saturating_sub(*travel).min(*stale_for)).collect();
                others.sort_unstable_by(|a, b| b.cmp(a));
                for (r, staleness) in (1..=selection.n).zip(&mut *by_r) {
                    let stale = |lacking| weight * all_lack(lacking, capped(r) - 1, others.len());
                    staleness.add(*stale_for, stale(0));
                    for (later, other) in others.iter().enumerate() {
                        staleness.add(*other, stale(later + 1) - stale(later));
                    }
                }
            }
        }
    }

    /// Adds another node's summary for the same selection.
    #[doc(hidden)]
    pub fn merge(&mut self, other: &Self) {
        self.samples = self.samples.saturating_add(other.samples);
        self.writes += other.writes;
        self.hinted_writes += other.hinted_writes;
        self.latencies.iter_mut().zip(&other.latencies).for_each(|(own, other)| own.merge(other));
        self.staleness.iter_mut().zip(&other.staleness).for_each(|(own, other)| own.merge(other));
    }

    /// Converts a summary that [`Summary::of`] has created for replication factor `n`.
    #[doc(hidden)]
    pub fn predict(self, n: u8, silent: Vec<NodeId>) -> Prediction {
        let Self { samples, writes, hinted_writes, latencies, staleness } = self;
        let quorums = pairs(n).zip(staleness).map(|((r, w), staleness)| QuorumPrediction {
            r,
            w,
            latency: latencies[usize::from(w) - 1].clone(),
            staleness,
        });
        let quorums = quorums.filter(|quorum| quorum.latency.total() > 0.0).collect();
        let hinted_share = if writes > 0.0 { hinted_writes / writes } else { 0.0 };
        Prediction { samples, writes, hinted_share, quorums, silent }
    }
}

/// Returns every R and W for replication factor `n`, ordered by W and then by R.
#[doc(hidden)]
pub fn pairs(n: u8) -> impl Iterator<Item = (u8, u8)> {
    (1..=n).flat_map(move |w| (1..=n).map(move |r| (r, w)))
}

/// Returns `C(lacking, read) / C(owners, read)`: the probability that a read asks only owners that lack a write.
fn all_lack(lacking: usize, read: usize, owners: usize) -> f64 {
    (0..read).map(|asked| lacking.saturating_sub(asked) as f64 / (owners - asked) as f64).product()
}
