//! Secondary indexes (Riak's 2i): finding objects by fields other than their key. Reference: riak_index.erl.
//!
//! Each write carries the object's secondary index entries as fields and terms ([`Content::indexes`]). A `_bin` field
//! has binary terms in byte order, and an `_int` field has integers of any size. Every object is also indexed under
//! `$key` and `$bucket`. The values that a get can return are indexed. A row does not know its bucket's
//! properties, so the entries of older siblings are marked as shadowed, and a query in a bucket without siblings skips them.

mod range;

pub use range::{RangePage, RangeScan, RangeSpec, TermBounds};

use crate::{
    client::Client,
    content::{ArchivedContent, Content},
    error::QueryError,
    integer,
    object::Object,
    pattern::TermFilter,
    view::ObjectView,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, NAME_BYTES_MAX, NameError, key_term, keys_field, parts, put_part, take_part};
use rondel_core::{
    proto::{Msg, id::Position},
    request::{IndexEntry, IndexPage, IndexQuery, IndexRange, PAGE_ENTRIES_MAX, RequestError},
    vnode::Index,
};
use std::{sync::Arc, time::Duration};

/// The built-in index of a bucket's objects by key.
pub const KEY_INDEX: &[u8] = b"$key";
/// The built-in index that matches all objects of a bucket.
pub const BUCKET_INDEX: &[u8] = b"$bucket";

/// Tag byte of a per-bucket field, which distinguishes it from a [`keys_field`].
const OF_BUCKET: u8 = 1;

/// The size limit on the index entries of an object with all its siblings. Each write compares all of them.
const ENTRIES_BYTES_MAX: usize = 16 << 20;
/// The approximate overhead of an index entry, excluding its field, term and row key.
const ENTRY_BYTES: usize = 64;
/// The longest field name or term in a write or query.
const TERM_BYTES_MAX: usize = 1 << 20;
/// The longest continuation: a term and a row key in hexadecimal.
const CONTINUATION_BYTES_MAX: usize = 4 * TERM_BYTES_MAX;

/// The terms that a query matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Terms {
    /// An exact match.
    Is(Bytes),
    /// An inclusive range.
    Between(Bytes, Bytes),
}

/// Options of a secondary index query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryOptions {
    /// The maximum number of matches. Default and maximum: 10,000.
    pub limit: Option<usize>,
    /// Resumes after an earlier page, from its [`Matches::continuation`].
    pub continuation: Option<Bytes>,
    /// A regular expression of at most 4 KiB that terms must match, as text or as bytes. Not allowed for integer
    /// indexes.
    pub pattern: Option<String>,
    /// The request timeout. Matches found by then are returned as a page. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
}

/// One result of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// The matching term. Integers are in decimal.
    pub term: Bytes,
    /// The object's key.
    pub key: Bytes,
}

/// A page of a query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matches {
    /// Sorted by term, then by key. An object appears once for each matching term.
    pub matches: Vec<Match>,
    /// The token for the next page, if this page is full or timed out. The next page may be empty.
    pub continuation: Option<Bytes>,
}

/// The type of an index's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Bytes,
    Integers,
}

impl Kind {
    /// Derives the type from a field name's suffix.
    fn of(field: &[u8]) -> Option<Self> {
        let field = field.to_ascii_lowercase();
        match &field[..] {
            [_, .., b'_', b'b', b'i', b'n'] => Some(Self::Bytes),
            [_, .., b'_', b'i', b'n', b't'] => Some(Self::Integers),
            _ => None,
        }
    }

    /// Encodes a term so that byte order equals term order.
    fn encode(self, term: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Bytes => Some(term.to_vec()),
            Self::Integers => integer::encode(std::str::from_utf8(term).ok()?.trim()),
        }
    }

    fn decode(self, term: &Bytes) -> Bytes {
        let number = if self == Self::Integers { integer::decode(term) } else { None };
        number.map_or_else(|| term.clone(), Bytes::from)
    }
}

/// Refuses invalid index entries, and entries beyond the limits.
pub(crate) fn check(row: &[u8], content: &Content) -> Result<(), RequestError> {
    check_size(row, [content]).map_err(RequestError::Refused)?;
    check_terms(content)
}

