//! Four proposals for one register reach an acceptor as deltas or whole, in any order and any number of times.
//!
//! Paxos needs only that an acceptor which holds a ballot holds that ballot's value, so one acceptor is enough.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const BALLOTS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    MatchBase,
    UniqueBallots,
    ResendWhole,
    RefuseLowerBallots,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    value: u8,
    /// The ballot that the proposer has built on, and the bits in which the values differ.
    delta: Option<(usize, u8)>,
    is_sent_whole: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    proposals: [Option<Proposal>; BALLOTS],
    /// The acceptor's ballot and value.
    row: Option<(usize, u8)>,
    has_gone_back: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Propose {
        ballot: usize,
        base: Option<usize>,
        value: u8,
    },
    DeliverDelta(usize),
    DeliverWhole(usize),
    /// Anti-entropy or a transfer.
    Copy(usize),
    /// The row is lost, or collected as a tombstone.
    Lose,
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn accept(&mut self, ballot: usize, value: u8) -> Option<()> {
        let is_lower = self.row.is_some_and(|(held, _)| ballot < held);
        require(!is_lower || !self.has(Rule::RefuseLowerBallots))?;
        self.has_gone_back |= is_lower;
        self.row = Some((ballot, value));
        Some(())
    }

    /// Whether the messages of the newest proposal bring the acceptor up to date.
    fn catches_up(mut self) -> bool {
        let Some(newest) = self.proposals.iter().rposition(Option::is_some) else { return true };
        self.step(Action::DeliverDelta(newest));
        self.step(Action::DeliverWhole(newest));
        self.row.is_some_and(|(held, _)| held == newest)
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        let mut actions = vec![Action::Lose];
        for ballot in 0..BALLOTS {
            actions.extend([
                Action::DeliverDelta(ballot),
                Action::DeliverWhole(ballot),
                Action::Copy(ballot),
            ]);
            for base in (0..ballot).map(Some).chain([None]) {
                actions.extend((0..3).map(|value| Action::Propose { ballot, base, value }));
            }
        }
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Propose { ballot, base, value } => {
                require(self.proposals[ballot].is_none() || !self.has(Rule::UniqueBallots))?;
                let delta = match base {
                    Some(base) => Some((base, self.proposals[base]?.value ^ value)),
                    None => None,
                };
                self.proposals[ballot] = Some(Proposal { value, delta, is_sent_whole: delta.is_none() });
            }
            Action::DeliverDelta(ballot) => {
                let (base, change) = self.proposals[ballot]?.delta?;
                match self.row.filter(|(held, _)| *held == base || !self.has(Rule::MatchBase)) {
                    Some((_, value)) => self.accept(ballot, value ^ change)?,
                    None => {
                        require(self.has(Rule::ResendWhole))?;
                        self.proposals[ballot].as_mut()?.is_sent_whole = true;
                    }
                }
            }
            Action::DeliverWhole(ballot) => {
                let proposal = self.proposals[ballot].filter(|proposal| proposal.is_sent_whole)?;
                self.accept(ballot, proposal.value)?;
            }
            Action::Copy(ballot) => {
                require(self.row.is_none_or(|(held, _)| held < ballot))?;
                self.row = Some((ballot, self.proposals[ballot]?.value));
            }
            Action::Lose => self.row = None,
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("a ballot has one value", |_, state: &Self| {
                let proposed = |ballot: usize| state.proposals[ballot].map(|proposal| proposal.value);
                state.row.is_none_or(|(ballot, value)| proposed(ballot) == Some(value))
            }),
            Property::always("ballots rise", |_, state: &Self| !state.has_gone_back),
            Property::always("catches up", |_, state: &Self| state.catches_up()),
        ]
    }
}

#[test]
fn a_delta_gives_an_acceptor_the_value_of_its_ballot() {
    verify([State::default()]);

    for (rule, invariant) in [
        (Rule::MatchBase, "a ballot has one value"),
        (Rule::UniqueBallots, "a ballot has one value"),
        (Rule::ResendWhole, "catches up"),
        (Rule::RefuseLowerBallots, "ballots rise"),
    ] {
        refute(rule, invariant, [State { without: Some(rule), ..State::default() }]);
    }
}
