//! Snapshots, markers and unordered commits, also while the settings change.
//!
//! Each transaction adds its bit to both keys. What a node has learnt about a transaction stays in a flag, so any number
//! of resolvers can act on it, however late. A drain is one of them, and so it only has to wait.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

/// The snapshot that a transaction is later than: 0, 1 or [`EARLIER`].
type Order = u8;
const EARLIER: Order = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    FirstDrain,
    SecondDrain,
    ActivateLast,
    AwaitPending,
    ListRecords,
    RecordDecides,
    ReadAfterBegin,
    ReadAfterLocks,
    KeepFirstImage,
    OwnImagesOnly,
    SweepEndedOnly,
    ConfirmMarkers,
    ConfirmRegister,
    ConfirmSettings,
    PersistFirst,
    MarkReleasedFactor,
}

/// What the operator does. If the factor rises, marker 0 has the old one and marker 1 the new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Change {
    #[default]
    None,
    Switch,
    Raise,
    SwitchAndRaise,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Hash)]
enum Settings {
    #[default]
    Initial,
    Announced,
    Current,
    Retired,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Record {
    #[default]
    Unwritten,
    Pending,
    Committed(Option<Order>),
    Finished,
    Aborted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Transaction {
    is_released: bool,
    record: Record,
    locks: [bool; 2],
    saw_opening: bool,
    /// For each order, whether a node has read it from the snapshot register.
    proposed: [bool; 3],
    /// For each order, whether a node would apply the commit with it.
    settled: [bool; 3],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Start,
    Claim(usize),
    ListLocks(usize),
    AwaitDecisions,
    ListRecords,
    AwaitApplies,
    TakeRegister,
    Read(usize),
    Confirm,
}

const DRAIN: &[Stage] = &[
    Stage::ListLocks(0),
    Stage::ListLocks(1),
    Stage::AwaitDecisions,
    Stage::ListRecords,
    Stage::AwaitApplies,
];
/// A snapshot's stages, each group with the rule that demands it.
const PROGRAM: [(&[Stage], Option<Rule>); 5] = [
    (&[Stage::Start, Stage::Claim(0), Stage::Claim(1)], None),
    (DRAIN, Some(Rule::FirstDrain)),
    (&[Stage::TakeRegister], None),
    (DRAIN, Some(Rule::SecondDrain)),
    (&[Stage::Read(0), Stage::Read(1), Stage::Confirm], None),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Snapshot {
    finished_stages: u8,
    claims: [bool; 2],
    awaited: [bool; 2],
    /// The transactions that were fully applied at the start.
    acknowledged: u8,
    values: [u8; 2],
    is_valid: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    change: Change,
    settings: Settings,
    /// What the snapshots' node has on disk.
    disk: Settings,
    transactions: [Option<Transaction>; 2],
    snapshots: [Option<Snapshot>; 2],
    /// Each marker's snapshot, and whether it is active.
    markers: [Option<(Order, bool)>; 2],
    register: Option<Order>,
    values: [u8; 2],
    images: [Option<(Order, u8)>; 2],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Transaction(usize, Step),
    Snapshot(Order),
    ToggleActive(usize),
    ExpireMarker(usize),
    ExpireRegister,
    Sweep(usize),
    Decide,
    Learn,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Begin,
    Lock(usize),
    Commit,
    Abort,
    ReadMarker(usize),
    ReadRegister,
    Store(Order),
    Apply(usize, Order),
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use {Action::*, Step::*};
        let mut steps =
            vec![Begin, Lock(0), Lock(1), Commit, Abort, ReadMarker(0), ReadMarker(1), ReadRegister];
        steps.extend((0..=EARLIER).flat_map(|order| [Store(order), Apply(0, order), Apply(1, order)]));

        let mut actions = vec![Snapshot(0), Snapshot(1), ExpireRegister, Decide, Learn];
        actions.extend((0..2).flat_map(|index| [ToggleActive(index), ExpireMarker(index), Sweep(index)]));
        actions.extend(steps.into_iter().flat_map(|step| [Transaction(0, step), Transaction(1, step)]));
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Transaction(id, step) => self.advance_transaction(id, step)?,
            Action::Snapshot(id) => self.advance_snapshot(id)?,
            // An activation may be late, and a late renewal may undo it.
            Action::ToggleActive(marker) => {
                let (id, is_active) = self.markers[marker]?;
                let has_drained = matches!(self.stage(id), None | Some(Stage::Read(_) | Stage::Confirm));
                require(has_drained || self.register == Some(id) && !self.has(Rule::ActivateLast))?;
                self.markers[marker] = Some((id, !is_active));
            }
            Action::ExpireMarker(marker) => _ = self.markers[marker].take()?,
            Action::ExpireRegister => _ = self.register.take()?,
            Action::Sweep(key) => {
                let (id, _) = self.images[key].take()?;
                require(self.register != Some(id) || !self.has(Rule::SweepEndedOnly))?;
            }
            Action::Decide => {
                require(self.change != Change::None)?;
                require(self.disk == self.settings || !self.has(Rule::PersistFirst))?;
                self.settings = *[Settings::Announced, Settings::Current, Settings::Retired]
                    .get(self.settings as usize)?;
            }
            Action::Learn => self.disk = self.settings,
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("whole", |_, state: &Self| {
                state.valid().all(|Snapshot { values, acknowledged, .. }| {
                    values[0] == values[1] && acknowledged & !values[0] == 0
                })
            }),
            Property::sometimes("one earlier, one later", |_, state: &Self| {
                state.valid().any(|snapshot| snapshot.values == [1; 2]) && state.images == [Some((0, 1)); 2]
            }),
            Property::sometimes("two valid snapshots", |_, state: &Self| {
                state.valid().map(|snapshot| snapshot.values[0]).eq([0, 1])
            }),
            Property::sometimes("valid after the switch", |_, state: &Self| {
                state.change == Change::SwitchAndRaise
                    && state.valid().any(|snapshot| snapshot.values[0] == 3)
            }),
        ]
    }
}

impl State {
    fn advance_transaction(&mut self, id: usize, step: Step) -> Option<()> {
        let mut own = self.transactions[id]?;
        let is_upgraded =
            matches!(self.change, Change::None | Change::Raise) || self.settings >= Settings::Current;
        require(own.is_released || is_upgraded)?;

        let is_pending = own.record == Record::Pending;
        let is_early = own.record == Record::Unwritten && !own.is_released;
        let is_committed = matches!(own.record, Record::Committed(_));
        let is_prepared = is_pending && own.locks == [true; 2];
        let may_read = is_prepared
            || is_pending && !self.has(Rule::ReadAfterLocks)
            || is_early && own.locks == [true; 2] && !self.has(Rule::ReadAfterBegin);

        match step {
            Step::Begin if own.record == Record::Unwritten => own.record = Record::Pending,
            Step::Lock(key) if is_pending || is_early => {
                require(self.transactions.iter().flatten().all(|other| !other.locks[key]))?;
                own.locks[key] = true;
            }
            Step::Commit if is_prepared && !own.is_released => own.record = Record::Committed(None),
            Step::Abort if is_pending || is_early => {
                own = Transaction { record: Record::Aborted, ..Transaction::default() }
            }
            Step::ReadMarker(marker) if !own.is_released && (may_read || is_committed) => {
                require(self.readable()[marker])?;
                match self.markers[marker] {
                    None => own.settled[usize::from(EARLIER)] = true,
                    Some((snapshot, true)) => own.settled[usize::from(snapshot)] = true,
                    Some((_, false)) => own.saw_opening |= is_committed,
                }
            }
            Step::ReadRegister if own.saw_opening || own.is_released && may_read => {
                own.proposed[usize::from(self.register.unwrap_or(EARLIER))] = true;
            }
            // This is `OrderCommit`, or the commit of the released protocol.
            Step::Store(order) if own.proposed[usize::from(order)] => {
                require(
                    is_prepared || own.record == Record::Committed(None) || !self.has(Rule::RecordDecides),
                )?;
                own.record = Record::Committed(Some(order));
                own.settled[usize::from(order)] = true;
            }
            Step::Apply(key, order) if is_committed && own.locks[key] && own.settled[usize::from(order)] => {
                let saved = self.images[key].filter(|(of, _)| *of == order && self.has(Rule::KeepFirstImage));
                self.images[key] = saved.or((order != EARLIER).then_some((order, self.values[key])));
                self.values[key] |= 1 << id;
                own.locks[key] = false;
                if own.locks == [false; 2] {
                    own = Transaction { record: Record::Finished, ..Transaction::default() };
                }
            }
            _ => return None,
        }
        // Proposals have no effect on an ordered record, and forgetting them saves states.
        if matches!(own.record, Record::Committed(Some(_))) && self.has(Rule::RecordDecides) {
            own = Transaction { saw_opening: false, proposed: [false; 3], ..own };
        }
        self.transactions[id] = Some(own);
        Some(())
    }

