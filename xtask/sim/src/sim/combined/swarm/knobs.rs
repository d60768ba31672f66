//! The sizes, limits and timers that a seed draws. Small values let few requests reach a limit, and keep waits short.

use anyhow::Context as _;
use clap::ValueEnum;
use rondel_core::env::Rng;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Knob {
    Nodes,
    Partitions,
    /// How many times faster than in a script the clients work.
    Pace,
    /// The requests that each workload has in flight. With one, a client sees only its own earlier requests.
    Clients,
    /// How long the clients stay with one key.
    HeatS,
    /// Whether clients give up slow attempts, and repeat them.
    Retries,
    /// Whether clients use sloppy quorums.
    Sloppy,
    /// The longest deadline of a request. Several protocols wait for twice as long.
    DeadlineS,
    /// The interval of anti-entropy.
    ExchangeS,
    /// Whether tombstones are collected within the run.
    ShortGrace,
    /// The limit on an object's siblings.
    Siblings,
    /// The limit on an object's size. A value then has a third of it, and a row that merges beyond it is oversized.
    ObjectBytes,
    /// Whether a few objects have over 1 MiB.
    LargeValues,
    /// Whether clients touch some objects.
    Touches,
    /// Whether the stores get the small caches, backlogs and segments that the seed draws, and the nodes the memory for one
    /// large row at a time.
    SmallStore,
    /// Whether the founders keep their rows in B-trees until their next start, which converts them.
    Btrees,
    /// Whether the network gets the latencies that the seed draws.
    DrawnNetwork,
    /// The latency between one node and the others, if it is in a distant zone. Its replicas lag behind the quorums.
    DistanceMs,
    /// The rate limit of the link in bytes per second, if it has one.
    LinkRate,
    /// Whether each backup thins out the earlier ones.
    Thinning,
    /// Whether threads are preempted between a lookup and the action on it.
    Preemption,
    /// The property that the type of [`DataKind::Typed`](super::DataKind::Typed) is created with: none, `placement` or `write_once`.
    TypeRule,
}

/// The knobs that differ from their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Knobs(pub(super) BTreeMap<Knob, u32>);

impl Knob {
    /// Returns the values, each as often as its share of the seeds. The first is the default, and the product's if it has one.
    fn values(self) -> &'static [u32] {
        match self {
            Self::Nodes => &[3, 3, 3, 3, 4, 4, 4, 5],
            Self::Partitions => &[8, 8, 8, 16],
            Self::Pace => &[20, 40, 60],
            Self::Clients => &[3, 3, 1],
            Self::Retries => &[1, 0],
            Self::Sloppy | Self::Touches => &[0, 0, 1],
            Self::DeadlineS => &[60, 10, 5],
            Self::ExchangeS => &[10, 10, 3],
            Self::ShortGrace | Self::LargeValues => &[0, 0, 0, 0, 0, 0, 0, 1],
            Self::Siblings => &[100, 100, 3],
            Self::ObjectBytes => &[48 << 20, 48 << 20, 48 << 20, 3_000],
            Self::SmallStore | Self::DrawnNetwork | Self::Preemption => &[0, 1],
            Self::Btrees => &[0, 0, 0, 1],
            Self::HeatS => &[1, 1, 4],
            Self::DistanceMs => &[0, 0, 20, 80],
            Self::LinkRate => &[0, 1_000],
            Self::Thinning => &[0, 0, 1],
            Self::TypeRule => &[0, 1, 2],
        }
    }

    /// Parses a value that a seed could have drawn. The checkers are written for those alone.
    pub(super) fn parse_value(self, text: &str) -> anyhow::Result<u32> {
        let values = BTreeSet::from_iter(self.values().iter().copied());
        let value = text.parse().ok().filter(|value| values.contains(value));
        value.with_context(|| format!("the knob `{self}` takes one of {values:?}"))
    }
}

impl Knobs {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut knobs = Self::default();
        for knob in Knob::value_variants() {
            knobs.set(*knob, knob.values()[rng.index(knob.values().len())]);
        }
        knobs
    }

    pub(crate) fn get(&self, knob: Knob) -> u32 {
        self.0.get(&knob).copied().unwrap_or(knob.values()[0])
    }

    pub(crate) fn is_on(&self, knob: Knob) -> bool {
        self.get(knob) != 0
    }

    pub(crate) fn seconds(&self, knob: Knob) -> Duration {
        Duration::from_secs(self.get(knob).into())
    }

    pub(super) fn set(&mut self, knob: Knob, value: u32) {
        self.0.insert(knob, value);
        self.0.retain(|knob, value| *value != knob.values()[0]);
    }
}

impl fmt::Display for Knob {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
