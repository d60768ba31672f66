//! Models of registers, transactions, entities, indexes, vnodes, replica moves, rollbacks and memory
//! (docs/internals/testing.md), checked exhaustively with `stateright`.
//!
//! Registers are linearizable, so each access is one step. No step has to happen, which covers pauses and crashes.
//! Each model has a `Rule` enum, and the checker must find a failure without any one of the rules.

#![cfg(test)]

mod commit;
mod deltas;
mod entity_backups;
mod generations;
mod outboxes;
mod pointers;
mod queues;
mod replica_moves;
mod rollbacks;
mod row_memory;
mod sends;
mod snapshots;
mod vnode_markers;
mod vnode_moves;
mod vnode_repair;
mod vnode_replicas;

use stateright::{Checker, HasDiscoveries, Model, Property};
use std::{fmt::Debug, hash::Hash};

/// Every model has two keys.
const KEYS: [usize; 2] = [0, 1];

/// The state of a model.
trait Protocol: Copy + Debug + Hash + Eq + Send + Sync + 'static {
    type Action: Copy + Debug + PartialEq + Send + Sync;

    /// Lists all actions, whether or not they are enabled.
    fn actions() -> Vec<Self::Action>;

    /// Returns `None` if the action is not enabled. The caller then drops the state.
    fn step(&mut self, action: Self::Action) -> Option<()>;

    fn properties() -> Vec<Property<Scenarios<Self>>>;
}

/// A protocol with its initial states.
struct Scenarios<P: Protocol> {
    initial: Vec<P>,
    actions: Vec<P::Action>,
}

impl<P: Protocol> Model for Scenarios<P> {
    type State = P;
    type Action = P::Action;

    fn init_states(&self) -> Vec<P> {
        self.initial.clone()
    }

    fn actions(&self, _: &P, actions: &mut Vec<P::Action>) {
        actions.extend(&self.actions);
    }

    fn next_state(&self, state: &P, action: P::Action) -> Option<P> {
        let mut next = *state;
        next.step(action)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        P::properties()
    }
}

/// Asserts that all invariants hold, and that all `sometimes` properties are reached.
fn verify<P: Protocol>(initial: impl IntoIterator<Item = P>) {
    let checker = explore(initial, HasDiscoveries::AnyFailures);
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

/// Asserts that an invariant fails without a rule, and prints the trace.
fn refute<P: Protocol>(rule: impl Debug, invariant: &'static str, initial: impl IntoIterator<Item = P>) {
    let checker = explore(initial, HasDiscoveries::AnyOf([invariant].into()));
    let trace =
        checker.discovery(invariant).unwrap_or_else(|| panic!("`{invariant}` holds without {rule:?}"));
    println!("without {rule:?}, `{invariant}` fails: {:?}", trace.into_actions());
}

fn explore<P: Protocol>(
    initial: impl IntoIterator<Item = P>,
    until: HasDiscoveries,
) -> impl Checker<Scenarios<P>> {
    let scenarios = Scenarios { initial: initial.into_iter().collect(), actions: P::actions() };
    scenarios.checker().threads(1).finish_when(until).spawn_bfs().join()
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
