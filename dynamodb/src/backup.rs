//! The items that have changed since a backup, and their conditional replacement.

use crate::{
    REQUESTS_AT_ONCE, Table, TableError, TableStore,
    catalog::ATTEMPTS_MAX,
    item_row::ItemRow,
    keys,
    model::{self, Item},
    write::{ItemChange, WriteItem, WriteReply},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use rondel_core::{
    proto::boxed,
    register::{RegisterError, Registers},
    request::ScanPlan,
    transaction::Snapshot,
};
use std::{collections::BTreeMap, sync::Arc};

/// An item that may have changed, as of a snapshot.
#[derive(Debug)]
#[non_exhaustive]
pub struct ChangedItem {
    /// The name of its table.
    pub table: String,
    /// Its key attributes.
    pub key: Item,
    /// The item, `None` if it is deleted, or its partition if it is damaged on most of its replicas.
    pub item: Result<Option<Item>, u16>,
}

impl TableStore {
    /// Streams the changed items of `tables`. `since` restricts a plan by [`ScanPlan::changed_since`].
    ///
    /// # Errors
    /// [`TableError::Register`], as the scan of that plan fails.
    pub fn changed_items(
        &self,
        snapshot: Arc<Snapshot>,
        tables: &[Table],
        since: impl FnOnce(ScanPlan) -> ScanPlan,
    ) -> Result<BoxStream<'static, Result<Option<ChangedItem>, TableError>>, TableError> {
        let n = self.replicas()?;
        let rows = self.rows::<ItemRow>()?;
        let tables: Arc<BTreeMap<u64, Table>> =
            Arc::new(tables.iter().map(|table| (table.id, table.clone())).collect());

        let listed = Arc::clone(&tables);
        let plan = ScanPlan::new([n].into(), move |key| {
            listed.contains_key(&keys::leading_number(key)).then_some(n)
        });
        let pages = rows.list_changed(since(plan)).map_err(RegisterError::from)?;

        let keys = pages.map_ok(|page| stream::iter(page).map(|(key, _)| Ok(key))).try_flatten();
        let reads = keys.map(move |key: Result<Bytes, _>| {
            let key = key.map_err(|error: rondel_core::request::RequestError| RegisterError::from(error));
            read_changed(rows.clone(), Arc::clone(&snapshot), Arc::clone(&tables), key)
        });
        Ok(Box::pin(reads.buffered(REQUESTS_AT_ONCE)))
    }

    /// Replaces the item `from` with `to`, as an ordinary write. `None` stands for no item. Returns whether it did. Unless
    /// the attempt `is_first`, finding `to` counts as the success of an earlier one.
    ///
    /// # Errors
    /// [`TableError`]. A retry is safe.
    #[boxed]
    pub async fn replace_item(
        &self,
        name: &str,
        from: Option<&Item>,
        to: Option<&Item>,
        is_first: bool,
    ) -> Result<bool, TableError> {
        let mut table = self.table(name).await?;
        let Some(item) = to.or(from) else { return Ok(true) };

        for _ in 0..ATTEMPTS_MAX {
            let key = table.item_key(&table.schema().keys.extract(item))?;
            let row = self.rows::<ItemRow>()?.get(&key).await?;
            let held = row.as_ref().map(|row| row.value.item()).transpose()?.flatten();
            if held.as_ref() == to || held.as_ref() != from {
                return Ok(held.as_ref() == to && !is_first);
            }

            let change =
                ItemChange::Salvage { token: row.map(|row| row.token), item: to.map(model::encode_item) };
            let message = WriteItem::new(&table, change);
            match self.rows_for(&message)?.alter(&key, &message).await? {
                WriteReply::Stale => table = self.reload(&table).await?,
                // The delivery of the outbox changes the token too.
                WriteReply::ConditionFailed { .. } => {}
                reply => {
                    return Ok(self
                        .finish_write(&table, &key, reply)
                        .await?
                        .map(|_| true)
                        .map_err(|refused| refused.reason)?);
                }
            }
        }
        Err(RegisterError::Unavailable.into())
    }
}

async fn read_changed(
    rows: Registers<ItemRow>,
    snapshot: Arc<Snapshot>,
    tables: Arc<BTreeMap<u64, Table>>,
    row_key: Result<Bytes, RegisterError>,
) -> Result<Option<ChangedItem>, TableError> {
    let row_key = row_key?;
    let Some(table) = tables.get(&keys::leading_number(&row_key)) else { return Ok(None) };
    let key = keys::attributes_of(&table.schema().keys, &row_key)
        .ok_or_else(|| TableError::Invalid(format!("a key of the table {} is malformed", table.name())))?;

    let item = match snapshot.get(&rows, &row_key).await {
        Err(RegisterError::LostMajority { partition }) => Err(partition),
        row => Ok(row?.map(|row| row.value.item()).transpose()?.flatten()),
    };
    Ok(Some(ChangedItem { table: table.name().into(), key, item }))
}
