//! What clients have seen of the journals, and the rules that it must follow.
//!
//! Each key's history is linearizable, and a repeated call takes effect at most once. Each send takes effect once and
//! in order, even if its sender or receiver is deleted. Each timer fires once, unless it is replaced or its entity is
//! deleted. Between two deletions the token never goes back, and no instance commits after its successor. An entity
//! that has lost most of its replicas may go back, but holds no value of a failed call.

use super::journal::{Event, Line};
use crate::sim::combined::site::CheckResult;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use xtask_history::{Operation, Outcome, check_linearizable};

const SEARCH_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct JournalHistory {
    /// The requests, as operations on a register that holds the journal's head.
    pub(super) operations: Vec<Operation>,
    /// The lines between one deletion and the next, oldest first.
    generations: Vec<Vec<Line>>,
    /// A read that contradicts `generations`.
    fork: Option<Vec<Line>>,
}

/// Checks journals that were last read when no timer or send was left. Those that a loss has `harmed` may have gone back.
pub(super) fn check(histories: &BTreeMap<&str, JournalHistory>, harmed: &[&str]) -> CheckResult {
    for (key, history) in histories {
        let describe = |problem| format!("in the entity `{key}`, {problem}: {history:?}");
        history.check_values().map_err(describe)?;
        if harmed.contains(key) {
            continue;
        }
        history.check_turns().and_then(|()| history.check_calls()).map_err(describe)?;

        for (receiver, other) in histories.iter().filter(|(receiver, _)| !harmed.contains(receiver)) {
            let sent = Vec::from_iter(history.events().filter_map(|event| match event {
                Event::Sent(to, number) if to == receiver => Some(number),
                _ => None,
            }));
            let received = Vec::from_iter(other.events().filter_map(|event| match event {
                Event::Received(from, number) if from == key => Some(number),
                _ => None,
            }));
            if sent != received {
                return Err(format!(
                    "the entity `{key}` has sent {sent:?}, and `{receiver}` has received {received:?}"
                ));
            }
        }
    }
    Ok(())
}

impl JournalHistory {
    /// Records the result of a read. Its first line is unique, and identifies the generation.
    pub(super) fn observe(&mut self, lines: &[Line]) {
        match self.generations.iter_mut().find(|known| known.first() == lines.first()) {
            None if lines.is_empty() => {}
            None => self.generations.push(lines.to_vec()),
            Some(known) if known.starts_with(lines) => {}
            Some(known) if lines.starts_with(known) => *known = lines.to_vec(),
            Some(_) => self.fork = Some(lines.to_vec()),
        }
    }

    /// Checks that each value comes from a call that may have taken effect.
    fn check_values(&self) -> CheckResult {
        let calls = self.operations.iter().filter(|operation| operation.outcome != Outcome::Failed);
        let values = BTreeSet::from_iter(calls.filter_map(|operation| operation.request.value()));

        for event in self.events().chain(self.fork.iter().flatten().map(|line| &line.event)) {
            if matches!(event, Event::Appended(value) if !values.contains(value)) {
                return Err(format!("no call accounts for {event:?}"));
            }
        }
        Ok(())
    }

    fn check_turns(&self) -> CheckResult {
        if self.fork.is_some() {
            return Err("a committed turn was overwritten".into());
        }

        let mut has_timer = false;
        for lines in &self.generations {
            if !lines.is_sorted_by_key(|line| line.token) {
                return Err("the token goes back".into());
            }

            let mut instances = BTreeSet::new();
            if !lines
                .chunk_by(|line, next| line.instance == next.instance)
                .all(|run| instances.insert(run[0].instance))
            {
                return Err("an instance commits after its successor".into());
            }

            has_timer = false;
            for line in lines {
                match line.event {
                    Event::TimerSet => has_timer = true,
                    Event::Woke if has_timer => has_timer = false,
                    Event::Woke => return Err("a timer fires twice, or after a deletion".into()),
                    _ => {}
                }
            }
        }
        if has_timer { Err("a timer is lost".into()) } else { Ok(()) }
    }

    fn check_calls(&self) -> CheckResult {
        let mut operations = self.operations.clone();
        for operation in &mut operations {
            let Some(value) = operation.request.value() else { continue };
            let count = self.events().filter(|event| **event == Event::Appended(value)).count();
            match (operation.outcome, count) {
                // Each open outcome would double the search.
                (Outcome::Unknown | Outcome::Failed, 0) => operation.outcome = Outcome::Failed,
                (Outcome::Unknown | Outcome::Incremented { .. }, 1) => {}
                _ => return Err(format!("a call takes effect {count} times ({operation})")),
            }
        }
        check_linearizable(&operations, SEARCH_MAX).map_err(|anomaly| anomaly.to_string())
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.generations.iter().flatten().map(|line| &line.event)
    }
}

#[cfg(test)]
mod tests {
    use super::{Event::*, *};

    #[test]
    fn each_broken_rule_is_named() {
        let line = |event| Line { event, token: 1, instance: 1 };
        let sent = |number| line(Sent("a".into(), number));
        let received = |number| line(Received("a".into(), number));

        for (reads, problem) in [
            (vec![vec![sent(1)]], "received []"),
            (vec![vec![sent(1), received(1)], vec![received(1)]], "received [1, 1]"),
            (vec![vec![sent(1), sent(2), received(2), received(1)]], "received [2, 1]"),
            (vec![vec![sent(1), sent(2)], vec![sent(1), sent(3)]], "overwritten"),
            (vec![vec![sent(1), Line { token: 0, ..sent(2) }]], "goes back"),
            (vec![vec![sent(1), Line { instance: 2, ..sent(2) }, sent(3)]], "after its successor"),
            (vec![vec![line(TimerSet), line(Woke), line(Woke)]], "fires twice"),
            (vec![vec![line(TimerSet)]], "is lost"),
            (vec![vec![line(Appended(1))]], "no call accounts"),
        ] {
            let mut history = JournalHistory::default();
            reads.iter().for_each(|lines| history.observe(lines));
            let violation = check(&[("a", history)].into(), &[]).unwrap_err();
            assert!(violation.contains(problem), "{violation}");
        }
    }
}
