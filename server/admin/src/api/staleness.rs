//! Predicted and observed staleness: `GET /v1/staleness` and `POST /v1/staleness/probe`.

use serde::{Deserialize, Serialize};

/// The default duration of a probe, in seconds.
pub const PROBE_SECONDS_DEFAULT: u64 = 10;
/// The longest duration of a probe, in seconds.
pub const PROBE_SECONDS_MAX: u64 = 60;

/// The staleness that the cluster predicts from its recent writes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Staleness {
    /// The bucket type; none if the prediction covers all writes with the default type's `n_val`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// The replication factor.
    pub n: u8,
    /// The age of the oldest write that the prediction may use.
    pub window_s: u64,
    /// The number of sampled writes behind the prediction.
    pub samples: u64,
    /// The estimated number of all writes in the window.
    pub writes: f64,
    /// The share of the writes that also went to a fallback, from 0 to 1. The prediction does not cover fallbacks.
    pub hinted_share: f64,
    /// The prediction for each R and W, ordered by W and then by R. Empty without samples.
    pub quorums: Vec<QuorumStaleness>,
    /// The names of the members that contributed no samples, because they did not answer or run an older release.
    pub missing: Vec<String>,
    /// The observations of a probe, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<ProbeResult>,
}

/// The prediction for one R and W.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuorumStaleness {
    /// The read quorum.
    pub r: u8,
    /// The write quorum.
    pub w: u8,
    /// The number of durable replicas that the write is assumed to wait for.
    pub dw: u8,
    /// The median write latency at the coordinator.
    pub write_p50_us: u64,
    /// The 99th percentile of the write latency at the coordinator.
    pub write_p99_us: u64,
    /// The t-visibility: the time after an acknowledgement from which 99.9 % of reads see the write.
    pub visibility_p999_us: u64,
    /// The probability of a stale read after 0, 1, 10 and 100 ms.
    pub stale: Vec<StaleAfter>,
    /// The same probability from 10 µs to 1 s, for plots. Empty if the quorums overlap.
    pub curve: Vec<StaleAfter>,
}

/// The probability that a read misses a write.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StaleAfter {
    /// The time between the write's acknowledgement and the read.
    pub after_us: u64,
    /// The probability, from 0 to 1.
    pub probability: f64,
}

/// The body of `POST /v1/staleness/probe`, whose response is a [`Staleness`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StartProbe {
    /// The bucket type; none for the default type.
    #[serde(default, rename = "type")]
    pub kind: Option<String>,
    /// The duration, from 1 to [`PROBE_SECONDS_MAX`]; none for [`PROBE_SECONDS_DEFAULT`].
    #[serde(default)]
    pub seconds: Option<u64>,
}

impl StartProbe {
    /// Returns the request for a probe.
    pub fn new(kind: Option<String>, seconds: u64) -> Self {
        Self { kind, seconds: Some(seconds) }
    }
}

/// What a probe has observed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProbeResult {
    /// The reads for each R, W and delay.
    pub observations: Vec<Observed>,
    /// The number of trials whose write or read failed.
    pub failed: u64,
    /// The error of one failed trial.
    pub error: Option<String>,
}

/// A probe's reads for one R, W and delay.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Observed {
    /// The read quorum.
    pub r: u8,
    /// The write quorum.
    pub w: u8,
    /// The intended time between the write's acknowledgement and the read.
    pub after_us: u64,
    /// The mean of the real times; zero without reads.
    pub real_after_us: u64,
    /// The number of reads.
    pub reads: u64,
    /// The number of reads that missed their write.
    pub stale: u64,
    /// The share of stale reads that the writes sampled during the probe predict, at the reads' real delays; none
    /// without reads or samples.
    pub predicted: Option<f64>,
}
