//! Transfer reports: a member's data size and the progress of its incoming ownership handoffs.

use crate::{node::Node, ring::Placement};
use rondel_proto::{id::NodeId, message, wire};
use std::collections::{BTreeMap, BTreeSet};

/// Asks a member for its [`Report`].
#[message(id = 38, reply = Report, crate = rondel_proto, released = none)]
pub(crate) struct AskReport {}

/// One member's data size and incoming handoffs.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(crate) struct Report {
    /// The estimated size of the member's rows and values.
    pub(crate) stored_bytes: u64,
    /// The rate limit for incoming transfers.
    pub(crate) bytes_per_s: u64,
    /// The slots that the member is receiving.
    pub(crate) arriving: Vec<Arriving>,
}

/// The progress of one incoming slot.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
pub(crate) struct Arriving {
    pub(crate) partition: u16,
    pub(crate) slot: u8,
    /// The current owner, or `None` if its store is lost and the slot is rebuilt from the other replicas.
    pub(crate) from: Option<NodeId>,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The share that has been compared, in thousandths.
    pub(crate) done: u16,
    pub(crate) running_ms: u64,
}

impl Node {
    pub(crate) fn report(&self) -> Report {
        let now = self.shared.env.now();
        let arriving =
            self.shared.handoff.incoming_slots.all().into_iter().map(|((partition, slot), arrival)| {
                Arriving {
                    partition,
                    slot,
                    from: arrival.from,
                    rows: arrival.rows,
                    bytes: arrival.bytes,
                    done: arrival.done,
                    running_ms: u64::try_from(now.saturating_duration_since(arrival.began).as_millis())
                        .unwrap_or(u64::MAX),
                }
            });
        Report {
            stored_bytes: self.shared.durable.data_bytes(),
            bytes_per_s: self.shared.handoff.transfer_limit.bytes_per_s(),
            arriving: arriving.collect(),
        }
    }
}

/// Estimates the bytes that each node receives between two placements. A node stores a partition once, however many of
/// its slots it owns. Members without a report are assumed to store as much per partition as the others.
pub(crate) fn bytes_to_receive(
    reports: &BTreeMap<NodeId, Option<Report>>,
    before: &Placement,
    after: &Placement,
) -> BTreeMap<NodeId, u64> {
    let replicas = |placement: &Placement| -> BTreeSet<_> {
        let partitions = placement.partitions.iter().enumerate();
        partitions.flat_map(|(index, of)| of.slots.iter().map(move |slot| (index, slot.owner))).collect()
    };
    let held = replicas(before);

    let stored_bytes: u64 = reports.values().flatten().map(|report| report.stored_bytes).sum();
    let reported = held.iter().filter(|(_, owner)| reports.get(&owner.node).is_some_and(Option::is_some));
    let replica_bytes = stored_bytes / reported.count().max(1) as u64;

    let mut bytes = BTreeMap::new();
    for (_, owner) in replicas(after).difference(&held) {
        *bytes.entry(owner.node).or_default() += replica_bytes;
    }
    bytes
}
