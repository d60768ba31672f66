//! Fork resolution: the operator chooses one branch, and the cluster continues it in a new lineage.
//!
//! The new state lists the changes of the dropped branches. Every other node adopts it when it next meets a node that has
//! it, so members that are down need no second command.

use super::survey::{Survey, Surveyed};
use crate::{
    consensus::{ChangeId, DecidedState, Difference, Recovery},
    node::{ChangeError, Node, Operator},
};
use rondel_proto::id::{Lineage, NodeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long the members that answer have to adopt the new state.
const ADOPTED_WITHIN: Duration = Duration::from_secs(20);
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A branch that still has a majority may commit a change during the survey. The resolution then begins again.
const ATTEMPTS_MAX: usize = 4;

/// The outcome of [`Operator::resolve_fork`]. Nodes are given by name, since a dropped branch may have other members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForkResolution {
    /// The branches that are dropped.
    pub dropped: Vec<DroppedBranch>,
    /// Members that are out of service and must be restarted. Empty after a dry run.
    pub to_restart: Vec<String>,
    /// Members that do not have the new state yet, or do not answer. They adopt it when they reach a node that has it.
    pub pending: Vec<String>,
}

/// A branch whose changes are lost.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DroppedBranch {
    /// The nodes that were on it.
    pub nodes: Vec<String>,
    /// The number of entries that the branch committed after the fork.
    pub entries: u64,
    /// How the branch differs from the one that is kept.
    pub differences: Vec<Difference>,
}

