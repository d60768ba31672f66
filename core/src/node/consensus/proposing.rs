//! Consensus proposals: gets changes of a formed cluster committed, from any member.
//!
//! A change is forwarded to the live voter with the lowest id, so that proposers rarely compete. If that voter does not
//! answer, the next is tried, and finally this node proposes the change itself. Retries are idempotent: a change has an
//! id, and a handoff step names the partition version (`ver`) that it applies to.

use crate::{
    cause,
    consensus::{
        AnyDelta, Change, ChangeId, Decided, DecidedState, Delta, DeltaRecord, FORMAT_OF_CHANGES,
        FORMAT_OF_FORMERS, FORMAT_OF_LAYOUTS, FORMAT_OF_REGISTERS, FORMAT_OF_SCALE, Member, Presence, Step,
    },
    membership::gossip::Facts,
    node::{ChangeError, Cluster, Node, Operator},
    reply::Outcome,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, boxed, id::NodeId, message, wire};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// How often the voter set is checked for needed changes.
const VOTERS_EVERY: Duration = Duration::from_secs(1);
/// A voter that has been down this long is replaced by another member.
const VOTER_GONE_AFTER: Duration = Duration::from_secs(300);
/// How long a voter may take to commit a change before the next one is asked.
const VOTER_PATIENCE: Duration = Duration::from_secs(3);
/// A running member gossips the format that it supports within this time.
const FACTS_WITHIN: Duration = Duration::from_secs(5);
/// The most handoff steps in one entry.
const STEPS_MAX: usize = 1_024;

/// Asks a voter to propose a change.
#[message(id = 36, reply = Proposed, crate = rondel_proto, released = none)]
pub(crate) struct Propose {
    pub(crate) id: ChangeId,
    pub(crate) deltas: Vec<DeltaRecord>,
}

/// The outcome of a [`Propose`] request.
#[wire(crate = rondel_proto, released = none)]
pub(crate) enum Proposed {
    Done,
    /// The change is invalid in the current state.
    Refused(String),
    /// The change may still be committed.
    Undecided(String),
}

impl Operator<'_> {
    /// Permanently excludes members whose release can't read format 5 of the cluster state. Call it before committing a
    /// setting that such a release would ignore with harmful results.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that run an earlier release, or are down and have not reported
    /// theirs.
    pub async fn exclude_earlier_releases(self) -> Result<(), ChangeError> {
        self.0.raise_format(FORMAT_OF_LAYOUTS).await
    }

    /// Permanently excludes members whose release can't answer the coverage queries of [`local`](crate::local). Call it
    /// before committing a setting that needs every owner to answer them.
    ///
    /// # Errors
    /// As [`Operator::exclude_earlier_releases`].
    pub async fn exclude_releases_without_coverage(self) -> Result<(), ChangeError> {
        // Both features came with the same release.
        self.0.raise_format(FORMAT_OF_REGISTERS).await
    }

    /// Permanently excludes members whose release can't read [`FORMAT_OF_SCALE`]. Call it before committing a setting
    /// that such a release would ignore with harmful results, such as a placement of keys by group.
    ///
    /// # Errors
    /// As [`Operator::exclude_earlier_releases`].
    pub async fn exclude_releases_without_scale(self) -> Result<(), ChangeError> {
        self.0.raise_format(FORMAT_OF_SCALE).await
    }

    /// Permanently excludes members whose release can't read this format of the cluster state.
    ///
    /// # Errors
    /// As [`Operator::exclude_earlier_releases`].
    #[rondel_proto::boxed]
    pub async fn require_format(self, format: u32) -> Result<(), ChangeError> {
        self.0.raise_format(format).await
    }
}

impl Cluster {
    /// Whether this node knows that the cluster state has this format or a later one.
    #[must_use]
    pub fn has_format(&self, format: u32) -> bool {
        self.shared().topology().is_some_and(|topology| topology.format() >= format)
    }
}

/// Whether a proposal only forgets the removed node `former`.
pub(crate) fn strikes_off(propose: &Bytes, former: NodeId) -> bool {
    let Ok(propose) = Msg::<Propose>::from_bytes(propose.clone()) else { return false };
    let deltas: Vec<_> = propose.to_owned().deltas.iter().map(AnyDelta::proposed).collect();
    matches!(&deltas[..], [Ok(AnyDelta::Change(Change::StrikeOff(node)))] if *node == former)
}

