//! The wall clocks of the members, for decisions that must wait for the slowest of them.
//!
//! Every gossip reply has the peer's time. The node advances that reading by its monotonic clock, so a jump of its own wall
//! clock does not change it.

use crate::Cluster;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A new reading discards those that are older than this, since their peers are probably down.
const READING_AGE_MAX: Duration = Duration::from_secs(120);

/// The time on the clocks of a node and of the members that have recently answered it, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterTime {
    /// The earliest time. It is not in the future unless all these clocks are ahead.
    pub earliest_ms: u64,
    /// The median, or the later of two middle values.
    pub median_ms: u64,
}

/// Each peer's last reported time, and when the report arrived.
#[derive(Default)]
pub(crate) struct PeerTimes(Mutex<BTreeMap<NodeId, (u64, Instant)>>);

impl PeerTimes {
    pub(crate) fn record(&self, peer: NodeId, unix_ms: u64, now: Instant) {
        let mut readings = self.0.lock();
        readings.retain(|_, (_, read)| now.saturating_duration_since(*read) <= READING_AGE_MAX);
        readings.insert(peer, (unix_ms, now));
    }
}

impl Cluster {
    /// Returns the time on the members' clocks. `None` means that the cluster has other members, and none of them has
    /// answered since this node started.
    #[must_use]
    pub fn time(&self) -> Option<ClusterTime> {
        let topology = self.shared().topology()?;
        let now = self.env().now();

        let mut times = vec![self.env().wall_ms()];
        for (peer, (unix_ms, read)) in &*self.0.peer_times.0.lock() {
            let age_ms = u64::try_from(now.saturating_duration_since(*read).as_millis()).unwrap_or(0);
            times.extend(topology.members.contains_key(peer).then_some(unix_ms.saturating_add(age_ms)));
        }
        times.sort_unstable();

        let time = ClusterTime { earliest_ms: times[0], median_ms: times[times.len() / 2] };
        (times.len() > 1 || topology.members.len() == 1).then_some(time)
    }
}
