//! Getting changes of a formed cluster decided, wherever they are wanted.
//!
//! A change goes to the live voter with the lowest id, so that proposers rarely get into each other's way; if that one
//! does not answer, to the next, and in the end this node proposes itself. All of it is harmless twice: a change has an id,
//! and a step names the `ver` that it fits.

use super::{ChangeError, Cluster, Node, sequence::NOTHING_CHANGED};
use crate::{
    env::TaskHandle,
    membership::{forming::FORMAT_READ, gossip::Facts},
    reply::Outcome,
    sequence::{
        AnyDelta, Change, ChangeId, Decided, DecidedState, Delta, DeltaRecord, FORMAT_OF_CHANGES,
        FORMAT_OF_FORMERS, FORMAT_OF_LAYOUTS, Member, Presence, Step,
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::NodeId, message, wire};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// How often the voters are compared with what they should be.
const VOTERS_EVERY: Duration = Duration::from_secs(1);
/// Another member votes in the stead of one that has been away for this long.
const VOTER_GONE_AFTER: Duration = Duration::from_secs(300);
/// How long a voter may take to get a change decided before another is asked.
const VOTER_PATIENCE: Duration = Duration::from_secs(3);
/// A member that runs says within this time what it reads.
const FACTS_WITHIN: Duration = Duration::from_secs(5);
/// The most steps of one entry.
const STEPS_MAX: usize = 1_024;

/// Asks a voter to get a change decided.
#[message(id = 36, reply = Proposed, crate = rondel_proto, released = none)]
pub(super) struct Propose {
    pub(super) id: ChangeId,
    pub(super) deltas: Vec<DeltaRecord>,
}

/// The outcome of a [`Propose`] request.
#[wire(crate = rondel_proto, released = none)]
pub(super) enum Proposed {
    Done,
    /// The state does not allow it.
    Refused(String),
    /// It may still be decided.
    Undecided(String),
}

impl Cluster {
    /// From now on only members take part whose release is as new as this node's. For what an application decides and an
    /// earlier release would pass over, to somebody's harm. There is no way back.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that run an earlier release, or are down and have not said what they
    /// run.
    pub async fn exclude_earlier_releases(&self) -> Result<(), ChangeError> {
        self.0.exclude_earlier_releases().await
    }
}

/// Whether a proposal does nothing but to forget a former member.
pub(super) fn strikes_off(propose: &Bytes, former: NodeId) -> bool {
    let Ok(propose) = Msg::<Propose>::from_bytes(propose.clone()) else { return false };
    let deltas: Vec<_> = propose.to_owned().deltas.iter().map(AnyDelta::proposed).collect();
    matches!(&deltas[..], [Ok(AnyDelta::Change(Change::StrikeOff(node)))] if *node == former)
}

impl Node {
    /// Gets a change decided, here or by a voter; it is durable on a majority of the voters when this returns.
    pub(super) async fn propose(
        self: &Arc<Self>,
        id: ChangeId,
        deltas: Vec<AnyDelta>,
    ) -> Result<(), ChangeError> {
        let state = self.sequence.state().await;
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
                    // Who asked for a change sees it at once.
                    if !self.sequence.state().await.has_change(id) {
                        self.sequence.pull(self, voter).await;
                    }
                    return Ok(());
                }
                Ok(Proposed::Refused(why)) => {
                    // Whoever is refused sees what it was refused for.
                    self.sequence.pull(self, voter).await;
                    return Err(ChangeError::Refused(why));
                }
                Ok(Proposed::Undecided(why)) => {
                    tracing::debug!(%voter, why, "a voter could not decide a change")
                }
                Err(failure) => {
                    silent.push(voter);
                    tracing::debug!(%voter, %failure, "a voter does not answer a change");
                }
            }
        }
        let outcome = self.decide_here(id, deltas).await;
        let peers = self.shared.peers();
        match outcome {
            // One that runs all the same goes on with it when it can.
            Err(ChangeError::Undecided(why))
                if silent.iter().any(|voter| peers.get(voter).is_some_and(|peer| peer.up)) =>
            {
                let why = why.trim_end_matches(NOTHING_CHANGED);
                Err(ChangeError::Undecided(format!(
                    "{why}: a voter that was asked before may still decide it"
                )))
            }
            outcome => outcome,
        }
    }

    pub(super) async fn on_propose(self: &Arc<Self>, propose: Propose) -> Outcome {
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

    /// Proposes a change from this node, in the format that it needs.
    async fn decide_here(
        self: &Arc<Self>,
        id: ChangeId,
        mut deltas: Vec<AnyDelta>,
    ) -> Result<(), ChangeError> {
        let state = self.sequence.state().await;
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
            // Without it nobody waits for what the node may still bring.
            && self.until_all_read(FORMAT_OF_FORMERS, &state, &deltas).await.is_ok()
        {
            deltas.insert(0, AnyDelta::Delta(Delta::RaiseFormat(FORMAT_OF_FORMERS)));
        }
        self.sequence.change_any(self, id, deltas).await
    }

    /// See [`Cluster::exclude_earlier_releases`].
    async fn exclude_earlier_releases(self: &Arc<Self>) -> Result<(), ChangeError> {
        let state = self.sequence.state().await;
        if state.format >= FORMAT_READ {
            return Ok(());
        }
        self.until_all_read(FORMAT_READ, &state, &[]).await?;
        let id = ChangeId(self.shared.env.random_u128());
        self.propose(id, vec![Delta::RaiseFormat(FORMAT_READ).into()]).await
    }

    /// Waits a moment for members that have just come to say what they read.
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

    /// Whether every member that stays reads a format: there is no way back from it.
    fn may_raise_format(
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
            _ if member.node == self.shared.me => true,
            Some(facts) => facts.format >= to,
            None => removes_by_force && is_lost(member),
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
                "these members run an earlier release that does not understand this, or have not said what they run: {}. \
                 Upgrade them first; force out those that are gone for good",
                old.join(", ")
            ))),
        }
    }

    /// Gets the steps decided that this node has the evidence for: what comes while an entry is under way goes into the
    /// next.
    pub(super) async fn run_steps(self: Arc<Self>, mut wanted: mpsc::UnboundedReceiver<Vec<Step>>) {
        while let Some(mut steps) = wanted.recv().await {
            while steps.len() < STEPS_MAX
                && let Ok(more) = wanted.try_recv()
            {
                steps.extend(more);
            }
            let fitting = self.sequence.state().await.fitting(&steps);
            if fitting.is_empty() {
                continue;
            }
            let id = ChangeId(self.shared.env.random_u128());
            if let Err(error) = self.propose(id, vec![Change::Steps(fitting).into()]).await {
                tracing::debug!(%error, "steps of moves have not been decided; they are proposed again");
            }
        }
    }

    /// Fetches what has been decided from whoever has shown to know more.
    pub(super) async fn run_pulls(self: Arc<Self>, mut ahead: mpsc::UnboundedReceiver<NodeId>) {
        while let Some(node) = ahead.recv().await {
            let mut nodes = vec![node];
            while let Ok(more) = ahead.try_recv() {
                nodes.push(more);
            }
            nodes.sort_unstable();
            nodes.dedup();
            for node in nodes {
                self.sequence.pull(&self, node).await;
            }
        }
    }

    /// Tells everybody at once what this node has seen decided: who has not heard costs a request one more round trip.
    pub(super) fn spread(self: &Arc<Self>, state: &DecidedState, news: Decided) {
        let peers = self.shared.peers();
        let votes = |node: &NodeId| state.voters.iter().any(|voter| voter.node == *node);
        for (node, _) in peers.iter().filter(|(node, peer)| peer.up && !votes(node)) {
            self.tell(*node, &news);
        }
    }

    /// Sees to it that those vote who should.
    pub(super) async fn run_voters(self: Arc<Self>) {
        let mut away_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        let mut formers_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        loop {
            self.shared.env.sleep(VOTERS_EVERY).await;
            let state = self.sequence.state().await;
            let now = self.shared.env.now();
            let (peers, facts) = (self.shared.peers(), self.health.facts());
            let here = |node: &NodeId| *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up);
            away_since.retain(|node, _| !here(node));
            for member in state.topology.members.iter().filter(|member| !here(&member.node)) {
                away_since.entry(member.node).or_insert(now);
            }
            if !state.is_formed() || !self.answers_members() || !self.looks_after_voters(&state, here) {
                continue;
            }
            self.strike_off_the_late(&state, &mut formers_since).await;
            let presence = |member: &Member| presence_of(member, &facts, &away_since, self.shared.me, now);
            let deltas = state.better_voters(presence);
            let Some(Delta::SetVoters(better)) = deltas.last() else { continue };
            let names: Vec<&str> = better
                .iter()
                .filter_map(|voter| state.member(voter.node))
                .map(|member| member.name.as_str())
                .collect();
            match self.sequence.change(&self, ChangeId(self.shared.env.random_u128()), deltas.clone()).await {
                Ok(()) => tracing::info!(
                    voters = names.join(", "),
                    "these members decide changes of the cluster now"
                ),
                Err(error) => tracing::warn!(%error, "other members should decide changes of the cluster"),
            }
        }
    }

    /// Former members are not waited for longer than tombstones are kept: what such a one has after that is old.
    async fn strike_off_the_late(
        self: &Arc<Self>,
        state: &DecidedState,
        since: &mut BTreeMap<NodeId, Instant>,
    ) {
        let now = self.shared.env.now();
        let formers: Vec<NodeId> = state.formers().map(|former| former.node).collect();
        since.retain(|node, _| formers.contains(node));
        for node in formers {
            let waited = now.saturating_duration_since(*since.entry(node).or_insert(now));
            if waited < self.shared.gc.grace_period {
                continue;
            }
            let id = ChangeId(self.shared.env.random_u128());
            if let Err(error) = self.propose(id, vec![Change::StrikeOff(node).into()]).await {
                tracing::debug!(%node, %error, "a former member can't be forgotten yet");
            }
        }
    }

    /// One is enough: the live voter with the lowest id.
    fn looks_after_voters(&self, state: &DecidedState, here: impl Fn(&NodeId) -> bool) -> bool {
        let first = state.voters.iter().map(|voter| voter.node).filter(here).min();
        first == Some(self.shared.me)
    }

    /// Whether it is this node that has decided what any member may want decided.
    pub(super) async fn decides_for_others(&self) -> bool {
        let (state, peers) = (self.sequence.state().await, self.shared.peers());
        let here = |node: &NodeId| *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up);
        self.looks_after_voters(&state, here)
    }

    pub(super) fn spawn_proposing(
        self: &Arc<Self>,
        steps: mpsc::UnboundedReceiver<Vec<Step>>,
        ahead: mpsc::UnboundedReceiver<NodeId>,
    ) -> [TaskHandle; 3] {
        let env = &self.shared.env;
        [
            env.spawn("steps", self.clone().run_steps(steps)),
            env.spawn("pulls", self.clone().run_pulls(ahead)),
            env.spawn("voters", self.clone().run_voters()),
        ]
    }
}

/// Those that the next plan takes out by force.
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
        // One that has said nothing yet may run anything.
        None if member.node == me
            || facts.get(&member.node).is_some_and(|facts| facts.store == member.store) =>
        {
            Presence::Here
        }
        None => Presence::Away,
    }
}
