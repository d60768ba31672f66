//! The list of known failures: faults of the product that the swarm finds, and that are yet to be fixed.
//!
//! An entry matches a violation by its text and by its cause. The run then counts it and goes on, so that it hides no later
//! violation. The fix of a fault removes its entry.

use crate::sim::combined::{
    disturbances::Disturbance,
    ledger::Key,
    site::{CheckResult, DETECTION, Run, Site},
    swarm::Knob,
    workloads::Profile,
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

/// The ways in which the ledger reports that a response has missed a write.
const STALE: &[&str] = &[
    "lacks an acknowledged write",
    "has a version that was replaced",
    "is left out despite a matching version",
    "is included without a matching version",
    "although nobody has written the key",
];

pub(super) static KNOWN_FAILURES: &[KnownFailure] = &[
    // The new owners are a quorum before they have the keys.
    KnownFailure {
        name: "raised-n-val-hides-writes",
        symptoms: STALE,
        has_cause: |run, it| was_recent(run, Disturbance::RaisedNVal(it.bucket), it),
    },
    // The remaining owners serve alone, although a write's quorum has left them out.
    KnownFailure {
        name: "lowered-n-val-hides-writes",
        symptoms: STALE,
        has_cause: |run, it| was_recent(run, Disturbance::LoweredNVal(it.bucket), it),
    },
    // Rows keep the `n_val` with which they were written, and the hash trees of the further slots leave them out.
    KnownFailure {
        name: "changed-n-val-is-never-repaired",
        symptoms: &["have replicas with a former n_val"],
        has_cause: |run, _| run.scenario.swarm.changes_n_val(),
    },
    // No status knows of the copy.
    KnownFailure {
        name: "raised-n-val-is-not-reported",
        symptoms: &["nothing moves, although keys may lack replicas"],
        has_cause: |_, _| true,
    },
    // The coordinator checks the condition again, on its own replica.
    KnownFailure {
        name: "create-is-refused-for-a-deleted-key",
        symptoms: &["a create is refused, although the key was deleted"],
        has_cause: |_, _| true,
    },
    // An owner that the delete has not reached stores its old share under a new dot.
    KnownFailure {
        name: "deleted-counter-returns",
        symptoms: &["of deleted updates, although no update has raced"],
        has_cause: |_, _| true,
    },
    // A node gives a register's coordinator 250 ms, whatever the round trip. It then competes with it, and may lose track.
    KnownFailure {
        name: "distant-coordinator-is-taken-for-silent",
        symptoms: &["it must succeed, and gives Unknown"],
        has_cause: |run, it| {
            let is_meant = |profile: Profile| profile.name == it.bucket && profile.data.needs_registers();
            let two_round_trips_ms = 4 * run.scenario.swarm.knobs.get(Knob::DistanceMs);
            two_round_trips_ms > 250 && run.workloads.iter().any(|workload| is_meant(workload.profile()))
        },
    },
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
    // A rewind judges each path of a CRDT alone.
    KnownFailure {
        name: "rewind-revives-deleted-crdts",
        symptoms: &["revives a CRDT that a client has deleted"],
        has_cause: |_, _| true,
    },
    // A rewind takes any object of the right size for its own copy of a multipart upload.
    KnownFailure {
        name: "rewind-confuses-s3-objects-of-one-size",
        symptoms: &["has the size of a planned multipart object"],
        has_cause: |_, _| true,
    },
    // A write runs on one replica, which does not merge the key first.
    KnownFailure {
        name: "vnode-acknowledges-a-removal-that-it-misses",
        symptoms: &["has a version that was replaced", "is included without a matching version"],
        has_cause: |run, it| {
            run.was_disturbed(
                Disturbance::PartialDelete(it.bucket, it.key),
                Duration::ZERO..=run.control.elapsed(),
            )
        },
    },
    // Vnodes have no anti-entropy, so a replica that has missed a write and its hint stays behind.
    KnownFailure {
        name: "vnode-replicas-stay-different",
        symptoms: &["the vnodes of group"],
        has_cause: |run, _| !run.scenario.swarm.contract().is_faultless,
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

/// Whether a disturbance overlaps a request, or has ended so recently that a node may not know yet.
fn was_recent(run: &Run, disturbance: Disturbance, evidence: &Evidence) -> bool {
    run.was_disturbed(disturbance, evidence.since.saturating_sub(DETECTION)..=run.control.elapsed())
}
