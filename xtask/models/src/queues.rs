//! Lock queues with wounds, sharers, turns and a single-key write. Transaction 0 is the oldest of three.
//!
//! No waiter gives up, and only a dead function's turn expires, so no timeout hides a deadlock. The model has no second
//! coordinator and no wait-die, and does not prove freedom from starvation.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::{Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    Wound,
    WoundCompatible,
    WoundYoungerOnly,
    ResolveHolders,
    ExpireTurns,
    TurnsInKeyOrder,
    OldestFirst,
    ChecksQueue,
    WritersAwaitTurn,
}

/// A transaction's progress on one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Hash)]
enum Lock {
    NeedsTurn,
    AwaitsTurn,
    #[default]
    Unsent,
    Waiting,
    Held,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Running,
    Wounded,
    Committed,
    Dead,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    writes: [[bool; 2]; 3],
    locks: [[Lock; 2]; 3],
    phases: [Phase; 3],
    turns: [Option<usize>; 2],
    /// A single-key write waits for key 0.
    has_single_write: bool,
    has_overtaken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Send(usize, usize),
    Wound(usize, usize),
    Release(usize, usize),
    Commit(usize),
    Retry(usize),
    ExpireTurn(usize),
    SingleWrite,
    Crash,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let mut actions = vec![ExpireTurn(0), ExpireTurn(1), SingleWrite, Crash];
        for id in 0..3 {
            actions.extend([Commit(id), Retry(id)]);
            actions
                .extend(KEYS.into_iter().flat_map(|key| [Send(id, key), Wound(id, key), Release(id, key)]));
        }
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Send(id, key) if matches!(self.phases[id], Phase::Running | Phase::Wounded) => {
                let has_other_turn = self.locks[id][1 - key] >= Lock::Unsent;
                self.locks[id][key] = match self.locks[id][key] {
                    Lock::NeedsTurn if key == 0 || has_other_turn || !self.has(Rule::TurnsInKeyOrder) => {
                        Lock::AwaitsTurn
                    }
                    Lock::Unsent if has_other_turn => Lock::Waiting,
                    _ => return None,
                };
                self.round(key);
            }
            Action::Wound(id, key)
                if self.phases[id] == Phase::Running && self.locks[id][key] == Lock::Held =>
            {
                let waiter = self.oldest_waiter(key).filter(|_| self.has(Rule::Wound))?;
                require(waiter < id || !self.has(Rule::WoundYoungerOnly))?;
                require(self.writes[id][key] || self.writes[waiter][key] || self.has(Rule::WoundCompatible))?;
                self.phases[id] = Phase::Wounded;
            }
            Action::Release(id, key)
                if self.phases[id] != Phase::Running && self.locks[id][key] == Lock::Held =>
            {
                let has_queue = self.oldest_waiter(key).is_some() || key == 0 && self.has_single_write;
                require(self.phases[id] != Phase::Dead || has_queue && self.has(Rule::ResolveHolders))?;
                self.locks[id][key] = Lock::Unsent;
                self.round(key);
            }
            Action::Commit(id) if self.phases[id] == Phase::Running && self.locks[id] == [Lock::Held; 2] => {
                self.phases[id] = Phase::Committed
            }
            Action::Retry(id)
                if self.phases[id] == Phase::Wounded && !self.locks[id].contains(&Lock::Held) =>
            {
                self.phases[id] = Phase::Running
            }
            Action::ExpireTurn(key) if self.has(Rule::ExpireTurns) => {
                require(self.phases[self.turns[key].take()?] == Phase::Dead)?;
                self.round(key);
            }
            Action::SingleWrite => {
                self.has_single_write = true;
                self.round(0);
            }
            Action::Crash if self.phases[1] == Phase::Running => self.phases[1] = Phase::Dead,
            _ => return None,
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("no deadlock", |model: &Scenarios<Self>, state: &Self| {
                let have_ended =
                    state.phases.iter().all(|phase| matches!(phase, Phase::Committed | Phase::Dead));
                let mut steps =
                    model.actions.iter().filter(|step| !matches!(step, Action::Crash | Action::SingleWrite));
                have_ended && !state.has_single_write
                    || steps.any(|step| model.next_state(state, *step).is_some())
            }),
            Property::always("fair", |_, state: &Self| {
                !state.has_overtaken && state.phases[0] != Phase::Wounded
            }),
            Property::sometimes("all commit", |_, state: &Self| state.phases == [Phase::Committed; 3]),
        ]
    }
}

impl State {
    /// Mirrors `Evaluator`.
    fn round(&mut self, key: usize) {
        self.has_single_write &= self.holders(0).count() > 0;
        let mut awaits_sharer = key == 0 && self.has_single_write;

        for id in if self.has(Rule::OldestFirst) { [0, 1, 2] } else { [2, 1, 0] } {
            let has_intent = self.holders(key).any(|holder| self.writes[holder][key]);
            let writes = self.writes[id][key];
            let spoils_turn = writes && self.turns[key].is_some_and(|turn| turn < id);

            match self.locks[id][key] {
                _ if has_intent || awaits_sharer && self.has(Rule::ChecksQueue) => return,
                Lock::AwaitsTurn if self.turns[key].is_none() => {
                    self.turns[key] = Some(id);
                    self.locks[id][key] = Lock::Unsent;
                }
                Lock::Waiting if spoils_turn && self.has(Rule::WritersAwaitTurn) => {}
                Lock::Waiting if writes && self.holders(key).next().is_some() => awaits_sharer = true,
                Lock::Waiting => {
                    self.locks[id][key] = Lock::Held;
                    self.has_overtaken |=
                        spoils_turn || writes && self.locks[0][key] == Lock::Waiting || awaits_sharer;
                    self.turns[key].take_if(|turn| *turn == id);
                }
                _ => {}
            }
        }
    }

    fn holders(&self, key: usize) -> impl Iterator<Item = usize> {
        (0..3).filter(move |id| self.locks[*id][key] == Lock::Held)
    }

    fn oldest_waiter(&self, key: usize) -> Option<usize> {
        self.locks.iter().position(|locks| matches!(locks[key], Lock::Waiting | Lock::AwaitsTurn))
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

/// Returns every mix of checks and writes, without turns and with several sets of them.
fn scenarios(without: Option<Rule>) -> impl Iterator<Item = State> {
    let plain = [Lock::Unsent; 2];
    let function = [Lock::NeedsTurn; 2];
    let casts = [
        [plain; 3],
        [function, function, plain],
        [function, plain, function],
        [plain, function, function],
        [[Lock::NeedsTurn, Lock::Unsent], function, [Lock::Unsent, Lock::NeedsTurn]],
    ];

    (0..64).flat_map(move |bits| {
        let writes = [0, 1, 2].map(|id| KEYS.map(|key| bits >> (2 * id + key) & 1 == 1));
        casts.map(|locks| State { without, writes, locks, ..State::default() })
    })
}

#[test]
fn waiters_do_not_deadlock() {
    use Rule::*;
    verify(scenarios(None));

    for rule in [Wound, WoundCompatible, ResolveHolders, ExpireTurns, TurnsInKeyOrder] {
        refute(rule, "no deadlock", scenarios(Some(rule)));
    }
    for rule in [WoundYoungerOnly, OldestFirst, ChecksQueue, WritersAwaitTurn] {
        refute(rule, "fair", scenarios(Some(rule)));
    }
}
