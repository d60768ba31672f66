//! Cluster bootstrap and the admission of new nodes.
//!
//! The first node creates the lineage and is its only voter ([`found`]). Each further node proves its key through its
//! connection and its token through the secret ([`admit`]), and is added by an entry of its own. Once all initial
//! members have joined, one entry sets the placement, makes them valid members and chooses the voters ([`next_step`]).
//! The cluster holds no data before that entry, and serves after it.
//!
//! Every step is a function of the cluster state, so any member may take it, and retries are harmless.

mod message;

pub use message::{Candidate, JoinRefusal, JoinReply, JoinRequest};

use super::{
    planning::claimant,
    token::{JoinToken, is_addr},
};
use crate::{
    consensus::{
        ChangeId, DecidedState, Delta, FORMAT_OF_FINALIZE, MEMBERS_MAX, Member, MemberStatus, Presence,
        Proposal, Record, TakePlace, Topology,
    },
    ring::{Bits, ClaimError, Claimant, Occupant, REPLICAS_MAX, claim},
};
use rondel_proto::id::Lineage;

/// The format of a cluster's first state, which an initial member of any release can read.
pub const FORMAT: u32 = 1;
/// The newest format that this release reads.
pub const FORMAT_READ: u32 = FORMAT_OF_FINALIZE;
/// The maximum number of initial members.
pub const FOUNDERS_MAX: u16 = 1_024;
/// The longest name of a node, a zone or a cluster.
pub const NAME_BYTES_MAX: usize = 64;

/// The parameters for bootstrapping a cluster.
#[doc(alias = "bootstrap")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founding {
    /// The cluster's name.
    pub name: String,
    /// The number of initial members that the bootstrap waits for.
    pub founders: u16,
    /// The number of partitions of the ring, as a power of two.
    pub bits: Bits,
    /// The number of slots per partition.
    pub replicas: u8,
    /// The hash of the join secret.
    pub join_secret: [u8; 32],
}

/// Why the bootstrap parameters are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FoundError {
    /// The number of initial members is out of range.
    #[error("a cluster is bootstrapped with 1 to {FOUNDERS_MAX} members, not with {0}")]
    Founders(u16),
    /// The number of replicas is out of range.
    #[error("a cluster keeps 1 to {REPLICAS_MAX} replicas, not {0}")]
    Replicas(u8),
    /// A name or another attribute is invalid.
    #[error("the {what} cannot be used: {why}")]
    Bad {
        /// The kind of name that is invalid.
        what: &'static str,
        /// Why the name is invalid.
        why: &'static str,
    },
}

/// Returns the first state of a cluster, with this node as its only member and voter. The caller generates `lineage`
/// and `change` at random, once.
///
/// # Errors
/// [`FoundError`] if a parameter is invalid.
#[doc(alias = "bootstrap")]
pub fn found(
    lineage: Lineage,
    change: ChangeId,
    founding: Founding,
    me: &Candidate,
    fingerprint: [u8; 32],
) -> Result<DecidedState, FoundError> {
    if !(1..=FOUNDERS_MAX).contains(&founding.founders) {
        return Err(FoundError::Founders(founding.founders));
    }
    if !(1..=REPLICAS_MAX).contains(&usize::from(founding.replicas)) {
        return Err(FoundError::Replicas(founding.replicas));
    }
    check_name(&founding.name).map_err(|why| FoundError::Bad { what: "cluster's name", why })?;
    check(me).map_err(|(what, why)| FoundError::Bad { what, why })?;
    let topology = Topology {
        name: founding.name,
        founders: founding.founders,
        bits: founding.bits,
        replicas: founding.replicas,
        join_secret: Some(founding.join_secret),
        members: vec![member(me, fingerprint)],
        placement: None,
    };
    Ok(DecidedState::genesis(lineage, change, FORMAT, topology))
}

/// How a member handles a valid join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// The node is already a member, and has missed the reply or restarted. Send it the state.
    AlreadyMember,
    /// Commit these deltas, then send the state.
    Decide(Vec<Delta>),
}

/// Validates a join request from a node whose certificate has this fingerprint.
///
/// # Errors
/// The [`JoinRefusal`] to send to the node. Nothing has changed.
pub fn admit(
    state: &DecidedState,
    request: &JoinRequest,
    fingerprint: [u8; 32],
) -> Result<Admission, JoinRefusal> {
    let (topology, candidate) = (&state.topology, &request.candidate);
    if request.lineage != state.lineage {
        return Err(JoinRefusal::WrongLineage);
    }
    let same = |known: &&Member| {
        (known.node, known.store, known.fingerprint) == (candidate.node, candidate.store, fingerprint)
    };
    // The certificate identifies a member, even if its token has since been revoked.
    if topology.members.iter().any(|known| same(&known)) {
        return Ok(Admission::AlreadyMember);
    }
    if !topology.join_secret.is_some_and(|hash| request.secret.opens(&hash)) {
        return Err(JoinRefusal::WrongSecret);
    }
    if !state.is_formed() && topology.members.len() >= usize::from(topology.founders) {
        return Err(JoinRefusal::Full { cluster: topology.name.clone(), members: topology.founders });
    }
    // A node that takes the place of a member with its name adds no member.
    if topology.members.len() >= MEMBERS_MAX
        && topology.members.iter().all(|known| known.name != candidate.name)
    {
        let why = format!("the cluster has {MEMBERS_MAX} members, which is the limit; remove one first");
        return Err(JoinRefusal::BadCandidate { what: "request to join".to_owned(), why });
    }
    if candidate.format_max < state.format {
        return Err(JoinRefusal::TooOld { cluster: state.format, node: candidate.format_max });
    }
    check(candidate)
        .map_err(|(what, why)| JoinRefusal::BadCandidate { what: what.to_owned(), why: why.to_owned() })?;
    let new = member(candidate, fingerprint);
    if let Some((what, known)) =
        topology.members.iter().find_map(|known| Some((known.shares_with(&new)?, known)))
    {
        return Err(JoinRefusal::Taken { what: what.to_owned(), member: known.name.clone() });
    }
    Ok(Admission::Decide(vec![Delta::AddMember(new)]))
}

