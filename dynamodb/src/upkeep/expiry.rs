//! Deletes the items whose TTL has passed, by ordinary writes, so that indexes and the stream follow.

use super::{EXPIRY_PAUSE, STEP_ROWS, SWEEP_PAUSE};
use crate::{
    REQUESTS_AT_ONCE, Table, TableError, TableStore,
    item_row::{EXPIRING, ItemRow},
    keys,
    write::{ItemChange, WriteItem, WriteReply, due_seconds},
};
use futures_util::future::join_all;
use rondel_core::{proto::boxed, request::IndexRange};
use std::time::Duration;

impl TableStore {
    /// Deletes the oldest due items, and returns the pause until the next step.
    #[boxed]
    pub(super) async fn expire_items(&self, table: &Table) -> Result<Duration, TableError> {
        if table.schema().ttl_attribute.is_none() {
            return Ok(SWEEP_PAUSE);
        }

        let due = due_seconds(self.env().passed_ms());
        let range = IndexRange::new(EXPIRING)
            .gte(keys::prefix(table.id, *due.start()))
            .lte(keys::prefix(table.id, *due.end()));
        let page = self.rows::<ItemRow>()?.range(&range.limit(STEP_ROWS)).await?;

        let mut outcomes = Vec::new();
        for entries in page.entries.chunks(REQUESTS_AT_ONCE) {
            // The user may have disabled the TTL meanwhile.
            let expire = WriteItem::new(&*self.current(table).await?, ItemChange::Expire);
            let deletes: Vec<_> = entries.iter().map(|entry| self.expire_item(&entry.key, &expire)).collect();
            outcomes.extend(join_all(deletes).await);
        }

        let has_progress = outcomes.into_iter().collect::<Result<Vec<bool>, _>>()?.contains(&true);
        Ok(if page.more && has_progress { Duration::ZERO } else { EXPIRY_PAUSE })
    }

    async fn expire_item(&self, key: &[u8], expire: &WriteItem) -> Result<bool, TableError> {
        let WriteReply::Done { has_outbox, .. } = self.rows_for(expire)?.alter(key, expire).await? else {
            return Ok(false);
        };
        if has_outbox {
            self.hint(key);
        }
        self.0.metrics.expired.increment(1);
        Ok(true)
    }
}
