//! One slot with two keys moves from a source to a target, while commands run
//! (`core/replica/src/vnode/stateful/moves.rs`).
//!
//! Each node learns of versions late, and may skip some. A copy outlives changes of the version, and a page may be sent again.
//! The state is durable, so a restart ends only the copy.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const VERSIONS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    Seal,
    SealOnDisk,
    TouchPassedKeys,
    SealOfThisVersion,
    CopyOnAfterNewVersion,
    CopyIds,
    SwitchAtItsVersion,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Dual,
    Aborted,
    Switched,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    #[default]
    Partial,
    Complete,
    Live,
    Sealed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Page {
    /// For each key in the page, whether its value is still the latest.
    values: [Option<bool>; 2],
    sealed_at: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Outgoing {
    cursor: usize,
    touched: [bool; 2],
    /// The last page, until the target asks for the next.
    sent: Option<Page>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    log: [Phase; VERSIONS],
    newest: usize,
    views: [usize; 2],
    roles: [Role; 2],
    /// Whether each node has the latest value of each key.
    is_current: [[bool; 2]; 2],
    outgoing: Option<Outgoing>,
    /// Whether the target has imported a page of its copy.
    has_begun: bool,
    proposed_at: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write(usize, usize),
    SendPage { may_seal: bool },
    Import,
    BeginAgain,
    Restart(usize),
    Propose,
    Commit(Phase),
    Learn(usize, usize),
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let mut actions =
            vec![SendPage { may_seal: false }, SendPage { may_seal: true }, Import, BeginAgain, Propose];
        actions.extend([Phase::Dual, Phase::Aborted, Phase::Switched].map(Commit));
        for node in [SOURCE, TARGET] {
            actions.push(Restart(node));
            actions.extend(KEYS.map(|key| Write(node, key)));
            actions.extend((1..VERSIONS).map(|version| Learn(node, version)));
        }
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Write(node, key) => self.write(node, key)?,
            Action::SendPage { may_seal } => self.send_page(may_seal)?,
            Action::Import => self.import()?,
            Action::BeginAgain => {
                require(self.roles[TARGET] == Role::Partial)?;
                self.discard_copy();
            }
            Action::Restart(TARGET) => self.has_begun = false,
            Action::Restart(_) => {
                self.outgoing = None;
                if !self.has(Rule::SealOnDisk) && self.roles[SOURCE] == Role::Sealed {
                    self.roles[SOURCE] = Role::Live;
                }
            }
            Action::Propose => {
                require(self.roles[TARGET] == Role::Complete)?;
                self.proposed_at = Some(self.views[TARGET]);
            }
            Action::Commit(phase) => self.commit(phase)?,
            Action::Learn(node, version) => self.learn(node, version)?,
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("one current vnode", |_, state: &Self| {
                let is_right =
                    |node: usize| state.roles[node] != Role::Live || state.is_current[node] == [true; 2];
                state.roles != [Role::Live; 2] && is_right(SOURCE) && is_right(TARGET)
            }),
            Property::sometimes("the target serves", |_, state: &Self| state.roles[TARGET] == Role::Live),
        ]
    }
}

impl State {
    fn write(&mut self, node: usize, key: usize) -> Option<()> {
        require(self.roles[node] == Role::Live)?;
        self.is_current[1 - node][key] = false;

        let marks = self.has(Rule::TouchPassedKeys);
        if let Some(outgoing) = &mut self.outgoing {
            outgoing.touched[key] |= marks && key < outgoing.cursor;
            if let Some(page) = &mut outgoing.sent {
                page.values[key] = page.values[key].map(|_| false);
            }
        }
        Some(())
    }

