//! Secondary index queries, fetched page by page.
//!
//! Several services may have keys in one bucket, so a query for keys merges the entries of all of them in one order. A key
//! appears once for each service that has it, in the order in which the services were registered.

use super::{Needs, Operation, Parts, Permission::Index, error::Error, services::Services};
use crate::services::{KV_RANK, RegistryEntry};
use bytes::Bytes;
use futures_util::{future::join_all, stream};
use rondel_buckets::{Placement, type_prefix, with_placement};
use rondel_core::request::{Direction, IndexEntry, IndexPage, IndexQuery, RequestError};
use rondel_kv::{BUCKET_INDEX, Bucket, Indexed, KEY_INDEX, Matches, QueryOptions, Terms};

/// The page size if the client sets no limit.
const PAGE_MATCHES: usize = 1_000;

/// Whether the index is `$bucket`, which matches all keys and ignores the term.
pub(crate) fn is_bucket_index(index: &[u8]) -> bool {
    index.eq_ignore_ascii_case(BUCKET_INDEX)
}

/// Whether the index has terms other than its keys, which a query can return: `riak_index:return_terms/2`.
pub(crate) fn has_terms(index: &[u8]) -> bool {
    !is_bucket_index(index) && !index.eq_ignore_ascii_case(KEY_INDEX)
}

/// Queries an index. Only the last page has a continuation, and only if more matches may follow.
pub(crate) struct Query {
    pub(crate) bucket: Bucket,
    pub(crate) index: Bytes,
    pub(crate) terms: Terms,
    pub(crate) options: QueryOptions,
    /// The number of matches still wanted; `None` for all.
    pub(crate) left: Option<usize>,
}

impl Operation for Query {
    type Answer = Parts<Matches>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[Index], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let pages = stream::unfold(Some((on.clone(), self)), async |query| {
            let (on, query) = query?;
            match query.next(&on).await {
                Ok((page, rest)) => Some((Ok(page), rest.map(|rest| (on, rest)))),
                Err(error) => Some((Err(error), None)),
            }
        });
        Ok(Box::pin(pages))
    }
}

impl Query {
    async fn next(mut self, on: &Services) -> Result<(Matches, Option<Self>), Error> {
        let Self { bucket, index, terms, options, left } = &mut self;
        let wanted = left.map_or(PAGE_MATCHES, |left| left.min(PAGE_MATCHES));
        options.limit = Some(wanted);
        // Only objects have secondary indexes.
        let mut found = if has_terms(index) {
            on.kv.query_in(&on.kv, bucket, index, terms, options.clone()).await?
        } else {
            on.kv.query_in(&Entries::of_keys(on, bucket), bucket, index, terms, options.clone()).await?
        };
        *left = left.map(|left| left - found.matches.len());
        // On a timeout, a paginated query returns its matches so far, with a continuation.
        let is_cut = left.is_some() && found.matches.len() < wanted;
        if found.continuation.is_none() || *left == Some(0) || is_cut {
            return Ok((found, None));
        }
        options.continuation = found.continuation.take();
        Ok((found, Some(self)))
    }
}

/// Reads one page of a bucket's keys in order, from a start key.
pub(crate) struct KeysFrom {
    pub(crate) bucket: Bucket,
    pub(crate) first: Bytes,
    pub(crate) options: QueryOptions,
}

impl Operation for KeysFrom {
    type Answer = Matches;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[Index], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Matches, Error> {
        let entries = Entries::of_keys(on, &self.bucket);
        Ok(on.kv.keys_from_in(&entries, &self.bucket, &self.first, self.options).await?)
    }
}

/// Returns whether a bucket has keys other than those of objects, such as legacy counters.
pub(super) async fn has_other_keys(on: &Services, bucket: &Bucket) -> Result<bool, Error> {
    let mut entries = Entries::of_keys(on, bucket);
    entries.services.retain(|registered| registered.rank != KV_RANK);

    let options = QueryOptions { limit: Some(1), ..QueryOptions::default() };
    Ok(!on.kv.keys_from_in(&entries, bucket, &[], options).await?.matches.is_empty())
}

/// The merged key indexes of the services that serve a bucket.
pub(super) struct Entries {
    services: Vec<RegistryEntry>,
    placement: Placement,
}

