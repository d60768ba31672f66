//! The archive's requests, reads and events in one cluster, and the checks that they agree.
//!
//! Each request sends its index as the principal, so an event names its cause. Once the outbox has drained, a request with
//! an unknown outcome has taken effect exactly if it has an event.

use super::{
    model::{Change, Fact, State, Step, is_linearizable},
    requests::{Action, Outcome, is_multipart, payload, serial_of},
};
use crate::sim::combined::{ledger::Key, site::CheckResult, workloads::s3::etag_of};
use rondel_s3::{Event, EventKind};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

/// A version's key and serial.
pub(super) type Id = (Key, u128);
pub(in crate::sim::combined) type Contents = BTreeMap<Id, State>;

pub(super) const ALL_IDS: RangeInclusive<Id> = (0, 0)..=(Key::MAX, u128::MAX);

#[derive(Default)]
pub(super) struct Journal {
    /// The contents at the last checkpoint.
    pub(super) checkpoint: Contents,
    /// The versions that clients believe to exist. Their tags and locks may be outdated.
    pub(super) known: Contents,
    pub(super) requests: Vec<Request>,
    pub(super) observations: Vec<Observation>,
    /// Whether the episode destroys all replicas of some rows, and with them events that were not yet delivered.
    pub(super) expects_loss: bool,
    /// The versions of the backups that were restored. Their events have no principal.
    pub(super) restored: BTreeSet<Id>,
    /// The first wrong delivery.
    pub(super) violation: Option<String>,
    /// The number of requests before the last checkpoint.
    checked_requests: usize,
    /// The delivered events by key and sequencer.
    events: BTreeMap<(Key, u128), Event>,
    /// What the lifecycle rule has reported since the last checkpoint.
    lifecycle: Vec<(Id, Fact)>,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) key: Key,
    pub(super) action: Action,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) outcome: Outcome,
    pub(super) event: Option<Event>,
}

/// A read, listing or backup. The versions in `range` that it has not `found` were absent.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) range: RangeInclusive<Id>,
    pub(super) found: BTreeMap<Id, Fact>,
}

impl Journal {
    /// Returns the requests since the last checkpoint.
    pub(super) fn recent(&self) -> &[Request] {
        &self.requests[self.checked_requests..]
    }

    pub(super) fn set_checkpoint(&mut self, contents: Contents) {
        self.known = contents.clone();
        self.checkpoint = contents;
        self.checked_requests = self.requests.len();
        self.observations.clear();
        self.lifecycle.clear();
    }

    /// Records a read of the whole bucket.
    pub(super) fn observe(&mut self, contents: &Contents, began: Duration, ended: Duration) {
        let found = contents.iter().map(|(id, state)| (*id, Fact::Read(*state))).collect();
        self.observations.push(Observation { began, ended, range: ALL_IDS, found });
    }

    /// Records a delivery. A repeated event must be unchanged, and a new one must follow all others of its key.
    pub(super) fn receive(&mut self, key: Key, event: &Event) -> CheckResult {
        match self.events.range((key, event.sequencer)..=(key, u128::MAX)).next() {
            Some((_, known)) if known == event => return Ok(()),
            Some((_, later)) if !self.expects_loss => {
                return Err(format!("{event:?} arrives after {later:?}"));
            }
            _ => self.events.insert((key, event.sequencer), event.clone()),
        };

        let id = (key, serial_of(event.version));
        match event.kind {
            EventKind::LifecycleDelete => self.lifecycle.push((id, Fact::Expired)),
            EventKind::LifecycleDeleteMarkerCreated => {
                self.lifecycle.push((id, Fact::Created(State::default())))
            }
            _ if event.principal.is_empty() && self.restored.contains(&id) => {}
            _ => {
                let index = event.principal.parse::<usize>().ok();
                let index = index.filter(|index| *index >= self.checked_requests || self.expects_loss);
                match index.and_then(|index| self.requests.get_mut(index)) {
                    Some(request) if request.key == key && request.event.is_none() => {
                        request.event = Some(event.clone())
                    }
                    request => return Err(format!("{event:?} is not caused by {request:?}")),
                }
            }
        }
        Ok(())
    }

    /// Checks everything since the last checkpoint. The outbox must have drained, and `contents` must have been observed.
    pub(super) fn check(&self, contents: &Contents, now: Duration) -> CheckResult {
        self.violation.clone().map_or(Ok(()), Err)?;
        for request in self.recent() {
            if !(request.has_right_event() || self.expects_loss && request.event.is_none()) {
                return Err(format!("the event is missing or wrong in {request:?}"));
            }
            self.check_order(request, contents)?;
        }

        let mut ids: BTreeSet<Id> = self.checkpoint.keys().copied().collect();
        ids.extend(self.recent().iter().filter_map(|request| Some(request.step(now)?.0)));
        ids.extend(self.observations.iter().flat_map(|observation| observation.found.keys()));
        ids.extend(self.lifecycle.iter().map(|(id, _)| id));

        for id in ids {
            let state = self.checkpoint.get(&id).copied();
            let steps = self.history(id, now);
            if !is_linearizable(state, &steps) {
                let steps: Vec<_> = steps.iter().map(|step| format!("{step:?}")).collect();
                return Err(format!(
                    "version {id:?} was {state:?}, and has an impossible history:\n{}",
                    steps.join("\n")
                ));
            }
        }
        Ok(())
    }