impl Operator<'_> {
    /// Resolves a [fork](Operator::fork) by keeping the branch of the member `keep` and dropping the changes of all
    /// other branches. No stored item is dropped. A dry run only reports the outcome.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] if there is no fork, or the branch cannot be kept. Nothing has changed.
    pub async fn resolve_fork(self, keep: NodeId, is_dry_run: bool) -> Result<ForkResolution, ChangeError> {
        let mut attempts = 1;
        loop {
            match self.0.resolve_fork(keep, is_dry_run).await {
                Err(ChangeError::Undecided(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
                outcome => return outcome,
            }
        }
    }
}

impl Node {
    async fn resolve_fork(
        self: &Arc<Self>,
        keep: NodeId,
        is_dry_run: bool,
    ) -> Result<ForkResolution, ChangeError> {
        let own = self.consensus.driver.state();
        let survey = self.survey(&own, &own.topology.members).await;
        let states = self.known_states(&own, &survey);
        let name = |node: NodeId| {
            let member = states.values().find_map(|state| state.member(node));
            member.map_or_else(|| node.to_string(), |member| member.name.clone())
        };
        let refuse = |why: String| Err(ChangeError::Refused(why));
        if let Some((node, _)) = survey.answers.iter().find(|(_, answer)| answer.is_earlier_release) {
            return refuse(format!(
                "{} runs an earlier release, which cannot resolve a fork: upgrade it",
                name(*node)
            ));
        }
        let Some(of_keep) = survey.answers.get(&keep).map(|answer| &answer.state) else {
            return refuse(format!(
                "{} does not answer: start it, or name another node of its branch",
                name(keep)
            ));
        };
        let (kept, mut dropped): (Vec<_>, Vec<_>) =
            tips(&states).into_iter().partition(|tip| tip.descends_from(of_keep));
        let [kept] = kept[..] else {
            return refuse(format!("{} has only what all branches share: name another node", name(keep)));
        };
        if dropped.iter().any(|branch| branch.has_dropped(kept)) {
            return refuse(format!(
                "the branch of {} has been dropped already, and it is about to adopt the other",
                name(keep)
            ));
        }
        dropped.retain(|branch| kept.conflicts_with(branch));
        if dropped.is_empty() && !survey.answers.values().any(|answer| answer.has_fork) {
            return refuse(
                "the members that answer agree on the cluster's state: there is no fork to resolve"
                    .to_owned(),
            );
        }
        if kept.member(self.shared.me).is_none() {
            return refuse(format!("this node is not a member on that branch: ask {} itself", name(keep)));
        }
        let others = survey
            .answers
            .keys()
            .copied()
            .filter(|node| *node != self.shared.me && kept.member(*node).is_some());
        let recovery = Recovery {
            lineage: Lineage(self.shared.env.random_u128()),
            change: ChangeId(self.shared.env.random_u128()),
            epoch: kept.epoch,
            root: kept.root(),
            survivors: std::iter::once(self.shared.me).chain(others).collect(),
        };
        let resolved = Arc::new(
            kept.resolved(&dropped, &recovery).map_err(|why| ChangeError::Refused(why.to_string()))?,
        );
        let report = |branch: &&DecidedState| {
            let nodes =
                states.iter().filter(|(_, state)| branch.descends_from(state) && !kept.descends_from(state));
            DroppedBranch {
                nodes: sorted(nodes.map(|(node, _)| name(*node))),
                entries: branch.epoch.0 - kept.last_shared_epoch(branch).0,
                differences: kept.differences(branch),
            }
        };
        let dropped: Vec<DroppedBranch> = dropped.iter().map(report).collect();
        if is_dry_run {
            let silent =
                kept.topology.members.iter().filter(|member| !survey.answers.contains_key(&member.node));
            let pending = sorted(silent.map(|member| member.name.clone()));
            return Ok(ForkResolution { dropped, to_restart: Vec::new(), pending });
        }
        if !self.adopt_branch(&own, DecidedState::clone(&resolved)).await {
            return Err(ChangeError::Undecided(
                "this node's state has changed meanwhile, or cannot be written".into(),
            ));
        }
        for DroppedBranch { nodes, differences, .. } in &dropped {
            let differences: Vec<&str> = differences.iter().map(|difference| &*difference.name).collect();
            tracing::warn!(?nodes, ?differences, "a branch of the cluster's state was dropped");
        }
        let last = self.until_adopted(&resolved, &recovery.survivors).await;
        let members = |holds: fn(Option<&Surveyed>) -> bool| {
            let adopted =
                |node| last.answers.get(&node).filter(|answer| answer.state.lineage == resolved.lineage);
            let members = resolved.topology.members.iter().filter(|member| holds(adopted(member.node)));
            sorted(members.map(|member| member.name.clone()))
        };
        let to_restart = members(|answer| answer.is_some_and(|answer| answer.has_withdrawn));
        Ok(ForkResolution { dropped, to_restart, pending: members(|answer| answer.is_none()) })
    }

    /// The state of each member that answers, and the recorded one of each that does not.
    fn known_states(&self, own: &DecidedState, survey: &Survey) -> BTreeMap<NodeId, Arc<DecidedState>> {
        let mut states = BTreeMap::new();
        for branch in
            self.consensus.safeguards.current().fork_in(own.lineage).iter().flat_map(|fork| &fork.branches)
        {
            let state = Arc::new(branch.state.clone());
            states.extend(branch.nodes.iter().map(|node| (*node, state.clone())));
        }
        states.extend(survey.answers.iter().map(|(node, answer)| (*node, answer.state.clone())));
        states
    }

    /// Waits until `nodes` follow the lineage of `resolved`, and returns the last survey.
    async fn until_adopted(&self, resolved: &Arc<DecidedState>, nodes: &[NodeId]) -> Survey {
        let until = self.shared.env.now() + ADOPTED_WITHIN;
        loop {
            let survey = self.survey(resolved, &resolved.topology.members).await;
            let has_adopted =
                |node| survey.answers.get(node).is_some_and(|it| it.state.lineage == resolved.lineage);
            if nodes.iter().all(has_adopted) || self.shared.env.now() >= until {
                return survey;
            }
            self.shared.env.sleep(ASK_AGAIN).await;
        }
    }
}

/// The newest state of each branch.
fn tips(states: &BTreeMap<NodeId, Arc<DecidedState>>) -> Vec<&DecidedState> {
    let mut tips: Vec<&DecidedState> = Vec::new();
    for state in states.values() {
        if !tips.iter().any(|tip| tip.descends_from(state)) {
            tips.retain(|tip| !state.descends_from(tip));
            tips.push(state);
        }
    }
    tips
}

fn sorted(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}
