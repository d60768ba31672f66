//! Failure detector configuration.

use std::time::Duration;

/// Timings of the failure detector. With the defaults, a killed node in a small cluster is suspected within one second
/// and declared dead after about two.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Interval between probes. Members are probed in shuffled round-robin order. Default 500 ms.
    pub probe_interval: Duration,
    /// Timeout of a direct probe, and of the indirect probe that follows it. Default 200 ms.
    pub probe_timeout: Duration,
    /// Number of members (helpers) that are asked to probe an unresponsive one indirectly. Default 3.
    pub helpers: usize,
    /// How long a confirmed suspicion lasts in a cluster of up to ten members; it grows with the logarithm of the
    /// number of members. Default 1 s.
    pub suspicion_min: Duration,
    /// Factor by which an unconfirmed suspicion lasts longer than a confirmed one. Default 2.
    pub suspicion_factor: u32,
    /// Number of confirmations from other members that shorten a suspicion to its minimum. Default 3.
    pub confirmations: usize,
    /// Interval at which one dead member is probed for recovery. Default 1 s.
    pub dead_probe_interval: Duration,
    /// Maximum local health score. This node's probe interval and timeout are multiplied by the score plus one. Default
    /// 8.
    pub health_max: u32,
    /// A rumour is retransmitted this many times the base-2 logarithm of the number of members. Default 3.
    pub rumour_factor: u32,
    /// A member is slow when its smoothed latency is this many times the median of the others'. It stops being so
    /// at half of that. Default 4.
    pub slow_factor: u32,
    /// A member with a smoothed latency below this is never slow. Default 20 ms.
    pub slow_floor: Duration,
    /// How long a member's latency is remembered after its last sample. Default 10 s.
    pub slow_memory: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(500),
            probe_timeout: Duration::from_millis(200),
            helpers: 3,
            suspicion_min: Duration::from_secs(1),
            suspicion_factor: 2,
            confirmations: 3,
            dead_probe_interval: Duration::from_secs(1),
            health_max: 8,
            rumour_factor: 3,
            slow_factor: 4,
            slow_floor: Duration::from_millis(20),
            slow_memory: Duration::from_secs(10),
        }
    }
}
