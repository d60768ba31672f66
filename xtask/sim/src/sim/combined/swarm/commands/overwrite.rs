//! Keeps the ledger exact across a command that writes a bucket's keys itself, while clients go on.
//!
//! The ledger can't follow a version that returns, so it is suspended during the command. The writes to most keys
//! wait meanwhile, and reads before and after show exactly what the command has done to those. Clients race with it on the others.

use crate::sim::combined::{
    client::Contract,
    disturbances::Disturbance,
    ledger::{Freshness, Key, KeyRecord, Versions},
    site::{CheckResult, within},
    swarm::{actions::Cost, operator::Operator},
    workloads::{KEYS, Workload},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long the operator waits for the writes in flight, and for a read.
const PATIENCE: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(20);

pub(super) struct Overwrite<'a> {
    operator: &'a Operator<'a>,
    workload: &'a Arc<dyn Workload>,
    /// The keys that were suspended already. The ledger knows too little to resume them.
    unknown: Vec<Key>,
    /// The state of the keys whose writes wait.
    before: BTreeMap<Key, Versions>,
}

/// What a command has done to a key that no client wrote meanwhile.
pub(super) struct KeyOutcome {
    pub(super) key: Key,
    pub(super) before: Versions,
    pub(super) after: Versions,
    pub(super) last_write_at: Duration,
}

impl<'a> Overwrite<'a> {
    pub(super) async fn begin(
        operator: &'a Operator<'a>,
        workload: &'a Arc<dyn Workload>,
    ) -> CheckResult<Self> {
        let mut overwrite = Self { operator, workload, unknown: Vec::new(), before: BTreeMap::new() };
        let mut rng = operator.rng();
        let held = Vec::from_iter((0..KEYS).filter(|_| rng.chance(0.7)));
        overwrite.before = overwrite.hold_and_read(&held).await;

        for key in 0..KEYS {
            let is_observed = overwrite.before.contains_key(&key);
            let was_suspended = overwrite.record(key, |record| {
                record.check_linearizable()?;
                record.is_held = is_observed;
                CheckResult::Ok(std::mem::replace(&mut record.is_suspended, true))
            });
            overwrite.unknown.extend(was_suspended?.then_some(key));
        }
        Ok(overwrite)
    }

    /// Resumes the ledger of the keys whose state is certain. None is unless the command `is_clean`: after a failed request, its
    /// writes may take effect at any time.
    pub(super) async fn end(self, is_clean: bool) -> CheckResult<Vec<KeyOutcome>> {
        let known = Vec::from_iter((0..KEYS).filter(|key| is_clean && !self.unknown.contains(key)));
        let found = self.hold_and_read(&known).await;
        let now = self.operator.now();
        let ended = if is_clean { now } else { Duration::MAX };
        self.operator
            .site
            .run
            .note_disturbance(Disturbance::Rewind(self.workload.profile().name), now..=ended);

        let mut outcomes = Vec::new();
        for (key, after) in found {
            let last_write_at = self.record(key, |record| {
                record.check_written(&after)?;
                record.resume(after.clone(), self.operator.now());
                CheckResult::Ok(record.last_write_at)
            })?;
            let before = self.before.get(&key).cloned();
            outcomes.extend(before.map(|before| KeyOutcome { key, before, after, last_write_at }));
        }

        (0..KEYS).for_each(|key| self.record(key, |record| record.is_held = false));
        Ok(outcomes)
    }

    /// Holds back the writes to `keys`, and returns the states of those whose earlier writes all have a certain outcome.
    async fn hold_and_read(&self, keys: &[Key]) -> BTreeMap<Key, Versions> {
        let Operator { site, control, .. } = self.operator;
        let mut found = BTreeMap::new();
        if !is_exact(self.operator) {
            return found;
        }

        keys.iter().for_each(|key| self.record(*key, |record| record.is_held = true));
        let is_certain = |key: &Key| !self.record(*key, |record| record.is_uncertain());
        let until = control.elapsed() + PATIENCE;
        while !keys.iter().all(is_certain) && control.elapsed() < until {
            control.sleep(POLL_EVERY).await;
        }

        for &key in keys.iter().filter(|key| is_certain(key)) {
            let Some(node) = site.any_serving(&mut self.operator.rng()) else { break };
            let workload = self.workload.clone();
            let entry = node.clone();
            let read = node.call(async move { workload.read(&entry, key, Contract::OWNERS.quorum).await });
            if let Some(Ok(reading)) = within(control, PATIENCE, read).await {
                found.insert(key, reading.versions);
            }
        }
        found
    }

    fn record<T>(&self, key: Key, access: impl FnOnce(&mut KeyRecord) -> T) -> T {
        self.operator.site.record(self.workload, key, access)
    }
}

/// Whether a read by a majority of a key's owners shows exactly the writes that the run has acknowledged.
pub(super) fn is_exact(Operator { plan, .. }: &Operator<'_>) -> bool {
    plan.contract().freshness == Freshness::Current && !plan.changes_n_val() && !plan.spends(Cost::Siblings)
}
