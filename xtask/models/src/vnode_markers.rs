//! The collection of a marker from two replicas of a vnode (`core/replica/src/anti_entropy/markers.rs`).
//!
//! The key is a balance, whose marker has as many withdrawals as deposits. The first replica has withdrawn the first deposit, and may
//! deposit again. A fallback has that first deposit as a hint, and an operator may put back the second replica's old directory.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const REPLICAS: [usize; 2] = [0, 1];
const EXACT: &str = "the balance is that of the writes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    AskOwners,
    AskForHints,
    LookTwice,
    RenewActor,
    RefillFromEmpty,
}

/// The deposits of the first replica's two actors, and its withdrawals. The default is an absent key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Balance {
    deposits: [u8; 2],
    withdrawals: u8,
}

const DEPOSITED: Balance = Balance { deposits: [1, 0], withdrawals: 0 };
const MARKER: Balance = Balance { deposits: [1, 0], withdrawals: 1 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    values: [Balance; 2],
    /// The hint or the repair that is on its way to each replica.
    in_flight: [Option<Balance>; 2],
    has_hint: bool,
    is_hint_delivered: bool,
    is_refilling: bool,
    /// The looks in a row that have approved the marker.
    looks: u8,
    actor: usize,
    new_deposits: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Deposit,
    Fetch(usize),
    SendHint,
    Arrive(usize),
    ForgetHint,
    Look,
    /// Every message in flight expires.
    Pause,
    Collect(usize),
    Restore,
    Refill,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let of_replicas = REPLICAS.into_iter().flat_map(|it| [Fetch(it), Arrive(it), Collect(it)]);
        of_replicas.chain([Deposit, SendHint, ForgetHint, Look, Pause, Restore, Refill]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Deposit => {
                require(self.new_deposits < 2)?;
                self.new_deposits += 1;
                // A counter goes on with the actor that it has.
                let deposits = &mut self.values[0].deposits;
                deposits[if deposits[0] > 0 { 0 } else { self.actor }] += 1;
            }
            Action::Fetch(target) => {
                require(!self.is_refilling && self.in_flight[target].is_none())?;
                self.in_flight[target] = Some(self.values[1 - target]);
            }
            Action::SendHint => {
                require(self.has_hint && self.in_flight[1].is_none())?;
                self.in_flight[1] = Some(DEPOSITED);
            }
            Action::Arrive(target) => {
                let incoming = self.in_flight[target].take()?;
                self.is_hint_delivered |= target == 1 && incoming == DEPOSITED;
                self.values[target] = self.values[target].merged(incoming);
            }
            Action::ForgetHint => self.has_hint &= !self.is_hint_delivered,
            Action::Look => {
                require(self.looks == 0 || self.looks == 2)?;
                let owners_agree = !self.is_refilling && self.values == [MARKER; 2];
                let is_approved = (owners_agree || !self.has(Rule::AskOwners))
                    && !(self.has_hint && self.has(Rule::AskForHints));
                self.looks = if is_approved { self.looks + 1 } else { 0 };
            }
            Action::Pause => {
                self.in_flight = [None; 2];
                self.looks += u8::from(self.looks == 1);
            }
            Action::Collect(replica) => {
                require(self.looks == if self.has(Rule::LookTwice) { 3 } else { 1 })?;
                require(self.values[replica] == MARKER && !(replica == 1 && self.is_refilling))?;
                self.values[replica] = Balance::default();
                self.actor |= usize::from(replica == 0 && self.has(Rule::RenewActor));
            }
            Action::Restore => {
                self.values[1] = DEPOSITED;
                self.in_flight[1] = None;
                self.is_refilling = true;
            }
            Action::Refill => {
                require(std::mem::take(&mut self.is_refilling))?;
                let kept = if self.has(Rule::RefillFromEmpty) { Balance::default() } else { self.values[1] };
                self.values[1] = kept.merged(self.values[0]);
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always(EXACT, |_, state: &Self| {
                let second = if state.is_refilling { Balance::default() } else { state.values[1] };
                let Balance { deposits, withdrawals } = state.values[0].merged(second);
                deposits[0] + deposits[1] == withdrawals + state.new_deposits
            }),
            Property::sometimes("the marker goes", |_, state: &Self| state.values == [Balance::default(); 2]),
        ]
    }
}

impl Balance {
    fn merged(self, other: Self) -> Self {
        let deposits = [0, 1].map(|actor| self.deposits[actor].max(other.deposits[actor]));
        Self { deposits, withdrawals: self.withdrawals.max(other.withdrawals) }
    }
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn a_collection_neither_undoes_a_delete_nor_loses_a_later_write() {
    use Rule::*;
    let start = |without| [State { without, values: [MARKER, DEPOSITED], has_hint: true, ..State::default() }];
    verify(start(None));

    for rule in [AskOwners, AskForHints, LookTwice, RenewActor, RefillFromEmpty] {
        refute(rule, EXACT, start(Some(rule)));
    }
}
