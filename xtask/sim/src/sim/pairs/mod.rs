//! Pairwise fault simulation: each seed picks two kinds of fault and makes them overlap.
//!
//! Nodes are down for minutes and miss thousands of writes. Each key has one writer, so its valid values are known
//! ([`book`]). Every key, the key listing and the terms of an index are read through every node: during the faults,
//! immediately after them, and when the cluster is idle ([`mod@play`]).
//!
//! Any 136 consecutive seeds cover every pair once. If both faults can destroy a store, each key gets five replicas.

mod book;
mod few;
mod play;
mod registers;
mod table;
mod trouble;
mod work;

pub(super) use play::{Course, Run, play};
pub(super) use table::Table;
pub(crate) use trouble::{Spell, Trouble};
pub(super) use work::Answers;

use super::plan::{Plan, small};
use rondel_core::{
    env::Rng,
    ring::Bits,
    testing::{Shape, nemesis::Schedule},
};
use std::fmt;

/// The parameters of a pair run, in addition to the cluster and its faults.
#[derive(Debug, Clone)]
pub(crate) struct Pair {
    pub(crate) spells: [Spell; 2],
    /// How many keys are written before the faults, and how many in bulk while both are active.
    pub(crate) keys_before: u32,
    pub(crate) keys_missed: u32,
    /// Whether the run also has last-write-wins keys with blind writes.
    pub(crate) registers: bool,
}

impl fmt::Display for Pair {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = &self.spells;
        write!(out, "{one}; {other}; {} keys are written meanwhile", self.keys_missed)
    }
}

/// Generates the pair run of a seed.
pub(super) fn draw(seed: u64) -> Plan {
    let mut plan = Plan::draw(seed);
    let mut rng = Rng::from_seed(seed ^ 0x2B_AD_2B_AD);
    let pair = Trouble::pair(seed);
    let (nodes, copies) = trouble::nodes_and_copies(pair);
    plan.shape = Shape { nodes, bits: Bits::of_count(16).unwrap_or(Bits::DEFAULT), replicas: copies };
    (plan.n_val, plan.theme, plan.data_types) = (copies, "", trouble::keeps_all(pair));
    (plan.schedule, plan.changes) = (Schedule::default(), Vec::new());
    let spells = trouble::draw(pair, nodes, &mut rng);
    for (next, spell) in (nodes..).zip(&spells) {
        spell.add_to(&mut plan.schedule, &mut plan.changes, next, &mut rng);
    }
    trouble::add_slow_return(&spells, nodes, &mut plan.schedule, &mut rng);
    plan.schedule.0.sort_by_key(|fault| fault.at);
    plan.changes.sort_by_key(|change| change.at);
    // The changes of a pair run concurrently, and a staged split would hold up the others.
    if let Some(mut ring) =
        super::ring::RingChanges::of(seed, plan.shape.bits).filter(|_| plan.changes.is_empty())
        && let Some(fault) = plan.schedule.0.last()
    {
        ring.split(&mut plan.changes, fault.at, fault.at + fault.lasts);
    }
    // In a larger cluster each costs more, and is read through more nodes.
    let keys_missed = if nodes > 3 { 500 + small(&mut rng, 700) } else { 1_000 + small(&mut rng, 1_500) };
    plan.pair = Some(Pair {
        spells,
        keys_before: 100 + small(&mut rng, 200),
        keys_missed,
        registers: trouble::keeps_order(pair),
    });
    plan
}
