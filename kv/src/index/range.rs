//! Range reads on the keys of a bucket, or on a secondary index, in either direction.
//!
//! A cursor holds the last term and key, so any node can continue from it. It starts with a hash of the bucket, the index
//! and the direction, since it would silently select the wrong results in another range.

use super::{
    CONTINUATION_BYTES_MAX, Indexed, KEY_INDEX, Kind, Match, TERM_BYTES_MAX, check_length,
    continuation_behind, field_of, read_continuation,
};
use crate::{Client, Fetched, QueryError, content::Fields};
use bytes::Bytes;
use rondel_buckets::{Bucket, key_term, keys_field, parts};
use rondel_core::request::{Direction, IndexEntry, IndexRange, PAGE_ENTRIES_MAX};

/// A page ends after this many bytes of terms and keys.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The bounds of a range, which all apply. Those of an integer index are in decimal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TermBounds {
    /// The start of all terms. Not for an integer index.
    pub prefix: Option<Bytes>,
    /// The only term.
    pub eq: Option<Bytes>,
    /// An exclusive lower bound.
    pub gt: Option<Bytes>,
    /// An inclusive lower bound.
    pub gte: Option<Bytes>,
    /// An exclusive upper bound.
    pub lt: Option<Bytes>,
    /// An inclusive upper bound.
    pub lte: Option<Bytes>,
}

/// A range of a bucket's keys, or of the terms of a secondary index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeSpec {
    /// The secondary index. `None` and `$key` select the keys.
    pub index: Option<Bytes>,
    /// The bounds. The direction does not swap them.
    pub bounds: TermBounds,
    /// The order of the results.
    pub direction: Direction,
    /// Where to continue, from [`RangeScan::cursor_after`].
    pub cursor: Option<Bytes>,
}

impl RangeSpec {
    /// Returns the secondary index, or `None` for a range of keys.
    pub fn secondary_index(&self) -> Option<&Bytes> {
        self.index.as_ref().filter(|index| !index.eq_ignore_ascii_case(KEY_INDEX))
    }
}

/// A page of a range read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangePage {
    /// The matches, ordered by term and then by key. In a range of keys, each term is its key.
    pub matches: Vec<Match>,
    /// Whether more matches follow. The page is then not empty.
    pub more: bool,
}

/// A range read in progress.
#[derive(Debug, Clone)]
pub struct RangeScan {
    bucket: Bucket,
    /// The name and type of the secondary index.
    index: Option<(Bytes, Kind)>,
    rest: IndexRange,
}

impl Client {
    /// Prepares a range read. Its pages have the guarantees of [`Client::query`].
    ///
    /// # Errors
    /// [`QueryError`]: the bucket, the index, a bound or the cursor is invalid.
    pub fn range(&self, bucket: &Bucket, spec: &RangeSpec) -> Result<RangeScan, QueryError> {
        let mut scan = RangeScan::of_all(bucket, spec.secondary_index())?;
        scan.rest.query.n = Some(self.buckets.least_n_val(bucket)?);
        scan.rest.direction = spec.direction;
        scan.narrow(&spec.bounds)?;

        if let Some(cursor) = &spec.cursor {
            check_length("cursor", cursor, CONTINUATION_BYTES_MAX)?;
            let last = cursor.strip_prefix(scan.cursor_tag().as_bytes()).and_then(read_continuation);
            let IndexEntry { term, key } = last.ok_or(QueryError::Cursor)?;

            let term = scan.encode(if scan.index.is_some() { &term } else { &key })?.into();
            scan.rest = scan.rest_after(IndexEntry { term, key: self.buckets.row(bucket, &key)? });
        }
        Ok(scan)
    }
}

impl RangeScan {
    /// Reads the next `limit` matches, but at most 10,000 or 4 MiB. `indexed` is usually the [`Client`].
    ///
    /// # Errors
    /// [`QueryError::Request`]. The scan has not advanced.
    pub async fn next_page(&mut self, indexed: &impl Indexed, limit: usize) -> Result<RangePage, QueryError> {
        let limit = limit.clamp(1, PAGE_ENTRIES_MAX);
        let mut rest = self.rest.clone();
        let mut page = RangePage::default();
        let mut bytes = 0;

        while rest.query.to.as_ref().is_none_or(|to| rest.query.from < to) {
            // One more entry shows whether a next page exists.
            rest.query.limit = limit - page.matches.len() + 1;
            let mut found = match rest.direction {
                Direction::Ascending => indexed.page(&rest.query).await?,
                Direction::Descending => indexed.page_descending(&rest.query).await?,
            };
            if self.index.is_none() {
                // Several services may have the same key.
                found.entries.dedup_by(|a, b| a.term == b.term);
            }

            let mut last = None;
            for entry in found.entries {
                page.more = page.matches.len() == limit || bytes >= PAGE_BYTES_MAX;
                if page.more {
                    break;
                }
                bytes += entry.term.len() + entry.key.len();
                page.matches.extend(self.decode(&entry));
                last = Some(entry);
            }

            let Some(last) = last else { break };
            rest = self.rest_after(last);
            if page.more || !found.more {
                break;
            }
        }
        self.rest = rest;
        Ok(page)
    }

