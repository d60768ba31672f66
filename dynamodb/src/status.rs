//! What quotas and operators learn of tables: their sizes, their backlogs, and item collections that are too large.

use crate::{
    Table, TableError, TableStore,
    item_row::{ItemRow, PENDING},
    keys::{self, BY_KEY, ID_BYTES},
    outbox::{PointerRow, ShardRow},
};
use rondel_core::{
    proto::boxed,
    request::{IndexEntry, IndexRange, Total},
    ring::position_of,
};
use std::{collections::BTreeMap, time::Duration};

/// One insert in this many counts its collection.
const SAMPLE_ONE_IN: u64 = 50_000;
/// No ring split divides a collection, so a larger one unbalances the cluster.
const COLLECTION_ITEMS_ADVISED: u64 = 100_000;
const LARGE_COLLECTIONS_MAX: usize = 16;
const REPORTED_FOR: Duration = Duration::from_hours(24);
/// A survey reads this many pages of outboxes, each from the next table on.
const SURVEY_PAGES_MAX: usize = 8;

/// The size of a table. Replicas count once, and the latest writes may be missing.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TableUsage {
    /// The items.
    pub items: Total,
    /// The pointers of each global index, by its name.
    pub indexes: BTreeMap<String, Total>,
    /// The stored bytes of items, pointers and streams together.
    pub bytes: u64,
    /// The share of the streams in [`Self::bytes`].
    pub stream_bytes: u64,
}

/// The changes that a table's stream or global indexes still lack.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct OutboxBacklog {
    /// The table's id.
    pub table: u64,
    /// The items with such changes, counted up to at most 10,000.
    pub items: usize,
    /// The age of the oldest change.
    pub lag: Duration,
}

/// An item collection with more than 100,000 items in one partition.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LargeCollection {
    /// The table's id.
    pub table: u64,
    /// The number of items at the last count.
    pub items: u64,
    index: Option<u64>,
}

impl LargeCollection {
    /// Returns the name of the collection's table, or `table/index`, if it still exists in `table`.
    #[must_use]
    pub fn name_in(&self, table: &Table) -> Option<String> {
        let name = (table.id == self.table).then(|| table.name())?;
        let Some(id) = self.index else { return Some(name.into()) };
        table
            .schema()
            .indexes
            .iter()
            .find(|index| index.id == id)
            .map(|index| format!("{name}/{}", index.name))
    }
}

impl TableStore {
    /// Returns the size of each table. It asks every member, so it does not suit each write.
    ///
    /// # Errors
    /// [`TableError::Register`] if no member has counted its rows yet.
    #[boxed]
    pub async fn usage(&self, tables: &[&Table]) -> Result<Vec<TableUsage>, TableError> {
        let ids: Vec<Vec<u8>> = tables.iter().map(|table| table.id.to_be_bytes().into()).collect();
        let items = self.rows::<ItemRow>()?.totals(&ids).await?;
        let streams = self.rows::<ShardRow>()?.totals(&ids).await?;
        let mut usages: Vec<_> = items
            .into_iter()
            .zip(streams)
            .map(|(items, streams)| TableUsage {
                items,
                indexes: BTreeMap::new(),
                bytes: items.bytes + streams.bytes,
                stream_bytes: streams.bytes,
            })
            .collect();

        let mut indexes = Vec::new();
        for (place, table) in tables.iter().enumerate() {
            indexes.extend(
                table.schema().indexes.iter().filter(|index| index.is_global()).map(|index| (place, index)),
            );
        }
        let prefixes: Vec<_> =
            indexes.iter().map(|(place, index)| keys::prefix(tables[*place].id, index.id)).collect();
        for (total, (place, index)) in
            self.rows::<PointerRow>()?.totals(&prefixes).await?.into_iter().zip(indexes)
        {
            usages[place].bytes += total.bytes;
            usages[place].indexes.insert(index.name.clone(), total);
        }
        Ok(usages)
    }

    /// Returns the backlog of each table that has one.
    ///
    /// # Errors
    /// [`TableError::Register`] if a partition has no majority.
    pub async fn backlogs(&self) -> Result<Vec<OutboxBacklog>, TableError> {
        Ok(self.backlogs_of(&self.pending_entries().await?))
    }

    /// Returns the collections that this node has found too large within the last day.
    #[must_use]
    pub fn large_collections(&self) -> Vec<LargeCollection> {
        let mut found = self.0.large_collections.lock();
        found.retain(|(counted_at, _)| self.env().now() < *counted_at + REPORTED_FOR);
        found.iter().map(|(_, collection)| collection.clone()).collect()
    }

    /// Returns the oldest outboxes of each table.
    #[boxed]
    pub(crate) async fn pending_entries(&self) -> Result<Vec<IndexEntry>, TableError> {
        let mut entries = Vec::new();
        let mut range = IndexRange::new(PENDING);
        for _ in 0..SURVEY_PAGES_MAX {
            let page = self.rows::<ItemRow>()?.range(&range).await?;
            let cursor = page.cursor();
            entries.extend(page.entries);

            let Some(last) = cursor else { break };
            range = range.gt(keys::prefix(keys::leading_number(&last.term), u64::MAX));
        }
        Ok(entries)
    }

    pub(crate) fn backlogs_of(&self, entries: &[IndexEntry]) -> Vec<OutboxBacklog> {
        let now_ms = self.env().unix_ms();
        let by_table =
            entries.chunk_by(|a, b| keys::leading_number(&a.term) == keys::leading_number(&b.term));
        let backlogs = by_table.map(|entries| OutboxBacklog {
            table: keys::leading_number(&entries[0].term),
            items: entries.len(),
            lag: Duration::from_millis(now_ms.saturating_sub(keys::trailing_number(&entries[0].term))),
        });
        backlogs.collect()
    }

    /// Now and then counts the collection of a new item, or of its new pointer, in the background.
    pub(crate) fn sample_collection(&self, item_key: &[u8], pointer: Option<&[u8]>) {
        let key = pointer.unwrap_or(item_key);
        let Some(group) = keys::group(key, if pointer.is_some() { 2 } else { 1 }) else { return };
        if !self.env().random_u64().is_multiple_of(SAMPLE_ONE_IN) {
            return;
        }

        let range = IndexRange::new(BY_KEY).prefix(group).within(position_of(&[group]));
        let index = pointer.map(|_| keys::leading_number(&group[ID_BYTES..]));
        let collection = LargeCollection { table: keys::leading_number(key), items: 0, index };
        let store = self.clone();
        self.env().spawn("dynamodb-collection", async move {
            _ = store.count_collection(&range, collection).await
        });
    }

    async fn count_collection(
        &self,
        range: &IndexRange,
        mut collection: LargeCollection,
    ) -> Result<(), TableError> {
        collection.items = match collection.index {
            Some(_) => self.rows::<PointerRow>()?.range_count(range).await?,
            None => self.rows::<ItemRow>()?.range_count(range).await?,
        };

        if collection.items > COLLECTION_ITEMS_ADVISED {
            let mut found = self.0.large_collections.lock();
            found.retain(|(_, known)| (known.table, known.index) != (collection.table, collection.index));
            found.truncate(LARGE_COLLECTIONS_MAX - 1);
            found.insert(0, (self.env().now(), collection));
        }
        Ok(())
    }
}
