//! Disaster recovery of consensus, after a majority of the voters is permanently lost.
//!
//! First every survivor confirms that it has the same state and can't reach a majority either. Then each adopts the new
//! lineage. The survivors switch their connections to it only after they have answered.

use super::forks::FORKED;
use crate::{
    consensus::{ChangeId, DecidedState, Recovery},
    node::{ChangeError, Node, Operator},
    reply::Outcome,
    ring::Occupant,
};
use futures_util::future::join_all;
use rondel_proto::{
    Wire,
    id::{Lineage, NodeId},
    message, wire,
};
use std::{sync::Arc, time::Duration};

/// How long a node keeps its old connections after it has answered.
const LINGER: Duration = Duration::from_millis(500);
/// The timeout of one request to a survivor.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long a survivor that has agreed to the recovery may take to adopt it.
const ADOPTED_WITHIN: Duration = Duration::from_secs(30);
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Asks a survivor to follow a new lineage, or whether it can.
#[message(id = 37, reply = Adopted, crate = rondel_proto, released = none)]
pub(crate) struct Adopt {
    recovery: Recovery,
    /// Adopt the lineage. If false, only check that it is possible.
    now: bool,
}

/// The outcome of an [`Adopt`] request.
#[wire(crate = rondel_proto, released = none)]
pub(crate) enum Adopted {
    Yes,
    No(String),
}

/// The outcome of a recovery: the new lineage, and the surviving and lost members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The lineage that the cluster follows now.
    pub lineage: Lineage,
    /// The members that follow it.
    pub survivors: Vec<NodeId>,
    /// The members that did not answer.
    pub lost: Vec<NodeId>,
}

impl Operator<'_> {
    /// Restores consensus among the reachable members after the loss of a majority of the voters.
    ///
    /// The lost voters must be gone permanently, and the changes that they committed last are unknown. Afterwards,
    /// remove them with a forced [`Wish::Leave`](crate::consensus::Wish::Leave).
    ///
    /// A lost node that returns rejoins, or hands off its data if it was removed. If it has committed changes that the
    /// survivors lack, it stays out of service until the [fork](Operator::fork) is resolved.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if a majority of the voters is up, so that there is nothing to recover.
    #[doc(alias = "disaster recovery")]
    pub async fn recover(self) -> Result<Recovered, ChangeError> {
        self.0.recover().await
    }
}

impl Node {
    async fn recover(self: &Arc<Self>) -> Result<Recovered, ChangeError> {
        let others = self.members_up(&self.consensus.driver.state());
        for other in &others {
            self.consensus.driver.pull(self, *other).await;
        }
        let state = self.consensus.driver.state();
        self.misses_a_majority(&state).await.map_err(ChangeError::Refused)?;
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
        self.adopt_recovery(&recovery).await?;
        let adopted = join_all(others.iter().map(|other| self.insist(&state, *other, &recovery))).await;
        let refused = adopted.into_iter().fold(Ok(()), Result::and);
        self.consensus.driver.announce(self).await;
        refused?;
        let survives = |node: &NodeId| recovery.survivors.contains(node);
        let members = state.topology.members.iter().map(|member| member.node);
        let (survivors, lost) = members.partition(survives);
        Ok(Recovered { lineage: recovery.lineage, survivors, lost })
    }

    /// Returns the other members that are up.
    pub(crate) fn members_up(&self, state: &DecidedState) -> Vec<NodeId> {
        let peers = self.shared.peers();
        let up = |node: &NodeId| *node != self.shared.me && peers.get(node).is_some_and(|peer| peer.up);
        state.topology.members.iter().map(|member| member.node).filter(up).collect()
    }

    /// Returns the names of the voters that are down, or nothing if the rest form a majority.
    pub(crate) fn voters_lost(&self, state: &DecidedState) -> Vec<String> {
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

    /// Checks that the voters that are up cannot commit. An unconfirmed voter counts only if all voters are up.
    async fn misses_a_majority(&self, state: &Arc<DecidedState>) -> Result<(), String> {
        if self.consensus.safeguards.current().fork_in(state.lineage).is_some() {
            return Err(FORKED.into());
        }
        if !self.voters_lost(state).is_empty() {
            return Ok(());
        }
        if self.find_abstentions(state).await.is_some() {
            return Ok(());
        }
        Err("most of the voters are up: there is nothing to recover. Dead nodes are removed with \
             `rondel cluster leave NODE --force`"
            .into())
    }

    /// Follows the new lineage. No earlier run of this node can have voted in it.
    async fn adopt_recovery(self: &Arc<Self>, recovery: &Recovery) -> Result<(), ChangeError> {
        self.consensus.driver.adopt(self, recovery).await?;
        self.set_confirmed().await;
        Ok(())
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
            false => ChangeError::Refused(format!("nothing was changed, as {name} cannot take part: {why}")),
            true => ChangeError::Undecided(format!(
                "the cluster is recovered, but {name} did not confirm the recovery: {why}. Keep its data \
                 directory: it rejoins when it reaches the others"
            )),
        })
    }

    /// Retries a survivor that has agreed to the recovery, since the new lineage may count on its vote. It may be restarting.
    async fn insist(
        &self,
        state: &Arc<DecidedState>,
        other: NodeId,
        recovery: &Recovery,
    ) -> Result<(), ChangeError> {
        let until = self.shared.env.now() + ADOPTED_WITHIN;
        loop {
            let outcome = self.ask_to_adopt(state, other, recovery, true).await;
            if outcome.is_ok() || self.shared.env.now() >= until {
                return outcome;
            }
            // It may have learnt the new lineage from another survivor, and then refuses this node's connections.
            let survey = self.survey(state, state.member(other).cloned().as_slice()).await;
            if survey.answers.get(&other).is_some_and(|answer| answer.state.lineage == recovery.lineage) {
                return Ok(());
            }
            self.shared.env.sleep(ASK_AGAIN).await;
        }
    }

    pub(crate) async fn on_adopt(self: &Arc<Self>, from: NodeId, Adopt { recovery, now }: Adopt) -> Outcome {
        if !now {
            self.consensus.driver.pull(self, from).await;
        }
        let state = self.consensus.driver.state();
        if state.lineage == recovery.lineage {
            // This is a retry after a lost reply.
            return Ok(Adopted::Yes.encode());
        }
        // A survivor that has adopted the recovery is confirmed, which would change the result of this check.
        let possible = if now { Ok(()) } else { self.misses_a_majority(&state).await };
        let possible = possible.and_then(|()| state.recovered(&recovery).map_err(|why| why.to_string()));
        let outcome = match possible {
            Ok(_) if now => self.adopt_recovery(&recovery).await.map_err(|error| error.to_string()),
            Ok(_) => Ok(()),
            Err(why) => Err(why),
        };
        if now && outcome.is_ok() {
            let node = self.clone();
            self.shared.env.spawn("adopt", async move {
                node.shared.env.sleep(LINGER).await;
                node.consensus.driver.announce(&node).await;
            });
        }
        Ok(outcome.map_or_else(Adopted::No, |()| Adopted::Yes).encode())
    }
}
