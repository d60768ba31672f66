//! Paxos messages between the replicas of the consensus log. Each request has exactly one reply.

use super::{
    acceptor::{Accepted, Ballot},
    entry::Entry,
    learner::Catchup,
    state::Root,
};
use rondel_proto::{
    id::{Epoch, Lineage, StoreId},
    message, wire,
};

/// Paxos phase 1: asks a voter to promise to accept no lower ballot, and to report what it has accepted.
#[message(id = 32, reply = PrepareReply, crate = rondel_proto, released = 0xb711_aebe_0b4c_36fe)]
#[derive(PartialEq, Eq)]
pub struct Prepare {
    /// The lineage of the consensus log.
    pub lineage: Lineage,
    /// The epoch of the entry to commit.
    pub epoch: Epoch,
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The hash of the previous state.
    pub parent: Root,
}

/// A voter's reply to a [`Prepare`].
#[wire(crate = rondel_proto, released = 0xbd6d_f184_704e_e77a)]
#[derive(PartialEq, Eq)]
pub enum PrepareReply {
    /// The voter has durably promised.
    Promise {
        /// The epoch of the entry to commit.
        epoch: Epoch,
        /// The promised ballot.
        ballot: Ballot,
        /// The proposal with the highest ballot that the voter has accepted for this epoch.
        accepted: Option<Accepted>,
    },
    /// The voter refuses.
    Refused(Refused),
}

/// Paxos phase 2: asks a voter to accept an entry.
#[message(id = 33, reply = AcceptReply, crate = rondel_proto, released = 0x9cf4_132c_08ac_a7f5)]
#[derive(PartialEq, Eq)]
pub struct Accept {
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The entry.
    pub entry: Entry,
}

/// A voter's reply to an [`Accept`].
#[wire(crate = rondel_proto, released = 0x5a60_7072_414f_cc92)]
#[derive(PartialEq, Eq)]
pub enum AcceptReply {
    /// The voter has durably accepted the entry.
    Accepted {
        /// The epoch of the accepted entry.
        epoch: Epoch,
        /// The ballot in which it was accepted.
        ballot: Ballot,
    },
    /// The voter refuses.
    Refused(Refused),
}

/// Why a replica does not vote.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub enum Refused {
    /// The voter has promised a higher ballot.
    Nack {
        /// The epoch of the entry to commit.
        epoch: Epoch,
        /// The ballot that was refused.
        ballot: Ballot,
        /// The ballot that the voter has promised.
        promised: Ballot,
    },
    /// An entry is already committed at this epoch. Carries what the proposer lacks.
    Decided(Catchup),
    /// The responder lacks earlier entries. The proposer should send them and ask again.
    Behind {
        /// The responder's epoch.
        have: Epoch,
    },
    /// The responder follows another lineage.
    WrongLineage {
        /// The responder's lineage.
        lineage: Lineage,
    },
    /// The responder is not a voter, or not with its current store.
    NotVoter,
    /// The responder has a different state at the previous epoch: the log has forked.
    Fork {
        /// The epoch at which the states differ.
        epoch: Epoch,
        /// The hash of the responder's state at that epoch.
        root: Root,
    },
    /// The responder's release cannot apply an entry.
    CannotFollow {
        /// The responder's epoch.
        have: Epoch,
    },
}

/// Announces committed entries to a learner.
#[message(id = 34, reply = DecidedReply, crate = rondel_proto, released = 0xa345_e8cf_fd4a_8296)]
#[derive(PartialEq, Eq)]
pub struct Decided {
    /// The lineage of the consensus log.
    pub lineage: Lineage,
    /// The committed entries, or a snapshot.
    pub catchup: Catchup,
}

/// A replica's reply to [`Decided`].
#[wire(crate = rondel_proto, released = 0xdd63_54e6_5b54_ccc2)]
#[derive(PartialEq, Eq)]
pub enum DecidedReply {
    /// The replica has persisted everything.
    Persisted {
        /// The responder's store.
        store: StoreId,
        /// The responder's epoch.
        epoch: Epoch,
    },
    /// The replica has learnt nothing.
    Refused(Refused),
}

/// Requests the entries that were committed after an epoch.
#[message(id = 35, reply = StatePullReply, crate = rondel_proto, released = 0xf45c_df9d_999a_a390)]
#[derive(PartialEq, Eq)]
pub struct StatePull {
    /// The lineage of the consensus log.
    pub lineage: Lineage,
    /// The sender's epoch.
    pub epoch: Epoch,
}

/// A replica's reply to a [`StatePull`].
#[wire(crate = rondel_proto, released = 0x483b_08d1_caf7_c47e)]
#[derive(PartialEq, Eq)]
pub enum StatePullReply {
    /// What the sender lacks. It has no entries if the sender is up to date.
    Catchup(Catchup),
    /// The replica follows another lineage.
    WrongLineage {
        /// The responder's lineage.
        lineage: Lineage,
    },
}

/// A request from one replica to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// See [`Prepare`].
    Prepare(Prepare),
    /// See [`Accept`].
    Accept(Accept),
    /// See [`Decided`].
    Decided(Decided),
}

/// The answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// To [`Prepare`].
    Prepare(PrepareReply),
    /// To [`Accept`].
    Accept(AcceptReply),
    /// To [`Decided`].
    Decided(DecidedReply),
}
