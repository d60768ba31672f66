//! The check without tokens: a sequential model of a register for Porcupine's search.
//!
//! An operation that may or may not take effect is an optional step, which stays open until after the history's end.
//! The model accepts it either where it changes the register, or after [`Step::End`], which stands for "never".

use crate::{Anomaly, Operation, Outcome, Request, Version};
use porcupine_rs::{CheckResult, Model};
use std::{collections::BTreeMap, time::Duration};

/// The time of [`Step::End`], and the time at which optional steps return.
pub(crate) const END: i64 = i64::MAX - 1;
pub(crate) const NEVER: i64 = i64::MAX;

/// Searches for a sequential order of one key's operations that respects real time and explains all outcomes.
///
/// # Errors
/// [`Anomaly::NotLinearizable`], or [`Anomaly::TimedOut`] after `timeout`.
pub fn check_linearizable(history: &[Operation], timeout: Duration) -> Result<(), Anomaly> {
    match porcupine_rs::check_operations_timeout(&steps(history), timeout) {
        CheckResult::Ok => Ok(()),
        CheckResult::Illegal => Err(Anomaly::NotLinearizable),
        CheckResult::Unknown => Err(Anomaly::TimedOut(timeout)),
    }
}

fn steps(history: &[Operation]) -> Vec<porcupine_rs::Operation<RegisterModel>> {
    let mut first_observed = BTreeMap::new();
    for operation in history {
        if let Some(version) = operation.observed() {
            let first = first_observed.entry(version.value).or_insert(operation.completed);
            *first = operation.completed.min(*first);
        }
    }
    let step = |op, call_time, return_time| porcupine_rs::Operation {
        client_id: None,
        call_time,
        return_time,
        op,
        metadata: None,
    };
    let mut steps = vec![step(Step::End, END, END)];
    for &Operation { invoked, completed, request, ttl, outcome, .. } in history {
        let returned = match (request, outcome) {
            (_, Outcome::Failed) | (Request::Get, Outcome::Unknown) => continue,
            // A write took effect before its value was first observed. The bound keeps the search small.
            (_, Outcome::Unknown) => {
                let observed = request.value().and_then(|value| first_observed.get(&value));
                observed.map_or(NEVER, |observed| nanos(invoked.max(*observed)))
            }
            _ => nanos(completed),
        };
        steps.push(step(Step::Request(request, outcome), nanos(invoked), returned));
        if let (Some(value), Some(ttl), false) = (request.value(), ttl, outcome == Outcome::Conflict) {
            steps.push(step(Step::Expire(value), nanos(invoked + ttl), NEVER));
        }
    }
    steps
}

pub(crate) fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(END - 1)
}

#[derive(Debug, Clone)]
struct RegisterModel;

#[derive(Debug, Clone, Copy)]
enum Step {
    Request(Request, Outcome),
    /// The cluster deletes this value, whose time to live has passed.
    Expire(u64),
    /// Follows all steps that have returned.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum State {
    Holds(Option<Contents>),
    Ended,
}

/// A [`Version`] without its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Contents {
    value: u64,
    count: u64,
}

impl From<Version> for Contents {
    fn from(Version { value, count, .. }: Version) -> Self {
        Self { value, count }
    }
}

impl Model for RegisterModel {
    type State = State;
    type Op = Step;
    type Metadata = ();

    fn init() -> State {
        State::Holds(None)
    }

    fn step(state: &State, step: &Step) -> (bool, State) {
        let State::Holds(held) = *state else { return (true, State::Ended) };
        match *step {
            Step::End => (true, State::Ended),
            Step::Expire(value) => (held.is_some_and(|held| held.value == value), State::Holds(None)),
            Step::Request(request, outcome) => {
                let (applies, next) = apply(request, held);
                match outcome {
                    Outcome::Conflict => (!applies, *state),
                    Outcome::Read(found) | Outcome::Incremented { previous: found, .. } => {
                        (found.map(Contents::from) == held, State::Holds(next))
                    }
                    _ => (applies, State::Holds(next)),
                }
            }
        }
    }
}

/// Returns whether a request's condition holds, and the register's contents afterwards if it does.
fn apply(request: Request, held: Option<Contents>) -> (bool, Option<Contents>) {
    let fresh = |value| Some(Contents { value, count: 0 });
    match request {
        Request::Get => (true, held),
        Request::Create(value) => (held.is_none(), fresh(value)),
        Request::Replace { expected, value } => (held == Some(expected.into()), fresh(value)),
        Request::Set(value) => (true, fresh(value)),
        Request::Increment(value) => {
            (true, Some(Contents { value, count: held.map_or(0, |it| it.count) + 1 }))
        }
        Request::Remove(expected) => (held == Some(expected.into()), None),
        Request::Delete => (held.is_some(), None),
    }
}
