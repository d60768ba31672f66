//! Copies a vnode's state while it serves: one walk over all keys, and then the keys that were written meanwhile.

use super::{
    message::{StateEntry, bytes_of},
    state::{PAGE_BYTES, PAGE_ENTRIES},
    vnode::SlotVnode,
};
use crate::reply::Failure;
use bytes::Bytes;
use std::collections::BTreeSet;

/// Writes are throttled once this many pages have not reduced the number of touched keys.
const STALLED_PAGES_MAX: u32 = 4;

pub(super) struct LiveCopy {
    /// The key at which the walk continues. `None` once it has ended.
    cursor: Option<Vec<u8>>,
    /// The keys that were written after the walk had passed them.
    touched: BTreeSet<Bytes>,
    touched_before: usize,
    stalled_pages: u32,
    /// The keys that writes may add before the next page, if they are throttled.
    credit: Option<usize>,
}

impl Default for LiveCopy {
    fn default() -> Self {
        let touched = BTreeSet::new();
        Self { cursor: Some(Vec::new()), touched, touched_before: usize::MAX, stalled_pages: 0, credit: None }
    }
}

impl LiveCopy {
    /// Records that a key was set or removed.
    pub(super) fn touch(&mut self, key: &[u8]) {
        if self.cursor.as_deref().is_none_or(|cursor| key < cursor) && !self.touched.contains(key) {
            self.touched.insert(Bytes::copy_from_slice(key));
            self.credit = self.credit.map(|credit| credit.saturating_sub(1));
        }
    }

    /// Whether a write to `key` must wait for the next page, because writes outrun the copy.
    pub(super) fn holds_back(&self, key: &[u8]) -> bool {
        self.credit == Some(0) && !self.touched.contains(key)
    }

    /// Lets all writes pass until the next page.
    pub(super) fn stop_throttling(&mut self) {
        self.credit = None;
    }

    /// Whether the pages so far contain the whole state.
    pub(super) fn is_caught_up(&self) -> bool {
        self.cursor.is_none() && self.touched.is_empty()
    }

    /// Returns the next page. After an error, the copy must be discarded.
    pub(super) fn next_page(&mut self, vnode: &SlotVnode) -> Result<Vec<StateEntry>, Failure> {
        if let Some(cursor) = &self.cursor {
            let page = vnode.scan(cursor)?;
            self.cursor = page.next;
            return Ok(page.entries);
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && entries.len() < PAGE_ENTRIES
            && let Some(key) = self.touched.pop_first()
        {
            let entry = vnode.get(&key)?;
            bytes += bytes_of(std::slice::from_ref(&entry));
            entries.push(entry);
        }

        let left = self.touched.len();
        self.stalled_pages += u32::from(left > 0 && left >= self.touched_before);
        self.touched_before = left;
        self.credit = (left > 0 && self.stalled_pages >= STALLED_PAGES_MAX).then_some(entries.len() / 2);
        Ok(entries)
    }
}
