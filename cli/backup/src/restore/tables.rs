//! Creates the DynamoDB tables of a backup. Their items are restored with the other rows.

use super::{
    Restore, RestoreError, RestoreEvent, RestoreOptions, RestoreReport,
    credentials::CredentialHistory,
    namesakes::permissions_on,
    owners::{OwnedResource, OwnerReview},
    receipts::RestoreReceipts,
    settings::full_name,
};
use crate::{ClusterError, cluster::TABLES_PATH};
use hyper::StatusCode;
use rondel_dynamodb_model::{item_from_json, item_to_json};
use rondel_s3::Owner;
use rondel_server::backup::{Setting, TableRecord, s3::BucketOutcome};
use std::collections::BTreeSet;

pub(super) const DYNAMODB_TYPE: &str = "dynamodb";

impl RestoreOptions {
    /// Rewrites the selection of a table and its key to the names that its rows have.
    pub(crate) fn resolve_table<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> Self {
        let selected = match self.bucket_type.as_deref() {
            None => self.bucket.as_ref().and_then(|bucket| bucket.strip_prefix(b"dynamodb/")),
            Some(kind) => self.bucket.as_deref().filter(|_| kind == DYNAMODB_TYPE),
        };
        let Some(name) = names.find(|name| selected == Some(name.as_bytes())) else { return self.clone() };

        let key = self.key.as_ref().and_then(|key| item_from_json(&serde_json::from_slice(key).ok()?).ok());
        Self {
            bucket_type: Some(DYNAMODB_TYPE.into()),
            bucket: Some(name.to_owned().into()),
            key: key.map(|key| item_to_json(&key).to_string().into()).or_else(|| self.key.clone()),
            ..self.clone()
        }
    }

    pub(crate) fn includes_table(&self, table: &TableRecord) -> bool {
        let key = self.key.as_deref().filter(|_| self.bucket.is_some()).unwrap_or_default();
        self.includes_names(Some([DYNAMODB_TYPE.as_bytes(), table.name.as_bytes(), key]))
    }
}

