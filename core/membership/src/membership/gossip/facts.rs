//! Gossip messages, and the facts about a node that they carry.

use super::{BATCHES_UNKNOWN, CHANGE_BITS};
use rondel_proto::{
    id::{Epoch, Lineage, NodeId, StoreId},
    message, wire,
};

/// The state that one node gossips about itself. Only that node changes it.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, Default)]
pub struct Facts {
    /// The boot number: how many times the data directory has been opened. A later run has a higher one.
    pub boot: u64,
    /// The start nonce. Two runs with one boot number and different nonces are clones of one node.
    pub nonce: u64,
    /// The store in its data directory.
    pub store: StoreId,
    /// The addresses on which the node listens.
    pub addrs: Vec<Address>,
    /// The services that the node serves, as hashes of their names.
    pub services: Vec<u32>,
    /// The lineage that the node follows.
    pub lineage: Lineage,
    /// The node's epoch. A peer with a lower one pulls the entries that it lacks.
    pub epoch: Epoch,
    /// The hash of the node's cluster state.
    pub root: [u8; 32],
    /// The newest wire and disk format that the node can read.
    pub format: u32,
    /// The node's load and disk usage. Only earlier releases fill it in, and no release reads it.
    pub load: Load,
    /// The number of rows for which the node holds hints, by owner. The owners are current; in a large cluster the
    /// numbers lag.
    pub hints: Vec<(NodeId, u64)>,
    /// Whether the node avoids coordination.
    pub reluctant: bool,
    /// The share of the ring that is in the store's lost ranges and not yet rebuilt, in millionths.
    pub lacking_ppm: u32,
    /// The human-readable reason why the node is out of service, or empty.
    pub withdrawn: String,
}

/// One address on which a node listens.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The listener's name, such as `node`, `bulk` or that of a client listener.
    pub listener: String,
    /// Host and port.
    pub addr: String,
}

/// A node's load and disk usage.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, Default)]
pub struct Load {
    /// The number of requests queued in the node's lanes.
    pub queued_requests: u64,
    /// The size of the node's store.
    pub stored_bytes: u64,
    /// The free space on the node's disk.
    pub free_bytes: u64,
}

/// The version of a node's facts. Greater is newer, and a later run wins over any version of an earlier one.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Stamp {
    /// See [`Facts::boot`].
    pub boot: u64,
    /// See [`Facts::nonce`].
    pub nonce: u64,
    /// Increases with each change within a run, and with the store's batch count.
    pub version: u64,
}

impl Stamp {
    /// Whether the stamps come from two clones of one node: the same boot number with different nonces.
    #[must_use]
    pub fn clashes_with(self, other: Self) -> bool {
        self.boot == other.boot && self.nonce != other.nonce
    }
}

/// One node's facts in a gossip message.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Entry {
    /// The node that the entry describes.
    pub node: NodeId,
    /// See [`Stamp::version`].
    pub version: u64,
    /// The complete facts.
    pub facts: Facts,
}

impl Entry {
    pub(super) fn stamp(&self) -> Stamp {
        Stamp { boot: self.facts.boot, nonce: self.facts.nonce, version: self.version }
    }

    /// Returns the durable batch count of the node's store, or `None` if it is unknown.
    #[doc(hidden)]
    pub fn batches(&self) -> Option<u64> {
        Some(self.version >> CHANGE_BITS).filter(|batches| *batches < BATCHES_UNKNOWN)
    }
}

/// The first message of an exchange: the versions that the initiator has.
#[message(id = 24, reply = Answer, crate = rondel_proto, released = 0x5d9f_acdf_42ca_0a06)]
#[derive(PartialEq, Eq)]
pub struct Digest {
    /// One stamp for each node whose facts the initiator has, including itself.
    pub stamps: Vec<(NodeId, Stamp)>,
}

/// The second message: the facts that the initiator lacks, and a request for those that the responder lacks.
#[wire(crate = rondel_proto, released = 0xb3a4_af09_4f99_5fa0)]
#[derive(PartialEq, Eq)]
pub struct Answer {
    /// The facts that the initiator lacks.
    pub delta: Vec<Entry>,
    /// The nodes whose facts the responder wants.
    pub want: Vec<NodeId>,
    /// The responder's wall clock, in Unix milliseconds.
    pub clock_ms: u64,
}

/// The third message: the facts that the responder requested.
#[message(id = 25, crate = rondel_proto, released = 0x9192_34f5_fa8a_8cfb)]
#[derive(PartialEq, Eq)]
pub struct Delta {
    /// As many of the requested facts as fit. The rest follow in a later exchange.
    pub entries: Vec<Entry>,
}
