//! Key and bucket listing for CRDTs, by a coverage query that scans every row of the service.
//!
//! Sorted pages of keys come from the key index. If the index is unavailable, as during an upgrade, each page is
//! computed from a scan.

use super::Client;
use crate::{
    command::List,
    key::{BadKey, prefix},
    vnode::KEYS_SINCE,
};
use bytes::Bytes;
use rondel_buckets::{parts, put_part, take_part, type_prefix};
use rondel_core::request::{IndexEntry, IndexPage, IndexQuery, PAGE_ENTRIES_MAX, RequestError, Rows};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The default timeout of a listing, as in Riak.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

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
    rows: Rows<()>,
    until: Instant,
    /// The part of the row key to list: 1 for the bucket, 2 for the key.
    which: usize,
    /// Names already returned, to deduplicate a bucket listing.
    seen: Option<BTreeSet<Bytes>>,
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
        self.list(prefix(kind, Some(bucket), 0)?.to_vec(), n, timeout, 2)
    }

    /// Lists the non-empty buckets of a type, without duplicates. `n` and `timeout` are as in [`Client::keys`].
    ///
    /// # Errors
    /// [`ListError`].
    pub fn buckets(&self, kind: &[u8], n: u8, timeout: Option<Duration>) -> Result<Names, ListError> {
        let names = self.list(prefix(kind, None, 0)?.to_vec(), n, timeout, 1)?;
        Ok(Names { seen: Some(BTreeSet::new()), ..names })
    }

    /// Returns a sorted page of a bucket's keys that have a value. Entries are encoded as in `rondel-kv`: the field
    /// names the bucket type, and each term is a bucket followed by a key.
    ///
    /// # Errors
    /// [`RequestError`].
    #[doc(hidden)]
    pub async fn find_keys(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        match self.service.query_since(query, KEYS_SINCE).await {
            Err(RequestError::Uncovered { .. }) => self.scan_keys(query).await,
            found => found,
        }
    }

    /// Computes a page of keys from a full scan, keeping at most one page in memory.
    async fn scan_keys(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        let IndexQuery { field, from, to, after, limit, n } = query;
        let mut prefix = type_prefix(field.get(1..).unwrap_or_default());
        put_part(&mut prefix, take_part(from).map_or(&[], |(bucket, _)| bucket));
        let limit = if *limit == 0 { PAGE_ENTRIES_MAX } else { (*limit).min(PAGE_ENTRIES_MAX) };
        let mut rows = match n {
            Some(n) => self.service.scan_of(*n, &List { prefix })?,
            None => self.service.scan(&List { prefix })?,
        };
        let (mut first, mut more) = (BTreeSet::new(), false);
        while let Some(page) = rows.next().await {
            for (row, _) in page? {
                let Some((_, term)) = take_part(&row) else { continue };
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
        prefix: Vec<u8>,
        n: u8,
        timeout: Option<Duration>,
        which: usize,
    ) -> Result<Names, ListError> {
        let rows = self.service.scan_of(n, &List { prefix })?;
        let until = self.cluster.env().now() + timeout.unwrap_or(TIMEOUT_DEFAULT);
        Ok(Names { client: self.clone(), rows, until, which, seen: None })
    }
}

impl Names {
    /// Returns the next batch of names, or `None` at the end.
    ///
    /// # Errors
    /// [`RequestError`]: the listing is incomplete.
    pub async fn next(&mut self) -> Option<Result<Vec<Bytes>, RequestError>> {
        let env = self.client.cluster.env();
        let rows = match env.timeout_at(self.until, self.rows.next()).await {
            Ok(page) => match page? {
                Ok(rows) => rows,
                Err(error) => return Some(Err(error)),
            },
            Err(_) => return Some(Err(RequestError::Timeout { need: 1, have: 0 })),
        };
        let names = rows.iter().filter_map(|(row, _)| Some(Bytes::copy_from_slice(parts(row)?[self.which])));
        let seen = &mut self.seen;
        let is_new = |name: &Bytes| seen.as_mut().is_none_or(|seen| seen.insert(name.clone()));
        Some(Ok(names.filter(is_new).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, DtVnode, Key};
    use rondel_buckets::{key_term, keys_field};
    use rondel_core::testing::{Shape, Sim, TestCluster};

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
                let row = |name: &&str| key("carts", name).row().clone();
                let rows = page.entries.iter().map(|entry| entry.key.clone());
                assert_eq!(rows.collect::<Vec<_>>(), expected.iter().map(row).collect::<Vec<_>>());
                assert_eq!(page.more, expected.len() == 3);
                query.after = page.entries.last().cloned();
            }
        });
    }
}
