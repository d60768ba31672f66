//! Fork detection: finds members whose cluster state is on another branch, and rejoins a cluster that was recovered.
//!
//! Nodes gossip the hashes of their states. When two differ at one epoch, or a member follows another lineage, the node
//! fetches the states of all members ([`survey`]). It adopts a state that continues its own, or that has dropped its
//! branch. Any other fork is recorded, and stops all changes until an operator [resolves](resolving) it.
//!
//! Nodes keep serving data while all branches have the same members and placement. If those differ, a read through one
//! branch could miss a write through the other, so a node serves only if a majority of the members is on its branch. A
//! member that has only the common entries counts for neither.

mod resolving;
mod survey;

pub use resolving::{DroppedBranch, ForkResolution};
pub(crate) use survey::AskState;

use super::safeguards::{Branch, KnownFork};
use crate::{
    consensus::{DecidedState, Member, Root},
    liveness::Status,
    node::{Node, Operator},
};
use parking_lot::Mutex;
use rondel_proto::id::{Epoch, Lineage, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use survey::Survey;
use tokio::sync::Notify;

/// How often the gossiped hashes are compared.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// The interval between surveys while there is no new evidence.
const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// A member that stays this long at an older state whose hash is unknown here is asked for that state.
const LAG_MAX: Duration = Duration::from_secs(3);

/// Why a change is refused during a fork.
pub(crate) const FORKED: &str = "the cluster state has forked, and nothing can be changed until \
                                 `rondel cluster resolve-fork` has chosen one branch";
const OUTVOTED: &str = "the cluster state has forked, and the branches place data differently. This node is not on a branch \
                        that most members have. Keep its data directory, run `rondel cluster resolve-fork`, and start it again";
const AHEAD_OF_RECOVERY: &str = "the cluster was recovered while this node was away, and lacks changes that this node has. Keep \
                                 its data directory, run `rondel cluster resolve-fork`, and start it again";
const LEFT_BEHIND: &str = "the cluster was recovered while this node was away, and continues without it. \
 Writes that only it had are in its data directory; to let it join again, start it with an empty one and a \
 new join token";
const BRANCH_DROPPED: &str = "a fork was resolved in favour of a branch that places data differently. \
 Start this node again: it is then rebuilt from the other replicas";

/// A fork of the cluster state, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fork {
    /// The members that are known to be on another branch than this node.
    pub others: Vec<NodeId>,
}

/// The in-memory state of fork detection.
#[derive(Default)]
pub(crate) struct Forks {
    evidence: Mutex<Evidence>,
    /// Woken by new evidence.
    noticed: Notify,
    /// The members that the last survey has found on other branches.
    others: Mutex<Vec<NodeId>>,
}

/// The reasons for a survey.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Evidence {
    /// A lineage in which a state of another branch was seen.
    forked: Option<Lineage>,
    /// The other lineages that members follow, with their epochs.
    lineages: BTreeMap<Lineage, Epoch>,
}

/// Members at older states whose hashes are unknown here, each with the time of the next request, or `None` once it has
/// answered.
type Laggards = BTreeMap<(NodeId, Root), Option<Instant>>;

impl Operator<'_> {
    /// Returns the fork that this node knows of, if any. [`Operator::resolve_fork`] ends it.
    #[must_use]
    pub fn fork(self) -> Option<Fork> {
        self.0.fork()
    }

    /// Returns the reachable members that follow another lineage: either they or this node have missed a recovery. They
    /// are a subset of the [mismatched](crate::Cluster::mismatched_members) members.
    #[must_use]
    pub fn on_other_lineage(self) -> Vec<NodeId> {
        self.0.shared.transport.on_other_lineage()
    }
}

impl Node {
    pub(crate) fn fork(&self) -> Option<Fork> {
        let safeguards = self.consensus.safeguards.current();
        let lineage = self.shared.topology()?.lineage;
        let recorded = safeguards.fork_in(lineage);
        let mut others: BTreeSet<NodeId> = self.consensus.forks.others.lock().iter().copied().collect();
        others.extend(recorded.iter().flat_map(|fork| &fork.branches).flat_map(|branch| &branch.nodes));
        (recorded.is_some() || !others.is_empty()).then(|| Fork { others: others.into_iter().collect() })
    }

    /// Notes that a member has a state of this lineage on another branch.
    pub(crate) fn on_fork(&self, lineage: Lineage) {
        if self.consensus.forks.evidence.lock().forked.replace(lineage).is_none() {
            self.consensus.forks.noticed.notify_one();
        }
    }

    /// Notes that a member follows another lineage.
    pub(crate) fn on_other_lineage(&self, lineage: Lineage, epoch: Epoch) {
        if self.consensus.forks.evidence.lock().lineages.insert(lineage, epoch).is_none() {
            self.consensus.forks.noticed.notify_one();
        }
    }

    /// Keeps the node out of service if a fork put it there before the restart and is still unresolved.
    pub(crate) fn withdraw_if_forked(&self, lineage: Lineage) {
        if let Some(why) =
            self.consensus.safeguards.current().fork_in(lineage).and_then(|fork| fork.withdrawal.as_ref())
        {
            self.fail(why);
        }
    }

