//! Letting the members that are left decide again, when most of those that decide are gone for good.
//!
//! First every survivor says that it knows the same state and misses the same majority; then each follows the new lineage;
//! and only when all have answered do they leave the old one on their connections.

use super::{ChangeError, Cluster, Node};
use crate::{
    reply::Outcome,
    ring::Occupant,
    sequence::{ChangeId, DecidedState, Recovery},
};
use futures_util::future::join_all;
use rondel_proto::{
    Wire,
    id::{Epoch, Lineage, NodeId},
    message, wire,
};
use std::{sync::Arc, time::Duration};

/// How long a node stays on its old connections after it has answered.
const LINGER: Duration = Duration::from_millis(500);
/// How long a survivor may take to say something.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// And to go along, once it has said that it can.
const ADOPTED_WITHIN: Duration = Duration::from_secs(30);
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Asks a survivor to follow a new lineage, or whether it can.
#[message(id = 37, reply = Adopted, crate = rondel_proto, released = none)]
pub(super) struct Adopt {
    recovery: Recovery,
    /// Do it; otherwise nothing changes yet.
    now: bool,
}

/// The outcome of an [`Adopt`] request.
#[wire(crate = rondel_proto, released = none)]
pub(super) enum Adopted {
    Yes,
    No(String),
}

/// Who goes on, and who does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The lineage that the cluster follows now.
    pub lineage: Lineage,
    /// The members that follow it.
    pub survivors: Vec<NodeId>,
    /// The members that do not: they must never run again with the data that they had.
    pub lost: Vec<NodeId>,
}

impl Cluster {
    /// Lets the members that answer decide again, although most of those that decide do not: these must be gone for good.
    /// What the lost ones had decided last is unknown, and a node of theirs that runs again is refused. Remove them with
    /// [`Wish::Leave`](crate::sequence::Wish::Leave), forced, afterwards.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if enough of those that decide are up: then there is nothing to recover.
    pub async fn recover(&self) -> Result<Recovered, ChangeError> {
        self.0.recover().await
    }
}

impl Node {
    async fn recover(self: &Arc<Self>) -> Result<Recovered, ChangeError> {
        let others = self.members_up(&*self.sequence.state().await);
        for other in &others {
            self.sequence.pull(self, *other).await;
        }
        let state = self.sequence.state().await;
        self.misses_a_majority(&state).map_err(ChangeError::Refused)?;
        let others = self.members_up(&state);
        let recovery = Recovery {
            lineage: Lineage(self.shared.env.random_u128()),
            change: ChangeId(self.shared.env.random_u128()),
            epoch: state.epoch,
            root: state.root(),
            survivors: std::iter::once(self.shared.me).chain(others.iter().copied()).collect(),
        };
        for other in &others {
            self.ask_to_adopt(&state, *other, &recovery, false).await?;
        }
        self.sequence.adopt(self, &recovery).await?;
        let adopted = join_all(others.iter().map(|other| self.insist(&state, *other, &recovery))).await;
        let refused = adopted.into_iter().fold(Ok(()), Result::and);
        self.sequence.announce(self).await;
        refused?;
        let survives = |node: &NodeId| recovery.survivors.contains(node);
        let members = state.topology.members.iter().map(|member| member.node);
        let (survivors, lost) = members.partition(survives);
        Ok(Recovered { lineage: recovery.lineage, survivors, lost })
    }

    fn members_up(&self, state: &DecidedState) -> Vec<NodeId> {
        let peers = self.shared.peers();
        let up = |node: &NodeId| *node != self.shared.me && peers.get(node).is_some_and(|peer| peer.up);
        state.topology.members.iter().map(|member| member.node).filter(up).collect()
    }

    /// The names of the voters that are down, if the others are too few to decide.
    pub(super) fn voters_lost(&self, state: &DecidedState) -> Vec<String> {
        let up = self.members_up(state);
        let here = |node: NodeId| node == self.shared.me || up.contains(&node);
        let (here, lost): (Vec<&Occupant>, Vec<&Occupant>) =
            state.voters.iter().partition(|voter| here(voter.node));
        if state.is_majority(here.len()) {
            return Vec::new();
        }
        let name_of =
            |node| state.member(node).map_or_else(|| node.to_string(), |member| member.name.clone());
        let mut names: Vec<String> = lost.into_iter().map(|voter| name_of(voter.node)).collect();
        names.sort();
        names
    }

