//! Transfer reports: a member's data size and the progress of its incoming ownership handoffs.

use crate::node::Node;
use rondel_proto::{id::NodeId, message, wire};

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
