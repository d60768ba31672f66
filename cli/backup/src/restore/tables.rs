//! Creates the DynamoDB tables of a backup. Their items are restored with the other rows.

use super::{
    Restore, RestoreError, RestoreEvent, RestoreOptions, RestoreReport, owners::OwnedResource,
    receipts::RestoreReceipts,
};
use crate::{ClusterError, cluster::TABLES_PATH};
use hyper::StatusCode;
use rondel_dynamodb_model::{item_from_json, item_to_json};
use rondel_s3::Owner;
use rondel_server::backup::{TableRecord, s3::BucketOutcome};
use std::collections::BTreeSet;

const DYNAMODB_TYPE: &str = "dynamodb";

impl RestoreOptions {
    /// Rewrites the selection of a table and its key to the names that its rows have.
    pub(super) fn resolve_table<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> Self {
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

    pub(super) fn includes_table(&self, table: &TableRecord) -> bool {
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
    pub(super) async fn restore_tables(
        &self,
        tables: &[TableRecord],
        report: &mut RestoreReport,
        on_event: &mut impl FnMut(RestoreEvent),
    ) -> Result<BTreeSet<String>, RestoreError> {
        let credentials = self.credential_history();
        let mut receipts = RestoreReceipts::of(&self.current.sets);
        let mut accepted = BTreeSet::new();
        let mut created = 0;

        for mut table in tables.iter().filter(|table| self.options.includes_table(table)).cloned() {
            let owner = Owner { name: table.owner.clone(), id: table.owner_id };
            let name = format!("{DYNAMODB_TYPE}/{}", table.name);
            let remedy = "`rondel security grant` gives a user access";
            let resource = OwnedResource { name: &name, owner, is_orphaned: table.is_orphaned, remedy };
            let review = resource.review(self.options, &credentials, &mut receipts);
            table.owner_id = review.stand_in.unwrap_or(table.owner_id);

            match self.send_table(&table, self.options.dry_run).await? {
                BucketOutcome::Created => {
                    created += 1;
                    report.settings.push(name);
                    report.held_back.extend(review.held_back);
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
            accepted.insert(table.name);
        }
        self.store_receipts(receipts, report).await;

        if !accepted.is_empty() && (created < tables.len() || self.options.key.is_some()) {
            report.warnings.push(
                "this can leave half a transaction: not all tables are restored whole, as new tables".into(),
            );
        }
        Ok(accepted)
    }

    async fn send_table(&self, table: &TableRecord, dry_run: bool) -> Result<BucketOutcome, RestoreError> {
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
