//! Finds the index entries that may be orphaned, by a hash join of two sequential scans.
//!
//! A scan of the items collects a hash of each entry that they should have. A scan of the entries then returns those
//! without a hash: the orphans, the entries of unreadable items, and those written between the scans. Only these need a
//! lookup. If the hashes exceed their memory, the items are taken in portions, each with its own scan of the entries.
//!
//! Sums of hashes would need less memory, but on a busy shard the writes between the scans make all of them differ.

use super::Indexing;
use crate::{
    anti_entropy::compare::ROWS_PER_TURN,
    store::{
        RowKey, StoreError,
        row::{Body, Row},
    },
    table_pages::TablePages,
    vnode::{
        entries::item_of,
        service::{entries_table, items_table},
    },
};
use bytes::Bytes;
use rondel_proto::id::Position;
use twox_hash::xxhash3_64;

/// The memory for one portion. It holds a whole shard of a node with 250 million entries.
pub const PORTION_BYTES_MAX: usize = 32 << 20;

/// A cursor over the suspect entries of one shard.
pub struct Suspects<'a> {
    shard: &'a Indexing<'a>,
    portion_bytes_max: usize,
    items: TablePages,
    entries: TablePages,
    /// `None` until there is an entry, so that a shard without any reads no item.
    portion: Option<Portion>,
}

impl<'a> Suspects<'a> {
    pub fn new(shard: &'a Indexing<'a>, portion_bytes_max: usize) -> Self {
        let items = TablePages::new(items_table(shard.of().code), shard.range);
        let entries = TablePages::new(entries_table(shard.of().code), shard.range);
        Self { shard, portion_bytes_max, items, entries, portion: None }
    }

    /// Returns the suspects in the next page of entries, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
        let shard = self.shard;
        loop {
            if let Some(mut entries) = self.entries.next(shard.shared, shard.store()).await? {
                let portion = match self.portion.take() {
                    Some(portion) => portion,
                    None => self.read_portion(None).await?,
                };
                entries.retain(|(at, value)| portion.lacks(&at.key, value));
                self.portion = Some(portion);
                return Ok(Some(entries));
            }

            let Some(after) = self.portion.take().and_then(Portion::into_cursor) else { return Ok(None) };
            self.portion = Some(self.read_portion(Some(after)).await?);
            self.entries = TablePages::new(entries_table(shard.of().code), shard.range);
        }
    }

    async fn read_portion(&mut self, after: Option<ItemKey>) -> Result<Portion, StoreError> {
        let shard = self.shard;
        let mut portion = Portion { after, pages: Vec::new(), is_last: false };
        let mut bytes = 0;

        self.items.skip_pause();
        while bytes < self.portion_bytes_max {
            let rows = self.items.next(shard.shared, shard.store()).await?.unwrap_or_default();
            let Some((last, _)) = rows.last() else {
                portion.is_last = true;
                break;
            };

            // The copy keeps no buffer of the store alive.
            let last = (last.position, Bytes::copy_from_slice(&last.key));
            let hashes = self.hash_entries_of(&rows).await;
            bytes += size_of::<HashedPage>() + last.1.len() + size_of_val(&*hashes);
            portion.pages.push(HashedPage { last, hashes });

            if let Some((pace, env)) = shard.rate_limit() {
                pace.take(env, rows.iter().map(|(_, row)| row.len() as u64).sum()).await;
            }
        }
        self.entries.skip_pause();
        Ok(portion)
    }

    async fn hash_entries_of(&self, rows: &[(RowKey, Bytes)]) -> Box<[u64]> {
        let service = self.shard.of();
        let Some((entries_of, _)) = &service.entries else { return Box::default() };

        let mut hashes = Vec::with_capacity(rows.len());
        for some in rows.chunks(ROWS_PER_TURN) {
            for (at, row) in some {
                if let Ok(Row { body: Body::Item(item), n_val, .. }) = service.row(at, row, false) {
                    let entries = entries_of(&at.key, &item).into_rows(at, n_val);
                    hashes.extend(entries.iter().map(|(entry, _)| hash(at.position, entry)));
                }
            }
            tokio::task::yield_now().await;
        }
        hashes.sort_unstable();
        hashes.into()
    }
}

type ItemKey = (Position, Bytes);

/// The entries that consecutive items should have.
struct Portion {
    /// The last item of the previous portion.
    after: Option<ItemKey>,
    pages: Vec<HashedPage>,
    /// The portion also covers all keys after its last page.
    is_last: bool,
}

/// The sorted hashes for the items through `last`. One sort of a whole portion would hold up requests.
struct HashedPage {
    last: ItemKey,
    hashes: Box<[u64]>,
}

impl Portion {
    /// Whether an entry names a key of this portion that did not have it. Corrupt entries have their own repair.
    fn lacks(&self, entry: &Bytes, value: &[u8]) -> bool {
        let Some(item) = item_of(entry, value).filter(|item| Some(item) > self.after.as_ref()) else {
            return false;
        };
        match self.pages.get(self.pages.partition_point(|page| page.last < item)) {
            Some(page) => page.hashes.binary_search(&hash(item.0, entry)).is_err(),
            None => self.is_last,
        }
    }

    /// Returns the item after which the next portion begins, if there is one.
    fn into_cursor(mut self) -> Option<ItemKey> {
        self.pages.pop().filter(|_| !self.is_last).map(|page| page.last)
    }
}

fn hash(item: Position, entry: &[u8]) -> u64 {
    xxhash3_64::Hasher::oneshot_with_seed(item.0, entry)
}