/// Returns the replacement for a member that has lost its data directory, if the candidate has its name and a new
/// identity. The token must be a new one: otherwise a node with an unmounted disk would replace itself with the token
/// in its configuration.
#[doc(hidden)]
pub fn place_of(state: &DecidedState, request: &JoinRequest, fingerprint: [u8; 32]) -> Option<TakePlace> {
    let member = member(&request.candidate, fingerprint);
    let old = state.topology.members.iter().find(|known| known.name == member.name)?;
    let mut others = state.topology.members.iter().filter(|known| known.node != old.node);
    let is_new = old.node != member.node && old.store != member.store && old.fingerprint != fingerprint;
    let alone = !others.any(|known| known.shares_with(&member).is_some());
    let is_meant = state.topology.join_secret.is_some_and(|hash| request.secret.opens_places(&hash));
    (state.is_formed() && is_new && alone && is_meant).then_some(TakePlace { old: old.node, member })
}

/// Returns the proposal that completes the bootstrap, once all initial members have joined. Every member computes the
/// same proposal with the same id, so it is applied once.
///
/// # Errors
/// [`ClaimError`] if these members have no valid placement, which can't happen after [`found`] and [`admit`].
pub fn next_step(state: &DecidedState) -> Result<Option<Proposal>, ClaimError> {
    let topology = &state.topology;
    if state.is_formed() || topology.members.len() != usize::from(topology.founders) {
        return Ok(None);
    }
    let claimants: Vec<Claimant> = topology.members.iter().map(claimant).collect();
    let placement = claim(&claimants, topology.bits, usize::from(topology.replicas), None)?;
    let mut id = [0; 16];
    let mut hasher = blake3::Hasher::new_derive_key("rondel 1: the change that forms a cluster");
    hasher.update(&state.lineage.0.to_le_bytes()).finalize_xof().fill(&mut id);
    // The same entry sets all voters, since a member may fail right after it.
    let mut deltas = state.better_voters(|_| Presence::Here);
    deltas.push(Delta::Form(placement));
    Ok(Some(Proposal { change: ChangeId(u128::from_le_bytes(id)), deltas }))
}

/// Why a joining node rejects the state that it was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstallError {
    /// The state belongs to a different cluster from the token's.
    #[error(
        "the member at that address belongs to the cluster {found}, and the join token is for {expected}"
    )]
    OtherLineage {
        /// The token's lineage.
        expected: Lineage,
        /// The state's lineage.
        found: Lineage,
    },
    /// The state does not list this node as a member.
    #[error("the state that the cluster sent does not have this node as a member: try again")]
    NotAMember,
    /// The state is invalid.
    #[error("the state that the cluster sent is not possible: {0}")]
    Impossible(String),
}

/// Validates the state that an admitted node has received, and returns its consensus record. The node must persist the
/// record before it takes part in the cluster.
///
/// # Errors
/// [`InstallError`]; nothing is installed.
pub fn install(
    state: DecidedState,
    token: &JoinToken,
    me: Occupant,
    fingerprint: [u8; 32],
) -> Result<Record, InstallError> {
    if state.lineage != token.lineage() {
        return Err(InstallError::OtherLineage { expected: token.lineage(), found: state.lineage });
    }
    let is_me = |member: &Member| member.occupant() == me && member.fingerprint == fingerprint;
    if !state.topology.members.iter().any(is_me) {
        return Err(InstallError::NotAMember);
    }
    if let Some(Err(error)) = state.topology.placement.as_ref().map(crate::ring::Placement::check) {
        return Err(InstallError::Impossible(error.to_string()));
    }
    Ok(Record::new(me, state))
}

fn member(candidate: &Candidate, fingerprint: [u8; 32]) -> Member {
    let Candidate { node, store, name, addr, bulk_addr, capacity, zone, .. } = candidate.clone();
    Member { node, store, name, addr, bulk_addr, fingerprint, capacity, zone, status: MemberStatus::Joining }
}

fn check(candidate: &Candidate) -> Result<(), (&'static str, &'static str)> {
    check_name(&candidate.name).map_err(|why| ("name", why))?;
    check_name(&candidate.zone).map_err(|why| ("zone", why))?;
    for (what, addr) in [("address", &candidate.addr), ("bulk address", &candidate.bulk_addr)] {
        if !is_addr(addr) {
            return Err((what, "`host:port` is expected"));
        }
    }
    match candidate.capacity {
        0 => Err(("capacity", "an initial member needs a capacity of at least 1")),
        _ => Ok(()),
    }
}

/// Checks the name of a node, a zone or a cluster.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err("it has 1 to 64 bytes");
    }
    match name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        true => Err("it has no white space and no control characters"),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests;