    fn misses_a_majority(&self, state: &DecidedState) -> Result<(), String> {
        match self.voters_lost(state).is_empty() {
            true => Err("most of the nodes that decide are up: there is nothing to recover. Dead nodes are removed with \
                 `rondel cluster leave NODE --force`"
                .into()),
            false => Ok(()),
        }
    }

    async fn ask_to_adopt(
        &self,
        state: &DecidedState,
        other: NodeId,
        recovery: &Recovery,
        now: bool,
    ) -> Result<(), ChangeError> {
        let adopt = Adopt { recovery: recovery.clone(), now };
        let why = match self.ask_within(other, &adopt, ANSWER_WITHIN).await {
            Ok(Adopted::Yes) => return Ok(()),
            Ok(Adopted::No(why)) => why,
            Err(failure) => failure.to_string(),
        };
        let name = state.member(other).map_or("a member", |member| member.name.as_str());
        Err(match now {
            false => ChangeError::Refused(format!("nothing was changed, as {name} can't go along: {why}")),
            true => ChangeError::Undecided(format!(
                "the cluster goes on, but {name} did not say that it goes along: {why}. If `rondel status` shows that it \
                 does not serve, give it an empty data directory and let it join again"
            )),
        })
    }

    /// Who has said that it goes along must not be left behind, as it would withdraw for good: it may be starting anew.
    async fn insist(
        &self,
        state: &DecidedState,
        other: NodeId,
        recovery: &Recovery,
    ) -> Result<(), ChangeError> {
        let until = self.shared.env.now() + ADOPTED_WITHIN;
        loop {
            let outcome = self.ask_to_adopt(state, other, recovery, true).await;
            if outcome.is_ok() || self.shared.env.now() >= until {
                return outcome;
            }
            self.shared.env.sleep(ASK_AGAIN).await;
        }
    }

    pub(super) async fn on_adopt(self: &Arc<Self>, from: NodeId, Adopt { recovery, now }: Adopt) -> Outcome {
        if !now {
            self.sequence.pull(self, from).await;
        }
        let state = self.sequence.state().await;
        if state.lineage == recovery.lineage {
            // Its answer was lost.
            return Ok(Adopted::Yes.encode());
        }
        let possible = self.misses_a_majority(&state);
        let possible = possible.and_then(|()| state.recovered(&recovery).map_err(|why| why.to_string()));
        let outcome = match possible {
            Ok(_) if now => self.sequence.adopt(self, &recovery).await.map_err(|error| error.to_string()),
            Ok(_) => Ok(()),
            Err(why) => Err(why),
        };
        if now && outcome.is_ok() {
            let node = self.clone();
            self.shared.env.spawn("adopt", async move {
                node.shared.env.sleep(LINGER).await;
                node.sequence.announce(&node).await;
            });
        }
        Ok(outcome.map_or_else(Adopted::No, |()| Adopted::Yes).encode())
    }

    /// A member follows another lineage. If the cluster was recovered without this node, what it acknowledges alone would be
    /// lost.
    pub(super) fn on_other_lineage(self: &Arc<Self>, lineage: Lineage, epoch: Epoch) {
        let node = self.clone();
        self.shared.env.spawn("other-lineage", async move {
            let state = node.sequence.state().await;
            if state.is_left_behind_by(lineage, epoch) {
                node.fail(
                    "the cluster was recovered while this node was away, and goes on without it. What only it had is in its \
                     data directory; to let it join again, start it with an empty one and a new join token",
                );
            } else if state.ancestor.is_none() && lineage != state.lineage && node.misses_a_majority(&state).is_ok() {
                // A lost node may have decided more entries than the survivors had, so epochs alone do not show that it
                // was left behind. A majority keeps serving, since the recovery of a stale member may be a mistake.
                node.fail(
                    "the cluster was recovered while this node was away, from an older state than this node's. Keep its data \
                     directory. If that recovery was a mistake, stop the recovered nodes and start this one again; \
                     otherwise it can join again with an empty directory and a new join token",
                );
            }
        });
    }
}
