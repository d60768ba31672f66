//! Each node's cache of tables. A change is acknowledged only once every cache must have dropped the old table.
//!
//! A write carries the version of the table that it has used. An item with a higher version refuses it, and the node
//! reloads the table.

use crate::{Table, TableError, TableStore, store::REQUEST_TIMEOUT};
use parking_lot::Mutex;
use rondel_core::{proto::boxed, register::RegisterError};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a node uses a table, counted from the start of its read.
const CACHE_TTL: Duration = Duration::from_millis(200);
/// The margin covers clocks that run at different rates.
const CHANGE_DELAY: Duration = Duration::from_millis(220);
/// The cache is cleared when it has this many names.
const CACHED_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct TableCache(Mutex<BTreeMap<String, Arc<CacheSlot>>>);

#[derive(Default)]
struct CacheSlot {
    /// Held during a read, which the waiting requests then share.
    reader: tokio::sync::Mutex<()>,
    last: Mutex<Option<(Instant, Arc<Table>)>>,
}

impl TableStore {
    /// Returns a table, usually from this node's cache. It reflects every change that was acknowledged before the call.
    ///
    /// # Errors
    /// [`TableError::NoSuchTable`].
    #[boxed]
    pub async fn table(&self, name: &str) -> Result<Arc<Table>, TableError> {
        let slot = self.0.cache.slot(name);
        let called_at = self.env().now();
        let cached = || slot.last.lock().clone().filter(|(read_at, _)| called_at < *read_at + CACHE_TTL);
        if let Some((_, table)) = cached() {
            return Ok(table);
        }

        let reader = self.env().timeout(REQUEST_TIMEOUT, slot.reader.lock()).await;
        let _reader = reader.map_err(|_| RegisterError::Unavailable)?;
        match cached() {
            Some((_, table)) => Ok(table),
            None => self.read_table(name).await,
        }
    }

    /// Returns the current definition of a table that a request has resolved, and checked the permissions of.
    pub(crate) async fn current(&self, table: &Table) -> Result<Arc<Table>, TableError> {
        same_table(table, self.table(table.name()).await?)
    }

    /// As [`TableStore::current`], without the cache.
    pub(crate) async fn reload(&self, table: &Table) -> Result<Arc<Table>, TableError> {
        same_table(table, self.read_table(table.name()).await?)
    }

    pub(crate) async fn outlast_caches(&self) {
        self.env().sleep(CHANGE_DELAY).await;
    }

    async fn read_table(&self, name: &str) -> Result<Arc<Table>, TableError> {
        let read_at = self.env().now();
        let found = self.rows::<Table>()?.get(name).await?.filter(|found| found.value.deleted_ms.is_none());
        let table = found.map(|found| Arc::new(found.value));

        *self.0.cache.slot(name).last.lock() = table.clone().map(|table| (read_at, table));
        table.ok_or_else(|| TableError::NoSuchTable(name.into()))
    }
}

impl TableCache {
    fn slot(&self, name: &str) -> Arc<CacheSlot> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(name) {
            return slot.clone();
        }
        if slots.len() >= CACHED_MAX {
            slots.clear();
        }
        slots.entry(name.into()).or_default().clone()
    }
}

fn same_table(known: &Table, found: Arc<Table>) -> Result<Arc<Table>, TableError> {
    if found.id == known.id { Ok(found) } else { Err(TableError::NoSuchTable(known.name().into())) }
}