/// Refuses a field or a term that no query would find.
pub(crate) fn check_terms(content: &Content) -> Result<(), RequestError> {
    for (field, term) in &content.indexes {
        if field.len().max(term.as_ref().map_or(0, Vec::len)) > TERM_BYTES_MAX {
            let why = format!("an index field or term has at most {TERM_BYTES_MAX} bytes");
            return Err(RequestError::Refused(why));
        }
        let name = field.escape_ascii();
        let Some(kind) = Kind::of(field) else {
            return Err(RequestError::Refused(format!(
                "the index field `{name}` must end with _bin or _int"
            )));
        };
        let term = term.as_deref().unwrap_or_default();
        if kind.encode(term).is_none() {
            let term = term.escape_ascii();
            return Err(RequestError::Refused(format!(
                "the index field `{name}` takes integers, not `{term}`"
            )));
        }
    }
    Ok(())
}

/// Refuses siblings whose index entries exceed [`ENTRIES_BYTES_MAX`] together. Each entry repeats the row key, so a small
/// object with a long key can have very large entries.
pub(crate) fn check_size<'a>(
    row: &[u8],
    siblings: impl IntoIterator<Item = &'a Content>,
) -> Result<(), String> {
    let entries = siblings.into_iter().flat_map(|content| &content.indexes);
    let bytes: usize = entries
        .map(|(field, term)| ENTRY_BYTES + row.len() + field.len() + term.as_ref().map_or(0, Vec::len))
        .sum();
    if bytes > ENTRIES_BYTES_MAX {
        return Err(format!(
            "the index entries of the object and its siblings would take {bytes} bytes; at most {ENTRIES_BYTES_MAX} are \
             allowed: use fewer terms or a shorter key"
        ));
    }
    Ok(())
}

/// Refuses a part of a query that is longer than `max` bytes.
fn check_length(what: &'static str, part: &[u8], max: usize) -> Result<(), QueryError> {
    if part.len() > max { Err(QueryError::TooLong { what, bytes: part.len(), max }) } else { Ok(()) }
}

/// The entries of an object: see [`State::entries`](rondel_core::vnode::State::entries).
pub(crate) fn entries(row: &[u8], object: &Msg<Object>, out: &mut Index) {
    let view = ObjectView::of(object);
    for sibling in view.visible(true).filter(|sibling| !sibling.content.tombstone) {
        let until = view.expires_at_ms(sibling);
        if view.is_newest(sibling) {
            content_entries(row, &sibling.content, until, out);
        } else {
            let mut older = Index::default();
            content_entries(row, &sibling.content, until, &mut older);
            out.add_shadowed(older);
        }
    }
}

/// Adds the entries of one value, which expire at `until`.
pub(crate) fn content_entries(row: &[u8], content: &ArchivedContent, until: Option<u64>, out: &mut Index) {
    let Some([kind, bucket, key]) = parts(row) else { return };
    out.add_until(&keys_field(kind), &key_term(bucket, key), until);
    for pair in content.indexes.iter() {
        let (field, term) = (pair.0.as_slice(), pair.1.as_ref().map_or(&[][..], |term| term.as_slice()));
        // Invalid entries that an earlier release accepted are not indexed.
        if let Some(term) = Kind::of(field).and_then(|kind| kind.encode(term)) {
            out.add_until(&field_of(kind, bucket, field), &term, until);
        }
    }
}

/// Returns the bucket type of a field that [`field_of`] or [`keys_field`] has built.
fn type_of_field(field: &[u8]) -> Option<&[u8]> {
    match field.split_first()? {
        (&OF_BUCKET, rest) => Some(take_part(rest)?.0),
        (_, kind) => Some(kind),
    }
}

/// Returns the bucket that holds all matches of a query, unless it lists the keys of several.
fn bucket_of_query(query: &IndexQuery) -> Option<Bucket> {
    let (kind, name) = match query.field.split_first()? {
        (&OF_BUCKET, names) => {
            let (kind, rest) = take_part(names)?;
            (kind, take_part(rest)?.0)
        }
        (_, kind) => {
            let (name, _) = take_part(&query.from)?;
            let end = successor(key_term(name, &[]))?;
            query.to.as_ref().filter(|to| to[..] <= end[..])?;
            (kind, name)
        }
    };
    Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name)).ok()
}

fn field_of(kind: &[u8], bucket: &[u8], field: &[u8]) -> Vec<u8> {
    let mut out = vec![OF_BUCKET];
    put_part(&mut out, kind);
    put_part(&mut out, bucket);
    out.extend(field.to_ascii_lowercase());
    out
}

/// A query for core, and how to decode the terms that it returns.
struct PreparedQuery {
    query: IndexQuery,
    kind: Kind,
    /// The length of the bucket prefix in a key term; 0 for other indexes.
    before_key: usize,
}

