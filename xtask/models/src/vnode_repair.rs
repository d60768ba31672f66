//! Anti-entropy between two replicas of a vnode, for one key that is written and then expires
//! (`core/replica/src/anti_entropy/vnodes.rs`).
//!
//! No write reaches the other replica by itself. The replicas tick in turn, and a pull may pause between its steps.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const REPLICAS: [usize; 2] = [0, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    InvalidateOnWrite,
    SkipTickedKeys,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    /// The writes that each replica has, as bits.
    values: [u8; 2],
    written: u8,
    /// The cached hash of each replica's leaf, which stands for a value.
    hashes: [Option<u8>; 2],
    /// The value that each replica's pull has fetched, and what the source had when the pull began.
    pulls: [Option<(u8, u8)>; 2],
    has_missed_write: bool,
    is_expired: bool,
    /// The ticks of both replicas since the expiry.
    ticks: usize,
    /// For how many more of its ticks each replica remembers that it has removed the key.
    remembered: [u8; 2],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write(usize),
    Fetch(usize),
    Merge(usize),
    Expire,
    Tick,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        REPLICAS.into_iter().flat_map(|it| [Write(it), Fetch(it), Merge(it)]).chain([Expire, Tick]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Write(replica) => {
                require(!self.is_expired && self.written >> replica & 1 == 0)?;
                self.written |= 1 << replica;
                self.set(replica, self.values[replica] | 1 << replica);
            }
            Action::Fetch(target) => {
                require(self.pulls[target].is_none())?;
                let offered = self.values[1 - target];
                let differs = self.hash(0) != self.hash(1);
                self.pulls[target] = Some((if differs { offered } else { 0 }, offered));
            }
            Action::Merge(target) => {
                let (fetched, offered) = self.pulls[target].take()?;
                let was_removed = self.values[target] == 0 && self.remembered[target] > 0;
                if !(was_removed && self.has(Rule::SkipTickedKeys)) {
                    self.set(target, self.values[target] | fetched);
                }
                self.has_missed_write |= !self.is_expired && self.values[target] & offered != offered;
            }
            Action::Expire => self.is_expired = true,
            Action::Tick => {
                // A pull times out before its replica's next tick.
                let replica = self.ticks % 2;
                require(self.is_expired && self.ticks < 8 && self.pulls[replica].is_none())?;
                self.ticks += 1;
                self.remembered[replica] =
                    if self.values[replica] == 0 { self.remembered[replica].saturating_sub(1) } else { 2 };
                self.set(replica, 0);
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("a pull brings all that its source had", |_, state: &Self| {
                !state.has_missed_write
            }),
            Property::always("an expired key goes", |_, state: &Self| {
                state.ticks < 4 || state.values == [0; 2]
            }),
            Property::sometimes("the replicas converge", |_, state: &Self| state.values == [3; 2]),
        ]
    }
}

impl State {
    fn set(&mut self, replica: usize, value: u8) {
        self.values[replica] = value;
        if self.has(Rule::InvalidateOnWrite) {
            self.hashes[replica] = None;
        }
    }

    fn hash(&mut self, replica: usize) -> u8 {
        *self.hashes[replica].get_or_insert(self.values[replica])
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn replicas_converge_and_expired_keys_stay_away() {
    let start = |without| [State { without, ..State::default() }];
    verify(start(None));

    refute(
        Rule::InvalidateOnWrite,
        "a pull brings all that its source had",
        start(Some(Rule::InvalidateOnWrite)),
    );
    refute(Rule::SkipTickedKeys, "an expired key goes", start(Some(Rule::SkipTickedKeys)));
}