    /// Looks for forks for as long as the node runs.
    pub(crate) async fn run_forks(self: Arc<Self>) {
        let env = &self.shared.env;
        let (mut laggards, mut surveyed) = (Laggards::new(), None::<(Evidence, Instant)>);
        loop {
            let _ =
                env.timeout_at(env.tick_after(COMPARE_EVERY), self.consensus.forks.noticed.notified()).await;
            let state = self.consensus.driver.state();
            if !state.is_formed() {
                continue;
            }
            // Branches of a fork can have the same epoch, so only their hashes tell them apart.
            self.compare_hashes(&state, &mut laggards).await;
            let evidence = self.consensus.forks.evidence.lock().clone();
            let is_known = |(known, at): &(Evidence, Instant)| {
                let is_news = evidence.lineages.keys().any(|lineage| !known.lineages.contains_key(lineage))
                    || evidence.forked.is_some_and(|lineage| known.forked != Some(lineage));
                !is_news && env.now() < *at + SURVEY_EVERY
            };
            if (evidence == Evidence::default() && self.fork().is_none())
                || surveyed.as_ref().is_some_and(is_known)
            {
                continue;
            }
            let evidence = std::mem::take(&mut *self.consensus.forks.evidence.lock());
            self.investigate(&evidence).await;
            surveyed = Some((evidence, env.now()));
        }
    }

    /// Compares the gossiped state hashes with this node's at the same epochs. A fork on a member that is ahead is
    /// detected when its entries are pulled.
    async fn compare_hashes(&self, state: &Arc<DecidedState>, laggards: &mut Laggards) {
        let (now, statuses) = (self.shared.env.now(), self.health.statuses());
        let mut unknown = Laggards::new();
        for (node, lineage, epoch, root) in self.health.decided_states() {
            if lineage != state.lineage || epoch > state.epoch || node == self.shared.me {
                continue;
            }
            match self.consensus.driver.root_at(lineage, epoch).await {
                Some(own) if own != root => self.on_fork(lineage),
                None if statuses.get(&node) != Some(&Status::Dead) => {
                    unknown
                        .insert((node, root), laggards.remove(&(node, root)).unwrap_or(Some(now + LAG_MAX)));
                }
                Some(_) | None => {}
            }
        }
        for ((node, _), due) in unknown.iter_mut().filter(|(_, due)| due.is_some_and(|due| due <= now)) {
            let survey = self.survey(state, state.member(*node).cloned().as_slice()).await;
            let theirs = survey.answers.get(node).map(|answer| &answer.state);
            if theirs.is_some_and(|theirs| theirs.lineage == state.lineage && state.conflicts_with(theirs)) {
                self.on_fork(state.lineage);
            }
            *due = theirs.is_none().then(|| self.shared.env.now() + LAG_MAX);
        }
        *laggards = unknown;
    }

    /// Fetches the states of all members, and acts on them.
    async fn investigate(self: &Arc<Self>, evidence: &Evidence) {
        let own = self.consensus.driver.state();
        if evidence.forked == Some(own.lineage) {
            // The record comes first, since the survey takes seconds while a member is down.
            self.record_fork(&own, Vec::new(), None).await;
        }
        let survey = self.survey(&own, &own.topology.members).await;
        let states = || survey.answers.values().map(|answer| &answer.state);
        let continues = |theirs: &&Arc<DecidedState>| {
            theirs.lineage != own.lineage && (theirs.descends_from(&own) || theirs.has_dropped(&own))
        };
        if let Some(successor) = states().filter(continues).max_by_key(|theirs| theirs.epoch) {
            // Adopt the state even if it excludes this node, which can then hand off the writes that only it holds.
            self.adopt_branch(&own, DecidedState::clone(successor)).await;
            return;
        }
        let branches = branches(&own, &survey);
        *self.consensus.forks.others.lock() =
            branches.iter().flat_map(|branch| branch.nodes.iter().copied()).collect();
        let is_with_us =
            |node: NodeId| survey.answers.get(&node).is_some_and(|it| !own.conflicts_with(&it.state));
        let has_voters = own.is_majority(own.voters.iter().filter(|voter| is_with_us(voter.node)).count());
        let safeguards = self.consensus.safeguards.current();
        let is_new = |lineage| lineage != own.lineage && !safeguards.earlier_lineages.contains(&lineage);
        let has_left_us = |branch: &&Branch| {
            let Some(ancestor) = branch.state.ancestor.as_ref().filter(|_| is_new(branch.state.lineage))
            else {
                return false;
            };
            // A lost node may have more entries than the survivors had, so epochs alone do not show that it was left
            // behind. A majority goes on serving, since the recovery of a stale member may be a mistake.
            own.is_left_behind_by(branch.state.lineage, branch.state.epoch)
                || !has_voters && (own.ancestor.is_none() || ancestor.lineage == own.lineage)
        };
        if let Some(Branch { state, .. }) = branches.iter().find(has_left_us) {
            if state.formers().any(|former| former.occupant() == self.occupant()) {
                // The operator has removed this node, so it only has to hand off its data.
                self.adopt_branch(&own, state.clone()).await;
            } else {
                self.record_fork(&own, branches, Some(AHEAD_OF_RECOVERY)).await;
            }
        } else if branches.iter().any(|branch| branch.state.lineage == own.lineage) {
            let members = &own.topology.members;
            // A member that has only what the branches share counts for none of them.
            let has_chosen = |node: &NodeId| {
                let state = survey.answers.get(node).map(|answer| &answer.state);
                state.is_some_and(|state| branches.iter().all(|branch| branch.state.conflicts_with(state)))
            };
            let with_us = members.iter().filter(|member| is_with_us(member.node) && has_chosen(&member.node));
            let is_majority = 2 * with_us.count() > members.len();
            let has_other_ring =
                |branches: &[Branch]| branches.iter().any(|branch| !own.has_ring_of(&branch.state));
            // The majority is counted once, so that a restart of one of its members does not stop the others.
            let was_counted = self
                .consensus
                .safeguards
                .current()
                .fork_in(own.lineage)
                .is_some_and(|it| has_other_ring(&it.branches));
            let is_outvoted = has_other_ring(&branches) && !was_counted && !is_majority;
            self.record_fork(&own, branches, is_outvoted.then_some(OUTVOTED)).await;
        } else if survey.is_refused {
            let is_left_behind = |(lineage, epoch): (&Lineage, &Epoch)| {
                let is_unseen = is_new(*lineage) && states().all(|state| state.lineage != *lineage);
                is_unseen
                    && (own.is_left_behind_by(*lineage, *epoch) || own.ancestor.is_none() && !has_voters)
            };
            if evidence.lineages.iter().any(is_left_behind) {
                self.fail(LEFT_BEHIND);
            }
        }
    }