impl Node {
    /// Commits a change, through a voter or from this node. On success it is durable on a majority of the voters.
    #[boxed]
    pub(crate) async fn propose(
        self: &Arc<Self>,
        id: ChangeId,
        deltas: Vec<AnyDelta>,
    ) -> Result<(), ChangeError> {
        let state = self.consensus.driver.state();
        let mut voters: Vec<NodeId> = state.voters.iter().map(|voter| voter.node).collect();
        voters.sort_unstable();
        let (peers, mut silent) = (self.shared.peers(), Vec::new());
        for voter in voters {
            if voter == self.shared.me {
                break;
            }
            if !peers.get(&voter).is_some_and(|peer| peer.up) {
                continue;
            }
            let propose = Propose { id, deltas: deltas.iter().map(AnyDelta::record).collect() };
            match self.ask_within(voter, &propose, VOTER_PATIENCE).await {
                Ok(Proposed::Done) => {
                    // The caller must be able to read its own change.
                    if !self.consensus.driver.state().has_change(id) {
                        self.consensus.driver.pull(self, voter).await;
                    }
                    return Ok(());
                }
                Ok(Proposed::Refused(why)) => {
                    // The caller must see the state that caused the refusal.
                    self.consensus.driver.pull(self, voter).await;
                    return Err(ChangeError::Refused(why));
                }
                Ok(Proposed::Undecided(why)) => {
                    tracing::debug!(%voter, why, "a voter could not commit a change")
                }
                Err(failure) => {
                    silent.push(voter);
                    tracing::debug!(%voter, %failure, "a voter did not respond to a proposal");
                }
            }
        }
        let outcome = self.decide_here(id, deltas).await;
        let peers = self.shared.peers();
        match outcome {
            // A voter that timed out but is still up may yet commit the change.
            Err(ChangeError::Undecided(why))
                if silent.iter().any(|voter| peers.get(voter).is_some_and(|peer| peer.up)) =>
            {
                let why = cause::without_assurance(&why);
                Err(ChangeError::Undecided(format!(
                    "{why}: a voter that was asked before may still commit it"
                )))
            }
            outcome => outcome,
        }
    }

    pub(crate) async fn on_propose(self: &Arc<Self>, propose: Propose) -> Outcome {
        let deltas = propose.deltas.iter().map(AnyDelta::proposed).collect::<Result<Vec<_>, _>>();
        let proposed = match deltas {
            Err(refusal) => Proposed::Refused(refusal.to_string()),
            Ok(deltas) => match self.decide_here(propose.id, deltas).await {
                Ok(()) => Proposed::Done,
                Err(ChangeError::Refused(why)) => Proposed::Refused(why),
                Err(ChangeError::Undecided(why)) => Proposed::Undecided(why),
            },
        };
        Ok(proposed.encode())
    }

    /// Proposes a change from this node, and raises the state's format if the change needs that.
    async fn decide_here(
        self: &Arc<Self>,
        id: ChangeId,
        mut deltas: Vec<AnyDelta>,
    ) -> Result<(), ChangeError> {
        let state = self.consensus.driver.state();
        if state.has_change(id) {
            return Ok(());
        }
        if let [AnyDelta::Change(Change::Steps(steps))] = &mut *deltas {
            *steps = state.fitting(steps);
            if steps.is_empty() {
                return Ok(());
            }
        }
        let needs_format = deltas.iter().any(|delta| matches!(delta, AnyDelta::Change(_)));
        let has_layout = deltas.iter().any(|delta| matches!(delta, AnyDelta::Change(Change::UseLayout(_))));
        if has_layout && state.format < FORMAT_OF_LAYOUTS {
            self.until_all_read(FORMAT_OF_LAYOUTS, &state, &deltas).await?;
            deltas.insert(0, AnyDelta::Delta(Delta::RaiseFormat(FORMAT_OF_LAYOUTS)));
        } else if needs_format && state.format < FORMAT_OF_CHANGES {
            self.until_all_read(FORMAT_OF_CHANGES, &state, &deltas).await?;
            deltas.insert(0, AnyDelta::Delta(Delta::RaiseFormat(FORMAT_OF_CHANGES)));
        } else if state.format < FORMAT_OF_FORMERS
            && takes_out_by_force(&state, &deltas)
            // Without this format the cluster does not wait for the removed node's data.
            && self.until_all_read(FORMAT_OF_FORMERS, &state, &deltas).await.is_ok()
        {
            deltas.insert(0, AnyDelta::Delta(Delta::RaiseFormat(FORMAT_OF_FORMERS)));
        }
        deltas.extend(self.removal_records(&state, id, &deltas));
        self.consensus.driver.change_any(self, id, deltas).await
    }

