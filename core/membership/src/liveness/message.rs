//! Failure detector messages: four small one-way messages, each with piggybacked rumours.
//!
//! Every message carries its sender's [`Generation`], which is first-hand evidence, and at most
//! [`RUMOURS_PER_MESSAGE_MAX`] rumours; a receiver reads no more than that, however many arrive.

use rondel_proto::{id::NodeId, message, wire};

/// The most rumours that one message carries, and the most that a receiver reads.
pub const RUMOURS_PER_MESSAGE_MAX: usize = 16;

/// SWIM's incarnation number. Only the node itself raises it, to refute an accusation. A claim with a higher generation
/// wins.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Generation(pub u64);

impl Generation {
    /// Returns the next generation, which refutes claims about this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// What is claimed of a node. The order is that of precedence within one generation.
///
/// The discriminants are the archived bytes and never change.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Claim {
    /// The node is alive. Only the node itself originates this claim.
    Alive = 0,
    /// A member's probe of the node failed.
    Suspect = 1,
    /// The node did not refute a suspicion in time.
    Dead = 2,
}

/// A claim about a node, as it is gossiped through the cluster.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rumour {
    /// The subject of the claim.
    pub node: NodeId,
    /// The member that originated the claim. Distinct accusers shorten a suspicion.
    pub by: NodeId,
    /// The generation of `node` to which the claim applies.
    pub generation: Generation,
    /// What the rumour claims about the node.
    pub claim: Claim,
}

/// A direct probe. The reply is an [`Ack`].
#[message(id = 16, crate = rondel_proto, released = 0xf422_e48b_9ecc_401a)]
#[derive(PartialEq, Eq)]
pub struct Ping {
    /// The sequence number, which the reply repeats.
    pub sequence: u64,
    /// The sender's generation.
    pub generation: Generation,
    /// Piggybacked rumours. An accusation against the receiver comes first.
    pub rumours: Vec<Rumour>,
}

/// The reply to a direct probe.
#[message(id = 17, crate = rondel_proto, released = 0x1fa4_958d_1ce8_aaff)]
#[derive(PartialEq, Eq)]
pub struct Ack {
    /// The sequence number of the [`Ping`].
    pub sequence: u64,
    /// The sender's generation.
    pub generation: Generation,
    /// Piggybacked rumours, as in [`Ping`].
    pub rumours: Vec<Rumour>,
}

/// A request to probe `target` on the sender's behalf (SWIM's ping-req). The reply is an [`AckFor`].
#[message(id = 18, crate = rondel_proto, released = 0x0948_e193_926d_b272)]
#[derive(PartialEq, Eq)]
pub struct PingFor {
    /// The sequence number, which the reply repeats.
    pub sequence: u64,
    /// The member to probe.
    pub target: NodeId,
    /// The sender's generation.
    pub generation: Generation,
    /// Piggybacked rumours, as in [`Ping`], including any accusation against the target.
    pub rumours: Vec<Rumour>,
}

/// The reply to a [`PingFor`].
#[message(id = 19, crate = rondel_proto, released = 0x5fae_6bb1_21b5_f92a)]
#[derive(PartialEq, Eq)]
pub struct AckFor {
    /// The sequence number of the [`PingFor`].
    pub sequence: u64,
    /// The member that was probed.
    pub target: NodeId,
    /// The target's generation if it responded. `None` is a negative acknowledgement: the helper is up and the target
    /// silent.
    pub answered: Option<Generation>,
    /// The sender's generation.
    pub generation: Generation,
    /// Piggybacked rumours, as in [`Ping`].
    pub rumours: Vec<Rumour>,
}

/// Any failure detector message. The enum is not a wire type: each message has its own id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// See [`Ping`].
    Ping(Ping),
    /// See [`Ack`].
    Ack(Ack),
    /// See [`PingFor`].
    PingFor(PingFor),
    /// See [`AckFor`].
    AckFor(AckFor),
}

impl Message {
    pub(super) fn generation(&self) -> Generation {
        match self {
            Self::Ping(Ping { generation, .. })
            | Self::Ack(Ack { generation, .. })
            | Self::PingFor(PingFor { generation, .. })
            | Self::AckFor(AckFor { generation, .. }) => *generation,
        }
    }

    pub(super) fn rumours(&self) -> &[Rumour] {
        match self {
            Self::Ping(Ping { rumours, .. })
            | Self::Ack(Ack { rumours, .. })
            | Self::PingFor(PingFor { rumours, .. })
            | Self::AckFor(AckFor { rumours, .. }) => &rumours[..rumours.len().min(RUMOURS_PER_MESSAGE_MAX)],
        }
    }
}
