//! A weighted histogram of durations, with logarithmic bins. Histograms of different nodes add up.

use rondel_proto::wire;
use std::{sync::LazyLock, time::Duration};

/// Each bin's upper bound is 6 % above the previous one.
const BINS_PER_DECADE: u16 = 40;

/// The inclusive upper bounds of the bins: zero, then 10 µs to 100 s, with every power of ten. Nodes exchange bins by
/// index, so the bounds never change.
static BOUNDS: LazyLock<Vec<Duration>> = LazyLock::new(|| {
    let bound = |bin| Duration::from_secs_f64(10_f64.powf(f64::from(bin) / f64::from(BINS_PER_DECADE) - 5.0));
    std::iter::once(Duration::ZERO).chain((0..=7 * BINS_PER_DECADE).map(bound)).collect()
});

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(crate) struct Histogram {
    /// The weight of each bin, up to the last that has any.
    weights: Vec<f64>,
}

impl Histogram {
    /// Adds a duration. One above the last bound counts as that bound.
    pub(super) fn add(&mut self, duration: Duration, weight: f64) {
        self.add_to(BOUNDS.partition_point(|bound| *bound < duration), weight);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.weights.iter().enumerate().for_each(|(bin, weight)| self.add_to(bin, *weight));
    }

    fn add_to(&mut self, bin: usize, weight: f64) {
        if weight > 0.0 && weight.is_finite() {
            let bin = bin.min(BOUNDS.len() - 1);
            self.weights.resize(self.weights.len().max(bin + 1), 0.0);
            self.weights[bin] += weight;
        }
    }

    pub(super) fn total(&self) -> f64 {
        self.weights.iter().sum()
    }

    /// Returns the weight of the bins that may hold durations above `duration`.
    pub(super) fn tail(&self, duration: Duration) -> f64 {
        let above = self.weights.iter().skip(BOUNDS.partition_point(|bound| *bound <= duration));
        // An empty `sum` would be negative zero.
        above.fold(0.0, |sum, weight| sum + weight)
    }

    /// Returns the least bound above which at most `weight` remains.
    pub(super) fn first_with_tail(&self, weight: f64) -> Duration {
        let mut tail = 0.0;
        let exceeds = |own: &f64| {
            tail += own;
            tail > weight
        };
        self.weights.iter().rposition(exceeds).map_or(Duration::ZERO, |bin| BOUNDS[bin])
    }
}
