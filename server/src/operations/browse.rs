//! Reads for tools that browse the store, such as the console: ordered pages of names, and CRDTs as JSON.
//!
//! The caller of a [`DataBrowser`] has admitted and authorized the request.

pub use super::range::{RangeResult, RangeResults};

use super::{Error, Fetch, KeysFrom, Operation as _, Principal, Server, Services};
use crate::{
    NodeServices, admission::AdmissionError, data_types, gateway::LimitError, riak::RawReadQuorums,
    riak_json, services::ServiceRegistry,
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use rondel_kv::{Bucket, DataType, ListOptions, Matches, QueryOptions};
use rondel_proto::riak::{ErrorCode, range::RondelRangeReq};
use serde_json::Value;
use std::{collections::BTreeSet, sync::Arc};

/// Reads the names and values of all registered services.
pub struct DataBrowser {
    services: Services,
}

/// Selects a page of names.
#[derive(Debug, Clone, Default)]
pub struct PageRequest {
    /// The names begin with this.
    pub prefix: Bytes,
    /// The names sort after this: the last name of the previous page, or empty.
    pub after: Bytes,
    /// The maximum number of names, at least 1.
    pub limit: usize,
}

/// Distinct names in byte order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamePage {
    /// The names.
    pub names: Vec<Bytes>,
    /// The next page's [`PageRequest::after`], if more names may follow.
    pub next: Option<Bytes>,
}

/// A failed read. Nothing has changed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BrowseError(Error);

impl BrowseError {
    /// Returns the code that a client API would report.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        self.0.code()
    }

    /// Returns the refusal, if the client lacks a permission or has exceeded a rate limit.
    #[must_use]
    pub fn admission_error(&self) -> Option<AdmissionError> {
        match &self.0 {
            Error::Denied(denied) => Some(denied.clone().into()),
            Error::Quota(limit) => Some(LimitError(limit.clone()).into()),
            _ => None,
        }
    }
}

/// Returns a page of a range, read with the bucket's quorums. It admits and bills the request as the client APIs do.
///
/// # Errors
/// The client is refused, the range is invalid, or a partition is unavailable.
pub async fn read_range(
    node: &Arc<NodeServices>,
    who: &Principal,
    request: RondelRangeReq,
) -> Result<RangeResults, BrowseError> {
    Server::new(Arc::clone(node))
        .read_range(who, request, RawReadQuorums::default())
        .await
        .map_err(BrowseError)
}

impl DataBrowser {
    /// Returns a browser of the registry's services.
    #[must_use]
    pub fn new(registry: &ServiceRegistry) -> Self {
        Self { services: Services::new(registry.kv().clone(), registry.clone()) }
    }

    /// Returns a page of a type's buckets. It reads the names of all buckets, and holds only the page in memory.
    ///
    /// # Errors
    /// The type is unknown, or a partition is unavailable.
    pub async fn buckets(&self, kind: &[u8], request: &PageRequest) -> Result<NamePage, BrowseError> {
        let mut batches = self.services.registry.list_buckets(kind, ListOptions::default());
        let mut lowest = BTreeSet::new();

        while let Some(batch) = batches.try_next().await.map_err(|error| BrowseError(error.into()))? {
            lowest.extend(batch.into_iter().filter(|name| request.selects(name)));
            while lowest.len() > request.limit + 1 {
                lowest.pop_last();
            }
        }
        Ok(request.page(lowest.into_iter().collect(), false))
    }

    /// Returns a page of a bucket's keys. It reads the key index, so the cost does not grow with the bucket.
    ///
    /// # Errors
    /// A name is invalid, or a partition is unavailable.
    pub async fn keys(&self, bucket: Bucket, request: &PageRequest) -> Result<NamePage, BrowseError> {
        let first = Bytes::clone((&request.prefix).max(&request.after));
        // The index returns `after` itself: twice, if it names both an object and a legacy counter.
        let options = QueryOptions { limit: Some(request.limit + 3), ..QueryOptions::default() };

        let found = KeysFrom { bucket, first, options }.run(&self.services).await.map_err(BrowseError)?;
        Ok(request.page_of_keys(found))
    }

    /// Returns a CRDT's value in the JSON of the HTTP API, or `None` if it does not exist. In the default bucket type, it
    /// reads the key's legacy counter.
    ///
    /// # Errors
    /// The bucket has no data type, or the read has failed.
    pub async fn crdt(&self, bucket: Bucket, key: Bytes) -> Result<Option<Value>, BrowseError> {
        let props = self.services.props(&bucket).map_err(|error| BrowseError(error.into()))?;
        let datatype = props.datatype.unwrap_or(DataType::Counter);

        let fetch = Fetch { bucket, key, reads: RawReadQuorums::default() };
        let (kind, fetched) = fetch.run(&self.services).await.map_err(BrowseError)?;

        let value = data_types::fetched(kind, fetched, false).value;
        Ok(value.map(|value| riak_json::value(datatype, &value)))
    }
}

impl PageRequest {
    fn selects(&self, name: &Bytes) -> bool {
        *name > self.after && name.starts_with(&self.prefix)
    }

    fn page_of_keys(&self, found: Matches) -> NamePage {
        let is_past_prefix = found.matches.last().is_some_and(|last| !last.key.starts_with(&self.prefix));
        let is_cut = found.continuation.is_some() && !is_past_prefix;

        let keys = found.matches.into_iter().map(|found| found.key);
        let mut keys: Vec<Bytes> = keys.filter(|key| self.selects(key)).collect();
        keys.dedup();
        self.page(keys, is_cut)
    }

    /// Cuts sorted names to a page. `is_cut` says that further names may follow those given.
    fn page(&self, mut names: Vec<Bytes>, is_cut: bool) -> NamePage {
        let has_more = is_cut || names.len() > self.limit;
        names.truncate(self.limit);

        let next = has_more.then(|| names.last().unwrap_or(&self.after).clone());
        NamePage { names, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_kv::Match;

    fn page(after: &'static str, keys: &[&'static str], is_cut: bool) -> (Vec<Bytes>, Option<Bytes>) {
        let request = PageRequest { prefix: "a".into(), after: after.into(), limit: 2 };
        let matches = keys.iter().map(|key| Match { term: Bytes::new(), key: (*key).into() }).collect();

        let page = request.page_of_keys(Matches { matches, continuation: is_cut.then(Bytes::new) });
        (page.names, page.next)
    }

    #[test]
    fn a_key_of_two_services_is_listed_once() {
        let (names, next) = page("a1", &["a1", "a1", "a2", "a2", "a3"], true);

        assert_eq!(names, ["a2", "a3"]);
        assert_eq!(next.unwrap(), "a3");
    }

    #[test]
    fn paging_ends_at_the_first_key_past_the_prefix() {
        assert_eq!(page("", &["a1", "a2", "b1", "b2", "b3"], true).1, None);
        assert_eq!(page("", &["a1", "a2", "a3", "b1", "b2"], true).1.unwrap(), "a2");
    }

    #[test]
    fn a_page_that_a_timeout_left_empty_is_requested_again() {
        assert_eq!(page("a1", &["a1"], true), (Vec::new(), Some("a1".into())));
    }
}
