//! Messages of cross-cluster replication. The requester is not a member of this cluster, so each request proves that it knows
//! the link's secret.

use crate::{consensus::PropertySet, membership::token::JoinSecret, ring::Arcs, store::range_of_cell};
use rondel_proto::{
    id::{Lineage, Position},
    message, wire,
};

/// A request from a node of another cluster.
#[message(id = 49, reply = LinkAnswer, crate = rondel_proto, released = none)]
pub struct LinkAsk {
    /// The lineage of the requesting cluster.
    pub lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    pub question: LinkQuestion,
}

#[wire(crate = rondel_proto, released = none)]
pub enum LinkQuestion {
    /// Accepts the link offer whose secret the proof uses. `secret` replaces it from then on.
    Accept { secret: JoinSecret, cluster: String, doors: Vec<LinkEndpoint> },
    /// Ends the link.
    End,
    /// Requests the partition map, unless its hash is `known`.
    Map { known: u64 },
    /// Long-polls for the responding node's writes since the previous poll.
    Live,
    /// Requests the property sets that the requester creates if it lacks them.
    Settings,
    /// Requests the hashes of ranges of leaves, unless their combined hash is `known`.
    Sums { service: u32, layout: u64, of: Vec<CellRange>, known: u64 },
    /// Requests the rows from `first` to `last`, inclusive, whose digests are not in `digests`.
    Rows { service: u32, layout: u64, first: Position, last: Position, digests: Vec<u64> },
}

/// A garbage collection request: asks whether deleted or expired items may be removed, or removes them.
#[message(id = 50, reply = LinkAgreed, crate = rondel_proto, released = none)]
pub struct LinkAgree {
    /// The lineage of the requesting cluster.
    pub lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    /// The clusters that the query already covers.
    pub asked: Vec<Lineage>,
    pub service: u32,
    pub layout: u64,
    /// Remove the items now: all these clusters have approved twice.
    pub let_go: bool,
    pub items: Vec<OverItem>,
}

/// Asks a cluster that has offered a link whether its data can be merged with the requester's.
#[message(id = 52, reply = LinkChecked, crate = rondel_proto, released = none)]
pub struct LinkCheck {
    /// Proves the secret of the offer. See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    /// See [`Carries::provenance`](super::Carries::provenance).
    pub provenance: Vec<u8>,
}

/// The reply to [`LinkCheck`].
#[wire(crate = rondel_proto, released = none)]
pub struct LinkChecked {
    pub provenance: Vec<u8>,
    /// Why the link must not be made.
    pub hazard: Option<String>,
}

/// Tells a linked cluster the sender's current lineage and nodes.
#[message(id = 53, crate = rondel_proto, released = none)]
pub struct LinkAddresses {
    pub lineage: Lineage,
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    pub doors: Vec<LinkEndpoint>,
}

/// Asks whether the responding node still has the rows of a reply that has arrived late.
#[message(id = 57, reply = LinkAgreed, crate = rondel_proto, released = none)]
pub struct LinkConfirm {
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    pub service: u32,
    pub layout: u64,
    pub rows: Vec<RowDigest>,
}

/// As [`LinkQuestion::Rows`], but the reply ends at a large row, and only names it.
#[message(id = 58, reply = LinkFetched, crate = rondel_proto, released = none)]
pub struct LinkFetch {
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
    pub service: u32,
    pub layout: u64,
    pub first: Position,
    pub last: Position,
    pub digests: Vec<u64>,
}

/// The reply to [`LinkFetch`].
#[wire(crate = rondel_proto, released = none)]
pub struct LinkFetched {
    pub rows: LinkRows,
    /// The position of a large row that the requester lacks.
    pub large: Option<Position>,
}

/// Asks for the ranges in which the responding node may lack writes that its cluster has acknowledged.
#[message(id = 59, reply = Arcs, crate = rondel_proto, released = none)]
pub struct LinkAskMissed {
    /// See [`JoinSecret::proof`].
    pub proof: [u8; 32],
}

/// Identifies one state of a row.
#[wire(crate = rondel_proto, released = none)]
pub struct RowDigest {
    pub(crate) key: Vec<u8>,
    pub(crate) digest: u64,
}

/// A deleted or expired item.
#[wire(crate = rondel_proto, released = none)]
pub struct OverItem {
    /// The digest that every replica must have; 0 for a tombstone, which matches any tombstone.
    pub digest: u64,
    pub key: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
pub struct LinkAgreed {
    /// Whether each item is approved, in the order of the request.
    pub yes: Vec<bool>,
}

/// An inclusive range of hash tree leaves.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct CellRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl CellRange {
    /// Returns the first and the last position.
    pub(crate) fn positions(self) -> (Position, Position) {
        (range_of_cell(self.first.into()).0, range_of_cell(self.last.into()).1)
    }
}

/// A node's address and identity, as a linked cluster needs them.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct LinkEndpoint {
    /// The address of its bulk listener.
    pub addr: String,
    /// BLAKE3 of its certificate.
    pub fingerprint: [u8; 32],
}

#[wire(crate = rondel_proto, released = none)]
pub enum LinkAnswer {
    /// Success, or no change from what the requester knows.
    Done,
    Map(LinkMap),
    Settings(Vec<PropertySet>),
    /// Hashes in the order of the request; `None` for a range that can't be compared now.
    Sums(Vec<Option<u64>>),
    Rows(LinkRows),
    Live(Vec<LiveRows>),
}

/// Rows of one service.
#[wire(crate = rondel_proto, released = none)]
pub struct LiveRows {
    pub(crate) service: u32,
    pub(crate) layout: u64,
    pub(crate) rows: Vec<LinkRow>,
}

/// A cluster's partition map: which node to ask for each partition.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct LinkMap {
    /// The cluster's name.
    pub cluster: String,
    pub doors: Vec<LinkEndpoint>,
    /// The number of leading bits of a position that select its partition.
    pub(crate) bits: u8,
    /// For each partition, the index in `doors` of the node to ask; `None` while no node can serve it.
    pub(crate) owners: Vec<Option<u16>>,
    /// A hash of the reply to [`LinkQuestion::Settings`].
    pub settings: [u8; 32],
}

#[wire(crate = rondel_proto, released = none)]
pub struct LinkRows {
    /// The reply covers all rows up to this position.
    pub(crate) upto: Position,
    /// Number of rows left out because they are unreadable and being repaired.
    pub(crate) unread: u32,
    pub(crate) rows: Vec<LinkRow>,
}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkRow {
    pub(crate) key: Vec<u8>,
    /// The item's archive, as it is stored.
    pub(crate) item: Vec<u8>,
}

/// Hashes a reply, so that an unchanged one need not be sent. Never returns 0, which means that no reply is known.
pub fn hash_of<T: rondel_proto::Wire>(what: &T) -> u64 {
    let hash = blake3::hash(&what.encode());
    let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
    u64::from_le_bytes(*first).max(1)
}
