//! The ledger: every write of every workload, and the rules for what a response may contain.
//!
//! Each put writes a unique *version*, so the state of any key is a set of versions. A key's record begins at a
//! *checkpoint*, at which its state was certain.
//!
//! * A response contains no version that was refused or never written, and reflects every write that was acknowledged
//!   before the request.
//! * A request reports a conflict only if another write has competed with it.
//! * A value never counts as newer than a write that has replaced it.
//! * The history of each consistent key and S3 key is linearizable. Fencing tokens grow, even across restores.
//!
//! A checker accepts an anomaly only where no design could prevent it, or where the manual names it as the price of a
//! choice. The ledger excuses these:
//!
//! * A write whose outcome was unknown takes effect late, or never.
//! * A sibling is missing after a touch, since a touched value loses to any newer sibling.
//! * A response is stale, with sloppy quorums under several faults or with fewer than three replicas, or during a
//!   rollback. It must still have the checkpoint's state or a later write.
//! * A read with default quorums misses a write for half a second, because a fallback has answered for a slow owner.
//! * A replaced put or a removed element returns, if a client or node has repeated a write whose reply was lost.
//! * A write without siblings loses to an earlier one that it has not read, during races and faults if they are under 6
//!   s apart, or once a clock has been wrong.
//! * A key goes back to the checkpoint, from an accepted loss until the salvage or restore.
//! * A key holds any version that was once written, after a change of `allow_mult` or `last_write_wins`, or after a
//!   rewind or restore whose effect is uncertain. The ledger does not model these.
//! * A request is refused as overloaded without a fault, where one row exceeds a small store's backlog limit.

use super::{bank::Books, loss::Loss, site::CheckResult, touches::Touches};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use xtask_history::{Anomaly, Operation};

/// The real time that the search for a linearization may take. It normally takes milliseconds.
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(60);

/// How far apart the timestamps of simultaneous writes may be: twice the error of cluster time.
const TIMESTAMP_SPREAD: Duration = Duration::from_secs(6);

/// The number of a key within its workload.
pub(super) type Key = u32;
/// Identifies one put of a run, and determines the value that it writes.
pub(super) type Version = u32;
pub(super) type Versions = BTreeSet<Version>;

/// How the writes of a key combine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Semantics {
    /// A write replaces the versions that its client has read.
    Siblings,
    /// A put adds its version, and a delete removes those that its client has read.
    Accumulating,
    /// A write replaces all that have earlier timestamps.
    LastWriteWins,
    /// A write replaces all earlier ones, and a write that follows a read is a compare-and-set.
    Linearizable,
}

/// Which acknowledged writes a response must reflect. No response may have a version that was never written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// All that were acknowledged before the request.
    Current,
    /// None, but a key that has a value is not reported as absent. Linearizable keys are current.
    Present,
    /// None, since sloppy quorums need not overlap. But the response has the checkpoint's state or a later write, since
    /// all owners have that state, and a fallback's "not found" does not count. Linearizable keys are current.
    Sloppy,
    /// Those up to the checkpoint, also for linearizable keys: the operator has accepted the loss of later ones.
    Checkpoint,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Acknowledged(Duration),
    /// The write is running or has an unknown outcome, so it may take effect at any time.
    Unknown,
    Refused,
}

#[derive(Debug, Clone)]
pub(super) struct Write {
    /// The version of a put; `None` for a delete.
    pub(super) version: Option<Version>,
    pub(super) replaces: Versions,
    /// When the preceding read began, or the write itself if it is blind.
    pub(super) read_at: Duration,
    /// In a key with one value, the write wins over the checkpoint and over all that were acknowledged by this time.
    pub(super) follows: Option<Duration>,
    pub(super) outcome: WriteOutcome,
    /// Whether a client or a node has repeated the write of an ordinary key, or may still do so. One copy can outlive the
    /// replacement of another.
    pub(super) may_be_repeated: bool,
}

/// The expected contents of a cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Ledger {
    /// The records by workload name and key.
    pub(super) keys: BTreeMap<(&'static str, Key), KeyRecord>,
    /// The TTL of the plain bucket.
    pub(super) ttl: Option<Duration>,
    pub(super) bank: Books,
    /// The loss that the operator accepts in this episode.
    pub(super) loss: Option<Loss>,
    /// The operations on each register of a `--strong` run, in the order of their completion.
    pub(super) registers: BTreeMap<Key, Vec<Operation>>,
}

