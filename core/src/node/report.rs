//! What a member tells the others of its data: how much it has, and what is on its way to it.

use super::Node;
use rondel_proto::{id::NodeId, message, wire};

/// Asks a member for its [`Report`].
#[message(id = 38, reply = Report, crate = rondel_proto, released = none)]
pub(super) struct AskReport {}

/// What one member has, and what it waits for.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub(super) struct Report {
    /// Bytes in its store's files.
    pub(super) stored_bytes: u64,
    /// How much it takes of others in a second at most.
    pub(super) bytes_per_s: u64,
    /// The slots that are on their way to it.
    pub(super) arriving: Vec<Arriving>,
}

/// A slot on its way.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
pub(super) struct Arriving {
    pub(super) partition: u16,
    pub(super) slot: u8,
    /// Who gives it; none if its store is gone, and the other replicas fill the slot.
    pub(super) from: Option<NodeId>,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// How much of it has been compared, in thousandths.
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
