//! Builds a serial order of a long history from Porcupine's orders of overlapping windows.
//!
//! Porcupine's memory is quadratic in the number of steps. So each search starts from the state after a prefix of the
//! order, and extends that prefix by one window. If it fails, the prefix may be at fault, and the search is repeated from
//! ever shorter ones. A history is accepted only with a complete order.

use super::{
    Transaction,
    model::{KeysModel, State, Step, TimedStep, steps},
};
use crate::{Anomaly, search::END};
use porcupine_rs::{CheckResult, Model as _};
use std::{collections::BTreeSet, time::Duration};

/// The number of steps that each search adds.
pub(super) const WINDOW: usize = 500;
/// The next search orders this many of a window's last steps again, since later steps often decide their order.
const OVERLAP: usize = 100;
/// A failed search over this many steps rejects the history. The bound limits its memory.
const WINDOW_MAX: usize = 16_000;

/// Searches for a serial order of the transactions that respects real time and explains all outcomes.
///
/// Time and memory are about linear in the history's length. The search revises only the last 16,000 steps of its order,
/// so a workload must read each key more often than that, and should give its deletes a value as their condition.
///
/// # Errors
/// [`Anomaly::NotSerializable`], or [`Anomaly::TimedOut`] if the search of one window takes `timeout`.
pub fn check_strictly_serializable(history: &[Transaction], timeout: Duration) -> Result<(), Anomaly> {
    let steps = steps(history);
    let keys = history.iter().flat_map(|it| &it.items).map(|item| item.key + 1).max().unwrap_or(0);
    let mut prefixes =
        vec![Prefix { state: State::Holds(vec![None; keys].into()), open: Vec::new(), end: 0 }];
    let mut end = WINDOW.min(steps.len());

    loop {
        let prefix = prefixes.last().expect("the empty prefix is never removed");
        let start = prefix.end;
        match prefix.extend(&steps, end, timeout) {
            Search::Extended(_) if end == steps.len() => return Ok(()),
            Search::Extended(longer) => {
                prefixes.push(longer);
                end = steps.len().min(end + WINDOW);
            }
            Search::Stuck(_) if start > 0 && end - start < WINDOW_MAX => {
                prefixes.retain(|prefix| prefix.end <= start.saturating_sub(end - start));
            }
            Search::Stuck(index) => return Err(Anomaly::NotSerializable(Box::new(history[index].clone()))),
            Search::TimedOut => return Err(Anomaly::TimedOut(timeout)),
        }
    }
}

/// The beginning of a serial order.
struct Prefix {
    /// The state after the prefix.
    state: State,
    /// The steps before `end` that the prefix lacks.
    open: Vec<TimedStep>,
    /// The index of the first step that no search for the prefix has seen.
    end: usize,
}

enum Search {
    Extended(Prefix),
    /// The longest order ends before the transaction with this index.
    Stuck(usize),
    TimedOut,
}

impl Prefix {
    /// Orders the steps before `end`. Those that overlap a later step may stay open.
    fn extend(&self, steps: &[TimedStep], end: usize, timeout: Duration) -> Search {
        let horizon = steps.get(end).map_or(END, |step| step.call_time);
        let mut window = [&self.open, &steps[self.end..end]].concat();
        window.push(Step::Start(self.state.clone()).during(-1, -1));
        window.push(Step::End.during(horizon, horizon));

        let (result, info) = porcupine_rs::check_operations_info_timeout(&window, timeout);
        let orders = info.partial_linearizations.iter().flatten();
        let order = orders.max_by_key(|order| order.len()).map_or(&[][..], |order| order);
        let all_but = |ordered: &[usize]| {
            let ordered: BTreeSet<_> = ordered.iter().copied().collect();
            let others = (0..window.len()).filter(move |index| !ordered.contains(index));
            others.map(|index| &window[index]).filter(|step| step.metadata.is_some())
        };

        match result {
            CheckResult::Ok => {
                let ordered = order.iter().take_while(|index| !matches!(window[**index].op, Step::End));
                let kept = &order[..ordered.count().saturating_sub(OVERLAP)];
                let apply = |state, index: &usize| KeysModel::step(&state, &window[*index].op).1;
                let state = kept.iter().fold(self.state.clone(), apply);
                Search::Extended(Self { state, open: all_but(kept).cloned().collect(), end })
            }
            CheckResult::Illegal => {
                let first = all_but(order).min_by_key(|step| step.return_time);
                Search::Stuck(first.and_then(|step| step.metadata).expect("a failed search leaves a step"))
            }
            CheckResult::Unknown => Search::TimedOut,
        }
    }
}
