//! Range reads: the keys, values or count of a range of an index, in either direction.

use super::{CandidatePage, IndexEntry, IndexPage, IndexQuery, PAGE_BYTES_MAX, SKIP_SHADOWED};
use crate::{
    request::{Options, RequestError, Service},
    vnode::{Index, Vnode},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_proto::id::Position;
use std::cmp::Ordering;

/// The concurrent reads for a page of values.
const READS_AT_ONCE: usize = 32;

/// The order of a range read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "an order has two directions")]
pub enum Direction {
    /// From the lowest term to the highest.
    #[default]
    Ascending,
    /// From the highest term to the lowest.
    Descending,
}

impl Direction {
    /// Returns `Less` if `a` comes before `b`.
    pub fn compare<T: Ord>(self, a: &T, b: &T) -> Ordering {
        match self {
            Self::Ascending => a.cmp(b),
            Self::Descending => b.cmp(a),
        }
    }
}

/// A range of the terms of an index. Terms compare as bytes, and each bound narrows the range.
///
/// ```
/// # use rondel_replica as rondel_core;
/// # use rondel_core::request::IndexRange;
/// let latest = IndexRange::new("posts").prefix("ada/").reverse().limit(20);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct IndexRange {
    /// The field, bounds, limit and cursor.
    pub query: IndexQuery,
    /// The order of the results. It does not swap the bounds.
    pub direction: Direction,
    /// A position in the only partition to ask; see [`Service::query_within`].
    pub within: Option<Position>,
    skips_shadowed: bool,
    is_first_owned: bool,
}

impl From<IndexQuery> for IndexRange {
    fn from(query: IndexQuery) -> Self {
        Self { query, ..Self::default() }
    }
}

impl IndexRange {
    /// Returns the range of all terms of a field.
    pub fn new(field: impl Into<Bytes>) -> Self {
        IndexQuery { field: field.into(), ..IndexQuery::default() }.into()
    }

    /// Keeps the terms from `term` on.
    pub fn gte(mut self, term: impl AsRef<[u8]>) -> Self {
        self.query.from = self.query.from.max(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms above `term`.
    pub fn gt(self, term: impl AsRef<[u8]>) -> Self {
        self.gte([term.as_ref(), &[0]].concat())
    }

    /// Keeps the terms below `term`.
    pub fn lt(mut self, term: impl AsRef<[u8]>) -> Self {
        self.query.to = self.query.to.into_iter().chain([Bytes::copy_from_slice(term.as_ref())]).min();
        self
    }

    /// Keeps the terms up to `term`.
    pub fn lte(self, term: impl AsRef<[u8]>) -> Self {
        self.lt([term.as_ref(), &[0]].concat())
    }

    /// Keeps the terms that start with `prefix`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        match prefix.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => self.gte(prefix).lt([&prefix[..last], &[prefix[last] + 1]].concat()),
            None => self.gte(prefix),
        }
    }

    /// Reads from the highest term to the lowest.
    pub fn reverse(self) -> Self {
        Self { direction: Direction::Descending, ..self }
    }

    /// Sets the size of a page, up to 10,000, which is the default.
    pub fn limit(mut self, limit: usize) -> Self {
        self.query.limit = limit;
        self
    }

    /// Continues after the cursor of a page.
    pub fn after(mut self, cursor: impl Into<Option<IndexEntry>>) -> Self {
        self.query.after = cursor.into();
        self
    }

    /// Asks only the partition of `position`; see [`Service::query_within`].
    pub fn within(self, position: impl Into<Option<Position>>) -> Self {
        Self { within: position.into(), ..self }
    }

    /// Makes [`Service::range`] leave out [shadowed entries](crate::vnode::Index::add_shadowed).
    #[doc(hidden)]
    pub fn without_shadowed(self) -> Self {
        Self { skips_shadowed: true, ..self }
    }

