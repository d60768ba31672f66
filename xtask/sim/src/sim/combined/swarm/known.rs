//! The list of known failures: faults of the product that the swarm finds, and that are yet to be fixed.
//!
//! An entry matches a violation by its text and by its cause. The run then counts it and goes on, so that it hides no later
//! violation. The fix of a fault removes its entry.

use crate::sim::combined::{
    disturbances::Disturbance,
    ledger::Key,
    site::{CheckResult, Run, Site},
};
use std::time::Duration;

pub(super) struct KnownFailure {
    pub(super) name: &'static str,
    /// A violation must contain one of these.
    symptoms: &'static [&'static str],
    /// Whether the cause was present. The oracles word some violations so that the text alone shows it.
    has_cause: fn(&Run, &Evidence) -> bool,
}

/// What a violation is about.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Evidence {
    /// The name of the workload, if any.
    pub(crate) bucket: &'static str,
    pub(crate) key: Key,
    /// When the request or command began.
    pub(crate) since: Duration,
}

pub(super) static KNOWN_FAILURES: &[KnownFailure] = &[
    // A name is taken for a date.
    KnownFailure {
        name: "thinned-name-selects-an-older-backup",
        symptoms: &["in place of the removed backup"],
        has_cause: |_, _| true,
    },
    // An earlier rewind has given the key new dots or tokens.
    KnownFailure {
        name: "window-is-rewound-only-once",
        symptoms: &["has a conflict, although no client has written it"],
        has_cause: |run, it| {
            run.was_disturbed(Disturbance::Rewind(it.bucket), it.since..=run.control.elapsed())
        },
    },
    // An earlier rewind has copied the object. A plan then has that as a change, and its undo finds the target present.
    KnownFailure {
        name: "undo-refuses-a-copied-s3-object",
        symptoms: &["has a conflict with the same object"],
        has_cause: |_, _| true,
    },
    // A rewind judges each path of a CRDT alone.
    KnownFailure {
        name: "rewind-revives-deleted-crdts",
        symptoms: &["revives a CRDT that a client has deleted"],
        has_cause: |_, _| true,
    },
    // A delete that overlaps a rewind removes the amounts that the rewind compensates, but not the compensation.
    KnownFailure {
        name: "rewind-compensates-a-deleted-counter",
        symptoms: &["beyond the sum of its updates"],
        has_cause: |run, it| {
            run.was_disturbed(
                Disturbance::RacedRewind(it.bucket, it.key),
                Duration::ZERO..=run.control.elapsed(),
            )
        },
    },
    // An undo reverses a rewind's compensation although a delete has removed it.
    KnownFailure {
        name: "undo-compensates-a-deleted-counter",
        symptoms: &["beyond the sum of its updates"],
        has_cause: |run, it| {
            run.was_disturbed(
                Disturbance::UndoAfterDelete(it.bucket, it.key),
                Duration::ZERO..=run.control.elapsed(),
            )
        },
    },
    // A rewind takes any object of the right size for its own copy of a multipart upload.
    KnownFailure {
        name: "rewind-confuses-s3-objects-of-one-size",
        symptoms: &["has the size of a planned multipart object"],
        has_cause: |_, _| true,
    },
];

impl Site {
    /// Counts a violation that is a known failure, and returns any other.
    pub(in crate::sim::combined) fn excuse_if_known(
        &self,
        violation: String,
        evidence: Evidence,
    ) -> CheckResult {
        let run = &self.run;
        let matches = |known: &&KnownFailure| {
            known.symptoms.iter().any(|symptom| violation.contains(symptom))
                && (known.has_cause)(run, &evidence)
        };
        let known = KNOWN_FAILURES.iter().find(matches).filter(|_| run.scenario.swarm().is_some());

        match known {
            Some(known) if !run.scenario.swarm.fails_on.iter().any(|name| name == known.name) => {
                run.control.note(&format!("the known failure {}: {violation}", known.name));
                run.reach.lock().note_known_failure(known.name);
                Ok(())
            }
            _ => Err(violation),
        }
    }
}
