//! A sequential model of all keys for Porcupine, and the translation of a history into its steps.
//!
//! A replaced value never returns. So the model counts the steps that require each value, and refuses to replace it
//! before all of them have run. This excludes no valid order, and spares the search most of its backtracking.

use super::{Condition, Effect, Item, Outcome, Transaction};
use crate::search::{NEVER, nanos};
use porcupine_rs::Model;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A step with its interval. The metadata is the index of its transaction in the history.
pub(super) type TimedStep = porcupine_rs::Operation<KeysModel>;

#[derive(Debug, Clone)]
pub(super) struct KeysModel;

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Precedes all other steps of a search, and sets the state.
    Start(State),
    Commit {
        /// Each item, with the number of certain commits that require the value that it puts.
        items: Arc<[(Item, usize)]>,
        /// Whether the commit was acknowledged, or one of its values was observed.
        is_certain: bool,
    },
    /// The item's condition is false.
    Cancel(Item),
    /// Ends a search. The steps that follow take effect later, or never.
    End,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum State {
    Holds(Arc<[Option<Contents>]>),
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Contents {
    value: u64,
    /// The number of certain commits that require the value and have not run yet.
    readers: usize,
}

/// Returns the steps of a history in the order of their invocations.
pub(super) fn steps(history: &[Transaction]) -> Vec<TimedStep> {
    let deadlines = commit_deadlines(history);
    let certain = history.iter().zip(&deadlines).filter(|(_, deadline)| deadline.is_some());
    let mut readers = BTreeMap::new();
    let mut replaced = BTreeSet::new();
    for item in certain.flat_map(|(transaction, _)| &transaction.items) {
        if let Some(required) = item.required() {
            *readers.entry(required).or_insert(0) += 1;
        }
        replaced.extend(item.replaced());
    }

    let with_readers = |item: &Item| (*item, *item.written().and_then(|it| readers.get(&it)).unwrap_or(&0));
    let may_write = |items: &[Item]| {
        items.iter().any(|item| item.effect != Effect::Keep)
            && !items.iter().filter_map(Item::replaced).any(|value| replaced.contains(&value))
    };

    let mut steps = Vec::new();
    for (index, Transaction { invoked, completed, items, outcome, .. }) in history.iter().enumerate() {
        let timed =
            |step, until| TimedStep { metadata: Some(index), ..Step::during(step, nanos(*invoked), until) };
        let commit =
            |is_certain| Step::Commit { items: items.iter().map(with_readers).collect(), is_certain };
        match (outcome, deadlines[index]) {
            (_, Some(deadline)) => steps.push(timed(commit(true), deadline)),
            (Outcome::Unknown, None) if may_write(items) => steps.push(timed(commit(false), NEVER)),
            (Outcome::Cancelled(failed), None) => {
                steps.extend(failed.iter().map(|item| timed(Step::Cancel(items[*item]), nanos(*completed))));
            }
            _ => {}
        }
    }
    steps.sort_by_key(|step| step.call_time);
    steps
}

/// Returns for each transaction the time by which it has certainly committed, if there is one.
fn commit_deadlines(history: &[Transaction]) -> Vec<Option<i64>> {
    let mut first_observed = BTreeMap::new();
    for transaction in history.iter().filter(|it| it.outcome == Outcome::Committed) {
        for required in transaction.items.iter().filter_map(Item::required) {
            let first = first_observed.entry(required).or_insert(transaction.completed);
            *first = transaction.completed.min(*first);
        }
    }

    let deadline = |transaction: &Transaction| match transaction.outcome {
        Outcome::Committed => Some(nanos(transaction.completed)),
        Outcome::Unknown => {
            let observed = transaction.items.iter().filter_map(|item| first_observed.get(&item.written()?));
            Some(nanos(transaction.invoked.max(*observed.min()?)))
        }
        Outcome::Cancelled(_) | Outcome::Failed => None,
    };
    history.iter().map(deadline).collect()
}

impl Step {
    pub(super) fn during(self, call_time: i64, return_time: i64) -> TimedStep {
        TimedStep { client_id: None, call_time, return_time, op: self, metadata: None }
    }
}

impl Model for KeysModel {
    type State = State;
    type Op = Step;
    type Metadata = usize;

    fn init() -> State {
        State::Ended
    }

    fn step(state: &State, step: &Step) -> (bool, State) {
        match (state, step) {
            (_, Step::Start(start)) => (true, start.clone()),
            (State::Ended, _) | (_, Step::End) => (true, State::Ended),
            (State::Holds(keys), Step::Cancel(item)) => (!item.holds_in(keys), state.clone()),
            (State::Holds(keys), Step::Commit { items, is_certain }) => {
                commit(keys, items, *is_certain).map_or((false, State::Ended), |next| (true, next))
            }
        }
    }
}

/// Returns the state after a commit, or `None` if the commit cannot be the next step.
fn commit(keys: &[Option<Contents>], items: &[(Item, usize)], is_certain: bool) -> Option<State> {
    if !items.iter().all(|(item, _)| item.holds_in(keys)) {
        return None;
    }

    let mut keys = keys.to_vec();
    for &(item, readers) in items {
        let held = &mut keys[item.key];
        if is_certain && item.required().is_some() {
            held.as_mut()?.readers -= 1;
        }
        match item.effect {
            Effect::Keep => {}
            _ if held.is_some_and(|held| held.readers > 0) => return None,
            Effect::Put(value) => *held = Some(Contents { value, readers }),
            Effect::Delete => *held = None,
        }
    }
    Some(State::Holds(keys.into()))
}

impl Item {
    fn holds_in(&self, keys: &[Option<Contents>]) -> bool {
        let held = keys[self.key];
        match self.condition {
            Condition::Any => true,
            Condition::Absent => held.is_none(),
            Condition::Present => held.is_some(),
            Condition::Is(value) => held.is_some_and(|held| held.value == value),
        }
    }

    /// Returns the key and the value that the condition names.
    fn required(&self) -> Option<(usize, u64)> {
        let Condition::Is(value) = self.condition else { return None };
        Some((self.key, value))
    }

    /// Returns the key and the value that a commit is known to replace or delete.
    fn replaced(&self) -> Option<(usize, u64)> {
        self.required().filter(|_| self.effect != Effect::Keep)
    }

    /// Returns the key and the value that a commit puts.
    fn written(&self) -> Option<(usize, u64)> {
        let Effect::Put(value) = self.effect else { return None };
        Some((self.key, value))
    }
}
