//! Reads of many rows in bounded memory.
//!
//! A key says nothing about the size of its row, so a limit on the number of keys does not bound a read.

use crate::{RowKey, Store, StoreError};
use bytes::Bytes;

/// A slice ends with the row that brings it to this many bytes.
const SLICE_BYTES: usize = 1 << 20;
/// Maximum keys that one slice copies for the reader pool.
const SLICE_ROWS_MAX: usize = 512;

/// A cursor over the rows of a list of keys. It holds at most a megabyte and one row.
pub struct RowReader<'a> {
    store: &'a dyn Store,
    unread: &'a [RowKey],
    buffered: std::vec::IntoIter<Option<Bytes>>,
}

impl<'a> RowReader<'a> {
    /// Returns a cursor before the row of the first key.
    #[must_use]
    pub fn new(store: &'a dyn Store, keys: &'a [RowKey]) -> Self {
        Self { store, unread: keys, buffered: Vec::new().into_iter() }
    }

    /// Returns the row of the next key, or `None` if that row is absent.
    ///
    /// # Errors
    /// As [`Store::read`].
    ///
    /// # Panics
    /// If all keys have been read.
    pub async fn next_row(&mut self) -> Result<Option<Bytes>, StoreError> {
        if self.buffered.as_slice().is_empty() {
            self.buffered = self.next_slice().await?.unwrap_or_default().into_iter();
        }
        Ok(self.buffered.next().expect("the caller reads one row per key"))
    }

    /// Returns the rows of the next keys, at least one, or `None` after the last key.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn next_slice(&mut self) -> Result<Option<Vec<Option<Bytes>>>, StoreError> {
        if !self.buffered.as_slice().is_empty() {
            return Ok(Some(self.buffered.by_ref().collect()));
        }
        if self.unread.is_empty() {
            return Ok(None);
        }

        let keys = self.unread.iter().take(SLICE_ROWS_MAX).cloned().collect();
        let rows = self.store.read_within(keys, SLICE_BYTES).await?;
        self.unread = &self.unread[rows.len()..];
        Ok(Some(rows))
    }
}

/// Takes rows up to and including the one that brings their size to `bytes_max`.
pub(crate) fn take_within(
    rows: impl Iterator<Item = Result<Option<Bytes>, StoreError>>,
    bytes_max: usize,
) -> Result<Vec<Option<Bytes>>, StoreError> {
    let mut taken = Vec::with_capacity(rows.size_hint().0);
    let mut bytes = 0;
    for row in rows {
        let row = row?;
        bytes += row.as_ref().map_or(0, Bytes::len);
        taken.push(row);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(taken)
}
