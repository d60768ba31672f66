//! Receipts for what earlier restores have brought into a cluster from the backups of another.
//!
//! A deleted bucket leaves no trace, so only a receipt tells it from one that the cluster has never had. Receipts cover just the
//! buckets that share data, rules, post-commit hooks, and the owners that were matched by name.
//!
//! Receipts are settings of the service `access`: `restored/…` for credentials, and `restored-facts/…` for these. A
//! bucket is identified by its name and time of creation, since a restore gives it a new id.

use super::{
    Restore, RestoreReport,
    credentials::{ACCESS, RECEIPT_ENTRIES_MAX, short_hash},
};
use rondel_server::backup::Setting;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The facts that a cluster's receipts record, and those that this restore adds.
pub(super) struct RestoreReceipts {
    /// The start of the backup that has brought each fact, by the fact's hash.
    held: BTreeMap<String, u64>,
    new: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    backup_ms: u64,
    facts: Vec<String>,
}

impl RestoreReceipts {
    pub(super) fn of(sets: &[Setting]) -> Self {
        let receipts = sets.iter().filter(|set| is_receipt(set));
        let receipts = receipts.filter_map(|set| serde_json::from_str::<Receipt>(&set.properties).ok());
        let held = receipts
            .flat_map(|Receipt { backup_ms, facts }| facts.into_iter().map(move |fact| (fact, backup_ms)));
        Self { held: held.collect(), new: BTreeSet::new() }
    }

    /// Returns the start of the backup whose restore has recorded a fact.
    pub(super) fn recorded_ms(&self, fact: &str) -> Option<u64> {
        self.held.get(&short_hash(fact)).copied()
    }

    pub(super) fn record(&mut self, fact: &str) {
        if self.recorded_ms(fact).is_none() {
            self.new.insert(short_hash(fact));
        }
    }

    /// Returns the settings that store the new facts.
    fn into_settings(self, backup_ms: u64) -> Vec<Setting> {
        let setting = |facts: &[String]| {
            let properties = serde_json::json!(Receipt { backup_ms, facts: facts.to_vec() }).to_string();
            let name = format!("{PREFIX}{}", short_hash(&properties));
            Setting { service: ACCESS.to_owned(), name, n_val: 1, properties }
        };
        Vec::from_iter(self.new).chunks(RECEIPT_ENTRIES_MAX).map(setting).collect()
    }
}

impl Restore<'_> {
    /// Stores the new facts. A cluster state that is full must not fail the restore.
    pub(super) async fn store_receipts(&self, receipts: RestoreReceipts, report: &mut RestoreReport) {
        for receipt in
            receipts.into_settings(self.chain[0].began_ms).into_iter().filter(|_| !self.options.dry_run)
        {
            if let Err(error) = self.adopt(vec![receipt]).await {
                report.warnings.push(format!(
                    "this restore can't be recorded ({error}): repeating it could revive withdrawn access"
                ));
            }
        }
    }
}

/// Whether a setting is a receipt. It describes its own cluster, so no restore copies it.
pub(super) fn is_receipt(set: &Setting) -> bool {
    set.is_of_users() && set.name.starts_with(PREFIX)
}

const PREFIX: &str = "restored-facts/";