    /// Records a fork durably. The states of members that are in none of `branches` stay as they were recorded.
    async fn record_fork(&self, own: &DecidedState, mut branches: Vec<Branch>, withdrawal: Option<&str>) {
        let before = self.consensus.safeguards.current().fork_in(own.lineage).cloned();
        if before.is_none() {
            tracing::error!(epoch = %own.epoch, "{FORKED}");
        }
        let (earlier, was_withdrawn) =
            before.map(|fork| (fork.branches, fork.withdrawal)).unwrap_or_default();
        for mut branch in earlier {
            branch.nodes.retain(|node| branches.iter().all(|newer| !newer.nodes.contains(node)));
            branches.extend((!branch.nodes.is_empty()).then_some(branch));
        }
        branches.sort_by_key(|branch| branch.nodes.first().copied());
        withdrawal.into_iter().for_each(|why| self.fail(why));
        let withdrawal = was_withdrawn.or(withdrawal.map(str::to_owned));
        let fork = KnownFork { lineage: own.lineage, branches, withdrawal };
        self.change_safeguards(|safeguards| safeguards.fork = Some(fork)).await;
    }

    /// Replaces this node's state, `own`, by one of another lineage. Returns false if the state has changed meanwhile, or
    /// the disk has failed.
    async fn adopt_branch(self: &Arc<Self>, own: &DecidedState, successor: DecidedState) -> bool {
        let is_me = |member: &Member| member.occupant() == self.occupant();
        if !successor.descends_from(own)
            && !successor.has_ring_of(own)
            && successor.topology.members.iter().any(is_me)
        {
            // On its own branch this node may have handed off slots that it now owns again.
            self.fail(BRANCH_DROPPED);
            if let Some(topology) = self.shared.topology() {
                self.take_for_a_gap(&topology).await;
            }
        }
        // This node may have voted in that lineage, and been rolled back to a disk from before it.
        let may_have_voted =
            successor.is_voter(self.occupant()) && !self.consensus.eligibility.is_vouched_for();
        if may_have_voted && !self.become_unconfirmed().await {
            return false;
        }
        tracing::warn!(from = %own.lineage, to = %successor.lineage, "this node adopts the state of another lineage");
        let is_adopted = self.consensus.driver.replace(self, own, successor).await.is_ok();
        if is_adopted {
            self.consensus.forks.others.lock().clear();
            self.consensus.driver.announce(self).await;
            self.change_safeguards(|safeguards| safeguards.fork = None).await;
        }
        is_adopted
    }
}

/// Groups the members that conflict with `own` by their states.
fn branches(own: &DecidedState, survey: &Survey) -> Vec<Branch> {
    let mut branches: Vec<Branch> = Vec::new();
    for (node, answer) in survey.answers.iter().filter(|(_, answer)| own.conflicts_with(&answer.state)) {
        match branches.iter_mut().find(|branch| branch.state == *answer.state) {
            Some(branch) => branch.nodes.push(*node),
            None => branches.push(Branch { nodes: vec![*node], state: DecidedState::clone(&answer.state) }),
        }
    }
    branches
}
