//! Two nodes repeat requests with one idempotency token, while the replication factor rises twice.
//!
//! The settings are numbered by their epoch. Each new generation takes three: announced, current, and the old one retired.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const LAST_EPOCH: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    BeginFirst,
    CheckDisk,
    ReadAnnounced,
    ReadRetiring,
    YieldToPending,
    PersistFirst,
    RetireLate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Record {
    Pending(usize),
    Committed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    generation: usize,
    has_begun: bool,
    checked_epoch: Option<usize>,
    has_read_other: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    epoch: usize,
    disks: [usize; 2],
    attempts: [Option<Attempt>; 2],
    /// A commit stays here for as long as its token must be remembered.
    records: [Option<Record>; 3],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Place(usize, usize),
    Begin(usize),
    Check(usize),
    ReadOther(usize),
    Commit(usize),
    Learn(usize),
    Expire(usize),
    Decide,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let steps = (0..2).flat_map(|node| [Begin, Check, ReadOther, Commit, Learn].map(|step| step(node)));
        let places = (0..3).flat_map(|place| [Place(0, place), Place(1, place), Expire(place)]);
        steps.chain(places).chain([Decide]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        let has = |rule| self.without != Some(rule);
        let current = |epoch: usize| (epoch + 1) / 3;

        match action {
            // The topology, which places the record, may lag behind the disk.
            Action::Place(node, generation) => {
                require(generation <= current(self.disks[node]))?;
                self.attempts[node] = Some(Attempt { generation, ..Attempt::default() });
            }
            Action::Begin(node) => {
                let own = self.attempts[node].as_mut().filter(|own| !own.has_begun)?;
                let found = self.records[own.generation].replace(Record::Pending(node));
                require(found.is_none_or(|found| found == Record::Pending(node)))?;
                own.has_begun = true;
            }
            Action::Check(node) => {
                let own =
                    self.attempts[node].as_mut().filter(|own| own.has_begun || !has(Rule::BeginFirst))?;
                require(own.generation == current(self.disks[node]) || !has(Rule::CheckDisk))?;
                own.checked_epoch.get_or_insert(self.disks[node]);
            }
            Action::ReadOther(node) => {
                let own = self.attempts[node].as_mut()?;
                let epoch = own.checked_epoch?;
                let found = match epoch % 3 {
                    1 if has(Rule::ReadAnnounced) => self.records[current(epoch) + 1],
                    2 if has(Rule::ReadRetiring) => self.records[current(epoch) - 1],
                    _ => None,
                };
                require(found != Some(Record::Committed))?;
                require(found != Some(Record::Pending(1 - node)) || !has(Rule::YieldToPending))?;
                own.has_read_other = true;
            }
            Action::Commit(node) => {
                let own = self.attempts[node].take().filter(|own| own.has_begun && own.has_read_other)?;
                require(
                    self.records[own.generation].replace(Record::Committed) == Some(Record::Pending(node)),
                )?;
            }
            Action::Learn(node) => self.disks[node] = self.epoch.min(self.disks[node] + 1),
            Action::Expire(generation) => self.records[generation] = None,
            Action::Decide => {
                require(
                    self.epoch < LAST_EPOCH && (self.disks == [self.epoch; 2] || !has(Rule::PersistFirst)),
                )?;
                // The wait before a retirement outlasts the old generation's requests, and the retention of their tokens.
                if self.epoch % 3 == 2 && has(Rule::RetireLate) {
                    self.records[current(self.epoch) - 1] = None;
                }
                self.epoch += 1;
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("once", |_, state: &Self| {
                state.records.iter().filter(|record| **record == Some(Record::Committed)).count() <= 1
            }),
            Property::sometimes("a commit beside a lagging node", |_, state: &Self| {
                state.records[2] == Some(Record::Committed) && state.disks[0] == 4
            }),
        ]
    }
}

#[test]
fn a_token_commits_once() {
    use Rule::*;
    verify([State::default()]);

    for rule in [BeginFirst, CheckDisk, ReadAnnounced, ReadRetiring, YieldToPending, PersistFirst, RetireLate]
    {
        refute(rule, "once", [State { without: Some(rule), ..State::default() }]);
    }
}