impl Restore<'_> {
    /// Fails if a table is selected and the cluster can't have tables. Changes nothing.
    pub(super) async fn check_tables(&self, tables: &[TableRecord]) -> Result<(), RestoreError> {
        match tables.iter().find(|table| self.options.includes_table(table)) {
            Some(table) => self.send_table(table, true).await.map(drop),
            None => Ok(()),
        }
    }

    /// Creates the selected tables that the cluster lacks, and returns the names of those whose items may be restored.
    /// `added` are the settings that this restore has added.
    pub(super) async fn restore_tables(
        &self,
        tables: &[TableRecord],
        added: &[Setting],
        report: &mut RestoreReport,
        on_event: &mut impl FnMut(RestoreEvent),
    ) -> Result<BTreeSet<String>, RestoreError> {
        let credentials = self.credential_history();
        let mut receipts = RestoreReceipts::of(&self.current.sets);
        let mut accepted = BTreeSet::new();
        let mut created = 0;

        for mut table in tables.iter().filter(|table| self.options.includes_table(table)).cloned() {
            let source = table.name.clone();
            if let Some(name) = &self.options.into {
                table = table.copy_named(&String::from_utf8_lossy(name)).ok_or(RestoreError::InvalidCopy)?;
            }
            let held_back = self.follow_later_owner(&mut table);
            let name = format!("{DYNAMODB_TYPE}/{}", table.name);
            let review = self.review_owner(&mut table, &credentials, &mut receipts);

            match self.send_table(&table, self.options.dry_run).await? {
                BucketOutcome::Created => {
                    created += 1;
                    report.settings.push(name.clone());
                    self.restore_quota(&name, added, report).await?;
                    self.report_grants(&name, added, report);
                    report.held_back.extend(held_back.into_iter().chain(review.held_back));
                    report.warnings.extend(review.warning);
                }
                BucketOutcome::Equal => {}
                BucketOutcome::Differs => report.differing_settings.push(name),
                BucketOutcome::Refused(reason) => {
                    on_event(RestoreEvent::Refused(format!("{name}: {reason}")));
                    report.refused_buckets.push(name);
                    continue;
                }
            }
            accepted.insert(source);
        }
        self.store_receipts(receipts, report).await;

        if !accepted.is_empty() && (created < tables.len() || self.options.key.is_some()) {
            report.warnings.push(
                "this can leave half a transaction: not all tables are restored whole, as new tables".into(),
            );
        }
        Ok(accepted)
    }

    /// Keeps a table from an owner from whom it was taken after the backup, and returns the message for the operator.
    pub(super) fn follow_later_owner(&self, table: &mut TableRecord) -> Option<String> {
        let mut later = self.later.iter().flat_map(|backup| &backup.tables);
        let newest = later.find(|later| later.id == table.id && table.id != 0)?;
        if newest.owner_id == table.owner_id {
            return None;
        }

        (table.owner_id, table.is_orphaned) = (newest.owner_id, newest.is_orphaned);
        table.owner.clone_from(&newest.owner);
        Some(format!(
            "the owner of {DYNAMODB_TYPE}/{}, because a later backup has `{}` instead; `rondel dynamodb set-owner` changes it",
            table.name, newest.owner
        ))
    }

    /// Gives a table to the user who stands for its owner, if there is one.
    pub(super) fn review_owner(
        &self,
        table: &mut TableRecord,
        credentials: &CredentialHistory,
        receipts: &mut RestoreReceipts,
    ) -> OwnerReview {
        let resource = OwnedResource {
            name: &format!("{DYNAMODB_TYPE}/{}", table.name),
            owner: Owner { name: table.owner.clone(), id: table.owner_id },
            is_orphaned: table.is_orphaned,
            remedy: &format!("`rondel dynamodb set-owner {} USER` gives it to a user", table.name),
        };
        let review = resource.review(self.options, credentials, receipts);
        table.owner_id = review.stand_in.unwrap_or(table.owner_id);
        review
    }

    /// Gives a new table its quota back. Deleting the table has removed that.
    async fn restore_quota(
        &self,
        table: &str,
        added: &[Setting],
        report: &mut RestoreReport,
    ) -> Result<(), RestoreError> {
        let is_quota = |set: &&Setting| set.is_of_users() && set.name == format!("quota/on/{table}");
        let is_present = self.current.sets.iter().chain(added).any(|set| is_quota(&set));
        let Some(quota) = self.sets.iter().find(is_quota).filter(|_| !is_present) else { return Ok(()) };

        match self.options.dry_run {
            true => report.settings.push(full_name(quota)),
            false => report.settings.extend(self.adopt(vec![quota.clone()]).await?),
        }
        Ok(())
    }

    /// Names the grants on a new table that its users no longer have. Nothing shows whether they were revoked on purpose.
    fn report_grants(&self, table: &str, added: &[Setting], report: &mut RestoreReport) {
        let granted = |role: &Setting| permissions_on(role, table);
        for role in self.sets.iter().filter(|set| set.is_of_users()) {
            let Some(name) = role.name.strip_prefix("role/") else { continue };
            let present =
                self.current.sets.iter().chain(added).find(|set| set.is_of_users() && set.name == role.name);
            let lacking = &granted(role) - &present.map(granted).unwrap_or_default();
            if !lacking.is_empty() {
                let permissions = Vec::from_iter(lacking).join(",");
                report.held_back.push(format!(
                    "the grant of {permissions} on {table} to {name}; `rondel security grant` gives it back"
                ));
            }
        }
    }

    pub(super) async fn send_table(
        &self,
        table: &TableRecord,
        dry_run: bool,
    ) -> Result<BucketOutcome, RestoreError> {
        let unnamed = self.options.bucket.is_none();
        let path =
            format!("{TABLES_PATH}?replace={}&dry_run={dry_run}&unnamed={unnamed}", self.options.replace);
        self.cluster.post(&path, table).await.map_err(|error| match error {
            ClusterError::Refused { address, status: StatusCode::NOT_FOUND, .. } => {
                RestoreError::TablesUnsupported(address)
            }
            error => error.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_the_backup_is_selected_by_its_path_and_a_key_in_any_spelling() {
        let options = RestoreOptions {
            bucket: Some("dynamodb/orders".into()),
            key: Some(r#"{ "n": {"N": "1.0"}, "id": {"S": "a"} }"#.into()),
            ..RestoreOptions::default()
        };
        let item: [&[u8]; 3] = [b"dynamodb", b"orders", br#"{"id":{"S":"a"},"n":{"N":"1"}}"#];
        assert!(options.resolve_table(["carts", "orders"].into_iter()).includes_names(Some(item)));
        assert_eq!(options.resolve_table(["carts"].into_iter()).selection(), options.selection());
    }
}