/// A source of index entries. [`Client`] provides those of objects. Other services that store keys in buckets provide
/// their own.
pub trait Indexed: Sync {
    /// Returns a page of entries, like [`Service::query`](rondel_core::request::Service::query).
    fn page(&self, query: &IndexQuery) -> impl Future<Output = Result<IndexPage, RequestError>> + Send;

    /// As `page`, from the highest term to the lowest. The default refuses the query.
    fn page_descending(
        &self,
        query: &IndexQuery,
    ) -> impl Future<Output = Result<IndexPage, RequestError>> + Send {
        let _ = query;
        std::future::ready(Err(RequestError::Refused("this index can't be read in reverse".into())))
    }
}

impl Indexed for Client {
    async fn page(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.index_page(query.clone().into()).await
    }

    async fn page_descending(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.index_page(IndexRange::from(query.clone()).reverse()).await
    }
}

impl Client {
    async fn index_page(&self, mut range: IndexRange) -> Result<IndexPage, RequestError> {
        range.within = self.position_of_matches(&range.query);
        match type_of_field(&range.query.field).is_some_and(|kind| self.is_consistent_type(kind)) {
            true => self.registers()?.range(&range).await,
            false if self.may_match_siblings(&range.query) => self.service.range(&range).await,
            false => self.service.range(&range.without_shadowed()).await,
        }
    }

    /// Whether a query covers a bucket that keeps siblings, or whose properties are unknown.
    fn may_match_siblings(&self, query: &IndexQuery) -> bool {
        match bucket_of_query(query) {
            Some(bucket) => self.keeps_siblings(&bucket),
            None => type_of_field(&query.field)
                .and_then(|kind| self.buckets.loosest_of_type(kind).ok())
                .is_none_or(|(_, keeps_siblings)| keeps_siblings),
        }
    }

    /// Returns a position in the one partition that holds all matches of a query, if the placement ensures that.
    fn position_of_matches(&self, query: &IndexQuery) -> Option<Position> {
        let Some(names) = query.field.strip_prefix(&[OF_BUCKET]) else {
            return self.buckets.position_of_keys(query);
        };
        let (kind, rest) = take_part(names)?;
        self.buckets.position_of_bucket(kind, take_part(rest)?.0)
    }

    /// Queries a secondary index, and returns one page of matches. A page is exact: it includes every matching object
    /// whose write was acknowledged before the call, and no object that had stopped matching.
    ///
    /// # Errors
    /// [`QueryError`]. Nothing was changed.
    pub async fn query(
        &self,
        bucket: &Bucket,
        index: &[u8],
        terms: &Terms,
        options: QueryOptions,
    ) -> Result<Matches, QueryError> {
        self.query_in(self, bucket, index, terms, options).await
    }

    /// As `query`, over the entries of `indexed`.
    ///
    /// # Errors
    /// [`QueryError`]. Nothing was changed.
    pub async fn query_in(
        &self,
        indexed: &impl Indexed,
        bucket: &Bucket,
        index: &[u8],
        terms: &Terms,
        options: QueryOptions,
    ) -> Result<Matches, QueryError> {
        self.matches(indexed, bucket, prepare(bucket, index, terms)?, options).await
    }

    /// Returns a page of a bucket's keys in order, starting at `first`. Pages work as in [`Client::query`].
    ///
    /// # Errors
    /// [`QueryError`]. Nothing was changed.
    pub async fn keys_from(
        &self,
        bucket: &Bucket,
        first: &[u8],
        options: QueryOptions,
    ) -> Result<Matches, QueryError> {
        self.keys_from_in(self, bucket, first, options).await
    }

    /// As `keys_from`, over the entries of `indexed`.
    ///
    /// # Errors
    /// [`QueryError`]. Nothing was changed.
    pub async fn keys_from_in(
        &self,
        indexed: &impl Indexed,
        bucket: &Bucket,
        first: &[u8],
        options: QueryOptions,
    ) -> Result<Matches, QueryError> {
        check_length("first key", first, TERM_BYTES_MAX)?;
        let keys = of_keys(bucket, key_term(bucket.name(), first), behind_all_keys(bucket));
        self.matches(indexed, bucket, keys, options).await
    }