/// What has happened to one key since its checkpoint.
#[derive(Debug, Clone)]
pub(super) struct KeyRecord {
    semantics: Semantics,
    /// The state at the checkpoint.
    pub(super) checkpoint: Versions,
    pub(super) writes: Vec<Write>,
    /// The reads and writes of a linearizable key.
    pub(super) history: Vec<Operation>,
    /// The writes of a linearizable key that have no response yet, by their index in `writes`.
    pub(super) running: BTreeMap<usize, Operation>,
    pub(super) touches: Touches,
    /// The highest fencing token that a write has returned, also before the checkpoint.
    pub(super) highest_token: u64,
    /// When background clients began to race on the key, if they have since the checkpoint.
    pub(super) contended_since: Option<Duration>,
    /// Whether a call is running that no other write may overlap.
    pub(super) is_reserved: bool,
    /// Whether writes wait, so that an oracle can see what an operator's command does to the key.
    pub(super) is_held: bool,
    /// Whether the key's state is unknown until the next checkpoint. A response must still have only versions that were written.
    pub(super) is_suspended: bool,
    /// When a checkpoint was set while clients ran. Only a majority has its state, and earlier requests may predate it.
    pub(super) resumed_at: Option<Duration>,
    /// When a client's write last ended, also before the checkpoint.
    pub(super) last_write_at: Duration,
    /// The versions that the key may have had before its checkpoint.
    earlier_versions: Versions,
}

impl Ledger {
    /// Checks the tokens of each register's history, and searches for a linearization.
    pub(super) fn check_registers(&self) -> CheckResult {
        self.registers.iter().try_for_each(|(key, history)| {
            xtask_history::check(history, SEARCH_MAX).map_err(|anomaly| {
                format!("in the history of register {key}, {}", explain(&anomaly, history))
            })
        })
    }
}

impl KeyRecord {
    pub(super) fn new(semantics: Semantics) -> Self {
        Self {
            semantics,
            checkpoint: Versions::new(),
            writes: Vec::new(),
            history: Vec::new(),
            running: BTreeMap::new(),
            touches: Touches::default(),
            highest_token: 0,
            contended_since: None,
            is_reserved: false,
            is_held: false,
            is_suspended: false,
            resumed_at: None,
            last_write_at: Duration::ZERO,
            earlier_versions: Versions::new(),
        }
    }

    /// Makes `versions` the key's certain state, and forgets its writes.
    pub(super) fn set_checkpoint(&mut self, versions: Versions) {
        self.earlier_versions = self.written_versions();

        self.checkpoint = versions;
        self.writes.clear();
        self.history.clear();
        self.touches.settle(&self.earlier_versions);
        self.contended_since = None;
        self.is_suspended = false;
        self.resumed_at = None;
    }

    /// Sets a checkpoint while clients run. `versions` is what a majority has returned, and no write may be uncertain.
    pub(super) fn resume(&mut self, versions: Versions, now: Duration) {
        self.set_checkpoint(versions);
        self.contended_since = Some(now);
        self.resumed_at = Some(now);
    }

    /// Whether the record knows the key's state for a request that `began` then.
    pub(super) fn covers(&self, began: Duration, freshness: Freshness) -> bool {
        !self.is_suspended
            && self.resumed_at.is_none_or(|time| time <= began && self.horizon(began, freshness).is_some())
    }

    /// Checks that the condition of a put may have been false: the key had a value, or had changed `since` it was read.
    pub(super) fn check_refusal(
        &self,
        is_create: bool,
        since: Duration,
        freshness: Freshness,
    ) -> CheckResult {
        let may_have_changed = self.writes_since(since) > 0
            || self.touches.has_any_since(since)
            || self.possible_writes().any(|it| it.may_be_repeated);
        let may_have_value = !self.visible(since).is_empty();
        let problem = match is_create {
            _ if !self.covers(since, freshness) => return Ok(()),
            true if may_have_value => return Ok(()),
            false if may_have_changed => return Ok(()),
            true if self.written_versions().is_empty() => {
                "a create is refused, although the key never had a value"
            }
            true => "a create is refused, although the key was deleted",
            false => "a condition is refused, although nobody has written the key",
        };
        Err(self.violation(problem))
    }

