//! Writes back an item that an accepted loss has dropped. It is an ordinary write, so indexes and the stream follow.

use crate::{
    Table, TableError, TableStore,
    item_row::ItemRow,
    keys,
    table::BY_ID,
    write::{ItemChange, WriteItem, WriteReply},
};
use metrics::NoopRecorder;
use rondel_core::{
    Cluster,
    proto::boxed,
    register::{LostWrite, RegisterError, SalvageOutcome},
    request::IndexRange,
};

#[boxed]
pub(crate) async fn salvage_item(
    cluster: &Cluster,
    lost: LostWrite<ItemRow>,
) -> Result<SalvageOutcome, RegisterError> {
    match TableStore::without_workers(cluster, &NoopRecorder).write_back(lost).await {
        Ok(outcome) => Ok(outcome),
        Err(TableError::Register(error)) => Err(error),
        Err(_) => Ok(SalvageOutcome::Unreadable),
    }
}

impl TableStore {
    async fn write_back(&self, lost: LostWrite<ItemRow>) -> Result<SalvageOutcome, TableError> {
        // The backfill after the loss rewrites rows too, and must not count as a user's later write.
        let is_overwritten = match &lost.current {
            Some(current) => current.value.changed_token >= lost.value.changed_token,
            None => lost.is_overwritten,
        };
        if is_overwritten {
            return Ok(SalvageOutcome::Superseded);
        }

        let range = IndexRange::new(BY_ID).prefix(keys::leading_number(&lost.key).to_be_bytes());
        // The table's own row may be salvaged later. A second salvage then restores its items.
        let Some((_, found)) = self.rows::<Table>()?.range_values(&range).await?.values.pop() else {
            return Ok(SalvageOutcome::Unreadable);
        };
        if found.value.deleted_ms.is_some() {
            return Ok(SalvageOutcome::Superseded);
        }

        let change = ItemChange::Salvage {
            token: lost.current.map(|current| current.token),
            item: lost.value.attributes,
        };
        match lost.registers.alter(&lost.key, &WriteItem::new(&found.value, change)).await? {
            WriteReply::Done { version, .. } => self.ensure_indexed(&found.value, &lost.key, version).await?,
            _ => return Err(RegisterError::Conflict.into()),
        }
        Ok(SalvageOutcome::Restored)
    }
}