    async fn matches(
        &self,
        indexed: &impl Indexed,
        bucket: &Bucket,
        mut prepared: PreparedQuery,
        options: QueryOptions,
    ) -> Result<Matches, QueryError> {
        if options.pattern.is_some() && prepared.kind == Kind::Integers {
            return Err(QueryError::Pattern("integers have no text to match".into()));
        }
        if let Some(continuation) = &options.continuation {
            check_length("continuation", continuation, CONTINUATION_BYTES_MAX)?;
            prepared.query.after = Some(read_continuation(continuation).ok_or(QueryError::Continuation)?);
        }
        prepared.query.n = Some(self.buckets.least_n_val(bucket)?);
        let limit = options.limit.unwrap_or(PAGE_ENTRIES_MAX).clamp(1, PAGE_ENTRIES_MAX);
        let until = self.deadline(options.timeout);
        let mut found = Matches::default();
        let search = async {
            let filter = match &options.pattern {
                Some(pattern) => Some(self.patterns.compile(pattern).await?),
                None => None,
            };
            prepared.search(indexed, filter.as_ref(), limit, &mut found.matches).await
        };
        let timeout = RequestError::Timeout { need: 1, have: 0 };
        let may_be_more = match self.env.timeout_at(until, search).await.unwrap_or(Err(timeout.into())) {
            Err(QueryError::Request(RequestError::Timeout { .. })) if !found.matches.is_empty() => true,
            outcome => outcome?,
        };
        found.continuation = prepared.query.after.as_ref().filter(|_| may_be_more).map(continuation_behind);
        Ok(found)
    }
}

/// A query on the key index, whose terms start with the bucket name.
fn of_keys(bucket: &Bucket, from: Vec<u8>, to: Option<Vec<u8>>) -> PreparedQuery {
    PreparedQuery {
        query: IndexQuery {
            field: keys_field(bucket.kind()).into(),
            from: from.into(),
            to: to.map(Bytes::from),
            ..IndexQuery::default()
        },
        kind: Kind::Bytes,
        before_key: key_term(bucket.name(), &[]).len(),
    }
}

/// The exclusive upper bound of a bucket's key terms.
fn behind_all_keys(bucket: &Bucket) -> Option<Vec<u8>> {
    successor(key_term(bucket.name(), &[]))
}

fn prepare(bucket: &Bucket, index: &[u8], terms: &Terms) -> Result<PreparedQuery, QueryError> {
    let (from, to) = match terms {
        Terms::Is(term) => (term, term),
        Terms::Between(from, to) => (from, to),
    };
    for (what, part) in [("index name", index), ("term", &from[..]), ("term", &to[..])] {
        check_length(what, part, TERM_BYTES_MAX)?;
    }
    let index = index.to_ascii_lowercase();
    if index == KEY_INDEX {
        let term = |key| key_term(bucket.name(), key);
        // No key is longer than such a bound, so its trailing 0xFF bytes mean "every key that starts with the rest".
        let to = if to.len() >= NAME_BYTES_MAX { successor(term(to)) } else { Some(behind(term(to))) };
        return Ok(of_keys(bucket, term(from), to));
    }
    if index == BUCKET_INDEX {
        return Ok(of_keys(bucket, key_term(bucket.name(), &[]), behind_all_keys(bucket)));
    }
    let kind = Kind::of(&index).ok_or_else(|| QueryError::Field(index.escape_ascii().to_string()))?;
    let encode = |term: &Bytes| {
        kind.encode(term).ok_or_else(|| QueryError::NoInteger(term.escape_ascii().to_string()))
    };
    let query = IndexQuery {
        field: field_of(bucket.kind(), bucket.name(), &index).into(),
        from: encode(from)?.into(),
        to: Some(behind(encode(to)?).into()),
        ..IndexQuery::default()
    };
    Ok(PreparedQuery { query, kind, before_key: 0 })
}

impl PreparedQuery {
    /// Adds matches to `found` until it has `limit`, and returns whether there may be more.
    ///
    /// At every await, `query.after` is the last entry that was examined, so the caller may cancel the search and continue
    /// from there.
    async fn search(
        &mut self,
        indexed: &impl Indexed,
        filter: Option<&TermFilter>,
        limit: usize,
        found: &mut Vec<Match>,
    ) -> Result<bool, QueryError> {
        loop {
            // With a filter, the number of entries needed to fill the page is unknown.
            self.query.limit = if filter.is_some() { PAGE_ENTRIES_MAX } else { limit - found.len() };
            let IndexPage { entries, more } = indexed.page(&self.query).await?;
            let term = |entry| self.read(entry).map(|found| found.term).unwrap_or_default();
            let filter = filter.map(|filter| (filter, entries.iter().map(term).collect::<Arc<[Bytes]>>()));
            let mut examined = 0;
            while examined < entries.len() {
                let verdicts = match &filter {
                    Some((filter, terms)) => filter.match_some(terms, examined, limit - found.len()).await?,
                    None => vec![true; entries.len()],
                };
                for (entry, is_match) in entries[examined..].iter().zip(verdicts) {
                    found.extend(is_match.then(|| self.read(entry)).flatten());
                    examined += 1;
                    if found.len() == limit {
                        break;
                    }
                }
                self.query.after = Some(entries[examined - 1].clone());
                if found.len() == limit {
                    return Ok(true);
                }
            }
            if !more || entries.is_empty() {
                return Ok(false);
            }
        }
    }