    /// Whether a write may still take effect, or may be on too few replicas for a quorum to see it.
    pub(super) fn is_uncertain(&self) -> bool {
        let is_open = |write: &Write| write.outcome == WriteOutcome::Unknown || write.may_be_repeated;
        self.writes.iter().any(is_open) || self.touches.is_uncertain()
    }

    /// Whether the puts of all `versions` were acknowledged by `time`.
    pub(super) fn has_acknowledged(&self, versions: &Versions, time: Duration) -> bool {
        let mut puts =
            self.writes.iter().filter(|write| write.version.is_some_and(|it| versions.contains(&it)));
        puts.all(|put| put.is_acknowledged_by(time))
    }

    /// Returns the time by which a write must be acknowledged to have an earlier timestamp than one that `began` then.
    pub(super) fn stamped_before(&self, began: Duration) -> Option<Duration> {
        // Without faults and races, the coordinator has the earlier writes, and chooses a later timestamp.
        let Some(since) = self.contended_since else { return Some(began) };
        began.checked_sub(TIMESTAMP_SPREAD).filter(|time| *time >= since)
    }

    /// Checks that a repeated put does not count as newer than a sibling that has replaced it.
    pub(super) fn check_newest(&self, found: &Versions, newest: Version) -> CheckResult {
        if self.is_suspended || self.resumed_at.is_some() {
            return Ok(());
        }

        let mut replaced = Versions::new();
        for write in self.writes.iter().rev() {
            if write.version.is_some_and(|version| found.contains(&version) || replaced.contains(&version)) {
                replaced.extend(write.replaces.iter().filter(|version| self.outranks(write, **version)));
            }
        }

        if replaced.contains(&newest) {
            return Err(
                self.violation(&format!("the newest of {found:?} is {newest}, which another has replaced"))
            );
        }
        Ok(())
    }

    /// Counts the writes that may have taken effect after `time`.
    pub(super) fn writes_since(&self, time: Duration) -> usize {
        self.possible_writes().filter(|write| !write.is_acknowledged_by(time)).count()
    }

    /// Checks the result of a read that started at `began`.
    pub(super) fn check_read(&self, found: &Versions, began: Duration, freshness: Freshness) -> CheckResult {
        if !self.covers(began, freshness) {
            return self.check_written(found);
        }

        let horizon = self.horizon(began, freshness);
        let visible = self.visible(horizon.unwrap_or_default());
        let is_complete = |horizon| match self.has_one_value() {
            true => found.len() == 1 || found.is_empty() && self.may_hold_only(horizon, &|_| false),
            false => self.may_hold_only(horizon, &|version| found.contains(&version)),
        };
        let is_wrongly_empty = found.is_empty() && !self.may_omit(&|_| true, began, freshness);

        if !found.is_subset(&visible) {
            Err(self.violation(&format!("{found:?} has a version that was replaced, or never written")))
        } else if is_wrongly_empty || horizon.is_some_and(|horizon| !is_complete(horizon)) {
            Err(self.violation(&format!("{found:?} lacks an acknowledged write")))
        } else {
            Ok(())
        }
    }

    /// Checks that a client has written each of these versions at some time.
    pub(super) fn check_written(&self, found: &Versions) -> CheckResult {
        match found.is_subset(&self.written_versions()) {
            true => Ok(()),
            false => Err(self.violation(&format!("{found:?} has a version that was never written"))),
        }
    }

    /// Checks whether a listing of the keys with a version that `matches` may include, or omit, this key.
    pub(super) fn check_listed(
        &self,
        is_listed: bool,
        matches: impl Fn(Version) -> bool,
        began: Duration,
        freshness: Freshness,
    ) -> CheckResult {
        if !self.covers(began, freshness) {
            return Ok(());
        }

        let horizon = self.horizon(began, freshness);
        if is_listed && !self.visible(horizon.unwrap_or_default()).into_iter().any(&matches) {
            return Err(self.violation("it is included without a matching version"));
        }
        if !is_listed && !self.may_omit(&matches, began, freshness) {
            return Err(self.violation("it is left out despite a matching version"));
        }
        Ok(())
    }

