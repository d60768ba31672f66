//! Join protocol messages, between a joining node and a member.

use crate::{
    consensus::DecidedState,
    membership::token::{JoinSecret, JoinToken},
};
use rondel_proto::{
    id::{Lineage, NodeId, StoreId},
    message, wire,
};

/// A joining node's description of itself.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// The id of the joining node's store.
    pub store: StoreId,
    /// The joining node's name.
    pub name: String,
    /// The address for requests, as `host:port`.
    pub addr: String,
    /// The address for bulk transfers, as `host:port`.
    pub bulk_addr: String,
    /// The node's share of the data, as a weight relative to the other members.
    pub capacity: u32,
    /// The node's failure domain.
    pub zone: String,
    /// The newest format that the node can read.
    pub format_max: u32,
}

/// A request to join a cluster. The connection that carries it proves the node's key.
#[message(id = 48, reply = JoinReply, crate = rondel_proto, released = 0x993c_7618_fc03_9a3a)]
pub struct JoinRequest {
    /// The cluster.
    pub lineage: Lineage,
    /// The token's secret.
    pub secret: JoinSecret,
    /// The node that asks to join.
    pub candidate: Candidate,
}

impl JoinRequest {
    /// Returns the join request for a token.
    #[must_use]
    pub fn new(token: &JoinToken, candidate: Candidate) -> Self {
        Self { lineage: token.lineage(), secret: token.secret().clone(), candidate }
    }
}

/// The answer to a [`JoinRequest`].
#[wire(crate = rondel_proto, released = 0xb5d8_3040_7cfb_0dd0)]
#[derive(PartialEq, Eq)]
pub enum JoinReply {
    /// The node is a member, and must install this state.
    Admitted(Box<DecidedState>),
    /// The node was not admitted.
    Refused(JoinRefusal),
}

/// Why a node is not admitted.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    /// The token is for another cluster.
    #[error("the join token is for another cluster: print a new one on a member of this cluster")]
    WrongLineage,
    /// The token's secret is wrong or revoked.
    #[error("the join token is not valid (any more): print a new one on a member of the cluster")]
    WrongSecret,
    /// The cluster is formed, and the responder's release can't add members to it.
    #[error(
        "the cluster `{cluster}` has been formed with its {members} members, and the member that answered runs an \
         earlier release, which cannot add nodes: upgrade the cluster first"
    )]
    Formed {
        /// The cluster's name.
        cluster: String,
        /// The number of members.
        members: u16,
    },
    /// All initial members have joined, and the bootstrap is about to complete.
    #[error("the cluster `{cluster}` waits for no more members: it has all {members}")]
    Full {
        /// The cluster's name.
        cluster: String,
        /// The number of members.
        members: u16,
    },
    /// Another member has the same unique attribute.
    #[error(
        "the cluster has a member with the same {what} already (`{member}`): give this node another name, or an empty \
         data directory if it was copied from that member. If this is that member, mount its disk, or start it with a new \
         join token if its data is lost"
    )]
    Taken {
        /// The attribute that is duplicated.
        what: String,
        /// The name of the existing member.
        member: String,
    },
    /// The node can't read the cluster's format.
    #[error("the cluster writes format {cluster} and this node reads up to {node}: upgrade the node")]
    TooOld {
        /// The cluster's format.
        cluster: u32,
        /// The newest format that the node can read.
        node: u32,
    },
    /// The node's description of itself is invalid.
    #[error("the node's {what} cannot be used: {why}")]
    BadCandidate {
        /// The attribute of the node that is invalid.
        what: String,
        /// Why the attribute is invalid.
        why: String,
    },
    /// The voters could not be reached in time.
    #[error("the cluster did not commit the join in time: the node may or may not be a member; try again")]
    Undecided,
}
