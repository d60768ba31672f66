//! Metrics of tunnels: those that this node uses, and those that it relays for other members.

use crate::transport::Transport;
use metrics::{Counter, Gauge, Unit, counter, gauge};

#[derive(Clone)]
pub struct RelayMetrics {
    relayed_links: Gauge,
    open_tunnels: Gauge,
    forwarded_bytes: Counter,
    dropped_bytes: Counter,
}

impl RelayMetrics {
    /// Registers the metrics with the thread's current recorder.
    #[must_use]
    pub fn register() -> Self {
        Self {
            relayed_links: gauge!(description: "connections of this node that go through a relay", unit: Unit::Count, "rondel_core_relayed_links"),
            open_tunnels: gauge!(description: "tunnels that this node relays for other members", unit: Unit::Count, "rondel_core_relay_tunnels"),
            forwarded_bytes: counter!(description: "bytes relayed for other members", unit: Unit::Bytes, "rondel_core_relay_forwarded_bytes_total"),
            dropped_bytes: counter!(description: "bytes dropped by the relay's rate limit", unit: Unit::Bytes, "rondel_core_relay_dropped_bytes_total"),
        }
    }

    pub fn publish(&self, transports: [&Transport; 2]) {
        self.relayed_links.set(transports.map(Transport::relayed_links).iter().sum::<usize>() as f64);

        let [requests, bulk] = transports.map(Transport::relay_stats);
        self.open_tunnels.set((requests.open_tunnels + bulk.open_tunnels) as f64);
        self.forwarded_bytes.absolute(requests.forwarded_bytes + bulk.forwarded_bytes);
        self.dropped_bytes.absolute(requests.dropped_bytes + bulk.dropped_bytes);
    }
}
