//! Peer discovery: decides whether a node without data founds a cluster, joins one, or waits. Pure.
//!
//! The node *surveys* its peers repeatedly. No rule depends on a clock. It founds a cluster only if all of these hold:
//!
//! * Every peer answers that it is empty. Silence proves nothing, since the members of a cluster may still be starting.
//! * Two surveys in a row find the same runs, so all peers were empty at one instant. Within one survey, B could answer
//!   and then join C, which loses its disk and then answers.
//! * The answers come from as many nodes as the list has hosts, since a stale DNS record can lead to the wrong peer.
//! * Every peer has chosen this node. Two nodes with overlapping lists could each come first in their own.
//!
//! Surveys need no login, so they trust the network as far as a cluster without security does. Admission uses an
//! ordinary join token.

#[cfg(test)]
mod model;

use std::collections::{BTreeMap, BTreeSet};

/// What a node tells its peers while it has no cluster and is not joining one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmptyNode {
    /// The node's name.
    pub name: String,
    /// Changes whenever the node may have been in a cluster meanwhile: at each start, and after each attempt to join.
    pub run: u64,
    /// Whether the node's configuration lets it found a cluster.
    pub may_found: bool,
    /// The name of the node that it has chosen as the founder, once all its peers have answered.
    pub founder: Option<String>,
}

/// What is found at a peer's address.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerAnswer {
    /// Nothing answers, for this reason.
    Silent(String),
    /// The peer has no cluster.
    Empty(EmptyNode),
    /// The peer answers anything else, so it may have a cluster.
    Occupied,
}

/// One round of questions to all peers, including the node that asks.
#[derive(Debug, Clone, Default)]
pub struct PeerSurvey {
    /// The number of different hosts in the list of peers.
    pub hosts: usize,
    /// The answers, by address.
    pub answers: BTreeMap<String, PeerAnswer>,
}

/// What a node does after a survey.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum DiscoveryStep {
    Found,
    /// Ask the peers at these addresses for admission.
    Join(Vec<String>),
    Wait(WaitReason),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[doc(hidden)]
pub enum WaitReason {
    #[error("{address} may have a cluster, but does not answer: {why}")]
    Silent { address: String, why: String },
    #[error("only {found} of {needed} nodes have answered")]
    TooFew { found: usize, needed: usize },
    #[error("two nodes have the name {0}")]
    SameName(String),
    #[error("no peer has a cluster, and none may found one: for a new cluster, set cluster.founders")]
    NoFounder,
    #[error("no peer has a cluster, and {0} is to found one")]
    OtherFounder(String),
    #[error("no peer has a cluster; {0} has yet to reach the same peers as this node")]
    Unconfirmed(String),
    #[error("no peer has a cluster; checking again before founding one")]
    FirstRound,
}

/// The state machine of one run.
#[derive(Debug)]
#[doc(hidden)]
pub struct Discovery {
    me: EmptyNode,
    founders: Option<u16>,
    /// The runs of all peers in the previous survey, if all were empty.
    previous_runs: BTreeSet<u64>,
}

impl Discovery {
    /// `founders` is the size of a new cluster. Without it, the node never founds one.
    pub fn new(name: &str, run: u64, founders: Option<u16>) -> Self {
        let me = EmptyNode { name: name.to_owned(), run, may_found: founders.is_some(), founder: None };
        Self { me, founders, previous_runs: BTreeSet::new() }
    }

    pub fn announcement(&self) -> EmptyNode {
        self.me.clone()
    }

    /// Takes a survey that began after the previous one had ended.
    pub fn handle_survey(&mut self, survey: &PeerSurvey) -> DiscoveryStep {
        let previous_runs = std::mem::take(&mut self.previous_runs);
        self.me.founder = None;

        let occupied = survey.answers.iter().filter(|(_, answer)| **answer == PeerAnswer::Occupied);
        let occupied: Vec<String> = occupied.map(|(address, _)| address.clone()).collect();
        if !occupied.is_empty() {
            return DiscoveryStep::Join(occupied);
        }

        match self.elect(survey) {
            Err(reason) => DiscoveryStep::Wait(reason),
            // During one survey, a cluster can move from a peer that is asked late to one that was asked early.
            Ok(()) if self.previous_runs != previous_runs => DiscoveryStep::Wait(WaitReason::FirstRound),
            Ok(()) => DiscoveryStep::Found,
        }
    }

    /// Chooses the founder. Succeeds if all peers are empty, and have chosen this node.
    fn elect(&mut self, survey: &PeerSurvey) -> Result<(), WaitReason> {
        let nodes = empty_nodes(survey)?;
        // A stale DNS record can lead to another peer, which must not answer for two.
        let needed = survey.hosts.max(self.founders.unwrap_or(1).into());
        if nodes.len() < needed {
            return Err(WaitReason::TooFew { found: nodes.len(), needed });
        }
        self.previous_runs = nodes.values().map(|node| node.run).collect();

        let founder = nodes.values().find(|node| node.may_found).ok_or(WaitReason::NoFounder)?;
        self.me.founder = Some(founder.name.clone());
        if founder.run != self.me.run {
            return Err(WaitReason::OtherFounder(founder.name.clone()));
        }

        // A peer with another list may know of a cluster, or of another founder.
        let dissenter =
            nodes.values().find(|node| node.run != self.me.run && node.founder != self.me.founder);
        dissenter.map_or(Ok(()), |node| Err(WaitReason::Unconfirmed(node.name.clone())))
    }
}

/// Returns the peers by name, if all have answered.
fn empty_nodes(survey: &PeerSurvey) -> Result<BTreeMap<&str, &EmptyNode>, WaitReason> {
    let mut nodes = BTreeMap::new();
    for (address, answer) in &survey.answers {
        if let PeerAnswer::Silent(why) = answer {
            return Err(WaitReason::Silent { address: address.clone(), why: why.clone() });
        }
        if let PeerAnswer::Empty(node) = answer
            && nodes.insert(node.name.as_str(), node).is_some_and(|other| other.run != node.run)
        {
            return Err(WaitReason::SameName(node.name.clone()));
        }
    }
    Ok(nodes)
}
