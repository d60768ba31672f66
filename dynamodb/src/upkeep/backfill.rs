//! The backfill: gives the items that are older than an index or a TTL attribute their terms and pointers.

use super::{STEP_ROWS, SWEEP_PAUSE};
use crate::{
    REQUESTS_AT_ONCE, Table, TableError, TableStore,
    item_row::ItemRow,
    keys::{self, BY_KEY},
};
use futures_util::future::try_join_all;
use rondel_core::{proto::boxed, request::IndexRange};
use std::time::Duration;

impl TableStore {
    /// Handles the next items, and returns the pause until the next step. The last step makes the indexes active.
    #[boxed]
    pub(super) async fn backfill(&self, table: &Table) -> Result<Duration, TableError> {
        if table.backfilled_version == table.terms_version {
            return Ok(SWEEP_PAUSE);
        }
        // From then on, a write that creates an item behind the cursor sees the new version before it responds.
        if table.backfill_cursor.is_empty() {
            self.outlast_caches().await;
        }

        let range = IndexRange::new(BY_KEY)
            .prefix(table.id.to_be_bytes())
            .after(keys::entry(table.backfill_cursor.clone()));
        let page = self.rows::<ItemRow>()?.range(&range.limit(STEP_ROWS)).await?;
        for entries in page.entries.chunks(REQUESTS_AT_ONCE) {
            let items: Vec<_> = entries.iter().map(|entry| self.backfill_item(table, &entry.key)).collect();
            try_join_all(items).await?;
            self.0.metrics.backfilled.increment(entries.len() as u64);
        }

        let advance = |held: &mut Table| match page.cursor() {
            // A further index has restarted the backfill.
            _ if held.terms_version != table.terms_version => {}
            Some(last) => held.backfill_cursor = last.key.to_vec().max(held.backfill_cursor.clone()),
            None => held.backfilled_version = table.terms_version,
        };
        self.record_progress(table, &advance).await?;
        Ok(if page.more { Duration::ZERO } else { SWEEP_PAUSE })
    }

    async fn backfill_item(&self, table: &Table, key: &[u8]) -> Result<(), TableError> {
        self.upgrade_item(table, key).await?;
        let Some(row) = self.rows::<ItemRow>()?.get(key).await? else { return Ok(()) };

        // After a loss, a pointer can be missing without a note.
        let unnoted: &[Vec<u8>] = if table.loss_number > 0 { &row.value.pointers } else { &[] };
        self.update_pointers(key, &row, unnoted).await
    }
}
