//! Connection tracking, as a NAT gateway or a stateful firewall does it.
//!
//! A flow is the traffic between two ports, in both directions. A stale entry drops its flow's datagrams, and each of
//! them renews the entry. Only silence or another source port escapes it.

use super::{clock::Nanos, net::End};
use std::collections::BTreeMap;

/// How long an idle flow keeps its entry: the default of Linux's `nf_conntrack_udp_timeout`.
const IDLE_MAX: Nanos = 30_000_000_000;

/// The tracked flows, by their ends in ascending order.
#[derive(Default)]
pub(super) struct FlowTable(BTreeMap<(End, End), Flow>);

#[derive(Default)]
struct Flow {
    used_at: Nanos,
    is_stale: bool,
}

impl FlowTable {
    /// Records a datagram, and returns whether it passes.
    pub(super) fn track(&mut self, from: End, to: End, now: Nanos) -> bool {
        let flow = self.0.entry((from.min(to), from.max(to))).or_default();
        flow.is_stale &= now - flow.used_at < IDLE_MAX;
        flow.used_at = now;
        !flow.is_stale
    }

    /// Makes the entries of all flows between two nodes stale.
    pub(super) fn make_stale(&mut self, one: u32, other: u32) {
        let nodes = (one.min(other), one.max(other));
        for (((low, _), (high, _)), flow) in &mut self.0 {
            flow.is_stale |= (*low, *high) == nodes;
        }
    }

    pub(super) fn has_stale(&self) -> bool {
        self.0.values().any(|flow| flow.is_stale)
    }

    pub(super) fn remove_stale(&mut self) {
        self.0.retain(|_, flow| !flow.is_stale);
    }
}
