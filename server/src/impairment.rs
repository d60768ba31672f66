//! Tells clients when another node would serve them better than this one.
//!
//! A node that is cut off from its peers still answers for ordinary keys, but with stale values. So its clients can't
//! tell from errors alone. It says so in its responses, and asks its clients to reconnect. Behind a load balancer they
//! then settle on other nodes, and return to this one only if they reach no other.

use parking_lot::Mutex;
use rondel_core::{Cluster, node::ReplicaFault};
use std::time::{Duration, Instant};

/// Each response asks, and the failure detector is slower than this.
const CACHED_FOR: Duration = Duration::from_millis(250);
/// An impaired node keeps a connection for this long. So a client that returns to it seldom pays for a handshake.
pub(crate) const CONNECTION_AGE_MAX: Duration = Duration::from_secs(1);
/// Keeps the description of a large cluster's outage short.
const NAMED_FAULTS_MAX: usize = 5;

/// The latest verdict on this node, and when it was reached.
#[derive(Default)]
pub(crate) struct ImpairmentCache(Mutex<Option<(Instant, Option<&'static str>)>>);

impl ImpairmentCache {
    /// As [`impairment`], from at most [`CACHED_FOR`] ago.
    pub(crate) fn get(&self, cluster: &Cluster, now: Instant) -> Option<&'static str> {
        let mut cache = self.0.lock();
        if let Some((_, verdict)) = cache.filter(|(reached, _)| now < *reached + CACHED_FOR) {
            return verdict;
        }

        let verdict = impairment(cluster);
        *cache = Some((now, verdict));
        verdict
    }
}

/// Names the unhealthy members and their faults, if there are any.
pub(crate) fn member_faults(cluster: &Cluster) -> Option<String> {
    let mut faults = cluster.operator().member_faults();
    faults.truncate(NAMED_FAULTS_MAX);
    (!faults.is_empty()).then(|| faults.join(", "))
}

/// Returns `minority` if this node reaches no majority of the members, or the fault for which it stores no writes.
fn impairment(cluster: &Cluster) -> Option<&'static str> {
    // The health of the replicas takes a pass over the ring.
    if cluster.operator().member_faults().is_empty() {
        return None;
    }

    let impaired = cluster.operator().replica_health().impaired;
    let own = impaired.iter().find(|member| member.name == cluster.name() && member.fault.stops_writes());
    if let Some(own) = own {
        return Some(own.fault.name());
    }

    let down = impaired.iter().filter(|member| member.fault == ReplicaFault::Down).count();
    let members = cluster.route_members(crate::http::LISTENER).len();
    (2 * down >= members).then_some("minority")
}