    /// Makes [`Service::range`] read only this node's share, in ascending order: see
    /// [`Registers::query_first_owned`](crate::register::Registers::query_first_owned).
    #[doc(hidden)]
    pub fn first_owned(self) -> Self {
        Self { is_first_owned: true, ..self }
    }
}

impl IndexPage {
    /// Returns where the next page starts, or `None` if this one is the last.
    #[must_use]
    pub fn cursor(&self) -> Option<IndexEntry> {
        self.entries.last().filter(|_| self.more).cloned()
    }
}

/// A page of a range with its values.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValuePage<T> {
    /// Each entry with the value of its key.
    pub values: Vec<(IndexEntry, T)>,
    /// Where the next page starts, or `None` if this one is the last. A page before the last may be short.
    pub cursor: Option<IndexEntry>,
}

impl<V: Vnode> Service<V> {
    /// Returns a page of the terms and keys in a range, with the guarantees of [`Service::query`].
    ///
    /// # Errors
    /// As [`Service::query`].
    pub async fn range(&self, range: &IndexRange) -> Result<IndexPage, RequestError> {
        if range.is_first_owned {
            return self.first_owned_page(&range.query).await;
        }

        let entries = if range.skips_shadowed { SKIP_SHADOWED } else { 0 };
        Ok(self.index_page(&range.query, entries, true, range.within, range.direction).await?.into_verified())
    }

    /// As [`Service::range`], for terms that change with every write. See [`Service::query_candidates`].
    ///
    /// # Errors
    /// As [`Service::query`].
    pub async fn range_candidates(&self, range: &IndexRange) -> Result<CandidatePage, RequestError> {
        self.index_page(&range.query, 0, false, range.within, range.direction).await
    }

    /// As [`Service::range`], with a quorum read of each key. An item that has lost its term in between is left out. A
    /// page ends after about 8 MiB.
    ///
    /// # Errors
    /// As [`Service::query`] and [`Service::read`].
    pub async fn range_values(&self, range: &IndexRange) -> Result<ValuePage<V::Item>, RequestError> {
        let read = |entry: IndexEntry| async move {
            let options = Options { n: range.query.n, ..Options::default() };
            let Some(item) = self.read(&entry.key).options(options).await?.item else { return Ok(None) };

            let mut index = Index::default();
            index.extend_with(|index| V::entries(&entry.key, &item, index));
            let is_match = index.has(&range.query.field, &entry.term, self.shared.env.unix_ms());
            Ok(is_match.then(|| (item.to_owned(), item.bytes().len())))
        };
        with_values(self.range(range).await?, read).await
    }

    /// Counts the entries in a range, whatever its limit. It reads all of them, and is no snapshot.
    ///
    /// # Errors
    /// As [`Service::query`].
    pub async fn range_count(&self, range: &IndexRange) -> Result<u64, RequestError> {
        let mut rest = range.clone().limit(0);
        let mut count = 0;
        loop {
            let page = self.range(&rest).await?;
            count += page.entries.len() as u64;
            let Some(cursor) = page.cursor() else { return Ok(count) };
            rest = rest.after(cursor);
        }
    }
}

/// Adds the values to a page. `read` returns a value with its size, or `None` if the entry is outdated.
pub async fn with_values<T, E, F: Future<Output = Result<Option<(T, usize)>, E>>>(
    page: IndexPage,
    read: impl Fn(IndexEntry) -> F,
) -> Result<ValuePage<T>, E> {
    let mut values = Vec::new();
    let mut bytes = 0;
    for entries in page.entries.chunks(READS_AT_ONCE) {
        let reads: Vec<F> = entries.iter().cloned().map(&read).collect();
        let found = try_join_all(reads).await?;

        for (entry, found) in entries.iter().zip(found) {
            let Some((value, size)) = found else { continue };
            values.push((entry.clone(), value));
            bytes += size;
            if bytes >= PAGE_BYTES_MAX {
                return Ok(ValuePage { values, cursor: Some(entry.clone()) });
            }
        }
    }
    Ok(ValuePage { values, cursor: page.cursor() })
}