    fn send_page(&mut self, may_seal: bool) -> Option<()> {
        require(self.is_moving() && self.roles[TARGET] == Role::Partial)?;
        let mut outgoing = match self.outgoing {
            Some(outgoing) => outgoing,
            None if !self.has_begun => Outgoing::default(),
            None => (!self.has(Rule::CopyIds))
                .then_some(Outgoing { cursor: KEYS.len(), ..Outgoing::default() })?,
        };
        require(outgoing.sent.is_none())?;

        let mut page = Page::default();
        let walked = KEYS.get(outgoing.cursor).copied();
        outgoing.cursor += usize::from(walked.is_some());
        if let Some(key) = walked.or_else(|| KEYS.into_iter().find(|key| outgoing.touched[*key])) {
            page.values[key] = Some(self.is_current[SOURCE][key]);
            outgoing.touched[key] = false;
        }

        if may_seal && outgoing.cursor == KEYS.len() && outgoing.touched == [false; 2] {
            page.sealed_at = Some(self.views[SOURCE]);
            self.roles[SOURCE] = if self.has(Rule::Seal) { Role::Sealed } else { Role::Live };
        }
        self.outgoing = Some(Outgoing { sent: Some(page), ..outgoing });
        Some(())
    }

    /// The page may have been sent first at any earlier version.
    fn import(&mut self) -> Option<()> {
        require(self.is_moving() && self.roles[TARGET] == Role::Partial)?;
        let page = self.outgoing.as_mut()?.sent.take()?;
        self.has_begun = true;
        for key in KEYS {
            self.is_current[TARGET][key] = page.values[key].unwrap_or(self.is_current[TARGET][key]);
        }

        if page.sealed_at.is_some_and(|at| at == self.views[TARGET] || !self.has(Rule::SealOfThisVersion)) {
            self.roles[TARGET] = Role::Complete;
        }
        Some(())
    }

    fn commit(&mut self, phase: Phase) -> Option<()> {
        let has_evidence =
            self.proposed_at.is_some_and(|at| at == self.newest || !self.has(Rule::SwitchAtItsVersion));
        require(match (self.log[self.newest], phase) {
            (Phase::Dual, Phase::Switched) => has_evidence,
            (Phase::Dual, _) => true,
            (Phase::Aborted, Phase::Dual) => true,
            _ => false,
        })?;
        self.newest += 1;
        *self.log.get_mut(self.newest)? = phase;
        Some(())
    }

    fn learn(&mut self, node: usize, version: usize) -> Option<()> {
        require(self.views[node] < version && version <= self.newest)?;
        self.views[node] = version;

        match (node, self.log[version]) {
            (SOURCE, Phase::Switched) => {}
            (SOURCE, phase) => {
                self.roles[SOURCE] = Role::Live;
                self.outgoing = self.outgoing.filter(|_| phase == Phase::Dual);
            }
            (_, Phase::Switched) => self.roles[TARGET] = Role::Live,
            (_, Phase::Dual) if self.has(Rule::CopyOnAfterNewVersion) => self.roles[TARGET] = Role::Partial,
            (_, Phase::Dual) => {}
            (_, Phase::Aborted) => self.discard_copy(),
        }
        Some(())
    }

    fn discard_copy(&mut self) {
        self.roles[TARGET] = Role::Partial;
        self.is_current[TARGET] = [false; 2];
        self.has_begun = false;
        self.outgoing = None;
    }

    /// The fence lets a pull pass only between nodes at the same version.
    fn is_moving(&self) -> bool {
        self.views[SOURCE] == self.views[TARGET] && self.log[self.views[SOURCE]] == Phase::Dual
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn only_a_current_vnode_serves() {
    use Rule::*;
    let start = |without| {
        [State {
            without,
            roles: [Role::Live, Role::Partial],
            is_current: [[true; 2], [false; 2]],
            ..State::default()
        }]
    };
    verify(start(None));

    for rule in [
        Seal,
        SealOnDisk,
        TouchPassedKeys,
        SealOfThisVersion,
        CopyOnAfterNewVersion,
        CopyIds,
        SwitchAtItsVersion,
    ] {
        refute(rule, "one current vnode", start(Some(rule)));
    }
}
