//! The scatter-gather loop of coverage queries: plans, asks each node once for all of its partitions, and plans again
//! if a node can't answer.
//!
//! Partitions are asked for in batches, at first in one. The answers of a batch that share partitions are kept or
//! discarded together, so that all answers for a partition are of one version: a slot that has moved can't count twice.
//! A batch that a slot move has overtaken is halved, so a query ends even if some slot moves during each attempt.

use super::{
    RequestError,
    cover::{Cover, Covers, MajorityCovers, PASSING_MAX, REPLAN_BACKOFF, Unfit},
};
use crate::{
    dispatch::Shared,
    env::Priority,
    reply::{Failure, FailureCode},
    ring::{Partition, REPLICAS_MAX},
    store::Gap,
    topology::Topology,
};
use futures_util::future::join_all;
use rondel_proto::{
    boxed,
    id::{NodeId, Position, Ver},
    wire,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

/// The fewest versions in which a node can lose a slot and serve it again: it leaves, is filled, and takes over.
const VERSIONS_TO_REGAIN_A_SLOT: u32 = 3;

/// A partition to query, with the version and the slots that the node must have.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) partition: u16,
    pub(super) ver: Ver,
    pub(super) slots: u16,
}

/// Why a node does not answer for a [`Part`].
pub(super) enum Mismatch {
    /// The partition has this newer version.
    Overtaken(Ver),
    /// The node does not own the slots, or lacks rows.
    Lacking,
}

impl Part {
    /// Returns the partition if this node holds all of its rows, at the coordinator's version.
    pub(super) fn check(&self, topology: &Topology, gaps: &[Gap]) -> Result<Partition, Mismatch> {
        let at = Partition::at(self.partition, topology.placement().bits).ok_or(Mismatch::Lacking)?;
        let ver = topology.ver(at);
        if self.ver < ver {
            return Err(Mismatch::Overtaken(ver));
        }
        let overlaps = |gap: &Gap| gap.first <= at.last() && at.first() <= gap.last;
        let owns = self.slots & !topology.my_slots(at) == 0 && !topology.is_arriving(at);
        if self.ver > ver || !owns || gaps.iter().any(overlaps) { Err(Mismatch::Lacking) } else { Ok(at) }
    }

    /// Advances a part that has passed [`Self::check`] to the version of `latest`, if this node has kept its slots
    /// throughout. The moves of other slots take no rows from this node.
    pub(super) fn follow(&mut self, latest: &Topology) {
        let Some(at) = Partition::at(self.partition, latest.placement().bits) else { return };
        let slots = latest.slots(at);

        let is_serving = self.slots & !slots.read_slots(latest.me(), REPLICAS_MAX) == 0;
        let changes = slots.ver.0.checked_sub(self.ver.0);
        if is_serving && changes.is_some_and(|changes| changes < VERSIONS_TO_REGAIN_A_SLOT) {
            self.ver = slots.ver;
        }
    }
}

/// The outcome of asking one node.
pub(super) enum Asked<T> {
    Answered(T),
    /// A partition has a newer version.
    Overtaken(u16, Ver),
    /// The node can't answer for these partitions, perhaps with its reason.
    Lacking(Vec<u16>, Option<String>),
    /// The request has failed, and other nodes are asked instead.
    Failed(Failure),
    /// The query ends with this error.
    Fatal(RequestError),
}

/// The answers for the partitions that are finished.
pub(super) struct Gathered<T> {
    pub(super) topology: Arc<Topology>,
    /// Each answer with the partitions that it is for. A node may answer several times, for different partitions.
    pub(super) answers: Vec<(Vec<u16>, T)>,
    /// The number of answers for each partition that needs several.
    pub(super) contested: BTreeMap<u16, usize>,
    /// The partitions that a tolerant query leaves out.
    pub(super) missing: Vec<u16>,
}

/// One coverage query.
pub(super) struct Scatter<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) service: usize,
    pub(super) n: u8,
    pub(super) until: Instant,
    /// The first timeout for a node's answer. It doubles after each expiry.
    pub(super) patience: Duration,
    /// Whether to leave out the partitions that too few owners can answer for, instead of failing.
    pub(super) is_tolerant: bool,
    /// A position in the only partition to cover. `None` covers the whole ring.
    pub(super) within: Option<Position>,
}

/// The coverage plan of one batch.
#[derive(Default)]
struct BatchPlan {
    /// The partitions of each node.
    parts: BTreeMap<NodeId, Vec<Part>>,
    /// The number of nodes for each partition that needs several.
    contested: BTreeMap<u16, usize>,
    /// The partitions that too few owners can answer for.
    uncovered: Vec<(u16, Failure)>,
}