    /// Checks that some sequential order explains the history.
    pub(super) fn check_linearizable(&self) -> CheckResult {
        if self.history.is_empty() || self.is_suspended {
            return Ok(());
        }
        let initial = self.checkpoint.first().map(|version| Operation {
            client: 0,
            invoked: Duration::ZERO,
            completed: Duration::ZERO,
            request: xtask_history::Request::Set((*version).into()),
            ttl: None,
            outcome: xtask_history::Outcome::Written(0),
        });
        let operations = self.history.iter().chain(self.running.values()).copied();
        let history = Vec::from_iter(initial.into_iter().chain(operations));
        xtask_history::check_linearizable(&history, SEARCH_MAX).map_err(|anomaly| explain(&anomaly, &history))
    }

    /// Returns the time before which a response must reflect all acknowledged writes, if there is one.
    fn horizon(&self, began: Duration, freshness: Freshness) -> Option<Duration> {
        match freshness {
            Freshness::Checkpoint => Some(Duration::ZERO),
            Freshness::Present | Freshness::Sloppy if self.semantics != Semantics::Linearizable => None,
            _ => Some(began),
        }
    }

    /// Whether a response to a request that started at `began` may have no version that `matches`.
    fn may_omit(&self, matches: &dyn Fn(Version) -> bool, began: Duration, freshness: Freshness) -> bool {
        let may_lack = |horizon| self.may_hold_only(horizon, &|version| !matches(version));
        if let Some(horizon) = self.horizon(began, freshness) {
            return may_lack(horizon);
        }

        // If every version matches, the response says that the key is absent.
        if freshness == Freshness::Present && self.visible(Duration::ZERO).into_iter().all(matches) {
            return may_lack(began);
        }

        // A fallback may have one write and nothing else.
        !self.checkpoint.iter().copied().any(matches)
            || self.possible_writes().any(|write| !write.version.is_some_and(matches))
    }

    /// Whether `write` has read `version`, and so has a later timestamp than all its copies. A retry within a call can be newer
    /// than a write that overlaps the call.
    fn outranks(&self, write: &Write, version: Version) -> bool {
        let may_return = |put: &Write| put.may_be_repeated && !put.is_acknowledged_by(write.read_at);
        write.replaces.contains(&version)
            && !self.writes.iter().any(|put| put.version == Some(version) && may_return(put))
    }

    pub(super) fn written_versions(&self) -> Versions {
        let written = self.possible_writes().filter_map(|write| write.version);
        written.chain(&self.checkpoint | &self.earlier_versions).collect()
    }

    fn has_one_value(&self) -> bool {
        matches!(self.semantics, Semantics::LastWriteWins | Semantics::Linearizable)
    }