    /// Checks that the event and the version of `request` sort after those that were acknowledged before it began.
    fn check_order(&self, request: &Request, contents: &Contents) -> CheckResult {
        let mut older: Vec<Id> = self.checkpoint.keys().copied().collect();
        for earlier in self.recent().iter().filter(|it| it.key == request.key && it.ended < request.began) {
            let Outcome::Done(serial) = earlier.outcome else { continue };
            older.push((earlier.key, serial));

            let events = earlier.event.as_ref().zip(request.event.as_ref());
            if events.is_some_and(|(first, second)| first.sequencer >= second.sequencer) {
                return Err(format!("the sequencer goes back from {earlier:?} to {request:?}"));
            }
        }

        let Some((created, Step { fact: Fact::Created(_), .. })) = request.step(request.ended) else {
            return Ok(());
        };
        match older.iter().find(|id| id.0 == request.key && **id >= created && contents.contains_key(id)) {
            Some(id) => Err(format!("the older version {id:?} hides that of {request:?}")),
            None => Ok(()),
        }
    }

    fn history(&self, id: Id, now: Duration) -> Vec<Step> {
        let requests = self.recent().iter().filter_map(|request| request.step(now));
        let lifecycle =
            self.lifecycle.iter().map(|&(id, fact)| (id, Step { began: Duration::ZERO, ended: now, fact }));
        let mut steps: Vec<_> = requests.chain(lifecycle).filter(|it| it.0 == id).map(|it| it.1).collect();

        for observation in self.observations.iter().filter(|it| it.range.contains(&id)) {
            let fact = observation.found.get(&id).copied().unwrap_or(Fact::Absent);
            steps.push(Step { began: observation.began, ended: observation.ended, fact });
        }
        steps.sort_by_key(|step| step.began);
        steps
    }
}

impl Request {
    /// Returns what the request says about which version. With an unknown outcome, it counts as running until `now`.
    fn step(&self, now: Duration) -> Option<(Id, Step)> {
        let outcome =
            self.event.as_ref().map_or(self.outcome, |event| Outcome::Done(serial_of(event.version)));
        let (serial, fact) = match (self.action, outcome) {
            (Action::Put(state) | Action::Copy(_, state), Outcome::Done(serial)) => {
                (serial, Fact::Created(state))
            }
            (Action::Change(serial, change), Outcome::Done(_)) => (serial, Fact::Changed(change)),
            (Action::Change(serial, change), Outcome::Locked) => (serial, Fact::RefusedByLock(change)),
            (Action::Change(serial, _) | Action::Copy(serial, _), Outcome::Absent) => (serial, Fact::Absent),
            // No event reports a legal hold. One that never took effect is ordered after the last read.
            (Action::Change(serial, change @ Change::Hold(_)), Outcome::Unknown) => {
                let step = Step { began: self.began, ended: Duration::MAX, fact: Fact::MaybeChanged(change) };
                return Some(((self.key, serial), step));
            }
            _ => return None,
        };

        let ended = if self.outcome == Outcome::Unknown { now } else { self.ended };
        Some(((self.key, serial), Step { began: self.began, ended, fact }))
    }

    fn has_right_event(&self) -> bool {
        let (kind, written) = match self.action {
            Action::Put(State { payload: None, .. }) => (EventKind::DeleteMarkerCreated, None),
            Action::Put(state) if state.payload.is_some_and(is_multipart) => {
                (EventKind::CompleteMultipartUpload, state.payload)
            }
            Action::Put(state) => (EventKind::Put, state.payload),
            Action::Copy(_, state) => (EventKind::Copy, state.payload),
            Action::Change(_, Change::Delete { .. }) => (EventKind::Delete, None),
            Action::Change(_, Change::Retain { .. }) => (EventKind::RetentionPut, None),
            Action::Change(_, Change::Tag(_)) => (EventKind::TaggingPut, None),
            Action::Change(_, Change::Hold(_)) => return self.event.is_none(),
        };
        let Some(event) = &self.event else { return !matches!(self.outcome, Outcome::Done(_)) };

        let describes_object = written.is_none_or(|number| {
            let bytes = payload(number);
            event.object == Some((bytes.len() as u64, etag_of(&bytes, is_multipart(number))))
        });
        let outcomes = [Outcome::Done(serial_of(event.version)), Outcome::Unknown];
        event.kind == kind && describes_object && outcomes.contains(&self.outcome)
    }
}