impl Entries {
    pub(super) fn of_keys(on: &Services, bucket: &Bucket) -> Self {
        let mut services = on.registry.serving(bucket);
        services.sort_by_key(|registered| registered.rank);
        Self { services, placement: on.kv.buckets().placement(bucket.kind()) }
    }
}

impl Indexed for Entries {
    async fn page(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        if let [only] = &self.services[..] {
            return ranked_page(only, self.placement, query).await;
        }
        let requests: Vec<_> =
            self.services.iter().map(|service| ranked_page(service, self.placement, query)).collect();
        let pages = join_all(requests).await.into_iter().collect::<Result<_, _>>()?;
        Ok(merged(pages, query.limit, Direction::Ascending))
    }

    /// Only range reads descend. They advance by their bounds, so entries need no rank.
    async fn page_descending(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        let requests: Vec<_> =
            self.services.iter().map(|registered| registered.service.query_keys_descending(query)).collect();
        let pages = join_all(requests).await.into_iter().collect::<Result<_, _>>()?;
        Ok(merged(pages, query.limit, Direction::Descending))
    }
}

/// Returns a page of one service's key index, with the service's rank encoded in each entry.
///
/// An object's entry has its row key. Any other entry has the row key and one more byte, its service's rank less one.
/// Entries of the same key thus differ, and a continuation can point between them. All row keys get the type's
/// `placement`, also those of a service that places every row by key.
async fn ranked_page(
    registered: &RegistryEntry,
    placement: Placement,
    query: &IndexQuery,
) -> Result<IndexPage, RequestError> {
    let RegistryEntry { rank, service } = registered;
    if *rank == KV_RANK {
        return service.query_keys(query).await;
    }
    let suffix = [rank - 1];
    let after = query.after.clone().map(|last| {
        let row = [&type_prefix(query.field.get(1..).unwrap_or_default())[..], &last.term].concat();
        let row = with_placement(&row, placement).into_owned();
        let is_still_due = last.key.strip_prefix(&row[..]).is_some_and(|of_last| of_last < &suffix[..]);
        IndexEntry { key: if is_still_due { Bytes::new() } else { row.into() }, ..last }
    });
    let mut page = service.query_keys(&IndexQuery { after, ..query.clone() }).await?;
    for entry in &mut page.entries {
        entry.key = [&with_placement(&entry.key, placement)[..], &suffix].concat().into();
    }
    Ok(page)
}

/// Merges pages into one, up to the first entry after which one of them was cut off.
fn merged(pages: Vec<IndexPage>, limit: usize, direction: Direction) -> IndexPage {
    let reached = pages
        .iter()
        .filter(|page| page.more)
        .filter_map(|page| page.entries.last())
        .min_by(|a, b| direction.compare(a, b))
        .cloned();
    let is_any_cut = pages.iter().any(|page| page.more);
    let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
    let found = entries.len();
    entries.sort_unstable_by(|a, b| direction.compare(a, b));
    entries.retain(|entry| reached.as_ref().is_none_or(|reached| direction.compare(entry, reached).is_le()));
    entries.truncate(limit);
    IndexPage { more: is_any_cut || entries.len() < found, entries }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(terms: &[&'static str], more: bool) -> IndexPage {
        let entry = |term: &&'static str| IndexEntry { term: (*term).into(), key: Bytes::new() };
        IndexPage { entries: terms.iter().map(entry).collect(), more }
    }

    #[test]
    fn two_pages_are_one_as_far_as_both_reach() {
        for (one, other, limit, expected) in [
            (page(&["a", "c"], false), page(&["b"], false), 9, page(&["a", "b", "c"], false)),
            (page(&["a", "c"], false), page(&["b"], false), 2, page(&["a", "b"], true)),
            (page(&["a", "c"], true), page(&["b", "d"], false), 9, page(&["a", "b", "c"], true)),
            (page(&["a", "c"], true), page(&["b"], true), 9, page(&["a", "b"], true)),
            (page(&["a"], true), page(&[], false), 1, page(&["a"], true)),
        ] {
            assert_eq!(merged(vec![one.clone(), other.clone()], limit, Direction::Ascending), expected);
            assert_eq!(merged(vec![other, one], limit, Direction::Ascending), expected);
        }
    }
}
