//! Finds the S3 buckets and tables that have changed hands, keys or policies, so that a restore would refuse them too.

use crate::{
    Cluster, ClusterError, RestoreOptions, RewindError,
    cluster::{S3_PATH, TABLES_PATH, query_value},
    compare::BackupState,
    directory::Entry,
    restore::s3::selected,
};
use hyper::StatusCode;
use rondel_server::backup::{
    Row,
    s3::{BucketOutcome, BucketRecord},
};
use std::collections::BTreeMap;

/// The reasons for which a plan leaves keys alone, by the name of their table or S3 bucket.
#[derive(Debug, Default)]
pub(super) struct BucketGuards {
    tables: BTreeMap<String, String>,
    s3_buckets: BTreeMap<String, String>,
}

impl BucketGuards {
    /// Compares the selected tables and S3 buckets of a backup with those in the cluster.
    pub(super) async fn ask(
        cluster: &Cluster<'_>,
        target: &BackupState<'_>,
        revives_access: bool,
    ) -> Result<Self, RewindError> {
        let mut guards = Self::default();
        let options = RestoreOptions { key: None, ..target.options.clone() };

        let path = format!("{TABLES_PATH}?dry_run=true");
        for table in target.settings.tables.iter().filter(|table| options.includes_table(table)) {
            if let Some(BucketOutcome::Refused(why)) = unless_unknown(cluster.post(&path, table).await)? {
                guards.tables.insert(table.name.clone(), why);
            }
        }

        let mut buckets = Vec::new();
        for entry in selected(target.directory, &options, &target.chain) {
            if let Entry::Bucket(bucket) = entry? {
                buckets.push(bucket);
            }
        }
        for saved in buckets {
            let path = format!("{S3_PATH}/present-bucket?bucket={}", query_value(&saved.name));
            let present: Option<BucketRecord> = unless_unknown(cluster.post(&path, &()).await)?.flatten();
            let refusal = present.and_then(|present| refusal_of(&saved, &present, revives_access));
            guards.s3_buckets.extend(refusal.map(|why| (saved.name, why)));
        }
        Ok(guards)
    }

    pub(super) fn refusal(&self, row: &Row) -> Option<&String> {
        match row.table_name() {
            Some(table) => self.tables.get(table),
            None if row.is_s3_key() => self.s3_buckets.get(str::from_utf8(row.names()?[1]).ok()?),
            None => None,
        }
    }
}

fn refusal_of(saved: &BucketRecord, present: &BucketRecord, revives_access: bool) -> Option<String> {
    if present.identity() != saved.identity() && present.owner().id != saved.owner().id {
        let owner = present.owner().name;
        return Some(format!(
            "the bucket was deleted, and its name now belongs to `{}`",
            owner.escape_debug()
        ));
    }

    let why = "the bucket's policy allows anonymous clients more than in the backup; remove it, or plan with --revive-access";
    (!revives_access && present.publishes_more_than(saved)).then(|| why.to_owned())
}

/// A cluster without tables or S3 has nothing to guard, and refuses the steps by itself.
fn unless_unknown<T>(answer: Result<T, ClusterError>) -> Result<Option<T>, ClusterError> {
    match answer {
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND | StatusCode::CONFLICT, .. }) => Ok(None),
        answer => answer.map(Some),
    }
}