    fn possible_writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| write.outcome != WriteOutcome::Refused)
    }

    fn acknowledged(&self, horizon: Duration) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(move |write| write.is_acknowledged_by(horizon))
    }

    /// Returns the states that a key with one value may have from `horizon` on.
    fn possible_values(&self, horizon: Duration) -> Vec<Option<Version>> {
        let followed = self.acknowledged(horizon).filter_map(|write| write.follows).max();
        let is_current = |write: &&Write| followed.is_none_or(|time| !write.is_acknowledged_by(time));
        let initial = followed.is_none().then(|| self.checkpoint.first().copied());
        let values = self.possible_writes().filter(is_current).map(|write| write.version).chain(initial);

        // Whatever the clocks say, a write wins over the value that its client has read.
        let is_replaced = |version| self.acknowledged(horizon).any(|write| self.outranks(write, version));
        values.filter(|value| !value.is_some_and(is_replaced)).collect()
    }

    /// Returns the versions that a response may have from `horizon` on.
    fn visible(&self, horizon: Duration) -> Versions {
        if self.has_one_value() {
            return self.possible_values(horizon).into_iter().flatten().collect();
        }
        // A write that replaces a version also replaces that version's predecessors.
        let mut replaced = Versions::new();
        for write in self.writes.iter().rev() {
            if write.is_acknowledged_by(horizon) || write.version.is_some_and(|it| replaced.contains(&it)) {
                replaced.extend(&write.replaces);
            }
        }

        let written = self.possible_writes().filter_map(|write| {
            write.version.filter(|version| write.may_be_repeated || !replaced.contains(version))
        });
        written.chain(&self.checkpoint - &replaced).collect()
    }

    /// Whether the key may, from `horizon` on, be in a state whose versions all satisfy `accepts`.
    fn may_hold_only(&self, horizon: Duration, accepts: &dyn Fn(Version) -> bool) -> bool {
        if self.has_one_value() {
            return self.possible_values(horizon).into_iter().any(|value| value.is_none_or(accepts));
        }
        // A version may be missing only if a chain of writes leads from it to a delete or to an accepted version.
        let visible = self.visible(horizon);
        let mut superseded = Versions::new();
        // The manual says that a touched value loses to any newer sibling.
        let has_rival =
            visible.iter().copied().any(accepts) || self.possible_writes().any(|it| it.version.is_none());
        let is_explained = |version, superseded: &Versions| {
            accepts(version) && visible.contains(&version)
                || superseded.contains(&version)
                || has_rival && self.touches.may_cover(version)
        };
        for write in self.writes.iter().rev().filter(|write| write.outcome != WriteOutcome::Refused) {
            if write.version.is_none_or(|version| is_explained(version, &superseded)) {
                superseded.extend(&write.replaces);
            }
        }

        let acknowledged = self.acknowledged(horizon).filter_map(|write| write.version);
        acknowledged.chain(self.checkpoint.iter().copied()).all(|version| is_explained(version, &superseded))
    }

    fn violation(&self, problem: &str) -> String {
        let headline = format!("{problem}; the checkpoint is {:?}", self.checkpoint);
        self.writes.iter().fold(headline, |text, write| format!("{text}\n    {write:?}"))
    }
}

impl Write {
    fn is_acknowledged_by(&self, time: Duration) -> bool {
        matches!(self.outcome, WriteOutcome::Acknowledged(at) if at <= time)
    }
}

