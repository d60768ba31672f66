//! Reads of this node's own rows, without a quorum.

use super::Service;
use crate::{
    store::{
        CellSums, Peek, RangeQuery, RowKey, Store, StoreError, TableId,
        row::{Body, Row, Share},
    },
    vnode::{
        Vnode,
        notify::followers::{Follower, Followers},
        service::{ErasedService, items_table},
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::Position};
use std::{fmt, ops::RangeInclusive, sync::Arc};

/// A page of a listing ends after this many rows, or this many bytes of them.
const PAGE_ROWS_MAX: usize = 1_024;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The rows of a service on this node, those that it holds as a fallback included. See [`local`](crate::local).
pub struct LocalRows<V: Vnode>(Service<V>);

/// A row of this node.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_enums, reason = "derived data is correct only if it handles every case")]
pub enum LocalRow<I: Wire> {
    /// The node has no row for the key.
    Absent,
    /// The row is corrupt or incomplete until it is repaired.
    Unreadable,
    /// The row has an item.
    Item {
        /// The item, or `None` if readers see nothing of it.
        item: Option<Msg<I>>,
        /// What the row adds to its hash tree leaf. It is 0 for rows of the first release until they are migrated.
        digest: u64,
    },
}

/// A row in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedRow {
    /// The position of the key.
    pub position: Position,
    /// The key.
    pub key: Bytes,
    /// As in [`LocalRow::Item`]. The row's checksum has not been verified.
    pub digest: u64,
}

/// A page of a listing, in the order of positions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RowPage {
    /// The rows.
    pub rows: Vec<ListedRow>,
    /// Whether this is the last page.
    pub is_last: bool,
}

/// Keeps a [`Follower`] registered until it is dropped.
#[must_use = "dropping it removes the follower"]
pub struct Following {
    followers: Arc<Followers>,
    follower: Arc<dyn Follower>,
}

impl Drop for Following {
    fn drop(&mut self) {
        self.followers.remove(&self.follower);
    }
}

impl fmt::Debug for Following {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Following")
    }
}

impl<V: Vnode> fmt::Debug for LocalRows<V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "LocalRows({})", V::NAME)
    }
}

impl<V: Vnode> Service<V> {
    /// Returns the rows of this node. See [`local`](crate::local).
    #[must_use]
    pub fn local_rows(&self) -> LocalRows<V> {
        LocalRows(self.clone())
    }
}

impl<V: Vnode> LocalRows<V> {
    /// Registers a follower. Each write is reported to it, or is readable when this returns.
    ///
    /// Rows that are lost with a data file, or dropped with their partition after a handoff, are not reported. Only
    /// [`LocalRows::sums`] shows that.
    pub fn follow(&self, follower: Arc<dyn Follower>) -> Following {
        let followers = self.0.shared.master.followers().clone();
        followers.add(self.table(), follower.clone(), self.0.shared.env.callback(V::NAME, "follower"));
        Following { followers, follower }
    }

    /// Returns the 65,536 hash tree leaves. Each is the wrapping sum of the digests of the rows in
    /// [its range](crate::store::range_of_cell). `None` if the store keeps no hash trees, or has not computed them yet.
    #[must_use]
    pub fn sums(&self) -> Option<CellSums> {
        self.store().sums(self.table(), (Position(0), Position(u64::MAX)), 0)
    }

    /// Reads a row. A corrupt one is reported for repair.
    ///
    /// # Errors
    /// [`StoreError`] if the store has failed or is closed.
    pub async fn read(&self, key: &Bytes) -> Result<LocalRow<V::Item>, StoreError> {
        let (of, store) = (self.erased(), self.store());
        let at = RowKey { table: self.table(), position: V::position(key), key: key.clone() };
        let (stored, is_trusted) = match store.peek(&at) {
            Peek::Known(stored) => (stored, true),
            Peek::Unknown => match store.look(&at) {
                Some(stored) => (stored, false),
                None => (store.read(vec![at.clone()]).await?.into_iter().next().flatten(), false),
            },
        };
        let Some(stored) = stored else { return Ok(LocalRow::Absent) };
        Ok(match of.row(&at, &stored, is_trusted) {
            Ok(Row { tag, body: Body::Item(item), .. }) if !tag.is_partial() => {
                match of.shown(item, self.0.shared.env.unix_ms()).map(Msg::from_bytes).transpose() {
                    Ok(item) => LocalRow::Item { item, digest: digest_of(&stored) },
                    Err(_) => LocalRow::Unreadable,
                }
            }
            Ok(_) => LocalRow::Unreadable,
            Err(_) => {
                store.note_damaged(at);
                LocalRow::Unreadable
            }
        })
    }

    /// Lists a page of the rows in a range of positions, beginning behind the row `after`.
    ///
    /// # Errors
    /// [`StoreError`] if the store has failed or is closed.
    pub async fn list(
        &self,
        range: RangeInclusive<Position>,
        after: Option<&ListedRow>,
    ) -> Result<RowPage, StoreError> {
        let query = RangeQuery {
            table: self.table(),
            first: *range.start(),
            last: *range.end(),
            after: after.map(|row| (row.position, row.key.clone())),
            rows_max: PAGE_ROWS_MAX,
            bytes_max: PAGE_BYTES_MAX,
        };
        let slice = self.store().range(query).await?;
        let listed = |(at, row): (RowKey, Bytes)| ListedRow {
            position: at.position,
            key: at.key,
            digest: digest_of(&row),
        };
        Ok(RowPage { rows: slice.rows.into_iter().map(listed).collect(), is_last: slice.end })
    }

    fn erased(&self) -> &ErasedService {
        &self.0.shared.master.services[self.0.index]
    }

    fn store(&self) -> &Arc<dyn Store> {
        self.0.shared.store(self.erased().storage)
    }

    fn table(&self) -> TableId {
        items_table(self.erased().code)
    }
}

fn digest_of(row: &[u8]) -> u64 {
    match Share::of(row) {
        Share::Digest { digest, .. } => digest,
        Share::Nothing | Share::Undigested => 0,
    }
}
