//! What a forwarded write says about its sender, and the refusals that ask the sender whether it still waits.
//!
//! A node that resumes from a stall can't know how long a write has been on its way. So each forwarded write names the number
//! of the receiver's stalls that its sender knows of. The receiver refuses any other number, and replies with the right one.
//! Only a sender that still waits sends the write again.

use super::Shared;
use crate::{
    origin::{AbandonedError, Sender, StallCount},
    reply::{Failure, FailureCode},
};
use rondel_proto::{
    frame::Head,
    id::{Hlc, NodeId},
};
use std::time::Duration;

/// A write to coordinate has no fallback slots, so [`Head::stand_in`] holds these flags and a [`StallCount`].
const HAS_STALL_COUNT: u16 = StallCount::MASK + 1;
const HAS_ARRIVAL: u16 = HAS_STALL_COUNT << 1;
/// An operation on a register has no arrival. There the bit asks for the row's size in the reply.
pub(crate) const WANTS_ROW_SIZE: u16 = HAS_ARRIVAL;

/// Earlier releases name no count. Their writes are refused for this long after a stall, which covers retransmissions.
const UNCOUNTED_DOUBT: Duration = Duration::from_secs(1);

/// These begin the details of refusals. No reason does, since they are not UTF-8.
const STALLED: &[u8] = b"\xffstalled";
const LATER_WRITE: &[u8] = b"\xfflater";

impl Shared {
    /// Returns the field [`Head::stand_in`] of a write that this node forwards.
    pub(crate) fn forwarding_bits(&self, to: NodeId, has_arrival: bool) -> u16 {
        let known = self.peers.stall_counts.get(&to).map(|count| *count).unwrap_or_default();
        known.bits() | HAS_STALL_COUNT | if has_arrival { HAS_ARRIVAL } else { 0 }
    }

    /// Returns whether a peer has refused a write only because of a stall, and remembers its count for the next one.
    pub(crate) fn learn_stall(&self, peer: NodeId, failure: &Failure) -> bool {
        let Some(bits) = suffix(failure, STALLED).map(u16::from_le_bytes) else { return false };
        self.peers.stall_counts.insert(peer, StallCount::from_bits(bits));
        true
    }

    /// Returns the sender of a write that a peer has forwarded to this node.
    pub fn sender_of(&self, head: &Head) -> Sender {
        if head.stand_in & HAS_STALL_COUNT != 0 {
            return Sender::Peer(StallCount::from_bits(head.stand_in));
        }

        let now = self.env.now();
        let current = StallCount::of(self.env.stalls().period_at(now));
        let is_in_doubt = self.env.stalls().has_resumed_within(UNCOUNTED_DOUBT, now);
        Sender::Peer(StallCount::from_bits(current.bits().wrapping_sub(is_in_doubt.into())))
    }
}

/// Whether the message of a forwarded write follows its [`Arrival`](crate::arrival::Arrival).
pub(crate) fn has_arrival(head: &Head) -> bool {
    head.stand_in & HAS_ARRIVAL != 0
}

/// Whether the sender of a forwarded write understands a reply with the size of the row. Earlier releases do not.
pub(crate) fn reads_row_size(head: &Head) -> bool {
    head.stand_in & HAS_STALL_COUNT != 0
}

/// Encodes the refusal of a write that may have been abandoned. Earlier releases go on to the next coordinator.
pub fn abandoned(error: AbandonedError) -> Failure {
    match error {
        AbandonedError::PeerUnaware(count) => refusal(STALLED, &count.bits().to_le_bytes()),
        other => Failure::because(FailureCode::NotServing, other),
    }
}

/// Encodes the refusal of a coordinator whose row has the timestamp `held`, which is later than the write's arrival.
pub(crate) fn later_write(held: Hlc) -> Failure {
    refusal(LATER_WRITE, &held.0.to_le_bytes())
}

/// Decodes the result of [`later_write`].
pub(crate) fn later_write_of(failure: &Failure) -> Option<Hlc> {
    suffix(failure, LATER_WRITE).map(|bytes| Hlc(u64::from_le_bytes(bytes)))
}

fn refusal(kind: &[u8], number: &[u8]) -> Failure {
    Failure { code: FailureCode::NotServing, detail: [kind, number].concat().into() }
}

fn suffix<const BYTES: usize>(failure: &Failure, kind: &[u8]) -> Option<[u8; BYTES]> {
    let rest = failure.detail.strip_prefix(kind).filter(|_| failure.code == FailureCode::NotServing)?;
    rest.try_into().ok()
}