    /// Raises the state's format, which excludes the releases that can't read it.
    #[boxed]
    pub(crate) async fn raise_format(self: &Arc<Self>, format: u32) -> Result<(), ChangeError> {
        let state = self.consensus.driver.state();
        if state.format >= format {
            return Ok(());
        }
        self.until_all_read(format, &state, &[]).await?;
        let id = ChangeId(self.shared.env.random_u128());
        let raised = self.propose(id, vec![Delta::RaiseFormat(format).into()]).await;
        // Another member may have raised it meanwhile.
        if self.consensus.driver.state().format >= format { Ok(()) } else { raised }
    }

    /// Checks that all members support `format`, and waits briefly for new members to report theirs.
    async fn until_all_read(
        &self,
        format: u32,
        state: &DecidedState,
        deltas: &[AnyDelta],
    ) -> Result<(), ChangeError> {
        let until = self.shared.env.now() + FACTS_WITHIN;
        loop {
            match self.may_raise_format(state, deltas, format) {
                Err(_) if self.shared.env.now() < until => self.shared.env.sleep(FACTS_WITHIN / 20).await,
                known => return known,
            }
        }
    }

    /// Checks that every remaining member supports format `to`, since raising the format is irreversible.
    pub(in crate::node) fn may_raise_format(
        &self,
        state: &DecidedState,
        deltas: &[AnyDelta],
        to: u32,
    ) -> Result<(), ChangeError> {
        let goes = |member: &Member| {
            deltas.iter().any(|delta| match delta {
                AnyDelta::Change(Change::Stage(stage)) => {
                    stage.wish.leaver().is_some_and(|(node, forced)| forced && node == member.node)
                }
                AnyDelta::Change(Change::TakePlace(taken)) => taken.old == member.node,
                AnyDelta::Change(Change::Commit(_)) => forced_out(state).any(|node| node == member.node),
                _ => false,
            })
        };
        // Forced removals are staged one by one, so the members that a recovery has lost must not block each other's.
        let removes_by_force = state.topology.members.iter().any(goes);
        let is_lost = |member: &Member| {
            state.ancestor.as_ref().is_some_and(|ancestor| !ancestor.survivors.contains(&member.node))
        };
        let facts = self.health.facts();
        let reads = |member: &&Member| match facts.get(&member.node) {
            _ if member.node == self.shared.me => self.hello.format >= to,
            Some(facts) => facts.format >= to,
            None => {
                removes_by_force && is_lost(member)
                    || self.member_history().format_of(member.node) >= Some(to)
            }
        };
        let old: Vec<&str> = state
            .topology
            .members
            .iter()
            .filter(|member| !reads(member) && !goes(member))
            .map(|member| member.name.as_str())
            .collect();
        match old.is_empty() {
            true => Ok(()),
            false => Err(ChangeError::Refused(format!(
                "these members run an earlier release that does not understand this, or have not reported \
                 their release: {}. Upgrade them first; force out those that are permanently lost",
                old.join(", ")
            ))),
        }
    }

    /// Proposes the handoff steps that this node has evidence for. Steps that arrive during a proposal are batched into
    /// the next entry.
    pub(crate) async fn run_steps(self: Arc<Self>, mut wanted: mpsc::UnboundedReceiver<Vec<Step>>) {
        while let Some(mut steps) = wanted.recv().await {
            while steps.len() < STEPS_MAX
                && let Ok(more) = wanted.try_recv()
            {
                steps.extend(more);
            }
            let fitting = self.consensus.driver.state().fitting(&steps);
            if fitting.is_empty() {
                continue;
            }
            let id = ChangeId(self.shared.env.random_u128());
            if let Err(error) = self.propose(id, vec![Change::Steps(fitting).into()]).await {
                tracing::debug!(%error, "handoff steps were not committed; proposing them again");
            }
        }
    }

    /// Pulls committed entries from peers that are known to be ahead.
    pub(crate) async fn run_pulls(self: Arc<Self>, mut ahead: mpsc::UnboundedReceiver<NodeId>) {
        while let Some(node) = ahead.recv().await {
            let mut nodes = vec![node];
            while let Ok(more) = ahead.try_recv() {
                nodes.push(more);
            }
            nodes.sort_unstable();
            nodes.dedup();
            for node in nodes {
                self.consensus.driver.pull(&self, node).await;
            }
        }
    }

