//! Early begins, fences, sharers, reads and repeated tokens.
//!
//! Writes increment, and `serial` runs each transaction at its commit. If every operation sees what `serial` held at
//! some moment of its run, the history is strictly serializable. What a resolver has learnt stays in a flag, so any
//! number of resolvers can act on it, however late.
//!
//! This model and those of snapshots and generations assume that tombstones outlive requests, and that the wait before
//! a retirement outlasts the old records and every node's lag. They leave out Paxos and its cached ballots, lost
//! majorities, deletes, index terms, size limits and replies with an unknown outcome.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::Property;

/// Attempts 0 and 1 belong to two requests. This one repeats attempt 0.
const RETRY: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    Fence,
    FreshFence,
    BeginDeadline,
    RetryBeginsFirst,
    CompareAttempt,
    CommitIfPending,
    KeepCommitted,
    KeepToken,
    ConfirmCancel,
    SharersExcludeWrites,
    ReleaseOwnShare,
    SingleWriteWaits,
    ReadRecord,
    ReadAgain,
    CompareRounds,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Record {
    #[default]
    Unwritten,
    OldTombstone,
    Tombstone,
    Pending(usize),
    Committed(usize),
    Done(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Unused,
    Started,
    Begun,
    Committed,
    Abandoned,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    phase: Phase,
    is_early: bool,
    is_overdue: bool,
    /// The attempt checks the keys that it does not write.
    writes: [bool; 2],
    begin_in_flight: bool,
    prepare_in_flight: [bool; 2],
    seen: [Option<u8>; 2],
    locks: [bool; 2],
    may_fence: bool,
    may_discard: bool,
    may_apply: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum ReadPhase {
    #[default]
    Key,
    Record {
        holder: usize,
        value: u8,
    },
    Release(usize),
    Again,
}

/// A joint read: two rounds over both keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Reader {
    phase: ReadPhase,
    finished_reads: usize,
    values: [u8; 2],
    /// The serial value when the read of the current key began.
    at_least: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    shares_token: bool,
    may_retry: bool,
    has_single_write: bool,
    reader: Option<Reader>,
    attempts: [Attempt; 3],
    records: [Record; 3],
    values: [u8; 2],
    serial: [u8; 2],
    has_anomaly: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Attempt(usize, Step),
    SingleWrite,
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Begin,
    Prepare(usize),
    Commit,
    Cancel,
    Retry,
    Finish,
    Expire,
    Collect,
    Resolve,
    Fence,
    Apply(usize),
    Discard(usize),
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Step::*;
        let mut steps = vec![Begin, Commit, Cancel, Retry, Finish, Expire, Collect, Resolve, Fence];
        steps.extend(KEYS.into_iter().flat_map(|key| [Prepare(key), Apply(key), Discard(key)]));

        let steps = steps.into_iter().flat_map(|step| (0..3).map(move |id| Action::Attempt(id, step)));
        steps.chain([Action::SingleWrite, Action::Read]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Attempt(id, step) => self.advance(id, step)?,
            Action::Read => self.read()?,
            Action::SingleWrite => {
                require(self.has_single_write && !(self.is_locked(0) && self.has(Rule::SingleWriteWaits)))?;
                self.has_single_write = false;
                self.values[0] += 1;
                self.serial[0] += 1;
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("atomic", |_, state: &Self| {
                KEYS.iter().all(|&key| state.is_locked(key) || state.values[key] == state.serial[key])
            }),
            Property::always("serializable", |_, state: &Self| !state.has_anomaly),
            Property::always("once", |_, state: &Self| !state.shares_token || state.serial[1] <= 1),
            Property::sometimes("both commit", |_, state: &Self| state.values == [2, 2]),
            Property::sometimes("a retry commits", |_, state: &Self| state.records[0] == Record::Done(RETRY)),
            Property::sometimes("checks share", |_, state: &Self| {
                state.attempts[..2].iter().all(|attempt| attempt.locks[0])
            }),
            Property::sometimes("a read sees a commit", |_, state: &Self| {
                state.reader.is_some_and(|reader| reader.finished_reads == 4 && reader.values == [1, 1])
            }),
        ]
    }
}

impl State {
    fn new(writes: [[bool; 2]; 2]) -> Self {
        let mut state = Self::default();
        state.start(0, writes[0], true);
        state.start(1, writes[1], true);
        state
    }

    fn start(&mut self, id: usize, writes: [bool; 2], is_early: bool) {
        let prepare_in_flight = [is_early || !self.has(Rule::RetryBeginsFirst); 2];
        self.attempts[id] = Attempt {
            phase: Phase::Started,
            is_early,
            writes,
            begin_in_flight: true,
            prepare_in_flight,
            ..Attempt::default()
        };
    }

    fn advance(&mut self, id: usize, step: Step) -> Option<()> {
        let mut own = self.attempts[id];
        let place = self.place(id);
        let record = self.records[place];
        let is_pending = record == Record::Pending(id);

        match step {
            Step::Begin if own.begin_in_flight => {
                own.begin_in_flight = false;
                let is_vacant = record.attempt().is_none() || id == RETRY && record == Record::Pending(0);
                require(if own.is_early { record == Record::Unwritten } else { is_vacant })?;

                self.records[place] = Record::Pending(id);
                if own.phase == Phase::Started && !(own.is_overdue && self.has(Rule::BeginDeadline)) {
                    own.phase = Phase::Begun;
                    own.prepare_in_flight = own.seen.map(|seen| seen.is_none());
                }
            }
            Step::Prepare(key) if own.prepare_in_flight[key] && self.intent(key).is_none() => {
                require(!(own.writes[key] && self.is_locked(key) && self.has(Rule::SharersExcludeWrites)))?;
                own.prepare_in_flight[key] = false;
                own.seen[key] = Some(self.values[key]);
                own.locks[key] = true;
            }
            Step::Commit if own.phase == Phase::Begun && !own.seen.contains(&None) => {
                require(is_pending || !self.has(Rule::CommitIfPending))?;
                self.records[place] = Record::Committed(id);
                self.has_anomaly |= own.seen != self.serial.map(Some);
                self.serial = KEYS.map(|key| self.serial[key] + u8::from(own.writes[key]));
                own.phase = Phase::Committed;
                own.may_apply = true;
            }
            // The write of the request's own token has failed a condition.
            Step::Cancel if self.shares_token && own.phase == Phase::Begun && own.seen[1] > Some(0) => {
                self.has_anomaly |= is_pending || !self.has(Rule::ConfirmCancel);
            }
            Step::Retry
                if self.may_retry && id == 0 && matches!(own.phase, Phase::Started | Phase::Begun) =>
            {
                own.phase = Phase::Abandoned;
                own.may_discard = true;
                self.start(RETRY, own.writes, false);
            }
            Step::Finish if record == Record::Committed(id) => {
                require(own.locks == [false; 2] || !self.has(Rule::KeepCommitted))?;
                let is_kept = self.shares_token && self.has(Rule::KeepToken);
                self.records[place] = if is_kept { Record::Done(id) } else { Record::Tombstone };
            }
            Step::Expire if is_pending => self.records[place] = Record::Tombstone,
            Step::Collect if record.attempt().is_none() => {
                self.records[place] = Record::Unwritten;
                // A fresh tombstone outlives the deadlines of the early begins.
                for id in 0..RETRY {
                    self.attempts[id].is_overdue |= record == Record::Tombstone
                        && self.place(id) == place
                        && self.attempts[id].phase == Phase::Started;
                }
                return Some(());
            }
            Step::Resolve if own.seen != [None; 2] && record.attempt() != Some(id) => match record {
                Record::Committed(_) if !self.has(Rule::CompareAttempt) => own.may_apply = true,
                Record::OldTombstone if !self.has(Rule::FreshFence) => own.may_discard = true,
                _ if record.attempt().is_none() && own.is_early && self.has(Rule::Fence) => {
                    own.may_fence = true
                }
                _ => own.may_discard = true,
            },
            Step::Fence if own.may_fence && record.attempt().is_none() => {
                self.records[place] = Record::Tombstone;
                own.may_discard = true;
            }
            Step::Apply(key) if own.may_apply && own.locks[key] => {
                own.locks[key] = false;
                if own.writes[key] {
                    self.values[key] = own.seen[key]? + 1;
                }
            }
            Step::Discard(key) if own.may_discard && own.locks[key] => {
                own.locks[key] = false;
                if !self.has(Rule::ReleaseOwnShare) {
                    self.attempts.iter_mut().for_each(|other| other.locks[key] = false);
                }
            }
            _ => return None,
        }
        self.attempts[id] = own;
        Some(())
    }

    /// Mirrors `resolution::read_past`, which does not fence.
    fn read(&mut self) -> Option<()> {
        let mut reader = self.reader.filter(|reader| reader.finished_reads < 4)?;
        let key = reader.finished_reads % 2;

        reader.phase = match reader.phase {
            ReadPhase::Key => {
                reader.at_least = self.serial[key];
                match self.intent(key).filter(|_| self.has(Rule::ReadRecord)) {
                    Some(holder) => ReadPhase::Record { holder, value: self.values[key] },
                    None => return self.finish_read(reader, self.values[key]),
                }
            }
            ReadPhase::Record { holder, value } => match self.records[self.place(holder)] {
                record if record == Record::Pending(holder) => return self.finish_read(reader, value),
                record if record.attempt() == Some(holder) => ReadPhase::Release(holder),
                _ if !self.has(Rule::ReadAgain) => return self.finish_read(reader, value),
                record if record.attempt().is_none() && self.attempts[holder].is_early => ReadPhase::Again,
                _ => {
                    self.attempts[holder].may_discard = true;
                    ReadPhase::Release(holder)
                }
            },
            ReadPhase::Release(holder) if self.attempts[holder].locks[key] => return None,
            ReadPhase::Release(_) | ReadPhase::Again => return self.finish_read(reader, self.values[key]),
        };
        self.reader = Some(reader);
        Some(())
    }

    fn finish_read(&mut self, mut reader: Reader, value: u8) -> Option<()> {
        let key = reader.finished_reads % 2;
        require(reader.finished_reads < 2 || reader.values[key] == value || !self.has(Rule::CompareRounds))?;
        reader.values[key] = value;
        reader.finished_reads += 1;

        // Beside a reader, all transactions write both keys.
        self.has_anomaly |= reader.finished_reads == 4 && reader.values[0] != reader.values[1];
        self.has_anomaly |= !(reader.at_least..=self.serial[key]).contains(&value);
        self.reader = Some(Reader { phase: ReadPhase::Key, at_least: 0, ..reader });
        Some(())
    }

    fn place(&self, id: usize) -> usize {
        if self.shares_token { 0 } else { id }
    }

    fn intent(&self, key: usize) -> Option<usize> {
        self.attempts.iter().position(|attempt| attempt.locks[key] && attempt.writes[key])
    }

    fn is_locked(&self, key: usize) -> bool {
        self.attempts.iter().any(|attempt| attempt.locks[key])
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Record {
    fn attempt(self) -> Option<usize> {
        let (Self::Pending(id) | Self::Committed(id) | Self::Done(id)) = self else { return None };
        Some(id)
    }
}

#[test]
fn transactions_are_atomic_and_strictly_serializable() {
    use Rule::*;
    let writers = State::new([[true; 2]; 2]);
    let skew = State::new([[true, false], [false, true]]);
    let sharers = State { has_single_write: true, ..State::new([[false, true], [false; 2]]) };
    let token = State { shares_token: true, may_retry: true, records: [Record::OldTombstone; 3], ..writers };
    let reads = State { reader: Some(Reader::default()), ..writers };
    let mut released = reads;
    released.start(1, [true; 2], false);
    verify([skew, sharers, token, reads, released, State { shares_token: true, ..released }]);

    for (rules, invariant, state) in [
        (&[Fence, BeginDeadline, CommitIfPending, KeepCommitted][..], "atomic", writers),
        (&[FreshFence, RetryBeginsFirst, CompareAttempt], "atomic", token),
        (&[KeepToken], "once", token),
        (&[ConfirmCancel], "serializable", token),
        (&[SharersExcludeWrites], "serializable", skew),
        (&[ReleaseOwnShare, SingleWriteWaits], "serializable", sharers),
        (&[ReadRecord, ReadAgain, CompareRounds], "serializable", reads),
    ] {
        rules.iter().for_each(|&rule| refute(rule, invariant, [State { without: Some(rule), ..state }]));
    }
}