/// What a query has left to do, and what it has learnt from failed attempts.
struct ScatterState {
    batches: Vec<Vec<Partition>>,
    unfit: Unfit,
    /// The nodes whose answer has ever failed.
    failed: BTreeSet<NodeId>,
    /// Why an owner could not answer, by partition.
    reasons: BTreeMap<u16, String>,
    /// The current timeout for a node's answer.
    patience: Duration,
    /// Until when a transient lack of owners is retried.
    passes_by: Instant,
}

impl Scatter<'_> {
    /// Calls `ask` with a node, its partitions of one batch and a deadline, until all batches are finished.
    pub(super) async fn gather<T, F: Future<Output = Asked<T>>>(
        &self,
        topology: Arc<Topology>,
        ask: impl Fn(NodeId, Vec<Part>, Instant) -> F,
    ) -> Result<Gathered<T>, RequestError> {
        let env = &self.shared.env;
        let mut state = self.begin(&topology);
        let mut gathered = Gathered::new(topology);
        let mut backoff = REPLAN_BACKOFF;

        loop {
            let plans = self.plan(&gathered.topology, &state).await;
            match plans.iter().find_map(|plan| plan.uncovered.first()) {
                Some((partition, failure))
                    if failure.code == FailureCode::NotReady && env.now() < state.passes_by =>
                {
                    tracing::debug!(partition, %failure, "a query waits for the owners of a partition");
                    state.unfit.clear();
                    env.sleep(backoff.next_pause()).await;
                }
                Some((partition, failure)) if !self.is_tolerant => {
                    let reason = state.reasons.get(partition).map(|why| Failure::because(failure.code, why));
                    let failure = reason.unwrap_or_else(|| failure.clone());
                    return Err(RequestError::Uncovered { partition: *partition, failure });
                }
                _ => {
                    let until = self.until.min(env.now() + state.patience);
                    let mut requests = Vec::new();
                    for plan in &plans {
                        requests.push(join_all(plan.parts.iter().map(|(node, parts)| {
                            self.unless_silent(*node, &state, ask(*node, parts.clone(), until))
                        })));
                    }
                    self.collect(plans, join_all(requests).await, &mut state, &mut gathered).await?;

                    if state.batches.is_empty() {
                        gathered.missing.sort_unstable();
                        return Ok(gathered);
                    }
                    if env.now() >= self.until {
                        return Err(RequestError::Timeout { need: 1, have: 0 });
                    }
                }
            }
            self.follow_topology(&mut state, &mut gathered);
        }
    }

    /// Waits for a node's answer. A query leaves each node at most once, since a long page can delay the probes.
    async fn unless_silent<T>(
        &self,
        node: NodeId,
        state: &ScatterState,
        answer: impl Future<Output = Asked<T>>,
    ) -> Asked<T> {
        let shared = self.shared;
        let mut answer = pin!(answer);
        if state.failed.contains(&node) {
            return answer.await;
        }

        match shared.unless_silent(node, self.service, &mut answer).await {
            Some(answer) => answer,
            None if shared.affords(&shared.overload.read_hedges, 1, Priority::High) => {
                Asked::Failed(Failure::because(FailureCode::Unreachable, "it does not answer"))
            }
            None => answer.await,
        }
    }

    fn begin(&self, topology: &Topology) -> ScatterState {
        let partitions = match self.within {
            Some(position) => vec![topology.partition(position)],
            None => topology.placement().iter().map(|(at, _)| at).collect(),
        };
        ScatterState {
            batches: vec![partitions],
            unfit: Unfit::new(),
            failed: BTreeSet::new(),
            reasons: BTreeMap::new(),
            patience: self.patience,
            passes_by: self.shared.env.now() + PASSING_MAX,
        }
    }

    /// Returns a plan for each batch.
    #[boxed]
    async fn plan(&self, topology: &Topology, state: &ScatterState) -> Vec<BatchPlan> {
        let of = (self.service, self.n);
        let partitions = state.batches.concat();
        let batches = state.batches.iter();

        if self.shared.master.services[self.service].holds_registers() {
            let covers = MajorityCovers::look(self.shared, topology, of, &partitions, &state.unfit).await;
            return batches.map(|batch| BatchPlan::new(topology, batch, |at| covers.of(at))).collect();
        }
        let covers = Covers::look_past_silence(self.shared, topology, of, &partitions, &state.unfit).await;
        // The plan of the whole ring fails by itself, and names a partition.
        let is_whole = partitions.len() == 1 << topology.placement().bits.get();
        let side = if is_whole || self.is_tolerant { Ok(()) } else { covers.check_side() };
        batches.map(|batch| BatchPlan::new(topology, batch, |at| side.clone().and(covers.of(at)))).collect()
    }

    /// Finishes the batches for which all nodes have answered, and notes what stood in the way of the others.
    async fn collect<T>(
        &self,
        plans: Vec<BatchPlan>,
        outcomes: Vec<Vec<Asked<T>>>,
        state: &mut ScatterState,
        gathered: &mut Gathered<T>,
    ) -> Result<(), RequestError> {
        let env = &self.shared.env;
        let bits = gathered.topology.placement().bits;
        let more_patience = self.until.saturating_duration_since(env.now()).min(state.patience * 2);

        for ((mut batch, plan), outcomes) in
            mem::take(&mut state.batches).into_iter().zip(plans).zip(outcomes)
        {
            let mut answers: Vec<(Vec<u16>, T)> = Vec::new();
            for ((node, parts), outcome) in plan.parts.iter().zip(outcomes) {
                match outcome {
                    Asked::Answered(answer) => {
                        answers.push((parts.iter().map(|part| part.partition).collect(), answer))
                    }
                    Asked::Overtaken(partition, ver) => {
                        let newer = match Partition::at(partition, bits) {
                            Some(at) => self.shared.newer(at, ver, *node, self.until).await,
                            None => None,
                        };
                        newer.ok_or(RequestError::Timeout { need: 1, have: 0 })?;
                        state.passes_by = env.now() + PASSING_MAX;
                    }
                    Asked::Lacking(partitions, why) => {
                        for partition in partitions {
                            state.unfit.insert((*node, partition));
                            state.reasons.extend(why.clone().map(|why| (partition, why)));
                        }
                    }
                    Asked::Failed(failure) => {
                        tracing::debug!(%node, %failure, "a node does not answer a query");
                        if failure.code == FailureCode::Expired {
                            // It may be the only complete owner, so allow more time.
                            state.patience = more_patience;
                            state.passes_by = env.now() + PASSING_MAX;
                        }
                        state.failed.insert(*node);
                        state.unfit.extend(parts.iter().map(|part| (*node, part.partition)));
                    }
                    Asked::Fatal(error) => return Err(error),
                }
            }

            if answers.len() == plan.parts.len() {
                gathered.answers.extend(answers);
                gathered.contested.extend(plan.contested);
                gathered.missing.extend(plan.uncovered.into_iter().map(|(partition, _)| partition));
            } else {
                // An answer that no other node has to complete stands on its own.
                answers
                    .retain(|(partitions, _)| !partitions.iter().any(|at| plan.contested.contains_key(at)));
                let finished: BTreeSet<u16> =
                    answers.iter().flat_map(|(partitions, _)| partitions).copied().collect();
                batch.retain(|at| !finished.contains(&at.index()));

                gathered.answers.extend(answers);
                state.batches.push(batch);
            }
        }
        Ok(())
    }

    /// Adopts this node's latest topology, and halves the batches in which a partition has changed.
    fn follow_topology<T>(&self, state: &mut ScatterState, gathered: &mut Gathered<T>) {
        let Some(latest) = self.shared.topology() else { return };
        let planned = mem::replace(&mut gathered.topology, latest.clone());
        if latest.placement().bits != planned.placement().bits {
            // The indexes name other partitions after a split.
            *state = self.begin(&latest);
            *gathered = Gathered::new(latest);
            return;
        }

        for mut batch in mem::take(&mut state.batches) {
            if batch.len() > 1 && batch.iter().any(|at| latest.ver(*at) != planned.ver(*at)) {
                state.batches.push(batch.split_off(batch.len() / 2));
            }
            state.batches.push(batch);
        }
    }
}

impl<T> Gathered<T> {
    fn new(topology: Arc<Topology>) -> Self {
        Self { topology, answers: Vec::new(), contested: BTreeMap::new(), missing: Vec::new() }
    }
}

impl BatchPlan {
    fn new(
        topology: &Topology,
        batch: &[Partition],
        cover: impl Fn(Partition) -> Result<Cover, Failure>,
    ) -> Self {
        let mut plan = Self::default();
        for &partition in batch {
            let index = partition.index();
            let Cover { mut owners, one_is_enough } = match cover(partition) {
                Ok(cover) => cover,
                Err(failure) => {
                    plan.uncovered.push((index, failure));
                    continue;
                }
            };
            if one_is_enough {
                owners.truncate(1);
            }
            if owners.len() > 1 {
                plan.contested.insert(index, owners.len());
            }
            for (node, slots) in owners {
                let part = Part { partition: index, ver: topology.ver(partition), slots };
                plan.parts.entry(node).or_default().push(part);
            }
        }
        plan
    }
}