    /// Pushes a committed entry to the non-voters at once, since a stale member costs a request an extra round trip.
    pub(crate) fn spread(self: &Arc<Self>, state: &DecidedState, news: Decided) {
        let peers = self.shared.peers();
        let votes = |node: &NodeId| state.voters.iter().any(|voter| voter.node == *node);
        for (node, _) in peers.iter().filter(|(node, peer)| peer.up && !votes(node)) {
            self.tell(*node, &news);
        }
    }

    /// Maintains the voter set, until the node stops.
    pub(crate) async fn run_voters(self: Arc<Self>) {
        let mut away_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        loop {
            self.shared.env.sleep_to_tick(VOTERS_EVERY).await;
            let state = self.consensus.driver.state();
            let now = self.shared.env.now();
            let (peers, facts) = (self.shared.peers(), self.health.facts());
            let here = |node: &NodeId| *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up);
            away_since.retain(|node, _| !here(node));
            for member in state.topology.members.iter().filter(|member| !here(&member.node)) {
                away_since.entry(member.node).or_insert(now);
            }
            // An earlier write could mask a rollback of the store.
            if self.life.works() {
                let replaces_members = Cluster(self.clone()).stored_policy().after_s.is_some();
                self.update_member_history(&state, &facts, replaces_members);
            }
            if !state.is_formed() || !self.answers_members() || !self.looks_after_voters(&state, here) {
                continue;
            }
            self.strike_off_the_late(&state).await;
            let presence = |member: &Member| presence_of(member, &facts, &away_since, self.shared.me, now);
            let deltas = state.better_voters(presence);
            let Some(Delta::SetVoters(better)) = deltas.last() else { continue };
            let names: Vec<&str> = better
                .iter()
                .filter_map(|voter| state.member(voter.node))
                .map(|member| member.name.as_str())
                .collect();
            match self
                .consensus
                .driver
                .change(&self, ChangeId(self.shared.env.random_u128()), deltas.clone())
                .await
            {
                Ok(()) => tracing::info!(voters = names.join(", "), "the set of voters has changed"),
                Err(error) => tracing::warn!(%error, "the set of voters should be changed"),
            }
        }
    }

    /// Whether this node maintains the voter set. Only the live voter with the lowest id does.
    fn looks_after_voters(&self, state: &DecidedState, here: impl Fn(&NodeId) -> bool) -> bool {
        let first = state.voters.iter().map(|voter| voter.node).filter(here).min();
        first == Some(self.shared.me)
    }

    /// Whether this node is the one that proposes cluster-wide maintenance changes.
    pub(crate) async fn decides_for_others(&self) -> bool {
        let state = self.consensus.driver.state();
        let peers = self.shared.peers();
        let here = |node: &NodeId| *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up);
        self.looks_after_voters(&state, here)
    }

    pub(crate) fn spawn_proposing(
        self: &Arc<Self>,
        steps: mpsc::UnboundedReceiver<Vec<Step>>,
        ahead: mpsc::UnboundedReceiver<NodeId>,
    ) {
        self.start_essential("consensus-proposer", self.clone().run_steps(steps));
        self.start_essential("consensus-catch-up", self.clone().run_pulls(ahead));
        self.start_essential("consensus-voters", self.clone().run_voters());
    }
}

/// Returns the members whose forced removal is staged.
fn forced_out(state: &DecidedState) -> impl Iterator<Item = NodeId> {
    let leavers = state.wishes().into_iter().filter_map(|stage| stage.wish.leaver());
    leavers.filter(|(_, forced)| *forced).map(|(node, _)| node)
}

fn takes_out_by_force(state: &DecidedState, deltas: &[AnyDelta]) -> bool {
    let commits = deltas.iter().any(|delta| matches!(delta, AnyDelta::Change(Change::Commit(_))));
    commits && forced_out(state).next().is_some()
}

fn presence_of(
    member: &Member,
    facts: &BTreeMap<NodeId, Facts>,
    away_since: &BTreeMap<NodeId, Instant>,
    me: NodeId,
    now: Instant,
) -> Presence {
    match away_since.get(&member.node) {
        Some(since) if now.saturating_duration_since(*since) >= VOTER_GONE_AFTER => Presence::Gone,
        Some(_) => Presence::Away,
        // A member that has not gossiped yet may run any release.
        None if member.node == me
            || facts.get(&member.node).is_some_and(|facts| facts.store == member.store) =>
        {
            Presence::Here
        }
        None => Presence::Away,
    }
}
