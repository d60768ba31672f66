//! Messages of cross-cluster replication. The requester is not a member of this cluster, so each request proves that it knows
//! the link's secret.

use crate::{membership::token::JoinSecret, sequence::PropertySet};
use rondel_proto::{
    id::{Lineage, Position},
    message, wire,
};

/// A question of a node of another cluster.
#[message(id = 49, reply = LinkAnswer, crate = rondel_proto, released = none)]
pub(crate) struct LinkAsk {
    /// The lineage of the requesting cluster.
    pub(crate) lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub(crate) proof: [u8; 32],
    pub(crate) question: LinkQuestion,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) enum LinkQuestion {
    /// Takes an offer up, whose secret is the one of the proof. From then on this one holds.
    Accept { secret: JoinSecret, cluster: String, doors: Vec<LinkDoor> },
    /// The link has ended.
    End,
    /// Who has what, if that has another hash than this.
    Map { known: u64 },
    /// What the node that is asked has written since it was asked last. It waits until there is something.
    Live,
    /// The property sets that are made where they are missing.
    Settings,
    /// The sums of the digests of some ranges of cells, if all of them together have another hash than this.
    Sums { service: u32, layout: u64, of: Vec<CellRange>, known: u64 },
    /// The rows between two positions, both included, whose digests are not among these.
    Rows { service: u32, layout: u64, first: Position, last: Position, digests: Vec<u64> },
}

/// Whether items that are over may go, or that they go now.
#[message(id = 50, reply = LinkAgreed, crate = rondel_proto, released = none)]
pub(crate) struct LinkAgree {
    /// Whose node asks.
    pub(crate) lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub(crate) proof: [u8; 32],
    /// The clusters that somebody else asks, or has asked.
    pub(crate) asked: Vec<Lineage>,
    pub(crate) service: u32,
    pub(crate) layout: u64,
    /// They go now: all these clusters have said twice that they may.
    pub(crate) let_go: bool,
    pub(crate) items: Vec<OverItem>,
}

/// Asks a cluster that has offered a link whether its data can be merged with the requester's.
#[message(id = 52, reply = LinkChecked, crate = rondel_proto, released = none)]
pub(crate) struct LinkCheck {
    /// Proves the secret of the offer. See [`JoinSecret::proof`].
    pub(crate) proof: [u8; 32],
    /// See [`Carries::provenance`](super::Carries::provenance).
    pub(crate) provenance: Vec<u8>,
}

/// The reply to [`LinkCheck`].
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkChecked {
    pub(crate) provenance: Vec<u8>,
    /// Why the link must not be made.
    pub(crate) hazard: Option<String>,
}

/// Tells a linked cluster the sender's current lineage and nodes.
#[message(id = 53, crate = rondel_proto, released = none)]
pub(crate) struct LinkAddresses {
    pub(crate) lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub(crate) proof: [u8; 32],
    pub(crate) doors: Vec<LinkDoor>,
}

/// An item that is over.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct OverItem {
    /// That of what all who have it hold; 0 if that is a tombstone, and any other one will do.
    pub(crate) digest: u64,
    pub(crate) key: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkAgreed {
    /// In the order of the question.
    pub(crate) yes: Vec<bool>,
}

/// Cells that follow each other, both ends included.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct CellRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

/// A node of a cluster, as the other one finds it.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct LinkDoor {
    /// Where it listens for bulk transfers.
    pub(crate) addr: String,
    /// BLAKE3 of its certificate.
    pub(crate) fingerprint: [u8; 32],
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) enum LinkAnswer {
    /// It is done, or as the asker knows it.
    Done,
    Map(LinkMap),
    Settings(Vec<PropertySet>),
    /// In the order of the question; none where it can't be said now.
    Sums(Vec<Option<u64>>),
    Rows(LinkRows),
    Live(Vec<LiveRows>),
}

/// Rows of one service.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LiveRows {
    pub(crate) service: u32,
    pub(crate) layout: u64,
    pub(crate) rows: Vec<LinkRow>,
}

/// Whom to ask for what.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct LinkMap {
    /// What people call the cluster.
    pub(crate) cluster: String,
    pub(crate) doors: Vec<LinkDoor>,
    /// How many bits of a position name its partition.
    pub(crate) bits: u8,
    /// For each partition the number of the door to ask; none while nobody can answer for it.
    pub(crate) owners: Vec<Option<u16>>,
    /// A hash of what [`LinkQuestion::Settings`] gives.
    pub(crate) settings: [u8; 32],
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkRows {
    /// Up to this position everything is there.
    pub(crate) upto: Position,
    /// Rows that can't be read now, and are being repaired.
    pub(crate) unread: u32,
    pub(crate) rows: Vec<LinkRow>,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkRow {
    pub(crate) key: Vec<u8>,
    /// The item's archive, as it is stored.
    pub(crate) item: Vec<u8>,
}

/// By which both sides know that they would say the same. Never 0, which stands for nothing known.
pub(crate) fn hash_of<T: rondel_proto::Wire>(what: &T) -> u64 {
    let hash = blake3::hash(&what.encode());
    let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
    u64::from_le_bytes(*first).max(1)
}
