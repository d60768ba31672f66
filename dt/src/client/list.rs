//! Key and bucket listing for CRDTs, from the key index.
//!
//! If the index is unavailable, as during an upgrade, a listing continues with a scan of every row of the service, and
//! each sorted page of keys is computed from such a scan.

use super::Client;
use crate::{
    command::List,
    key::{BadKey, prefix},
    vnode::KEYS_SINCE,
};
use bytes::Bytes;
use rondel_buckets::{key_term, keys_field, parts, put_part, take_part, take_type, type_prefix};
use rondel_core::request::{
    IndexEntry, IndexPage, IndexQuery, IndexRange, PAGE_ENTRIES_MAX, RequestError, Rows,
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The default timeout of a listing, as in Riak.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// The page size of a bucket listing. It is small because all entries of a page may belong to one bucket.
const BUCKETS_PAGE_ENTRIES: usize = 256;

/// Why a listing could not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// A name is invalid.
    #[error(transparent)]
    Key(#[from] BadKey),
    /// This node can't start the scan.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// A running listing.
#[derive(Debug)]
pub struct Names {
    client: Client,
    source: Source,
    /// The index query for the terms that have not been returned yet.
    rest: IndexQuery,
    /// The prefix of the rows to scan if the index fails.
    prefix: Vec<u8>,
    n: u8,
    until: Instant,
    /// For a bucket listing, the names that the scan has returned.
    seen: Option<BTreeSet<Bytes>>,
}

/// Where the next names come from.
#[derive(Debug)]
enum Source {
    Index,
    Scan(Rows<()>),
    End,
}

impl Client {
    /// Lists the keys of a bucket that have a value, unordered. `n` is the lowest replication factor that any was
    /// written with. `timeout` applies to the whole listing, and defaults to 5 minutes.
    ///
    /// # Errors
    /// [`ListError`].
    pub fn keys(
        &self,
        kind: &[u8],
        bucket: &[u8],
        n: u8,
        timeout: Option<Duration>,
    ) -> Result<Names, ListError> {
        let prefix = prefix(kind, Some(bucket), 0)?;
        let query = IndexQuery {
            field: keys_field(kind).into(),
            from: key_term(bucket, &[]).into(),
            to: after_bucket(bucket),
            ..IndexQuery::default()
        };
        self.list(&prefix, query, n, timeout)
    }

    /// Lists the non-empty buckets of a type, without duplicates. `n` and `timeout` are as in [`Client::keys`].
    ///
    /// # Errors
    /// [`ListError`].
    pub fn buckets(&self, kind: &[u8], n: u8, timeout: Option<Duration>) -> Result<Names, ListError> {
        let prefix = prefix(kind, None, 0)?;
        let query = IndexQuery {
            field: keys_field(kind).into(),
            limit: BUCKETS_PAGE_ENTRIES,
            ..IndexQuery::default()
        };
        let names = self.list(&prefix, query, n, timeout)?;
        Ok(Names { seen: Some(BTreeSet::new()), ..names })
    }

    /// Returns a sorted page of a bucket's keys that have a value. Entries are encoded as in `rondel-kv`: the field
    /// names the bucket type, and each term is a bucket followed by a key.
    ///
    /// # Errors
    /// [`RequestError`].
    #[doc(hidden)]
    pub async fn find_keys(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        match self.index_page(query).await {
            Err(RequestError::Uncovered { .. }) => self.scan_keys(query).await,
            found => found,
        }
    }

    /// As [`Client::find_keys`], in descending order.
    ///
    /// # Errors
    /// [`RequestError`].
    #[doc(hidden)]
    pub async fn find_keys_descending(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.service
            .range(&IndexRange::from(query.clone()).reverse().within(self.buckets.position_of_keys(query)))
            .await
    }

    async fn index_page(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        // Every release that knows placements has the key index.
        match self.buckets.position_of_keys(query) {
            Some(position) => self.service.query_within(query, position).await,
            None => self.service.query_since(query, KEYS_SINCE).await,
        }
    }

    /// Computes a page of keys from a full scan, keeping at most one page in memory.
    async fn scan_keys(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        let IndexQuery { field, from, to, after, limit, n } = query;
        let mut prefix = type_prefix(field.get(1..).unwrap_or_default());
        put_part(&mut prefix, take_part(from).map_or(&[], |(bucket, _)| bucket));
        let prefix = self.buckets.place(&prefix).into_owned();
        let limit = if *limit == 0 { PAGE_ENTRIES_MAX } else { (*limit).min(PAGE_ENTRIES_MAX) };
        let mut rows = match n {
            Some(n) => self.service.scan_of(*n, &List { prefix })?,
            None => self.service.scan(&List { prefix })?,
        };
        let (mut first, mut more) = (BTreeSet::new(), false);
        while let Some(page) = rows.next().await {
            for (row, _) in page? {
                let Some((_, term)) = take_type(&row) else { continue };
                let is_wanted = *term >= **from
                    && to.as_ref().is_none_or(|to| *term < **to)
                    && after.as_ref().is_none_or(|after| (term, &row[..]) > (&after.term, &after.key));
                if is_wanted {
                    // Copy the row key: as a slice it would keep its whole batch alive.
                    let key = Bytes::copy_from_slice(&row);
                    first.insert(IndexEntry { term: key.slice(row.len() - term.len()..), key });
                }
                if first.len() > limit {
                    first.pop_last();
                    more = true;
                }
            }
        }
        Ok(IndexPage { entries: first.into_iter().collect(), more })
    }

    fn list(
        &self,
        prefix: &[u8],
        query: IndexQuery,
        n: u8,
        timeout: Option<Duration>,
    ) -> Result<Names, ListError> {
        let replicas = self.service.replicas()?;
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas }.into());
        }
        let prefix = self.buckets.place(prefix).into_owned();
        let until = self.cluster.env().now() + timeout.unwrap_or(TIMEOUT_DEFAULT);
        let rest = IndexQuery { n: Some(n), ..query };
        Ok(Names { client: self.clone(), source: Source::Index, rest, prefix, n, until, seen: None })
    }
}