    /// Returns the URL-safe cursor with which another scan of this range continues after `last`.
    pub fn cursor_after(&self, last: &Match) -> String {
        let term = if self.index.is_some() { last.term.clone() } else { Bytes::new() };
        let position = continuation_behind(&IndexEntry { term, key: last.key.clone() });
        self.cursor_tag() + &String::from_utf8_lossy(&position)
    }

    /// Whether an object that was read after its page still has the term of `found`.
    pub fn is_current(&self, found: &Match, object: &Fetched) -> bool {
        let Some((index, kind)) = &self.index else { return !object.is_deleted() };
        let wanted = kind.encode(&found.term);

        let values = object.siblings.iter().filter(|sibling| !sibling.is_deleted());
        values.flat_map(|sibling| &sibling.content.indexes).any(|(field, term)| {
            field.eq_ignore_ascii_case(index) && kind.encode(term.as_deref().unwrap_or_default()) == wanted
        })
    }

    fn of_all(bucket: &Bucket, index: Option<&Bytes>) -> Result<Self, QueryError> {
        let Some(index) = index else {
            let rest = IndexRange::new(keys_field(bucket.kind())).prefix(key_term(bucket.name(), &[]));
            return Ok(Self { bucket: bucket.clone(), index: None, rest });
        };

        check_length("index name", index, TERM_BYTES_MAX)?;
        let kind = Kind::of(index).ok_or_else(|| QueryError::RangeIndex(index.escape_ascii().to_string()))?;
        let rest = IndexRange::new(field_of(bucket.kind(), bucket.name(), index));
        Ok(Self { bucket: bucket.clone(), index: Some((index.clone(), kind)), rest })
    }

    fn narrow(&mut self, TermBounds { prefix, eq, gt, gte, lt, lte }: &TermBounds) -> Result<(), QueryError> {
        type ApplyBound = fn(IndexRange, Vec<u8>) -> IndexRange;

        if prefix.is_some() && matches!(self.index, Some((_, Kind::Integers))) {
            return Err(QueryError::IntegerPrefix);
        }
        let bounds: [(_, ApplyBound); 6] = [
            (prefix, IndexRange::prefix),
            (eq, |range, term| range.gte(&term).lte(term)),
            (gt, IndexRange::gt),
            (gte, IndexRange::gte),
            (lt, IndexRange::lt),
            (lte, IndexRange::lte),
        ];
        for (term, apply) in bounds {
            if let Some(term) = term {
                self.rest = apply(self.rest.clone(), self.encode(term)?);
            }
        }
        Ok(())
    }

    /// A range of keys advances by its bounds, which hold for all services alike.
    fn rest_after(&self, last: IndexEntry) -> IndexRange {
        let rest = self.rest.clone();
        match (&self.index, rest.direction) {
            (Some(_), _) => rest.after(last),
            (None, Direction::Ascending) => rest.gt(last.term),
            (None, Direction::Descending) => rest.lt(last.term),
        }
    }

    fn encode(&self, term: &[u8]) -> Result<Vec<u8>, QueryError> {
        check_length("bound", term, TERM_BYTES_MAX)?;
        match &self.index {
            None => Ok(key_term(self.bucket.name(), term)),
            Some((_, kind)) => {
                kind.encode(term).ok_or_else(|| QueryError::NoInteger(term.escape_ascii().to_string()))
            }
        }
    }

    fn decode(&self, IndexEntry { term, key: row }: &IndexEntry) -> Option<Match> {
        let Some((_, kind)) = &self.index else {
            let key = term.slice_ref(rondel_buckets::take_part(term)?.1);
            return Some(Match { term: key.clone(), key });
        };
        let [_, _, key] = parts(row)?;
        Some(Match { term: kind.decode(term), key: row.slice_ref(key) })
    }

    fn cursor_tag(&self) -> String {
        let mut hasher = Fields::default();
        hasher.bytes(&self.rest.query.field);
        hasher.bytes(self.bucket.name());
        hasher.number(u64::from(self.rest.direction == Direction::Descending));
        format!("{:08x}", u128::from_le_bytes(hasher.finish()) >> 96)
    }
}
