//! Key and bucket listing, in name order, from the key index. Deleted and expired objects are omitted.
//!
//! If a partition's index is unavailable, as while it is built after an upgrade, the listing continues with an
//! unordered scan of all rows. A listing of consistent buckets fails instead: one replica's row may be uncommitted.

use crate::{
    client::Client,
    command::List,
    error::ListError,
    index::{Indexed as _, successor},
};
use bytes::Bytes;
use futures_util::stream::{self, Stream};
use rondel_buckets::{Bucket, NameError, key_term, keys_field, parts, put_part, take_part, type_prefix};
use rondel_core::request::{IndexQuery, PAGE_ENTRIES_MAX, RequestError, Rows};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The default timeout of a listing, as in Riak.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);
/// How long to retry an index that has just returned names before falling back to a scan. On a busy cluster a scan can
/// return nothing for minutes.
const INDEX_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between retries of the index.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// The initial page size of a bucket listing, since all entries may belong to one bucket. It grows while pages yield
/// new buckets.
const BUCKETS_ENTRIES_MIN: usize = 64;

/// Options of a listing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// The timeout of the whole listing. Default: 5 minutes.
    pub timeout: Option<Duration>,
}

impl Client {
    /// Streams the keys of a bucket in batches. An error ends the stream and leaves the listing incomplete. Dropping
    /// the stream cancels the listing.
    pub fn list_keys(
        &self,
        bucket: &Bucket,
        options: ListOptions,
    ) -> impl Stream<Item = Result<Vec<Bytes>, ListError>> + Send + use<> {
        let of = self.buckets.props_to_read(bucket).map(|(props, least)| (least, props.keeps_siblings()));
        Listing::start(self, Names::Keys, of, keys_of(bucket), bucket.kind(), bucket.prefix(), options)
    }

    /// Streams the non-empty buckets of a type in batches, without duplicates. Errors are as in [`Client::list_keys`].
    pub fn list_buckets(
        &self,
        kind: &[u8],
        options: ListOptions,
    ) -> impl Stream<Item = Result<Vec<Bytes>, ListError>> + Send + use<> {
        let of = self.buckets.loosest_of_type(kind);
        let query = IndexQuery {
            field: keys_field(kind).into(),
            limit: BUCKETS_ENTRIES_MIN,
            ..IndexQuery::default()
        };
        Listing::start(self, Names::Buckets, of, query, kind, type_prefix(kind), options)
    }
}

/// What is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Names {
    Keys,
    Buckets,
}

/// Where the next names come from.
enum Source {
    Index(IndexQuery),
    /// A scan for the terms at or after `from`, which the index has not returned.
    Scan {
        rows: Rows<()>,
        from: Bytes,
        seen: BTreeSet<Bytes>,
    },
    End,
}

/// A running listing.
struct Listing {
    client: Client,
    names: Names,
    /// The bucket type.
    kind: Bytes,
    source: Source,
    scan: List,
    is_consistent: bool,
    n_val: u8,
    until: Instant,
    timeout: Duration,
    /// An unavailable index is retried until this time.
    index_until: Instant,
}

impl Listing {
    /// Starts a listing. `of` holds the least replication factor of the rows, and whether they may have siblings.
    fn start(
        client: &Client,
        names: Names,
        of: Result<(u8, bool), NameError>,
        query: IndexQuery,
        kind: &[u8],
        prefix: Vec<u8>,
        ListOptions { timeout }: ListOptions,
    ) -> impl Stream<Item = Result<Vec<Bytes>, ListError>> + Send + use<> {
        let timeout = timeout.unwrap_or(TIMEOUT_DEFAULT);
        let (client, is_consistent) = (client.clone(), client.is_consistent_type(kind));
        let prefix = client.buckets.place(&prefix).into_owned();
        let listing = of.map(|(n_val, allow_mult)| Self {
            source: Source::Index(IndexQuery { n: Some(n_val), ..query }),
            scan: List { prefix, now_ms: client.now_ms(), allow_mult },
            until: client.env.now() + timeout,
            index_until: client.env.now(),
            kind: Bytes::copy_from_slice(kind),
            is_consistent,
            client,
            names,
            n_val,
            timeout,
        });
        stream::unfold(Some(listing), async |listing| match listing? {
            Err(error) => Some((Err(error.into()), None)),
            Ok(mut listing) => match listing.next().await? {
                Ok(names) => Some((Ok(names), Some(Ok(listing)))),
                Err(error) => Some((Err(error), None)),
            },
        })
    }

