//! Range scans in pages, for background work.

use crate::{
    dispatch::Shared,
    store::{RangeQuery, RowKey, Store, StoreError, TableId},
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::{sync::Arc, time::Instant};

/// The default bounds of a page.
const ROWS_AT_ONCE: usize = 256;
const BYTES_AT_ONCE: usize = 1 << 20;

/// A cursor that reads a range of a table in pages. After an error, it reads the same page again.
pub struct TablePages {
    query: RangeQuery,
    is_done: bool,
    /// When the previous page was returned.
    given: Option<Instant>,
}

impl TablePages {
    pub fn new(table: TableId, (first, last): (Position, Position)) -> Self {
        let query =
            RangeQuery { table, first, last, after: None, rows_max: ROWS_AT_ONCE, bytes_max: BYTES_AT_ONCE };
        Self { query, is_done: false, given: None }
    }

    pub fn all(table: TableId) -> Self {
        Self::new(table, (Position(0), Position(u64::MAX)))
    }

    #[must_use]
    pub fn with_page_size(self, rows_max: usize, bytes_max: usize) -> Self {
        Self { query: RangeQuery { rows_max, bytes_max, ..self.query }, ..self }
    }

    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the next page at once. The last page may be empty.
    pub async fn next_unpaced(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }

        let slice = store.range(self.query.clone()).await?;
        self.advance(&slice.rows, slice.end);
        Ok(Some(slice.rows))
    }

    /// Returns the next page. To leave time for clients, it first sleeps as long as the previous page took to process.
    pub async fn next(
        &mut self,
        shared: &Shared,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
        self.pause(shared).await;
        let rows = self.next_unpaced(&**store).await?;
        self.given = Some(shared.env.now());
        Ok(rows.filter(|rows| !rows.is_empty()))
    }

    /// Like [`TablePages::next`], without reading the value log. The unread values still bound the size of a page.
    pub async fn next_keys(
        &mut self,
        shared: &Shared,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<RowKey>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }

        self.pause(shared).await;
        let slice = store.scan(self.query.clone(), Arc::new(|_, _| false)).await?;
        self.advance(&slice.rows, slice.end);
        self.given = Some(shared.env.now());
        Ok((!slice.rows.is_empty()).then(|| slice.rows.into_iter().map(|(at, _)| at).collect()))
    }

    /// Omits the sleep before the next page, for a caller that has spent the time on other paced work.
    pub(crate) fn skip_pause(&mut self) {
        self.given = None;
    }

    async fn pause(&self, shared: &Shared) {
        if !self.is_done
            && let Some(given) = self.given
        {
            shared.env.sleep(shared.env.now() - given).await;
        }
    }

    fn advance<T>(&mut self, rows: &[(RowKey, T)], is_end: bool) {
        match rows.last() {
            Some((last, _)) if !is_end => self.query.after = Some((last.position, last.key.clone())),
            _ => self.is_done = true,
        }
    }
}