    fn advance_snapshot(&mut self, id: Order) -> Option<()> {
        let mut own = self.snapshots[usize::from(id)]?;
        let transactions = self.transactions.map(Option::unwrap_or_default);
        let pending = transactions.map(|other| other.record == Record::Pending);
        let committed = transactions.map(|other| matches!(other.record, Record::Committed(_)));
        let awaits = |among: [bool; 2]| (0..2).any(|other| own.awaited[other] && among[other]);

        match self.stage(id)? {
            Stage::Start => {
                own.claims = self.marked();
                own.acknowledged = self.values[0] & self.values[1];
            }
            Stage::Claim(marker) => {
                require(!own.claims[marker] || self.markers[marker].replace((id, false)).is_none())?
            }
            Stage::ListLocks(key) => {
                for (index, other) in transactions.iter().enumerate() {
                    // An apply that has reached a minority hides the lock.
                    let is_hidden = committed[index] && other.settled.contains(&true);
                    own.awaited[index] |= other.locks[key] && !is_hidden;
                }
            }
            Stage::AwaitDecisions => require(!awaits(pending) || !self.has(Rule::AwaitPending))?,
            Stage::ListRecords if self.has(Rule::ListRecords) => own.awaited = committed,
            Stage::ListRecords => {}
            Stage::AwaitApplies if awaits(committed) => return None,
            Stage::AwaitApplies => own.awaited = [false; 2],
            Stage::TakeRegister => require(self.register.replace(id).is_none())?,
            Stage::Read(key) => {
                let image = self.images[key].filter(|(of, _)| *of == id || !self.has(Rule::OwnImagesOnly));
                own.values[key] = image.map_or(self.values[key], |(_, value)| value);
            }
            // A lost claim never returns, so one step stands for all of the reads.
            Stage::Confirm => {
                let held = self.markers.map(|marker| marker.is_some_and(|(of, _)| of == id));
                let covers_all = (0..2).all(|marker| own.claims[marker] || !self.marked()[marker]);
                require(held == own.claims || !self.has(Rule::ConfirmMarkers))?;
                require(self.register == Some(id) || !self.has(Rule::ConfirmRegister))?;
                require(covers_all || !self.has(Rule::ConfirmSettings))?;
                own.is_valid = true;
            }
        }
        own.finished_stages += 1;
        self.snapshots[usize::from(id)] = Some(own);
        Some(())
    }