    async fn next(&mut self) -> Option<Result<Vec<Bytes>, ListError>> {
        let (env, until) = (self.client.env.clone(), self.until);
        match env.timeout_at(until, self.batch()).await {
            Ok(batch) => batch.transpose(),
            Err(_) => Some(Err(ListError::Timeout { seconds: self.timeout.as_secs() })),
        }
    }

    async fn batch(&mut self) -> Result<Option<Vec<Bytes>>, ListError> {
        loop {
            match &mut self.source {
                Source::End => return Ok(None),
                Source::Scan { rows, from, seen } => {
                    let Some(page) = rows.next().await else { return Ok(None) };
                    return Ok(Some(self.names.of_rows(page?.into_iter().map(|(row, _)| row), from, seen)));
                }
                Source::Index(query) => match self.client.page(query).await {
                    // Neither waiting nor a scan would help, and a scan would fail only after its first names.
                    Err(error @ RequestError::Uncovered { .. })
                        if !self.is_consistent && self.client.service.has_lost_sole_replicas(self.n_val) =>
                    {
                        return Err(error.into());
                    }
                    Ok(page) => {
                        self.index_until = self.client.env.now() + INDEX_PATIENCE;
                        let terms = page.entries.iter().map(|entry| &entry.term);
                        let names = self.names.of_terms(terms);
                        match self.names.rest(
                            query,
                            page.entries.last().map(|entry| &entry.term),
                            names.len(),
                        ) {
                            Some(rest) if page.more => *query = rest,
                            _ => self.source = Source::End,
                        }
                        return Ok(Some(self.without_empty_buckets(names).await?));
                    }
                    Err(RequestError::Uncovered { .. } | RequestError::Timeout { .. })
                        if self.client.env.now() < self.index_until =>
                    {
                        self.client.env.sleep(ASK_AGAIN).await;
                    }
                    Err(RequestError::Uncovered { partition, failure }) if !self.is_consistent => {
                        tracing::debug!(partition, %failure, "an index is unavailable; scanning all rows");
                        let (from, seen) = (query.from.clone(), BTreeSet::new());
                        let rows = self.client.service.scan_of(self.n_val, &self.scan)?;
                        self.source = Source::Scan { rows, from, seen };
                    }
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }

    /// If some buckets of a type keep siblings, its index also names the others whose only values have lost.
    async fn without_empty_buckets(&mut self, names: Vec<Bytes>) -> Result<Vec<Bytes>, ListError> {
        if self.names == Names::Keys || !self.scan.allow_mult {
            return Ok(names);
        }

        let mut listed = Vec::with_capacity(names.len());
        for name in names {
            let bucket = Bucket::typed(self.kind.clone(), name.clone())?;
            let first_key = IndexQuery { limit: 1, n: Some(self.n_val), ..keys_of(&bucket) };
            if self.client.keeps_siblings(&bucket) || !self.client.page(&first_key).await?.entries.is_empty()
            {
                listed.push(name);
            }
        }
        Ok(listed)
    }
}

/// Returns the query for all keys of a bucket.
fn keys_of(bucket: &Bucket) -> IndexQuery {
    let from = key_term(bucket.name(), &[]);
    IndexQuery {
        field: keys_field(bucket.kind()).into(),
        to: successor(from.clone()).map(Bytes::from),
        from: from.into(),
        limit: PAGE_ENTRIES_MAX,
        ..IndexQuery::default()
    }
}

impl Names {
    /// Extracts the names from sorted index terms.
    fn of_terms<'a>(self, terms: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let mut names: Vec<Bytes> = Vec::new();
        for term in terms {
            let Some((bucket, key)) = take_part(term) else { continue };
            match self {
                Self::Keys => names.push(term.slice_ref(key)),
                Self::Buckets if names.last().is_some_and(|last| last == bucket) => {}
                Self::Buckets => names.push(term.slice_ref(bucket)),
            }
        }
        names
    }

    /// Returns the query that follows a page which ended at `last` and yielded `names` names.
    fn rest(self, query: &IndexQuery, last: Option<&Bytes>, names: usize) -> Option<IndexQuery> {
        let (last, mut rest) = (last?, query.clone());
        rest.from = match self {
            Self::Keys => [last, &[0][..]].concat().into(),
            Self::Buckets => {
                // Skip the remaining keys of the bucket.
                let mut bucket = Vec::new();
                put_part(&mut bucket, take_part(last)?.0);
                let many_new = names > query.limit / 2;
                rest.limit =
                    if many_new { query.limit * 2 } else { BUCKETS_ENTRIES_MIN }.min(PAGE_ENTRIES_MAX);
                successor(bucket)?.into()
            }
        };
        Some(rest)
    }

    /// Extracts from scanned rows the names that the index has not returned.
    fn of_rows(
        self,
        rows: impl Iterator<Item = Bytes>,
        from: &Bytes,
        seen: &mut BTreeSet<Bytes>,
    ) -> Vec<Bytes> {
        let name = |row: Bytes| {
            let [_, bucket, key] = parts(&row)?;
            let is_left = key_term(bucket, key)[..] >= from[..];
            let name = match self {
                Self::Keys => row.slice_ref(key),
                Self::Buckets => Bytes::copy_from_slice(bucket),
            };
            (is_left && (self == Self::Keys || seen.insert(name.clone()))).then_some(name)
        };
        rows.filter_map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(of: &[(&str, &str)]) -> Vec<Bytes> {
        of.iter().map(|(bucket, key)| key_term(bucket.as_bytes(), key.as_bytes()).into()).collect()
    }

    #[test]
    fn the_keys_of_a_bucket_that_has_been_seen_are_passed_over() {
        let query = IndexQuery { limit: BUCKETS_ENTRIES_MIN, ..IndexQuery::default() };
        let page = terms(&[("a", "1"), ("a", "2"), ("b", "1")]);
        let names = Names::Buckets.of_terms(page.iter());
        assert_eq!(names, ["a", "b"]);
        let rest = Names::Buckets.rest(&query, page.last(), names.len()).unwrap();
        let later = terms(&[("b", "2"), ("c", "")]);
        assert!(later[0] < rest.from && rest.from <= later[1]);
        assert_eq!(rest.limit, BUCKETS_ENTRIES_MIN);
        assert_eq!(Names::Buckets.rest(&query, page.last(), 33).unwrap().limit, 2 * BUCKETS_ENTRIES_MIN);
    }

    #[test]
    fn a_scan_gives_what_the_index_has_not() {
        let row = |bucket: &'static str, key: &str| Bucket::new(bucket).unwrap().row(key.as_bytes()).unwrap();
        let rows = [row("b", "3"), row("b", "1"), row("b", "2"), row("c", "1"), row("c", "2")];
        let query = IndexQuery::default();
        let last = &terms(&[("b", "1")])[0];
        let from = Names::Keys.rest(&query, Some(last), 1).unwrap().from;
        assert_eq!(Names::Keys.of_rows(rows[..3].iter().cloned(), &from, &mut BTreeSet::new()), ["3", "2"]);
        let from = Names::Buckets.rest(&query, Some(last), 1).unwrap().from;
        assert_eq!(Names::Buckets.of_rows(rows.iter().cloned(), &from, &mut BTreeSet::new()), ["c"]);
    }
}
