//! Two entities answer each other's sends, while callers and a third entity fill their outboxes.
//!
//! A request is answered by a send, and an answer by none. A send that has run stays in its outbox until the sender hears
//! of it. The order within an outbox matters, since an answer may wait behind a request.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

/// From this length on, an outbox takes no sends of calls.
const FULL: u8 = 2;
/// How far a send's turn may fill an outbox beyond that of its sender.
const SLACK: u8 = 1;
/// The length that no outbox reaches.
const BOUND: u8 = 14;
/// The third entity sends to the first, and gets no answers.
const RECEIVERS: [usize; 3] = [1, 0, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    RefuseCalls,
    /// The turn of a send has a higher limit than that of a call.
    FavourSends,
    /// That limit follows the sender's outbox.
    FollowSender,
    HoldBackSends,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Outbox {
    len: u8,
    /// A bit for each send that is a request, from the oldest.
    requests: u16,
    /// The sends at the front that have run.
    applied: u8,
}

impl Outbox {
    fn push(&mut self, is_request: bool) {
        self.requests |= u16::from(is_request) << self.len;
        self.len += 1;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    outboxes: [Outbox; 3],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// A call whose turn makes this many requests.
    Call(usize, u8),
    /// The receiver runs this entity's next send.
    Deliver(usize),
    Trim(usize),
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn limit_for_sends_of(&self, sender: usize) -> u8 {
        match self.without {
            Some(Rule::FavourSends) => FULL,
            Some(Rule::FollowSender) => FULL + SLACK,
            Some(Rule::HoldBackSends) => u8::MAX,
            _ => self.outboxes[sender].len.max(FULL) + SLACK,
        }
    }

    /// Whether all outboxes empty once the calls stop.
    fn drains(mut self) -> bool {
        loop {
            let before = self;
            for sender in 0..3 {
                self.step(Action::Deliver(sender));
                self.step(Action::Trim(sender));
            }
            if self == before {
                return self.outboxes.iter().all(|outbox| outbox.len == 0);
            }
        }
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        (0..3)
            .flat_map(|at| [Action::Call(at, 1), Action::Call(at, 2), Action::Deliver(at), Action::Trim(at)])
            .collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        require(self.outboxes.iter().all(|outbox| outbox.len < BOUND))?;
        match action {
            Action::Call(at, count) => {
                require(self.outboxes[at].len < FULL || !self.has(Rule::RefuseCalls))?;
                (0..count).for_each(|_| self.outboxes[at].push(true));
            }
            Action::Deliver(sender) => {
                let Outbox { len, requests, applied } = self.outboxes[sender];
                require(applied < len)?;
                if requests >> applied & 1 == 1 {
                    let receiver = RECEIVERS[sender];
                    require(self.outboxes[receiver].len < self.limit_for_sends_of(sender))?;
                    self.outboxes[receiver].push(false);
                }
                self.outboxes[sender].applied += 1;
            }
            Action::Trim(sender) => {
                let Outbox { len, requests, applied } = self.outboxes[sender];
                self.outboxes[sender] =
                    Outbox { len: len - applied, requests: requests >> applied, applied: 0 };
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("bounded", |_, state: &Self| {
                state.outboxes.iter().all(|outbox| outbox.len < BOUND)
            }),
            Property::always("drains", |_, state: &Self| state.drains()),
            Property::sometimes("both are full", |_, state: &Self| {
                state.outboxes[..2].iter().all(|outbox| outbox.len > FULL)
            }),
        ]
    }
}

#[test]
fn outboxes_that_feed_each_other_are_bounded_and_drain() {
    verify([State::default()]);

    for (rule, invariant) in [
        (Rule::RefuseCalls, "bounded"),
        (Rule::HoldBackSends, "bounded"),
        (Rule::FavourSends, "drains"),
        (Rule::FollowSender, "drains"),
    ] {
        refute(rule, invariant, [State { without: Some(rule), ..State::default() }]);
    }
}
