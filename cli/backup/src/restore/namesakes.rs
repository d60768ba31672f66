//! Keeps the grants and the quota of one table or S3 bucket from another of the same name.
//!
//! Both are stored by name, and a deletion removes them. A restore must do likewise: it takes users from later backups, and its
//! cluster may have given the name away.

use super::{
    Restore, RestoreError, RestoreOptions, RestoreReport,
    receipts::RestoreReceipts,
    s3::{self, S3_TYPE},
    settings::{full_name, json},
    tables::DYNAMODB_TYPE,
};
use crate::directory::{Entry, Manifest};
use rondel_server::backup::{Setting, TableRecord, s3::BucketOutcome};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const QUOTA_PREFIX: &str = "quota/on/";

/// The identities of a backup's S3 buckets, by name.
type BucketIdentities = BTreeMap<String, String>;

/// Whose grants on a name are meant for what has that name after the restore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValidGrants {
    All,
    /// A later backup has another table or bucket of this name, or none.
    OfChosenBackup,
    /// The cluster has another.
    None,
}

impl Restore<'_> {
    /// Removes the grants and quotas that would apply to a namesake from the settings that the restore adds.
    pub(super) async fn review_namesakes(
        &self,
        missing: &mut Vec<Setting>,
        tables: &[TableRecord],
        report: &mut RestoreReport,
    ) -> Result<(), RestoreError> {
        let names: BTreeSet<String> = missing.iter().flat_map(resources_of).collect();
        let has_buckets = names.iter().any(|name| name_in(S3_TYPE, name).is_some());
        let buckets = if has_buckets { self.bucket_histories() } else { Vec::new() };

        for name in &names {
            let table = name_in(DYNAMODB_TYPE, name);
            let has_table = match table {
                Some(table) => self.has_table(table).await?,
                None => false,
            };
            let valid = match (table, name_in(S3_TYPE, name)) {
                (Some(table), _) => self.valid_on_table(table, tables, has_table).await?,
                (_, Some(bucket)) => self.valid_on_bucket(bucket, &buckets).await?,
                _ => ValidGrants::All,
            };

            // Nothing shows whether the cluster's table is the backup's, or was created again by the same owner.
            let is_taken = valid == ValidGrants::None || has_table;
            let is_foreign_quota = |set: &mut Setting| is_taken && quota_target(set) == Some(name);
            if missing.extract_if(.., is_foreign_quota).count() > 0 {
                report.held_back.push(format!(
                    "the quota of {name}, because the cluster has another of that name, or has removed its quota; `rondel quota set` sets it"
                ));
            }
            for role in missing.iter_mut().filter(|_| valid != ValidGrants::All) {
                self.narrow_grants(role, name, valid, report);
            }
        }
        Ok(())
    }

    fn narrow_grants(&self, role: &mut Setting, name: &str, valid: ValidGrants, report: &mut RestoreReport) {
        let chosen = self.sets.iter().find(|set| full_name(set) == full_name(role));
        let chosen = chosen.filter(|_| valid == ValidGrants::OfChosenBackup);
        let granted = permissions_on(role, name);
        let foreign = &granted - &chosen.map(|role| permissions_on(role, name)).unwrap_or_default();
        if foreign.is_empty() {
            return;
        }

        let mut fields = json(role);
        let kept = &granted - &foreign;
        if let Some(grants) = fields["grants"].as_object_mut() {
            grants.remove(name);
            grants.extend((!kept.is_empty()).then(|| (name.to_owned(), Value::from_iter(kept))));
        }
        role.properties = fields.to_string();

        report.held_back.push(format!(
            "the grant of {} on {name} to {}, which was for another of that name; `rondel security grant` gives it",
            Vec::from_iter(foreign).join(","),
            role.name.trim_start_matches("role/"),
        ));
    }

    async fn has_table(&self, name: &str) -> Result<bool, RestoreError> {
        match self.cluster.has_table(name).await {
            // A cluster of an earlier release has no tables, and lacks the route.
            Err(crate::ClusterError::Refused { status: hyper::StatusCode::NOT_FOUND, .. }) => Ok(false),
            answer => Ok(answer?),
        }
    }

    async fn valid_on_table(
        &self,
        name: &str,
        tables: &[TableRecord],
        is_present: bool,
    ) -> Result<ValidGrants, RestoreError> {
        let Some(table) = tables.iter().find(|table| table.name == name) else {
            return Ok(if is_present { ValidGrants::None } else { ValidGrants::All });
        };

        let mut owned = table.clone();
        self.follow_later_owner(&mut owned);
        self.review_owner(
            &mut owned,
            &self.credential_history(),
            &mut RestoreReceipts::of(&self.current.sets),
        );
        if matches!(self.send_table(&owned, true).await?, BucketOutcome::Refused(_)) {
            return Ok(ValidGrants::None);
        }

        // Earlier releases record no id.
        let is_same = |later: &TableRecord| match table.id.min(later.id) {
            0 => later.name == name && later.owner_id == table.owner_id,
            _ => later.id == table.id,
        };
        let is_kept = self.later.iter().all(|backup| backup.tables.iter().any(is_same));
        Ok(if is_kept { ValidGrants::All } else { ValidGrants::OfChosenBackup })
    }

    async fn valid_on_bucket(
        &self,
        name: &str,
        histories: &[BucketIdentities],
    ) -> Result<ValidGrants, RestoreError> {
        let mut identities = histories.iter().map(|buckets| buckets.get(name));
        let chosen = identities.next().flatten();
        let present = s3::present_bucket(self, name).await?;
        if present.is_some_and(|present| chosen != Some(&present.identity())) {
            return Ok(ValidGrants::None);
        }

        let is_kept = chosen.is_none() || identities.all(|later| later == chosen);
        Ok(if is_kept { ValidGrants::All } else { ValidGrants::OfChosenBackup })
    }

    /// Returns the buckets of the chosen backup, and then of each later one. A corrupt catalog lacks some, which is safe.
    fn bucket_histories(&self) -> Vec<BucketIdentities> {
        let all = RestoreOptions::default();
        let buckets_of = |chain: &[Manifest]| {
            let entries = s3::selected(self.directory, &all, chain).map_while(Result::ok);
            BucketIdentities::from_iter(entries.filter_map(|entry| match entry {
                Entry::Bucket(record) => Some((record.name.clone(), record.identity())),
                Entry::Version { .. } => None,
            }))
        };

        let later = self
            .later
            .iter()
            .map(|backup| buckets_of(&self.directory.chain(&backup.name).unwrap_or_default()));
        [buckets_of(self.chain)].into_iter().chain(later).collect()
    }
}

/// Returns the resources on which a role has grants, or that a quota limits.
fn resources_of(set: &Setting) -> Vec<String> {
    let fields = json(set);
    let grants = fields["grants"].as_object().filter(|_| set.is_of_users());
    grants
        .into_iter()
        .flat_map(|grants| grants.keys().cloned())
        .chain(quota_target(set).map(String::from))
        .collect()
}

pub(super) fn permissions_on(role: &Setting, resource: &str) -> BTreeSet<String> {
    let permissions = json(role).get("grants").and_then(|grants| grants.get(resource)).cloned();
    permissions
        .filter(|_| role.is_of_users())
        .and_then(|list| serde_json::from_value(list).ok())
        .unwrap_or_default()
}

fn quota_target(set: &Setting) -> Option<&str> {
    set.name.strip_prefix(QUOTA_PREFIX).filter(|_| set.is_of_users())
}

fn name_in<'a>(kind: &str, resource: &'a str) -> Option<&'a str> {
    resource.strip_prefix(kind)?.strip_prefix('/')
}
