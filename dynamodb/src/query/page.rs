//! Reads one page of a query: lists the entries in its range, reads their items, and sorts these by their current entries.

use super::{AccessPath, ENTRIES_AT_ONCE, EncodedPage, PAGE_BYTES, covers};
use crate::{
    REQUESTS_AT_ONCE, TableError, TableStore,
    item_row::ItemRow,
    model::EncodedItem,
    outbox::{POINTER_LINGER, PointerRow},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_core::{
    proto::boxed,
    register::RegisterError,
    request::{CandidatePage, IndexEntry, IndexRange},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

/// How often a page lists its range again, if a listing has taken so long that an item could have slipped past it.
const RELISTINGS_MAX: usize = 2;

pub(super) struct PageReader<'a> {
    store: &'a TableStore,
    path: AccessPath<'a>,
    range: IndexRange,
    limit: usize,
    /// The items in the range, by their keys.
    found: BTreeMap<Bytes, FoundItem>,
    found_bytes: usize,
    /// The keys of all items that have been read. A busy item has many pointers.
    read: BTreeSet<Bytes>,
    listed_at: Instant,
}

struct FoundItem {
    entry: IndexEntry,
    item: EncodedItem,
    /// The index has listed it at another place.
    has_moved: bool,
}

impl<'a> PageReader<'a> {
    pub(super) fn new(store: &'a TableStore, path: AccessPath<'a>, range: IndexRange, limit: usize) -> Self {
        let listed_at = store.env().now();
        Self {
            store,
            path,
            range,
            limit,
            found: BTreeMap::new(),
            found_bytes: 0,
            read: BTreeSet::new(),
            listed_at,
        }
    }

    pub(super) async fn read(mut self, is_collection: bool) -> Result<EncodedPage, TableError> {
        let mut began = self.listed_at;
        let end = self.fill().await?;

        // The old pointer of an item that moves stays for a while, so a quick listing meets that or the new one.
        for _ in 0..RELISTINGS_MAX {
            if !is_collection || !self.path.is_global() || self.listed_at < began + POINTER_LINGER {
                break;
            }
            began = self.store.env().now();
            self.list_again(end.as_ref()).await?;
        }
        self.finish(end.as_ref()).await
    }

    /// Reads items until the page is full. Returns the last entry that it has covered, unless the range has ended.
    async fn fill(&mut self) -> Result<Option<IndexEntry>, TableError> {
        let mut cursor = self.range.query.after.clone();
        let mut wanted = self.limit.min(ENTRIES_AT_ONCE);
        loop {
            let page = self.list(cursor.clone(), wanted).await?;
            let mut unread = &page.candidates[..];
            while !unread.is_empty() {
                let room = PAGE_BYTES.saturating_sub(self.found_bytes);
                let count = self.store.0.item_sizes.reads_for(self.path.table.id, room);
                let candidates = unread.split_off(..count.min(unread.len())).unwrap_or_default();
                self.read_items(candidates.iter().map(|candidate| &candidate.entry).collect()).await?;
                cursor = candidates.last().map(|candidate| candidate.entry.clone());

                let needed = if self.found_bytes >= PAGE_BYTES { 1 } else { self.limit };
                let reached =
                    self.found.values().filter(|found| self.is_reached(&found.entry, cursor.as_ref()));
                if self.found.len() >= needed && reached.count() >= needed {
                    return Ok(cursor);
                }
            }
            if !page.more {
                return Ok(None);
            }
            wanted = (2 * wanted).min(ENTRIES_AT_ONCE);
        }
    }

    /// Lists the range up to `end` without a pause, and then reads the items that are new.
    #[boxed]
    async fn list_again(&mut self, end: Option<&IndexEntry>) -> Result<(), TableError> {
        let mut unread = Vec::new();
        let mut cursor = self.range.query.after.clone();
        loop {
            let page = self.list(cursor, ENTRIES_AT_ONCE).await?;
            cursor = page.candidates.last().map(|candidate| candidate.entry.clone());
            let entries = page.candidates.into_iter().map(|candidate| candidate.entry);
            unread.extend(entries.filter(|entry| {
                self.is_reached(entry, end) && !self.read.contains(self.path.item_key(entry))
            }));
            if !page.more || !cursor.as_ref().is_some_and(|cursor| self.is_reached(cursor, end)) {
                break;
            }
        }

        // The items that were added meanwhile must not take the page far past its size.
        for entries in unread.chunks(REQUESTS_AT_ONCE) {
            if self.found_bytes >= 8 * PAGE_BYTES {
                return Err(TableError::Throttled("the range changes faster than it can be read"));
            }
            self.read_items(entries.iter().collect()).await?;
        }
        Ok(())
    }

    async fn list(&mut self, after: Option<IndexEntry>, limit: usize) -> Result<CandidatePage, TableError> {
        let rest = self.range.clone().after(after).limit(limit);
        let page = match self.path.is_global() {
            true => self.store.rows::<PointerRow>()?.range_candidates(&rest).await?,
            false => self.store.rows::<ItemRow>()?.range_candidates(&rest).await?,
        };
        self.listed_at = self.store.env().now();
        Ok(page)
    }

    /// Reads the items behind entries. Each counts at the entry that it has now.
    async fn read_items(&mut self, mut listed: Vec<&IndexEntry>) -> Result<(), TableError> {
        let Self { store, path, .. } = *self;
        listed.retain(|entry| self.read.insert(Bytes::copy_from_slice(path.item_key(entry))));
        let reads: Vec<_> =
            listed.iter().map(|entry| store.read_item(path.table, path.item_key(entry))).collect();
        let items = try_join_all(reads).await?;
        if let Some(largest) = items.iter().flatten().map(EncodedItem::size).max() {
            store.0.item_sizes.observe(path.table.id, largest);
        }

        for (listed, item) in listed.into_iter().zip(items) {
            let entry = item.as_ref().and_then(|item| path.entry_of(&path.keys_of(item)));
            let has_moved = entry.as_ref() != Some(listed);
            if has_moved && path.is_global() {
                store.clean_up_pointer(listed.key.clone());
            }

            if let Some((entry, item)) = entry.filter(|entry| covers(&self.range, entry)).zip(item) {
                self.found_bytes += item.size();
                self.found.insert(
                    Bytes::copy_from_slice(path.item_key(listed)),
                    FoundItem { entry, item, has_moved },
                );
            }
        }
        Ok(())
    }

    /// Sorts the items by their current entries, and cuts them to a page.
    async fn finish(mut self, end: Option<&IndexEntry>) -> Result<EncodedPage, TableError> {
        let mut found = Vec::from_iter(std::mem::take(&mut self.found).into_values());
        found.sort_by(|a, b| self.range.direction.compare(&a.entry, &b.entry));

        // An item that has moved beyond the last listed entry belongs to a later page.
        let mut count = 0;
        let mut bytes = 0;
        let is_full = |count, bytes| count == self.limit || bytes >= PAGE_BYTES;
        while !is_full(count, bytes) && found.get(count).is_some_and(|next| self.is_reached(&next.entry, end))
        {
            bytes += found[count].item.size();
            count += 1;
        }

        // That page begins after the item's old pointer, and must find the new one.
        for later in found.split_off(count).iter().filter(|later| later.has_moved && self.path.is_global()) {
            let delivered = self.store.deliver_pointers(self.path.item_key(&later.entry)).await;
            delivered.map_err(|_| RegisterError::Unavailable)?;
        }

        let items = Vec::from_iter(found.into_iter().map(|found| found.item));
        let has_more = end.is_some() || is_full(count, bytes);
        Ok(EncodedPage {
            last_key: items.last().filter(|_| has_more).map(|last| self.path.keys_of(last)),
            items,
        })
    }

    fn is_reached(&self, entry: &IndexEntry, end: Option<&IndexEntry>) -> bool {
        end.is_none_or(|end| self.range.direction.compare(entry, end).is_le())
    }
}