/// Returns the lowest term above those of all keys of a bucket, or `None` if there is no such term.
fn after_bucket(bucket: &[u8]) -> Option<Bytes> {
    let mut term = key_term(bucket, &[]);
    term.truncate(term.iter().rposition(|byte| *byte < u8::MAX)? + 1);
    *term.last_mut()? += 1;
    Some(term.into())
}

impl Names {
    /// Returns the next batch of names, or `None` at the end.
    ///
    /// # Errors
    /// [`RequestError`]: the listing is incomplete.
    pub async fn next(&mut self) -> Option<Result<Vec<Bytes>, RequestError>> {
        let (env, until) = (self.client.cluster.env().clone(), self.until);
        let names = env.timeout_at(until, self.batch()).await;
        names.unwrap_or(Some(Err(RequestError::Timeout { need: 1, have: 0 })))
    }

    async fn batch(&mut self) -> Option<Result<Vec<Bytes>, RequestError>> {
        loop {
            match &mut self.source {
                Source::Index => {
                    match self.client.index_page(&self.rest).await {
                        Ok(page) => return Some(Ok(self.of_page(&page))),
                        // A scan would fail too, but only after its first names.
                        Err(error) if self.client.service.has_lost_sole_replicas(self.n) => {
                            return Some(Err(error));
                        }
                        Err(_) => {}
                    }
                    // The scan reports any cause that is not specific to the index.
                    if let Err(error) = self.start_scan() {
                        return Some(Err(error));
                    }
                }
                Source::Scan(rows) => {
                    let page = rows.next().await?;
                    return Some(page.map(|page| self.of_rows(page.iter().map(|(row, _)| row))));
                }
                Source::End => return None,
            }
        }
    }

    fn start_scan(&mut self) -> Result<(), RequestError> {
        let list = List { prefix: self.prefix.clone() };
        self.source = Source::Scan(self.client.service.scan_of(self.n, &list)?);
        Ok(())
    }

