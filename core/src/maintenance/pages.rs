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
pub(super) struct TablePages {
    query: Option<RangeQuery>,
    /// When the previous page was returned.
    given: Option<Instant>,
}

impl TablePages {
    pub(super) fn new(table: TableId, (first, last): (Position, Position)) -> Self {
        let query =
            RangeQuery { table, first, last, after: None, rows_max: ROWS_AT_ONCE, bytes_max: BYTES_AT_ONCE };
        Self { query: Some(query), given: None }
    }

    /// Returns the next page. To leave time for clients, it first sleeps as long as the previous page took to process.
    pub(super) async fn next(
        &mut self,
        shared: &Shared,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
        let Some(query) = self.query.take() else { return Ok(None) };
        if let Some(given) = self.given {
            shared.env.sleep(shared.env.now() - given).await;
        }
        let slice = store.range(query.clone()).await?;
        let rows = slice.rows;
        if let Some((last, _)) = rows.last().filter(|_| !slice.end) {
            self.query = Some(RangeQuery { after: Some((last.position, last.key.clone())), ..query });
        }
        self.given = Some(shared.env.now());
        Ok((!rows.is_empty()).then_some(rows))
    }
}