    fn read(&self, IndexEntry { term, key }: &IndexEntry) -> Option<Match> {
        let term = term.get(self.before_key..).map(|rest| term.slice_ref(rest))?;
        if self.before_key > 0 {
            return Some(Match { key: term.clone(), term });
        }
        let [_, _, of_row] = parts(key)?;
        Some(Match { term: self.kind.decode(&term), key: key.slice_ref(of_row) })
    }
}

/// The smallest byte string greater than `bytes`.
fn behind(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.push(0);
    bytes
}

/// The smallest byte string greater than all that start with `prefix`, if there is one.
pub(crate) fn successor(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            return Some(prefix);
        }
    }
    None
}

/// Encodes a URL-safe continuation: term length, term and key in hexadecimal.
fn continuation_behind(last: &IndexEntry) -> Bytes {
    let length = u32::try_from(last.term.len()).expect("terms are shorter than messages").to_be_bytes();
    let bytes = length.iter().chain(&last.term).chain(&last.key);
    bytes.map(|byte| format!("{byte:02x}")).collect::<String>().into()
}

fn read_continuation(text: &[u8]) -> Option<IndexEntry> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pairs = text.chunks(2).map(|pair| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    });
    let bytes = Bytes::from(pairs.collect::<Option<Vec<u8>>>()?);
    let (length, rest) = bytes.split_first_chunk()?;
    let (term, key) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    Some(IndexEntry { term: bytes.slice_ref(term), key: bytes.slice_ref(key) })
}

impl From<NameError> for QueryError {
    fn from(error: NameError) -> Self {
        Self::Name(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_stand_in_their_order_and_come_back_as_text() {
        let numbers = ["-9223372036854775809", "-10", "-9", "0", "7", "10", "18446744073709551616"];
        let encoded: Vec<Vec<u8>> =
            numbers.iter().map(|number| Kind::Integers.encode(number.as_bytes()).unwrap()).collect();
        assert!(encoded.is_sorted());
        let back = encoded.into_iter().map(|term| Kind::Integers.decode(&term.into()));
        assert_eq!(back.collect::<Vec<_>>(), numbers);
        assert_eq!(Kind::Integers.encode(b"ten"), None);
    }

    #[test]
    fn a_field_says_what_its_terms_are_whatever_its_case() {
        assert_eq!(Kind::of(b"email_bin"), Some(Kind::Bytes));
        assert_eq!(Kind::of(b"Age_INT"), Some(Kind::Integers));
        assert_eq!((Kind::of(b"age"), Kind::of(b"_int")), (None, None));
    }

    #[test]
    fn a_continuation_is_text_and_read_as_it_was_written() {
        let last = IndexEntry { term: Bytes::from_static(b"\0\xff"), key: Bytes::from_static(b"k") };
        let text = continuation_behind(&last);
        assert_eq!(&text[..], b"0000000200ff6b");
        assert_eq!(read_continuation(&text), Some(last));
        for bad in [&b"0"[..], b"zz", b"00000009ff", b"\xff\xfe"] {
            assert_eq!(read_continuation(bad), None);
        }
    }

    #[test]
    fn index_entries_count_with_their_key_and_over_all_siblings() {
        let with_terms = |count, bytes| Content {
            indexes: vec![(b"f_bin".to_vec(), Some(vec![b't'; bytes])); count],
            ..Content::default()
        };
        let (many, long_key) = (with_terms(100_000, 8), [b'k'; 200]);
        assert_eq!(check(b"k", &many), Ok(()));
        assert!(check(&long_key, &many).unwrap_err().to_string().contains("at most 16777216"));
        assert!(check_size(b"k", [&many, &many, &many]).is_err());
        assert!(check(b"k", &with_terms(1, 2 << 20)).unwrap_err().to_string().contains("at most 1048576"));
    }

    #[test]
    fn what_stands_behind_a_prefix() {
        assert_eq!(successor(vec![1, 255]), Some(vec![2]));
        assert_eq!(successor(vec![255]), None);
    }
}
