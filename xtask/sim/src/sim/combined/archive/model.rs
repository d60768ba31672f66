//! The sequential specification of one S3 version, and the search for a linearization of its history.

use crate::sim::combined::ledger::Version;
use rondel_s3::{Lock, Retention, RetentionMode};
use std::time::Duration;

/// What clients can see of a version. The default is a delete marker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::sim::combined) struct State {
    /// Determines the object's bytes.
    pub(super) payload: Option<Version>,
    /// Determines the object's tags.
    pub(super) label: u32,
    pub(super) lock: Lock,
    pub(super) is_encrypted: bool,
}

/// A change of an existing version.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Delete { bypasses: bool },
    Retain { retention: Option<Retention>, bypasses: bool },
    Hold(bool),
    Tag(u32),
}

/// What a response or an event says about a version.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fact {
    Created(State),
    Changed(Change),
    MaybeChanged(Change),
    RefusedByLock(Change),
    /// The lifecycle rule has removed the version.
    Expired,
    Read(State),
    Listed,
    Absent,
}

/// A fact that held at one instant between two Unix times.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) fact: Fact,
}

/// Whether the specification allows `steps`, starting at `state`, in some order that respects real time.
pub(super) fn is_linearizable(state: Option<State>, steps: &[Step]) -> bool {
    let Some(deadline) = steps.iter().map(|step| step.ended).min() else { return true };

    for (index, step) in steps.iter().enumerate().filter(|(_, step)| step.began <= deadline) {
        let next = match (step.fact, state) {
            (Fact::Created(created), None) => Some(created),
            (Fact::Changed(change) | Fact::MaybeChanged(change), Some(held))
                if held.permits(change, deadline) =>
            {
                held.after(change)
            }
            (Fact::Expired, Some(held)) if held.may_expire(deadline) => None,
            // One slow clock prolongs a retention, so an expired one also justifies a refusal.
            (Fact::RefusedByLock(change), Some(held)) if !held.permits(change, Duration::ZERO) => state,
            (Fact::Read(read), Some(held)) if read == held => state,
            (Fact::Listed, Some(_)) | (Fact::Absent | Fact::MaybeChanged(_), None) => state,
            _ => continue,
        };

        if is_linearizable(next, &[&steps[..index], &steps[index + 1..]].concat()) {
            return true;
        }
        // Postponing a read that fits now can't help. Without this cut, a failing search is exponential.
        if matches!(step.fact, Fact::Read(_) | Fact::Listed | Fact::Absent) {
            return false;
        }
    }
    false
}

/// Whether the lifecycle rule selects the objects with this label.
pub(super) fn is_temporary(label: u32) -> bool {
    label % 3 == 1
}

impl State {
    /// Whether the version's lock allows `change` at the Unix time `now`.
    pub(super) fn permits(&self, change: Change, now: Duration) -> bool {
        let binding = |bypasses: bool| {
            let active = self.lock.retention.filter(|held| Duration::from_millis(held.until_ms) > now);
            active.filter(|held| held.mode == RetentionMode::Compliance || !bypasses)
        };

        match change {
            Change::Delete { bypasses } => !self.lock.has_legal_hold && binding(bypasses).is_none(),
            Change::Retain { retention, bypasses } => binding(bypasses).is_none_or(|held| {
                retention.is_some_and(|new| new.mode == held.mode && new.until_ms >= held.until_ms)
            }),
            Change::Hold(_) | Change::Tag(_) => true,
        }
    }

    /// Whether the version's tags and lock let the lifecycle rule remove it.
    pub(super) fn may_expire(&self, now: Duration) -> bool {
        is_temporary(self.label) && self.permits(Change::Delete { bypasses: false }, now)
    }

    /// Whether this lock refuses every delete from `now` on that the lock of `other` refuses.
    pub(super) fn protects_like(&self, other: &Self, now: Duration) -> bool {
        let active = other.lock.retention.filter(|it| Duration::from_millis(it.until_ms) > now);
        let is_retained = active.is_none_or(|theirs| {
            self.lock.retention.is_some_and(|ours| {
                ours.until_ms >= theirs.until_ms
                    && [theirs.mode, RetentionMode::Compliance].contains(&ours.mode)
            })
        });
        is_retained && (self.lock.has_legal_hold || !other.lock.has_legal_hold)
    }

    fn after(mut self, change: Change) -> Option<Self> {
        match change {
            Change::Delete { .. } => return None,
            Change::Retain { retention, .. } => self.lock.retention = retention,
            Change::Hold(is_on) => self.lock.has_legal_hold = is_on,
            Change::Tag(label) => self.label = label,
        }
        Some(self)
    }
}
