//! Applies the steps of a rewind: conditional writes from a key's content in one backup to that in another.
//!
//! A step is due if the key has the content of its first row, and no client has written it since. Writes of rewinds and
//! restores do not count, so a window can be rewound again after an undo. Each step uses a majority of the key's
//! owners, ignores quotas and runs no hooks.
//!
//! | data | the step writes | a client's equal write shows by |
//! |---|---|---|
//! | objects | the target's siblings, or a tombstone, under new dots | a new dot, unless its actor has the birth 0 |
//! | CRDTs | the difference between the two rows | such a dot at a path that the step changes |
//! | consistent keys | by compare-and-set, but no value that expires, which may be a lock | another token, unless the request id has a rewind's mark |
//! | items of tables | by compare-and-set | nothing |
//! | S3 objects | by a conditional put or delete | another version, unless its request id has that mark |
//!
//! A plain counter may have later increments. Its step is due if the remaining amounts of the two rows and of all
//! rewinds add up to the first row's total.
//!
//! Dots and timestamps follow from the plan's time, so a step may be repeated on any node. But a first attempt that
//! finds the target reports a conflict: a client has written that value, and an undo must not reverse it.

use super::{
    Backups, RESTORED_AT_ONCE, RestoreError, Row, RowContent,
    s3::{S3BackupError, S3Rewind},
};
use crate::services::DataTypes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rondel_core::{request::RequestError, vnode::Vnode as _};
use rondel_dt::DtVnode;
use rondel_dynamodb::model::Item;
use rondel_kv::{KeyRewind, KvVnode};
use rondel_proto::boxed;
use serde::{Deserialize, Serialize};

pub use rondel_buckets::RewindVerdict;

/// What all steps of one request share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RewindOptions {
    /// See [`KeyRewind::at_ms`].
    pub at_ms: u64,
    /// See [`KeyRewind::undoes_ms`].
    pub undoes_ms: Option<u64>,
    /// Whether an attempt long ago may have applied the steps. A register that it created may have been deleted since,
    /// without a trace, and is not created again.
    #[serde(default)]
    pub is_in_doubt: bool,
    /// See [`KeyRewind::is_first`].
    #[serde(default)]
    pub is_first: bool,
    /// Whether an S3 object gets a public ACL although it is private or absent now.
    #[serde(default)]
    pub may_publish: bool,
}

impl Backups {
    /// Rewinds each key from the first row of its pair to the second. An empty item stands for an absent key. Returns for
    /// each whether it was rewound, now or earlier. If not, a client has written it since, and it is unchanged.
    #[boxed]
    pub async fn rewind_all(
        &self,
        steps: &[[Row; 2]],
        options: RewindOptions,
    ) -> Vec<Result<bool, RestoreError>> {
        let rewinds: Vec<_> = steps.iter().map(|[from, to]| self.rewind(from, to, options).boxed()).collect();
        stream::iter(rewinds).buffered(RESTORED_AT_ONCE).collect().await
    }

    /// Returns what each step would find, and changes nothing. It also takes the steps of S3 keys, without their data.
    #[boxed]
    pub async fn check_rewinds(
        &self,
        steps: &[[Row; 2]],
        options: RewindOptions,
    ) -> Vec<Result<RewindVerdict, RestoreError>> {
        let checks: Vec<_> =
            steps.iter().map(|[from, to]| self.check_rewind(from, to, options).boxed()).collect();
        stream::iter(checks).buffered(RESTORED_AT_ONCE).collect().await
    }

    async fn rewind(&self, from: &Row, to: &Row, options: RewindOptions) -> Result<bool, RestoreError> {
        let mut rewind = self.key_rewind(from, to, options)?;
        let (service, key) = to.service_and_key();
        if service == KvVnode::NAME.as_bytes() {
            return Ok(self.registry.kv().rewind(key, &rewind).await?);
        }
        if service == DtVnode::NAME.as_bytes() {
            return self.data_types().rewind(key, &rewind).await;
        }

        // From its own target, a step succeeds only if it has been applied.
        let from = if options.is_in_doubt && from.item.is_empty() { to } else { from };
        rewind.from = from.item.clone();
        if to.is_consistent() {
            return Ok(self.registry.kv().rewind_consistent(key, &rewind).await?);
        }
        self.rewind_item(table_of(to)?, item_of(from)?, item_of(to)?, options.is_first).await
    }

    async fn check_rewind(
        &self,
        from: &Row,
        to: &Row,
        options: RewindOptions,
    ) -> Result<RewindVerdict, RestoreError> {
        let rewind = self.key_rewind(from, to, options)?;
        let (service, key) = to.service_and_key();
        if service == KvVnode::NAME.as_bytes() {
            Ok(self.registry.kv().check_rewind(key, &rewind).await?)
        } else if service == DtVnode::NAME.as_bytes() {
            self.data_types().check_rewind(key, &rewind).await
        } else if to.is_consistent() {
            Ok(self.registry.kv().check_consistent_rewind(key, &rewind).await?)
        } else if to.is_s3_key() {
            self.check_s3_rewind(from, to, options).await
        } else {
            self.check_item_rewind(table_of(to)?, item_of(from)?, item_of(to)?).await
        }
    }

    async fn check_s3_rewind(
        &self,
        from: &Row,
        to: &Row,
        options: RewindOptions,
    ) -> Result<RewindVerdict, RestoreError> {
        let s3 = self.s3().ok_or_else(|| RestoreError::Bad("this node has no S3 storage".into()))?;
        let [_, bucket, key] = to.names().unwrap_or_default().map(String::from_utf8_lossy);
        let step = S3Rewind { key: key.into_owned(), from: from.s3_record(), to: to.s3_record() };

        s3.check_rewind(&bucket, &step, options).await.map_err(|error| match error {
            S3BackupError::Refused(why) => RestoreError::Bad(why),
            S3BackupError::Unavailable(why) => RequestError::NotServing(why).into(),
        })
    }

    fn key_rewind(&self, from: &Row, to: &Row, options: RewindOptions) -> Result<KeyRewind, RestoreError> {
        if (from.holds, &from.row) != (to.holds, &to.row) {
            return Err(RestoreError::Bad("its two rows have different keys".into()));
        }
        self.check_consistency_of(to)?;

        let RewindOptions { at_ms, undoes_ms, is_first, .. } = options;
        Ok(KeyRewind { from: from.item.clone(), to: to.item.clone(), at_ms, undoes_ms, is_first })
    }

    fn data_types(&self) -> DataTypes {
        DataTypes::new(self.registry.cluster(), self.registry.kv().buckets().clone())
    }
}

fn table_of(row: &Row) -> Result<&str, RestoreError> {
    let service = row.service_and_key().0.escape_ascii();
    row.table_name().ok_or_else(|| RestoreError::Bad(format!("the service `{service}` can't be rewound")))
}

fn item_of(row: &Row) -> Result<Option<Item>, RestoreError> {
    match row.content(0) {
        None => Ok(None),
        Some(RowContent::Item(item)) => Ok(Some(item)),
        Some(_) => Err(RestoreError::Bad("its item is malformed".into())),
    }
}
