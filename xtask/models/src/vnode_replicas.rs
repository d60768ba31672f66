//! Two writes of one key reach three replicas of a vnode, through hints, a refill and a split
//! (`core/replica/src/request/stateful/`).
//!
//! A value is a set of writes, and a merge is their union. One replica may lose its state. Any owner may seem to be down.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::{Model, Property};

const SLOTS: [usize; 3] = [0, 1, 2];
const WRITES: [usize; 2] = [0, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    MergeHints,
    RemoveOnlyDeliveredHint,
    RefillFromAll,
    ServeOnlyAfterRefill,
    TouchDuringSplit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    values: [u8; 3],
    /// The value that each write's runner has returned, and the slots to which it has yet to be sent.
    sent: [u8; 2],
    unsent: [[bool; 3]; 2],
    /// The slots and hints that have taken each write.
    copies: [u8; 2],
    hints: [u8; 3],
    /// The hint that the owner has merged, and that is still to be removed.
    delivered: [u8; 3],
    /// The replica that has lost its state, and the others that it has yet to copy.
    lost: Option<usize>,
    uncopied: [bool; 3],
    /// The writes that were acknowledged, and on another owner, at the loss.
    survivors: u8,
    /// The child into which slot 0 is being split, and whether the key must be copied again.
    child: Option<(u8, bool)>,
    is_split: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Run(usize, usize),
    Send(usize, usize),
    Hint(usize, usize),
    Deliver(usize),
    RemoveHint(usize),
    Lose(usize),
    Copy(usize),
    CopyToChild,
    FinishSplit,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let mut actions = Vec::new();
        for slot in SLOTS {
            actions.extend(
                WRITES.into_iter().flat_map(|write| [Run(write, slot), Send(write, slot), Hint(write, slot)]),
            );
            actions.extend([Deliver(slot), RemoveHint(slot), Lose(slot), Copy(slot)]);
        }
        actions.extend([CopyToChild, FinishSplit]);
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Run(write, slot) => {
                require(self.sent[write] == 0 && self.serves(slot))?;
                self.merge(slot, 1 << write);
                self.sent[write] = self.values[slot];
                self.unsent[write] = SLOTS.map(|other| other != slot);
                self.copies[write] = 1;
            }
            Action::Send(write, slot) => {
                self.take_unsent(write, slot)?;
                self.merge(slot, self.sent[write]);
            }
            Action::Hint(write, slot) => {
                self.take_unsent(write, slot)?;
                self.hints[slot] =
                    self.sent[write] | if self.has(Rule::MergeHints) { self.hints[slot] } else { 0 };
            }
            Action::Deliver(slot) => {
                require(self.hints[slot] != 0 && self.delivered[slot] == 0)?;
                self.merge(slot, self.hints[slot]);
                self.delivered[slot] = self.hints[slot];
            }
            Action::RemoveHint(slot) => {
                let delivered = std::mem::take(&mut self.delivered[slot]);
                require(delivered != 0)?;
                if delivered == self.hints[slot] || !self.has(Rule::RemoveOnlyDeliveredHint) {
                    self.hints[slot] = 0;
                }
            }
            Action::Lose(slot) => self.lose(slot)?,
            Action::Copy(source) => {
                require(std::mem::take(&mut self.uncopied[source]))?;
                self.merge(self.lost?, self.values[source]);
                if !self.has(Rule::RefillFromAll) {
                    self.uncopied = [false; 3];
                }
            }
            Action::CopyToChild => {
                require(!self.is_split)?;
                self.child = Some((self.values[0], false));
            }
            Action::FinishSplit => {
                let (value, is_touched) = self.child.take()?;
                require(!is_touched)?;
                self.values[0] = value;
                self.is_split = true;
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("no write is lost", |model: &Scenarios<Self>, state: &Self| {
                let is_background = |action: &&Action| !matches!(action, Action::Run(..) | Action::Lose(_));
                let mut steps = model.actions.iter().filter(is_background);
                let is_at_rest = steps.all(|step| model.next_state(state, *step).is_none());

                // A lost replica gets what another had at its refill. A read repairs what was still on its way then.
                let acknowledged = state.acknowledged();
                let has = |slot: usize, writes: u8| state.values[slot] & writes == writes;
                SLOTS.into_iter().all(|slot| match state.lost == Some(slot) {
                    true => !state.serves(slot) || has(slot, state.survivors),
                    false => !is_at_rest || has(slot, acknowledged),
                })
            }),
            Property::sometimes("all is done", |_, state: &Self| {
                state.values == [3; 3] && state.is_split && state.lost.is_some()
            }),
        ]
    }
}

impl State {
    fn merge(&mut self, slot: usize, value: u8) {
        self.values[slot] |= value;
        if slot == 0 && self.has(Rule::TouchDuringSplit) {
            self.child = self.child.map(|(value, _)| (value, true));
        }
    }

    fn take_unsent(&mut self, write: usize, slot: usize) -> Option<()> {
        require(std::mem::take(&mut self.unsent[write][slot]))?;
        self.copies[write] += 1;
        Some(())
    }

    fn lose(&mut self, slot: usize) -> Option<()> {
        require(self.lost.replace(slot).is_none())?;
        self.values[slot] = 0;
        self.child = self.child.filter(|_| slot != 0);
        self.uncopied = SLOTS.map(|other| other != slot);
        self.survivors = self.acknowledged() & self.values.into_iter().fold(0, |all, value| all | value);
        Some(())
    }

    fn acknowledged(&self) -> u8 {
        WRITES.into_iter().filter(|write| self.copies[*write] >= 2).fold(0, |all, write| all | 1 << write)
    }

    fn serves(&self, slot: usize) -> bool {
        self.lost != Some(slot) || self.uncopied == [false; 3] || !self.has(Rule::ServeOnlyAfterRefill)
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn replicas_keep_every_acknowledged_write() {
    use Rule::*;
    let start = |without| [State { without, ..State::default() }];
    verify(start(None));

    for rule in [MergeHints, RemoveOnlyDeliveredHint, RefillFromAll, ServeOnlyAfterRefill, TouchDuringSplit] {
        refute(rule, "no write is lost", start(Some(rule)));
    }
}
