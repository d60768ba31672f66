//! Hot keys and partitions for operators: merges the members' traffic counts on demand.

use crate::{
    node::{Node, Operator},
    ring::{Bits, Partition},
    vnode::load::hot_keys::{CountedKey, Traffic, TrafficReport, keep_busiest},
};
use rondel_proto::{id::NodeId, message};
use std::collections::BTreeMap;

/// The most keys, and the most partitions, that each member reports and that a merged report has.
const REPORTED_MAX: usize = 64;

/// Asks a member for its busiest keys, and its busiest partitions in a ring of the sender's size.
#[message(id = 72, reply = TrafficReport, crate = rondel_proto, released = none)]
pub(crate) struct AskTraffic {
    bits: Bits,
}

/// The busiest keys and partitions of the last 10 to 20 seconds, estimated from one operation in 64.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct HotSpots {
    /// The traffic of all keys.
    pub total: Traffic,
    /// Up to 64 keys, the busiest first.
    pub keys: Vec<HotKey>,
    /// Up to 64 partitions, the busiest first.
    pub partitions: Vec<(Partition, Traffic)>,
    /// The members that are down, did not answer, or run a release that counts no traffic.
    pub silent: Vec<NodeId>,
}

/// A busy key.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct HotKey {
    /// The name of the key's service.
    pub service: String,
    /// The key, or its first 1,024 bytes.
    pub key: Vec<u8>,
    /// Whether the key is longer than `key`.
    pub is_truncated: bool,
    /// The key's partition.
    pub partition: Partition,
    /// The key's traffic.
    pub traffic: Traffic,
}

impl Operator<'_> {
    /// Returns the busiest keys and partitions of all members.
    pub async fn hot_spots(self) -> HotSpots {
        let ask = self.0.traffic_question();
        let (others, silent) = self.0.poll_others(&ask).await;
        let reports = others.into_iter().map(|(_, report)| report);
        merged(reports.chain([self.0.traffic(&ask)]), ask.bits, silent)
    }

    /// Returns the busiest keys and partitions of this node's replicas.
    #[must_use]
    pub fn local_hot_spots(self) -> HotSpots {
        let ask = self.0.traffic_question();
        merged([self.0.traffic(&ask)], ask.bits, Vec::new())
    }
}

impl Node {
    fn traffic_question(&self) -> AskTraffic {
        AskTraffic {
            bits: self.shared.topology().map_or(Bits::DEFAULT, |topology| topology.placement().bits),
        }
    }

    pub(crate) fn traffic(&self, ask: &AskTraffic) -> TrafficReport {
        self.shared.master.traffic.report(self.shared.env.now(), ask.bits, REPORTED_MAX)
    }
}

fn merged(reports: impl IntoIterator<Item = TrafficReport>, bits: Bits, silent: Vec<NodeId>) -> HotSpots {
    let mut total = Traffic::default();
    let mut keys = BTreeMap::<CountedKey, Traffic>::new();
    let mut partitions = BTreeMap::<Partition, Traffic>::new();
    for report in reports {
        total.add(report.total);
        report.keys.into_iter().for_each(|(key, traffic)| keys.entry(key).or_default().add(traffic));
        for (partition, traffic) in report.partitions {
            partitions.entry(Partition::of(partition.first(), bits)).or_default().add(traffic);
        }
    }
    let keys = keys.into_iter().map(|(key, traffic)| HotKey {
        partition: Partition::of(key.position, bits),
        service: key.service,
        key: key.start,
        is_truncated: key.is_truncated,
        traffic,
    });
    let (mut keys, mut partitions) = (keys.collect(), partitions.into_iter().collect());
    keep_busiest(&mut keys, REPORTED_MAX, |key: &HotKey| key.traffic);
    keep_busiest(&mut partitions, REPORTED_MAX, |entry: &(Partition, Traffic)| entry.1);
    HotSpots { total, keys, partitions, silent }
}
