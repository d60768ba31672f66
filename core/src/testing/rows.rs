//! Storage inspection for invariant checkers: whether owners agree, whether dots are unique, and which nodes hold
//! hints.

use crate::{
    Cluster,
    dispatch::Shared,
    ring::Position,
    store::{
        RowKey, Store, StoreError, TableId, Write,
        row::{Body, Row, RowError},
    },
    table_pages::TablePages,
    vnode::{
        entries::item_of,
        lane::batch::has_entry,
        service::{entries_table, hints_table, items_table, marks_table},
    },
};
use bytes::Bytes;
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, sync::Arc};

const SLICE_ROWS_MAX: usize = 1024;
const SLICE_BYTES_MAX: usize = 8 << 20;

/// A row as stored on a node.
#[derive(Debug, Clone)]
pub struct StoredRow {
    /// The name of its service.
    pub service: &'static str,
    /// The key within the service.
    pub key: Bytes,
    /// The key's position on the ring.
    pub position: Position,
    /// The kind of row.
    pub kind: RowKind,
}

/// The kind and content of a stored row.
#[derive(Debug, Clone)]
pub enum RowKind {
    /// The item of the key.
    Item {
        /// Whether the node owns one of the item's first N slots.
        owned: bool,
        /// The decoded row, or the decoding error.
        row: Result<Row, RowError>,
    },
    /// A hint to deliver the item to a slot.
    Hint {
        /// The slot.
        slot: u8,
    },
}

impl Cluster {
    /// Returns how many dead index entries this node's scans have passed one by one.
    #[must_use]
    pub fn skipped_entries(&self) -> u64 {
        self.shared().durable.run_stats().skipped_entries
    }

    /// Returns the owners of a position in slot order, as this node knows them, or none before bootstrap. A node that
    /// owns no slot forwards updates to the first of them that is up.
    #[must_use]
    pub fn owners_of(&self, position: Position) -> Vec<NodeId> {
        self.owners_of_first(usize::MAX, position)
    }

    /// Returns the members that may hold rows or hints of a position, as this node knows them: all members, unless the
    /// fallback lists are bounded.
    #[must_use]
    pub fn holders_of(&self, position: Position) -> Vec<NodeId> {
        let Some(topology) = self.shared().topology() else { return Vec::new() };
        topology.holders(&[topology.partition(position)]).into_iter().collect()
    }

    /// As [`Cluster::owners_of`], for the first `n` slots: the owners of an item with that replication factor.
    #[must_use]
    pub fn owners_of_first(&self, n: usize, position: Position) -> Vec<NodeId> {
        let Some(topology) = self.shared().topology() else { return Vec::new() };
        let slots = &topology.slots(topology.partition(position)).slots;
        let mut owners = Vec::new();
        for occupant in slots.iter().take(n).flat_map(|slot| slot.write_set()) {
            if !owners.contains(&occupant.node) {
                owners.push(occupant.node);
            }
        }
        owners
    }

    /// Returns every row of every service on this node, items before hints. The result is unbounded, so use it only in
    /// simulation.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub async fn stored_rows(&self) -> Result<Vec<StoredRow>, StoreError> {
        let shared = self.shared();
        let mut rows = Vec::new();
        for service in shared.master.services.iter().filter(|service| !service.is_former()) {
            let store = shared.store(service.storage);
            for (at, bytes) in walk(store, items_table(service.code)).await? {
                let row = Row::decode(&at, &bytes).and_then(|row| service.fold(row));
                let n = row.as_ref().map_or(u8::MAX, |row| row.n_val);
                let kind = RowKind::Item { owned: owns(shared, at.position, n), row };
                rows.push(StoredRow { service: service.name, key: at.key, position: at.position, kind });
            }
            for (at, _) in walk(store, hints_table(service.code)).await? {
                let Some((&slot, _)) = at.key.split_first() else { continue };
                let (key, kind) = (at.key.slice(1..), RowKind::Hint { slot });
                rows.push(StoredRow { service: service.name, key, position: at.position, kind });
            }
        }
        Ok(rows)
    }

    /// Returns the number of rows that this node stores for change feeds.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub async fn feed_rows(&self) -> Result<usize, StoreError> {
        let shared = self.shared();
        let mut count = 0;
        for service in shared.master.services.iter().filter(|service| !service.is_former()) {
            count += walk(&shared.durable, marks_table(service.code)).await?.len();
        }
        Ok(count)
    }
}

impl Cluster {
    /// Returns the item keys of this node's stale index entries: those that their item does not produce.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub async fn stray_entries(&self) -> Result<Vec<Bytes>, StoreError> {
        let mut strays = Vec::new();
        for service in self.shared().master.services.iter().filter(|service| !service.is_former()) {
            let store = self.shared().store(service.storage);
            let items: BTreeMap<_, _> = walk(store, items_table(service.code)).await?.into_iter().collect();
            for (at, value) in walk(store, entries_table(service.code)).await? {
                let Some((position, key)) = item_of(&at.key, &value) else { continue };
                let item_at = RowKey { table: items_table(service.code), position, key };
                let row = items.get(&item_at).and_then(|bytes| service.row(&item_at, bytes, false).ok());
                let item = row.as_ref().and_then(|row| match &row.body {
                    Body::Item(item) => Some((item, row.n_val)),
                    Body::Hole => None,
                });
                if !has_entry(service, &item_at, item, &at.key) {
                    strays.push(item_at.key);
                }
            }
        }
        Ok(strays)
    }

    /// Silently deletes an item, as a faulty disk would, without leaving a tombstone.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub fn forget_row(&self, row: &StoredRow) -> Result<(), StoreError> {
        let shared = self.shared();
        for service in shared
            .master
            .services
            .iter()
            .filter(|service| !service.is_former() && service.name == row.service)
        {
            let at =
                RowKey { table: items_table(service.code), position: row.position, key: row.key.clone() };
            let store = shared.store(service.storage);
            store.apply(vec![Write { at, value: None }])?;
            // A normal write reports its change to the hash tree. This one bypasses that, so recompute the sums.
            store.settle_sums();
        }
        Ok(())
    }
}

fn owns(shared: &Shared, position: Position, n: u8) -> bool {
    let topology = shared.topology();
    topology.is_some_and(|topology| topology.is_mine(topology.partition(position), n))
}

async fn walk(store: &Arc<dyn Store>, table: TableId) -> Result<Vec<(RowKey, Bytes)>, StoreError> {
    let mut pages = TablePages::all(table).with_page_size(SLICE_ROWS_MAX, SLICE_BYTES_MAX);
    let mut rows = Vec::new();
    while let Some(page) = pages.next_unpaced(&**store).await? {
        rows.extend(page);
    }
    Ok(rows)
}
