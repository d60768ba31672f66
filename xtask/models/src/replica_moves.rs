//! An operator changes a key's N three times, among 1, 3 and 5, while two nodes learn of that at their own pace.
//!
//! One write suffices, since it can begin and end at any time. A read may ask any majority of the slots that its node reads.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const N_VALS: [u8; 3] = [1, 3, 5];
const CHANGES: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    JointWrites,
    ReadFormerN,
    AllKnowMove,
    AwaitEarlierWrites,
    RaiseRows,
    Compare,
    SameMove,
    AllKnowSwitch,
}

/// The committed properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Record {
    n: u8,
    from: u8,
    /// A mask of the values of N for which writes must meet their quorum.
    n_vals: u8,
    is_switched: bool,
    id: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Stage {
    Begun,
    Known,
    Raised,
    Compared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    record: Record,
    knows: [bool; 2],
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Write {
    Unsent,
    /// `is_early` says that it has begun before all nodes knew the latest attempt.
    Running {
        n_vals: u8,
        is_early: bool,
    },
    Acknowledged {
        holders: u8,
        row_n: u8,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    record: Record,
    views: [Record; 2],
    attempt: Option<Attempt>,
    write: Write,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Change(u8),
    Learn(usize),
    /// Also after a restart of the leader, or a change of the owners.
    BeginAttempt,
    Advance,
    Commit,
    BeginWrite(usize),
    /// These slots acknowledge the write.
    EndWrite(u8),
}

fn majority(n: u8) -> u32 {
    u32::from(n / 2 + 1)
}

fn first_slots(n: u8) -> u8 {
    (1 << n) - 1
}

fn greatest(n_vals: u8) -> u8 {
    N_VALS.into_iter().rfind(|n| n_vals >> n & 1 == 1).unwrap_or(0)
}

impl Record {
    fn settled(n: u8, id: u8) -> Self {
        Self { n, from: n, n_vals: 1 << n, is_switched: false, id }
    }

    fn is_moving(self) -> bool {
        self.n_vals != 1 << self.n
    }
}

impl State {
    fn new(n: u8, without: Option<Rule>) -> Self {
        let record = Record::settled(n, 0);
        Self { without, record, views: [record; 2], attempt: None, write: Write::Unsent }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn advance(&mut self) -> Option<()> {
        let mut attempt = self.attempt?;
        let stored_n = greatest(self.views[0].n_vals).max(greatest(attempt.record.n_vals));
        attempt.stage = match (attempt.stage, &mut self.write) {
            (Stage::Begun, write) => {
                let rule = if attempt.record.is_switched { Rule::AllKnowSwitch } else { Rule::AllKnowMove };
                require(attempt.knows == [true; 2] || self.without == Some(rule))?;
                if let Write::Running { is_early, .. } = write {
                    *is_early = true;
                }
                Stage::Known
            }
            (Stage::Known, Write::Running { is_early: true, .. }) => {
                require(self.without == Some(Rule::AwaitEarlierWrites))?;
                Stage::Raised
            }
            (Stage::Known, Write::Acknowledged { row_n, .. }) if self.without != Some(Rule::RaiseRows) => {
                *row_n = stored_n.max(*row_n);
                Stage::Raised
            }
            (Stage::Known, _) => Stage::Raised,
            (Stage::Raised, Write::Acknowledged { holders, row_n })
                if self.without != Some(Rule::Compare) =>
            {
                *holders |= first_slots(*row_n);
                Stage::Compared
            }
            (Stage::Raised, _) => Stage::Compared,
            (Stage::Compared, _) => return None,
        };
        self.attempt = Some(attempt);
        Some(())
    }

    fn commit(&mut self) -> Option<()> {
        let Attempt { record, stage, .. } = self.attempt.take()?;
        require(record == self.record || !self.has(Rule::SameMove))?;
        if record.is_switched {
            require(stage >= Stage::Known)?;
            self.record = Record::settled(self.record.n, self.record.id);
        } else {
            require(stage == Stage::Compared)?;
            self.record = Record { from: self.record.n, is_switched: true, ..self.record };
        }
        Some(())
    }

    fn reads_see_write(&self) -> bool {
        let Write::Acknowledged { holders, .. } = self.write else { return true };
        self.views.iter().all(|view| {
            let n = if self.has(Rule::ReadFormerN) { view.from } else { view.n };
            (holders & first_slots(n)).count_ones() + majority(n) > n.into()
        })
    }

    /// Whether the move ends once the operator rests.
    fn can_end(mut self) -> bool {
        if let Write::Running { n_vals, .. } = self.write {
            self.step(Action::EndWrite(first_slots(greatest(n_vals))));
        }
        for advances in [3, 1] {
            let learning = [Action::BeginAttempt, Action::Learn(0), Action::Learn(1)];
            for action in
                learning.into_iter().chain([Action::Advance].repeat(advances)).chain([Action::Commit])
            {
                self.step(action);
            }
        }
        !self.record.is_moving()
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        let mut actions = vec![Action::BeginAttempt, Action::Advance, Action::Commit];
        actions.extend(N_VALS.map(Action::Change));
        actions.extend((0..2).flat_map(|node| [Action::Learn(node), Action::BeginWrite(node)]));
        actions.extend((1..=first_slots(5)).map(Action::EndWrite));
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Change(n) => {
                let Record { from, n_vals, id, .. } = self.record;
                require(n != self.record.n && id < CHANGES)?;
                self.record = Record { n, from, n_vals: n_vals | 1 << n, is_switched: false, id: id + 1 };
            }
            Action::Learn(node) => {
                self.views[node] = self.record;
                self.attempt.iter_mut().for_each(|attempt| attempt.knows[node] = true);
            }
            Action::BeginAttempt => {
                require(self.record.is_moving())?;
                self.attempt = Some(Attempt { record: self.record, knows: [false; 2], stage: Stage::Begun });
            }
            Action::Advance => self.advance()?,
            Action::Commit => self.commit()?,
            Action::BeginWrite(node) => {
                require(self.write == Write::Unsent)?;
                let view = self.views[node];
                let n_vals = if self.has(Rule::JointWrites) { view.n_vals } else { 1 << view.n };
                self.write = Write::Running { n_vals, is_early: false };
            }
            Action::EndWrite(holders) => {
                let Write::Running { n_vals, .. } = self.write else { return None };
                let row_n = greatest(n_vals);
                let is_enough = |n: u8| holders.count_ones() >= u32::from(row_n - n) + majority(n);
                let mut joint = N_VALS.into_iter().filter(|n| n_vals >> n & 1 == 1);
                require(holders <= first_slots(row_n) && joint.all(is_enough))?;
                self.write = Write::Acknowledged { holders, row_n };
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("reads see the write", |_, state: &Self| state.reads_see_write()),
            Property::always("the move can end", |_, state: &Self| state.can_end()),
        ]
    }
}

#[test]
fn every_read_sees_a_write_while_its_n_changes() {
    verify(N_VALS.map(|n| State::new(n, None)));

    for rule in [
        Rule::JointWrites,
        Rule::ReadFormerN,
        Rule::AllKnowMove,
        Rule::AwaitEarlierWrites,
        Rule::RaiseRows,
        Rule::Compare,
        Rule::SameMove,
        Rule::AllKnowSwitch,
    ] {
        refute(rule, "reads see the write", N_VALS.map(|n| State::new(n, Some(rule))));
    }
}
