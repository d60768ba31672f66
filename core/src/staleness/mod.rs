//! Probabilistically bounded staleness \[PBS\]: how likely a read is to miss a recent write, for each R and W.
//!
//! The paper's WARS model draws independent delays. This predictor replays sampled real writes instead, which keeps
//! their correlations and needs no synchronized clocks. For each sample it derives when W would have been met, and
//! counts the `k` of `N` owners that the coordinator did not know to have the write some time later. A read of R
//! uniformly chosen owners is then stale with probability `C(k, R) / C(N, R)`.
//!
//! The prediction is an upper bound, because an owner has a write before its acknowledgement reaches the coordinator.
//! It excludes failures. See [`Cluster::predict_staleness`](crate::Cluster::predict_staleness).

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
    pub(crate) n: u8,
    durable_max: u8,
    pub(crate) prefix: Vec<u8>,
}

impl Selection {
    /// Selects all sampled writes with replication factor `n`, and predicts for DW = W.
    #[must_use]
    pub fn new(n: u8) -> Self {
        Self { n, durable_max: n, prefix: Vec::new() }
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

    /// Returns the probability that a read misses a write that was acknowledged `delay` earlier.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub(crate) visible: Duration,
    pub(crate) durable: Duration,
}

/// One sampled write.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Sample {
    /// The number of writes that it stands for: the inverse of the probability with which it was sampled.
    pub(crate) weight: f64,
    /// One arrival per owning node. Empty if an owner failed, or a slot was moving.
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) is_hinted: bool,
}

/// The replayed samples of one node. Summaries of several nodes add up, each weighted by its node's write rate.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(crate) struct Summary {
    samples: u64,
    writes: f64,
    hinted_writes: f64,
    /// Write latencies, for each W.
    latencies: Vec<Histogram>,
    /// For each of [`pairs`], by how much the probability of a stale read drops at each delay.
    staleness: Vec<Histogram>,
}

impl Summary {
    pub(crate) fn of<'a>(selection: &Selection, samples: impl IntoIterator<Item = &'a Sample>) -> Self {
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
        let (visible, durable) = (sorted(|arrival| arrival.visible), sorted(|arrival| arrival.durable));
        // With fewer owning nodes than slots, a quorum needs no more nodes than there are.
        let owners = arrivals.len();
        let capped = |count: u8| usize::from(count).min(owners);
        for ((r, w), staleness) in pairs(selection.n).zip(&mut self.staleness) {
            let acknowledged = visible[capped(w) - 1].max(durable[capped(selection.durable(w)) - 1]);
            if r == 1 {
                self.latencies[usize::from(w) - 1].add(acknowledged, *weight);
            }
            let late = visible.iter().rev().take_while(|visible| **visible > acknowledged);
            for (later, visible) in late.enumerate() {
                let stale = |lacking| all_lack(lacking, capped(r), owners);
                staleness.add(*visible - acknowledged, weight * (stale(later + 1) - stale(later)));
            }
        }
    }

    /// Adds another node's summary for the same selection.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.samples = self.samples.saturating_add(other.samples);
        self.writes += other.writes;
        self.hinted_writes += other.hinted_writes;
        self.latencies.iter_mut().zip(&other.latencies).for_each(|(own, other)| own.merge(other));
        self.staleness.iter_mut().zip(&other.staleness).for_each(|(own, other)| own.merge(other));
    }

    /// Converts a summary that [`Summary::of`] has created for replication factor `n`.
    pub(crate) fn predict(self, n: u8, silent: Vec<NodeId>) -> Prediction {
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
pub(crate) fn pairs(n: u8) -> impl Iterator<Item = (u8, u8)> {
    (1..=n).flat_map(move |w| (1..=n).map(move |r| (r, w)))
}

/// Returns `C(lacking, read) / C(owners, read)`: the probability that a read asks only owners that lack a write.
fn all_lack(lacking: usize, read: usize, owners: usize) -> f64 {
    (0..read).map(|asked| lacking.saturating_sub(asked) as f64 / (owners - asked) as f64).product()
}