    fn stage(&self, id: Order) -> Option<Stage> {
        let own = self.snapshots[usize::from(id)]?;
        let applies = |rule| self.has(rule) && (rule != Rule::FirstDrain || own.claims.contains(&true));
        let groups = PROGRAM.iter().filter(|(_, rule)| rule.is_none_or(applies));
        groups.flat_map(|(stages, _)| *stages).nth(own.finished_stages.into()).copied()
    }

    /// Mirrors `TransactionSettings::marked`.
    fn marked(&self) -> [bool; 2] {
        match (self.change, self.disk) {
            (Change::Switch | Change::SwitchAndRaise, Settings::Initial) => [false; 2],
            (Change::Switch, _) | (Change::Raise, Settings::Initial) => [true, false],
            (Change::SwitchAndRaise, Settings::Announced) => [self.has(Rule::MarkReleasedFactor), true],
            (_, disk) => [disk != Settings::Retired, true],
        }
    }

    /// Returns the markers that some node may read. A node's topology may lag until the retirement.
    fn readable(&self) -> [bool; 2] {
        match self.change {
            Change::None => [true; 2],
            Change::Switch => [true, false],
            _ => [self.settings < Settings::Retired, self.settings >= Settings::Current],
        }
    }

    fn valid(&self) -> impl Iterator<Item = Snapshot> {
        self.snapshots.into_iter().flatten().filter(|snapshot| snapshot.is_valid)
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

#[test]
fn a_valid_snapshot_has_whole_transactions_and_all_acknowledged_ones() {
    use Rule::*;
    let new = Some(Transaction::default());
    let released = Some(Transaction { is_released: true, ..Transaction::default() });
    let snapshot = Some(Snapshot::default());

    let one = State { transactions: [new, None], snapshots: [snapshot, None], ..State::default() };
    let two_transactions = State { transactions: [new; 2], ..one };
    let two_snapshots = State { snapshots: [snapshot; 2], ..one };
    let raise = State { change: Change::Raise, ..one };
    let switch = State { change: Change::Switch, transactions: [new, released], ..one };
    let both = State { change: Change::SwitchAndRaise, ..switch };
    // The claims of a dead snapshot have not expired yet.
    let successor = State { markers: [Some((1, true)); 2], register: Some(1), ..two_transactions };
    verify([successor, two_snapshots, raise, switch, both]);

    for (rules, state) in [
        (&[FirstDrain, SecondDrain, ActivateLast, AwaitPending, ListRecords, RecordDecides][..], one),
        (&[ReadAfterBegin, ReadAfterLocks, SweepEndedOnly, ConfirmMarkers, ConfirmRegister], one),
        (&[KeepFirstImage], two_transactions),
        (&[OwnImagesOnly], two_snapshots),
        (&[ConfirmSettings, PersistFirst], raise),
        (&[MarkReleasedFactor], State { change: Change::SwitchAndRaise, ..one }),
    ] {
        rules.iter().for_each(|&rule| refute(rule, "whole", [State { without: Some(rule), ..state }]));
    }
}
