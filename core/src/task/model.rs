//! An exhaustive model of one task's register, on the production transitions.
//!
//! Two workers, of this release or an earlier one, claim the task, pause, crash and report outcomes in any order. A clock
//! may be behind every due time or ahead of every claim. Meanwhile changes arrive, and an operator retries the task.

use super::{
    legacy::{Claim, ClaimReply, Finish},
    record::Record,
    transitions::{
        AttemptOutcome, Begin, BeginReply, End, RetryNow, SUSPECT_AFTER, ScheduleAfterRun, SuspectTurn,
        Transition as _, retry_time,
    },
};
use std::collections::BTreeSet;

const ATTEMPTS: u32 = 2;
const CHANGES_MAX: u64 = 2;
const CLAIMS_MAX: u64 = 5;
const CLOCK_STEP_MS: u64 = 1_000_000;

#[derive(Debug, Clone, Default)]
struct World {
    task: Option<Record>,
    running: [Option<Attempt>; 2],
    claims: u64,
    /// The number of acknowledged changes. The task of each has that number as its run id.
    changes: u64,
    /// The changes that had been acknowledged when the latest successful attempt began.
    handled: u64,
    /// The attempts that have returned an error, or have run alone.
    blamable: u32,
    has_earlier_release_run: bool,
}

#[derive(Debug, Clone)]
struct Attempt {
    record: Record,
    changes_seen: u64,
    is_earlier_release: bool,
}

impl World {
    fn successors(&self) -> Vec<Self> {
        let mut successors = Vec::new();
        let mut step = |change: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            change(&mut next);
            successors.push(next);
        };

        step(&|world| _ = RetryNow {}.apply(&mut world.task, 0));
        if self.changes < CHANGES_MAX {
            step(&Self::change);
        }
        for worker in 0..2 {
            if self.running[worker].is_some() {
                step(&|world| world.running[worker] = None);
                step(&|world| world.end(worker, true));
                step(&|world| world.end(worker, false));
            } else if self.claims < CLAIMS_MAX {
                for now_ms in [0, (self.claims + 1) * CLOCK_STEP_MS] {
                    for turn in [SuspectTurn::NotAsked, SuspectTurn::Held, SuspectTurn::Taken] {
                        step(&|world| world.begin(worker, now_ms, turn));
                    }
                }
                if worker == 1 && !self.has_earlier_release_run {
                    step(&|world| world.claim_as_earlier_release(worker));
                }
            }
        }
        successors
    }

    fn change(&mut self) {
        let claim = self.task.as_ref().and_then(|task| task.claim);
        let task = Record::of_archive(1, Vec::new(), u128::from(self.changes) + 1, 1);
        self.changes += u64::from(ScheduleAfterRun { task }.apply(&mut self.task, 0));
        assert_eq!(self.task.as_ref().unwrap().claim, claim, "a change has voided a claim");
    }

    fn begin(&mut self, worker: usize, now_ms: u64, turn: SuspectTurn) {
        let begin = Begin {
            claim: self.claims,
            now_ms,
            until_ms: now_ms + 1,
            attempts_max: ATTEMPTS,
            shapes: None,
            turn,
        };
        let before = self.task.clone();
        Begin { shapes: Some(vec![2]), ..begin.clone() }.apply(&mut self.task, 0);
        assert_eq!(self.task, before, "a worker has changed a task that it can't decode");

        let BeginReply::Granted { record, .. } = begin.clone().apply(&mut self.task, 0) else { return };
        assert!(now_ms > 0, "an attempt has begun early");
        begin.apply(&mut self.task, 0);
        assert_eq!(self.task.as_ref(), Some(&record), "a repeated request has changed the task");

        let annex = record.annex();
        assert!(
            annex.interruptions < SUSPECT_AFTER || turn == SuspectTurn::Held,
            "a suspect runs out of turn"
        );
        self.blamable = ATTEMPTS.min(self.blamable + u32::from(annex.is_alone));
        self.start(worker, record, false);
    }

    fn claim_as_earlier_release(&mut self, worker: usize) {
        let now_ms = (self.claims + 1) * CLOCK_STEP_MS;
        let claim = Claim { claim: self.claims, now_ms, until_ms: now_ms + 1, attempts_max: ATTEMPTS };
        self.has_earlier_release_run = true;
        if let ClaimReply::Granted { record, .. } = claim.apply(&mut self.task, 0) {
            self.start(worker, record, true);
        }
    }

    fn start(&mut self, worker: usize, record: Record, is_earlier_release: bool) {
        self.claims += 1;
        self.running[worker] = Some(Attempt { record, changes_seen: self.changes, is_earlier_release });
    }

    fn end(&mut self, worker: usize, has_succeeded: bool) {
        let Attempt { mut record, changes_seen, is_earlier_release } = self.running[worker].take().unwrap();
        let claim = record.claim.unwrap();
        let retry_ms = retry_time(&record, ATTEMPTS, 0, 0).map(|_| 1);

        // Among workers of this release, the run must also be the change's own, with its payload and a new id.
        let own_change = u64::try_from(record.run_id).unwrap();
        match has_succeeded {
            true => {
                self.handled = self.handled.max(if is_earlier_release { changes_seen } else { own_change })
            }
            false => self.blamable = ATTEMPTS.min(self.blamable + 1),
        }

        if is_earlier_release {
            record.fail(String::new(), retry_ms);
            return Finish { claim, next: (!has_succeeded).then_some(record) }.apply(&mut self.task, 0);
        }
        let outcome = match has_succeeded {
            true => AttemptOutcome::Succeeded(None),
            false => AttemptOutcome::Failed { error: String::new(), retry_ms },
        };
        End { claim, outcome }.apply(&mut self.task, 0);
    }

    /// Identifies the state. An attempt whose claim is void can't affect the task, whatever it has seen.
    fn key(&self) -> String {
        let mut world = self.clone();
        let claim = world.task.as_ref().and_then(|task| task.claim);
        for attempt in world.running.iter_mut().flatten().filter(|attempt| attempt.record.claim != claim) {
            attempt.record = Record::of_archive(1, Vec::new(), attempt.record.run_id, 1);
        }
        format!("{world:?}")
    }
}

#[test]
fn no_interleaving_misses_a_change_or_blames_a_bystander() {
    let mut pending = vec![World::default()];
    let mut seen = BTreeSet::new();
    let mut has_crasher_failed = false;

    while let Some(world) = pending.pop() {
        match &world.task {
            None => assert_eq!(world.handled, world.changes, "a change was missed: {world:?}"),
            Some(task) if task.wake_ms.is_none() && !world.has_earlier_release_run => {
                assert_eq!(
                    world.blamable, ATTEMPTS,
                    "interruptions beside others have failed a task: {world:?}"
                );
                has_crasher_failed |= task.annex().interruptions == SUSPECT_AFTER + ATTEMPTS;
            }
            Some(_) => {}
        }
        pending.extend(world.successors().into_iter().filter(|next| seen.insert(next.key())));
    }
    assert!(has_crasher_failed, "a task that always crashes must use up its attempts");
}
