//! The rollback check of a voter of the cluster state (`core/src/node/lifecycle/rollback.rs`).
//!
//! Voters 0 and 1 have decided an epoch without voter 2. Voter 1 then starts from a disk that lacks its vote, and either
//! of the others may know of the later run. An answer may be lost or late, and any wait may time out. The
//! voter does not write more batches than it has lost and then restart: no count could show that rollback.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

/// The voters other than the one that is rolled back.
const PEERS: [usize; 2] = [0, 1];
/// The peer that has missed the decision. A ballot that includes the other one finds it.
const UNAWARE: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    WaitForMajority,
    CompareBeforeVoting,
    WithholdOwnCount,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    /// Which peers know of the run that the disk has lost.
    is_witness: [bool; 2],
    /// Which peers have answered in this run.
    has_answered: [bool; 2],
    /// Which peers have this run's count, and can't tell it from that of a lost run with the same boot number.
    is_confused: [bool; 2],
    is_revealed: bool,
    is_checked: bool,
    /// The voter has recorded its rollback, which survives a restart.
    is_unconfirmed: bool,
    has_decision: bool,
    has_forked: bool,
    has_decided_next: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Gossip(usize),
    Answer(usize),
    /// The voter stops waiting, and acts on the answers that it has.
    Compare,
    Restart,
    /// A ballot of the voter and one peer.
    Ballot(usize),
    /// A ballot of all voters, which confirms the voter.
    Confirm,
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        PEERS
            .into_iter()
            .flat_map(|it| [Gossip(it), Answer(it), Ballot(it)])
            .chain([Compare, Restart, Confirm])
            .collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Gossip(peer) => {
                self.is_confused[peer] |=
                    self.has_answered.contains(&true) || !self.has(Rule::WithholdOwnCount);
            }
            Action::Answer(peer) => {
                self.is_revealed |= self.is_witness[peer] && !self.is_confused[peer];
                self.has_answered[peer] = true;
                self.is_checked |= !self.has(Rule::CompareBeforeVoting);
            }
            Action::Compare => {
                self.is_unconfirmed |= self.is_revealed && !self.has_decision;
                self.is_checked |= self.has_answered.contains(&true) || !self.has(Rule::WaitForMajority);
            }
            Action::Restart => {
                self.has_answered = [false; 2];
                self.is_confused = [false; 2];
                self.is_revealed = false;
                self.is_checked = false;
            }
            Action::Ballot(peer) => {
                require(self.is_checked && !self.is_unconfirmed)?;
                self.has_decided_next |= self.has_decision && peer == UNAWARE;
                self.has_forked |= !self.has_decision && peer == UNAWARE;
                self.has_decision = true;
            }
            Action::Confirm => {
                require(self.is_checked && !self.has_forked)?;
                self.has_decision = true;
                self.is_unconfirmed = false;
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("a fork needs a voter that is no witness", |_, state: &Self| {
                !state.has_forked || state.is_witness.contains(&false)
            }),
            Property::sometimes("a rollback without a witness forks", |_, state: &Self| state.has_forked),
            Property::sometimes("the voter votes again", |_, state: &Self| {
                state.is_witness == [true; 2] && state.has_decided_next
            }),
        ]
    }
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn a_voter_whose_rollback_its_peers_know_forks_nothing() {
    let start = |without| {
        let witnesses = [[true, true], [true, false], [false, true], [false, false]];
        witnesses.map(|is_witness| State { without, is_witness, ..State::default() })
    };
    verify(start(None));

    for rule in [Rule::WaitForMajority, Rule::CompareBeforeVoting, Rule::WithholdOwnCount] {
        refute(rule, "a fork needs a voter that is no witness", start(Some(rule)));
    }
}
