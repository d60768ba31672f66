//! The scatter-gather loop of coverage queries: plans, asks each node once for all of its partitions, and plans again
//! if a node can't answer.

use super::{
    RequestError,
    cover::{Cover, Covers, LOOK_AGAIN, MajorityCovers, PASSING_MAX, Unfit},
};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    ring::Partition,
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
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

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

/// The coverage plan.
#[derive(Default)]
pub(super) struct Plan {
    /// The partitions of each node.
    pub(super) parts: BTreeMap<NodeId, Vec<Part>>,
    /// The number of nodes for each partition that needs several.
    pub(super) contested: BTreeMap<u16, usize>,
    /// The partitions that a tolerant query leaves out.
    pub(super) missing: Vec<u16>,
}

/// The answers of all nodes of a plan, in its order.
pub(super) struct Gathered<T> {
    pub(super) topology: Arc<Topology>,
    pub(super) plan: Plan,
    pub(super) answers: Vec<T>,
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

impl Scatter<'_> {
    /// Calls `ask` with each node of the plan, its partitions and a deadline, until all nodes of one plan have answered.
    pub(super) async fn gather<T, F: Future<Output = Asked<T>>>(
        &self,
        mut topology: Arc<Topology>,
        ask: impl Fn(NodeId, Vec<Part>, Instant) -> F,
    ) -> Result<Gathered<T>, RequestError> {
        let (mut unfit, env) = (Unfit::new(), &self.shared.env);
        let (mut passes_by, mut patience) = (env.now() + PASSING_MAX, self.patience);
        let mut reasons = BTreeMap::<u16, String>::new();
        loop {
            let (mut plan, uncovered) = self.plan(&topology, &unfit).await;
            if let Some((partition, failure)) = uncovered.first() {
                if failure.code == FailureCode::NotReady && env.now() < passes_by {
                    unfit.clear();
                    env.sleep(LOOK_AGAIN).await;
                    // A member may have refused its report because the fallback lists have changed.
                    topology = self.shared.topology().unwrap_or(topology);
                    continue;
                }
                if !self.is_tolerant {
                    let reason = reasons.get(partition).map(|why| Failure::because(failure.code, why));
                    let failure = reason.unwrap_or_else(|| failure.clone());
                    return Err(RequestError::Uncovered { partition: *partition, failure });
                }
            }
            plan.missing = uncovered.into_iter().map(|(partition, _)| partition).collect();
            let until = self.until.min(env.now() + patience);
            let outcomes =
                join_all(plan.parts.iter().map(|(node, parts)| ask(*node, parts.clone(), until))).await;
            let (mut answers, bits) = (Vec::new(), topology.placement().bits);
            for ((node, parts), outcome) in plan.parts.iter().zip(outcomes) {
                match outcome {
                    Asked::Answered(answer) => answers.push(answer),
                    Asked::Overtaken(partition, ver) => {
                        let newer = match Partition::at(partition, bits) {
                            Some(at) => self.shared.newer(at, ver, *node, self.until).await,
                            None => None,
                        };
                        topology = newer.ok_or(RequestError::Timeout { need: 1, have: 0 })?;
                    }
                    Asked::Lacking(partitions, why) => {
                        for partition in partitions {
                            unfit.insert((*node, partition));
                            reasons.extend(why.clone().map(|why| (partition, why)));
                        }
                    }
                    Asked::Failed(failure) => {
                        tracing::debug!(%node, %failure, "a node does not answer a query");
                        if failure.code == FailureCode::Expired {
                            // It may be the only complete owner, so allow more time.
                            patience = self.until.saturating_duration_since(env.now()).min(patience * 2);
                            passes_by = passes_by.max(env.now() + PASSING_MAX);
                        }
                        unfit.extend(parts.iter().map(|part| (*node, part.partition)));
                    }
                    Asked::Fatal(error) => return Err(error),
                }
            }
            if answers.len() == plan.parts.len() {
                return Ok(Gathered { topology, plan, answers });
            }
            if topology.placement().bits != bits {
                // The indexes name other partitions after a split.
                unfit.clear();
                reasons.clear();
            }
            if env.now() >= self.until {
                return Err(RequestError::Timeout { need: 1, have: 0 });
            }
        }
    }

    /// Returns the plan, and the partitions that too few owners can answer for.
    #[boxed]
    async fn plan(&self, topology: &Topology, unfit: &Unfit) -> (Plan, Vec<(u16, Failure)>) {
        let of = (self.service, self.n);
        let partitions: Vec<Partition> = match self.within {
            Some(position) => vec![topology.partition(position)],
            None => topology.placement().iter().map(|(at, _)| at).collect(),
        };
        if self.shared.master.services[self.service].holds_registers() {
            let covers = MajorityCovers::look(self.shared, topology, of, &partitions, unfit).await;
            return plan_with(topology, &partitions, |partition| covers.of(partition));
        }
        let covers = Covers::look(self.shared, topology, of, &partitions, unfit).await;
        plan_with(topology, &partitions, |partition| covers.of(partition))
    }
}

fn plan_with(
    topology: &Topology,
    partitions: &[Partition],
    cover: impl Fn(Partition) -> Result<Cover, Failure>,
) -> (Plan, Vec<(u16, Failure)>) {
    let (mut plan, mut uncovered) = (Plan::default(), Vec::new());
    for &partition in partitions {
        let index = partition.index();
        let Cover { mut owners, one_is_enough } = match cover(partition) {
            Ok(cover) => cover,
            Err(failure) => {
                uncovered.push((index, failure));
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
    (plan, uncovered)
}
