//! Paced range scans for background work.

use crate::{
    dispatch::Shared,
    store::{RangeQuery, RowKey, Store, StoreError, TableId},
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::{sync::Arc, time::Instant};

/// Rows per page.
const ROWS_AT_ONCE: usize = 256;
const BYTES_AT_ONCE: usize = 1 << 20;

/// A cursor that reads a range of a table in pages.
pub struct TablePages {
    query: Option<RangeQuery>,
    /// When the previous page was returned.
    given: Option<Instant>,
}

impl TablePages {
    pub fn new(table: TableId, (first, last): (Position, Position)) -> Self {
        let query =
            RangeQuery { table, first, last, after: None, rows_max: ROWS_AT_ONCE, bytes_max: BYTES_AT_ONCE };
        Self { query: Some(query), given: None }
    }

    /// Returns the next page. To leave time for clients, it first sleeps as long as the previous page took to process.
    pub async fn next(
        &mut self,
        shared: &Shared,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
        let Some(query) = self.pause(shared).await else { return Ok(None) };
        let slice = store.range(query.clone()).await?;
        Ok(self.advance(shared, query, slice.rows, slice.end))
    }

    /// Like [`TablePages::next`], without reading the value log. The unread values still bound the size of a page.
    pub async fn next_keys(
        &mut self,
        shared: &Shared,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<RowKey>>, StoreError> {
        let Some(query) = self.pause(shared).await else { return Ok(None) };
        let slice = store.scan(query.clone(), Arc::new(|_, _| false)).await?;
        let rows = self.advance(shared, query, slice.rows, slice.end);
        Ok(rows.map(|rows| rows.into_iter().map(|(at, _)| at).collect()))
    }

    /// Omits the sleep before the next page, for a caller that has spent the time on other paced work.
    pub(crate) fn skip_pause(&mut self) {
        self.given = None;
    }

    /// Returns the query for the next page once that is due.
    async fn pause(&mut self, shared: &Shared) -> Option<RangeQuery> {
        let query = self.query.take()?;
        if let Some(given) = self.given {
            shared.env.sleep(shared.env.now() - given).await;
        }
        Some(query)
    }

    fn advance<T>(
        &mut self,
        shared: &Shared,
        query: RangeQuery,
        rows: Vec<(RowKey, T)>,
        is_end: bool,
    ) -> Option<Vec<(RowKey, T)>> {
        let (last, _) = rows.last()?;
        if !is_end {
            self.query = Some(RangeQuery { after: Some((last.position, last.key.clone())), ..query });
        }
        self.given = Some(shared.env.now());
        Some(rows)
    }
}
