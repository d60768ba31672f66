//! The list of known failures: faults of the product that the swarm finds, and that are yet to be fixed.
//!
//! An entry matches a violation by its text and by its cause. The run then counts it and goes on, so that it hides no
//! later violation. If it is about one key, the ledger is suspended for that key until the next checkpoint. `--fail-on
//! NAME` makes it fail the run. The fix of a fault removes its entry.

use crate::sim::combined::{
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
#[expect(dead_code, reason = "only the entries of the list read it")]
pub(crate) struct Evidence {
    /// The name of the workload, if any.
    pub(crate) bucket: &'static str,
    pub(crate) key: Key,
    /// When the request or command began.
    pub(crate) since: Duration,
}

pub(super) static KNOWN_FAILURES: &[KnownFailure] = &[];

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
