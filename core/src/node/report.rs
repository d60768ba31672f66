//! Transfer reports: a member's data size and the progress of its incoming ownership handoffs.

use super::Node;
use rondel_proto::{id::NodeId, message, wire};

/// Asks a member for its [`Report`].
#[message(id = 38, reply = Report, crate = rondel_proto, released = none)]
pub(super) struct AskReport {}

/// One member's data size and incoming handoffs.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(super) struct Report {
    /// The size of the store's files.
    pub(super) stored_bytes: u64,
    /// The rate limit for incoming transfers.
    pub(super) bytes_per_s: u64,
    /// The slots that the member is receiving.
    pub(super) arriving: Vec<Arriving>,
}

/// The progress of one incoming slot.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
pub(super) struct Arriving {
    pub(super) partition: u16,
    pub(super) slot: u8,
    /// The current owner, or `None` if its store is lost and the slot is rebuilt from the other replicas.
    pub(super) from: Option<NodeId>,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// The share that has been compared, in thousandths.
    pub(super) done: u16,
    pub(super) running_ms: u64,
}

impl Node {
    pub(super) fn report(&self) -> Report {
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
            stored_bytes: self.shared.durable.stats().file_bytes,
            bytes_per_s: self.shared.handoff.transfer_limit.bytes_per_s(),
            arriving: arriving.collect(),
        }
    }
}