fn explain(anomaly: &Anomaly, history: &[Operation]) -> String {
    history.iter().fold(anomaly.to_string(), |text, operation| format!("{text}\n    {operation}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: Duration = Duration::from_secs(1);
    const AFTER: Duration = Duration::from_secs(3);
    const ACKNOWLEDGED: WriteOutcome = WriteOutcome::Acknowledged(Duration::from_secs(2));

    /// Returns the record of a key in which version 2 replaces version 1.
    fn replaced(semantics: Semantics, outcome: WriteOutcome) -> KeyRecord {
        let write = Write {
            version: Some(2),
            replaces: [1].into(),
            read_at: BEFORE,
            follows: Some(BEFORE),
            outcome,
            may_be_repeated: false,
        };
        KeyRecord { checkpoint: [1].into(), writes: vec![write], ..KeyRecord::new(semantics) }
    }

    /// Returns whether a read may find nothing, version 1, version 2 and version 3.
    fn allowed(record: &KeyRecord, began: Duration, freshness: Freshness) -> [bool; 4] {
        [None, Some(1), Some(2), Some(3)]
            .map(|found| record.check_read(&found.into_iter().collect(), began, freshness).is_ok())
    }

    #[test]
    fn a_current_read_reflects_exactly_the_writes_that_may_have_happened() {
        for semantics in [Semantics::Siblings, Semantics::Linearizable] {
            let allowed = |outcome, began| allowed(&replaced(semantics, outcome), began, Freshness::Current);
            assert_eq!(allowed(ACKNOWLEDGED, AFTER), [false, false, true, false]);
            assert_eq!(allowed(ACKNOWLEDGED, BEFORE), [false, true, true, false]);
            assert_eq!(allowed(WriteOutcome::Unknown, AFTER), [false, true, true, false]);
            assert_eq!(allowed(WriteOutcome::Refused, AFTER), [false, true, false, false]);
        }
    }

    #[test]
    fn only_an_accepted_loss_excuses_a_stale_linearizable_read() {
        let allowed = |semantics, freshness| allowed(&replaced(semantics, ACKNOWLEDGED), AFTER, freshness);
        assert_eq!(allowed(Semantics::Siblings, Freshness::Sloppy), [false, true, true, false]);
        assert_eq!(allowed(Semantics::Siblings, Freshness::Present), [false, true, true, false]);
        assert_eq!(allowed(Semantics::Linearizable, Freshness::Sloppy), [false, false, true, false]);
        assert_eq!(allowed(Semantics::Linearizable, Freshness::Checkpoint), [false, true, true, false]);
    }

    #[test]
    fn a_sloppy_response_misses_a_key_only_if_some_replica_may_lack_it() {
        let may_miss = |record: &KeyRecord, freshness| {
            let is_allowed = record.check_read(&Versions::new(), AFTER, freshness).is_ok();
            assert_eq!(record.check_listed(false, |_| true, AFTER, freshness).is_ok(), is_allowed);
            is_allowed
        };

        let mut record = replaced(Semantics::Siblings, ACKNOWLEDGED);
        assert!(!may_miss(&record, Freshness::Sloppy));

        record.checkpoint.clear();
        assert!(may_miss(&record, Freshness::Sloppy));
        assert!(!may_miss(&record, Freshness::Present));

        record.checkpoint.insert(1);
        record.writes[0].version = None;
        assert!(may_miss(&record, Freshness::Sloppy));
    }

    #[test]
    fn a_write_wins_over_the_value_that_it_has_read_even_with_wrong_clocks() {
        let mut record = replaced(Semantics::LastWriteWins, ACKNOWLEDGED);
        record.writes[0].follows = None;
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [false, false, true, false]);

        record.writes[0].replaces.clear();
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [false, true, true, false]);
    }

    #[test]
    fn a_suspended_key_may_go_back_but_has_no_version_that_nobody_wrote() {
        let mut record = replaced(Semantics::Siblings, ACKNOWLEDGED);
        record.set_checkpoint([2].into());
        record.is_suspended = true;
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [true, true, true, false]);

        record.resume([1].into(), AFTER);
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [false, true, false, false]);
        assert_eq!(allowed(&record, BEFORE, Freshness::Current), [true, true, true, false]);
    }

    #[test]
    fn a_read_may_see_a_write_that_still_runs() {
        let operation = |request, outcome| Operation {
            client: 0,
            invoked: BEFORE,
            completed: BEFORE,
            request,
            ttl: None,
            outcome,
        };
        let seen = xtask_history::Version { value: 2, count: 0, token: 0 };
        let mut record = replaced(Semantics::Linearizable, WriteOutcome::Unknown);
        record.history.push(operation(xtask_history::Request::Get, xtask_history::Outcome::Read(Some(seen))));
        assert!(record.check_linearizable().is_err());

        record.running.insert(0, operation(xtask_history::Request::Set(2), xtask_history::Outcome::Unknown));
        assert_eq!(record.check_linearizable(), Ok(()));
    }

    #[test]
    fn only_a_touched_sibling_may_lose_to_another() {
        let mut record = replaced(Semantics::Siblings, ACKNOWLEDGED);
        record.writes[0].replaces.clear();
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [false; 4]);

        record.touches.begin();
        record.touches.end(BEFORE, &[1].into());
        assert_eq!(allowed(&record, AFTER, Freshness::Current), [false, false, true, false]);
    }

    #[test]
    fn a_replaced_version_is_never_the_newest_sibling() {
        let record = replaced(Semantics::Siblings, ACKNOWLEDGED);
        assert!(record.check_newest(&[1, 2].into(), 2).is_ok());
        assert!(record.check_newest(&[1, 2].into(), 1).is_err());
    }

    #[test]
    fn a_listing_has_a_key_only_under_its_current_version() {
        for semantics in [Semantics::Siblings, Semantics::Linearizable] {
            let record = replaced(semantics, ACKNOWLEDGED);
            for (is_listed, version) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
                let checked = record.check_listed(is_listed, |it| it == version, AFTER, Freshness::Current);
                assert_eq!(checked.is_ok(), is_listed == (version == 2));
            }
        }
    }
}