    /// Returns the names in a page of the index, and advances the query past them.
    fn of_page(&mut self, page: &IndexPage) -> Vec<Bytes> {
        let lists_buckets = self.seen.is_some();
        let name = |entry: &IndexEntry| {
            let (bucket, key) = take_part(&entry.term)?;
            Some(Bytes::copy_from_slice(if lists_buckets { bucket } else { key }))
        };
        let mut names: Vec<Bytes> = page.entries.iter().filter_map(name).collect();
        names.dedup();
        let next = page.entries.last().filter(|_| page.more).and_then(|last| match lists_buckets {
            true => after_bucket(take_part(&last.term)?.0),
            false => Some([&last.term, &[0][..]].concat().into()),
        });
        match next {
            Some(from) => self.rest.from = from,
            None => self.source = Source::End,
        }
        names
    }

    /// Returns the names in scanned rows that neither the index nor the scan has returned.
    fn of_rows<'a>(&mut self, rows: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let name = |row: &Bytes| {
            let [_, bucket, key] = parts(row)?;
            if key_term(bucket, key)[..] < self.rest.from[..] {
                return None;
            }
            match &mut self.seen {
                Some(seen) => Some(Bytes::copy_from_slice(bucket)).filter(|name| seen.insert(name.clone())),
                None => Some(Bytes::copy_from_slice(key)),
            }
        };
        rows.filter_map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, DtVnode, Key};
    use rondel_core::testing::{Shape, Sim, TestCluster};

    #[test]
    fn a_listing_returns_each_name_once_even_if_it_falls_back_to_a_scan() {
        let sim = Sim::new(12);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.service::<DtVnode>(()));
        sim.run_until(async {
            cluster.form().await;
            let client = Client::new(&cluster.node(0).await, Config::default());
            let all = ["a", "b", "c"];
            for (bucket, key) in all.iter().flat_map(|bucket| all.map(|key| (*bucket, key))) {
                client.set(Key::new("sets", bucket, key).unwrap()).add(["x"]).await.unwrap();
            }
            for falls_back in [false, true] {
                for names in [client.keys(b"sets", b"b", 3, None), client.buckets(b"sets", 3, None)] {
                    let mut names = names.unwrap();
                    names.rest.limit = 2;
                    let mut listed = names.next().await.unwrap().unwrap();
                    assert!(matches!(names.source, Source::Index));
                    if falls_back {
                        names.start_scan().unwrap();
                    }
                    while let Some(more) = names.next().await {
                        listed.extend(more.unwrap());
                    }
                    listed.sort();
                    assert_eq!(listed, all);
                }
            }
        });
    }

    #[test]
    fn keys_come_in_their_order_from_the_index_and_from_all_rows_alike() {
        let sim = Sim::new(11);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.service::<DtVnode>(()));
        sim.run_until(async {
            cluster.form().await;
            let client = Client::new(&cluster.node(0).await, Config::default());
            let key = |bucket: &str, name: &str| Key::new("sets", bucket, name).unwrap();
            for name in ["b", "d", "a", "e", "c", "gone"] {
                client.set(key("carts", name)).add([name]).await.unwrap();
                client.set(key("cartz", name)).add([name]).await.unwrap();
            }
            let (elements, seen) = client.set(key("carts", "gone")).elements().await.unwrap();
            client.set(key("carts", "gone")).remove(elements, &seen).await.unwrap();
            client.delete(&key("carts", "gone"), crate::UpdateOptions::default()).await.unwrap();
            let mut query = IndexQuery {
                field: keys_field(b"sets").into(),
                from: key_term(b"carts", b"b").into(),
                to: Some(key_term(b"carts", b"z").into()),
                limit: 3,
                ..IndexQuery::default()
            };
            for expected in [&["b", "c", "d"][..], &["e"]] {
                let page = client.service.query_since(&query, KEYS_SINCE).await.unwrap();
                assert_eq!(client.scan_keys(&query).await.unwrap(), page);
                let row = |name: &&str| key("carts", name).unplaced_row().clone();
                let rows = page.entries.iter().map(|entry| entry.key.clone());
                assert_eq!(rows.collect::<Vec<_>>(), expected.iter().map(row).collect::<Vec<_>>());
                assert_eq!(page.more, expected.len() == 3);
                query.after = page.entries.last().cloned();
            }
        });
    }
}
