//! Passes over all keys of a bucket, in pages that each fit into one request of an operator.

use crate::{
    Error, Fingerprint, ListRequest, Store,
    head::{Field, HeadKey},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};

const KEYS_PER_PAGE: usize = 256;
const KEYS_AT_ONCE: usize = 8;

/// The result of one page of a pass over a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PassPage {
    /// The number of keys that were visited.
    pub keys: u64,
    /// The number of keys that were changed.
    pub changed: u64,
    /// The key after which the next page begins, if there is one.
    pub next: Option<String>,
    /// In a [rewrap](Store::rewrap), the number of versions and uploads that need each lost master key.
    pub unreadable: BTreeMap<Fingerprint, u64>,
}

impl Store {
    /// Calls `visit` for the next keys with an entry in `field`. It returns whether it has changed the key.
    pub(crate) async fn visit_heads<F: Future<Output = Result<bool, Error>> + Send>(
        &self,
        bucket: u64,
        field: Field,
        after: &str,
        visit: &(impl Fn(HeadKey) -> F + Sync),
    ) -> Result<PassPage, Error> {
        let request = ListRequest { after: after.to_owned(), ..ListRequest::default() };
        self.visit_heads_in(bucket, &[field], &request, visit).await
    }

    /// As [`Store::visit_heads`], for the keys with an entry in any of `fields` that have the prefix of `keys` and follow it.
    pub(crate) async fn visit_heads_in<F: Future<Output = Result<bool, Error>> + Send>(
        &self,
        bucket: u64,
        fields: &[Field],
        keys: &ListRequest,
        visit: &(impl Fn(HeadKey) -> F + Sync),
    ) -> Result<PassPage, Error> {
        let request = ListRequest { delimiter: String::new(), limit: KEYS_PER_PAGE, ..keys.clone() };
        let mut names = BTreeSet::new();
        let mut next: Option<String> = None;
        for field in fields {
            let listing = self.list_heads(bucket, *field, &request).await?;
            names.extend(listing.items);
            next = next.into_iter().chain(listing.next).min();
        }

        // Beyond the earliest end, some listing is incomplete.
        names.retain(|name| next.as_ref().is_none_or(|next| name <= next));
        let keys = names.iter().map(|key| HeadKey::new(bucket, key)).collect::<Result<Vec<_>, _>>()?;

        let mut page = PassPage { keys: keys.len() as u64, next, ..PassPage::default() };
        let mut visits = stream::iter(keys).map(visit).buffer_unordered(KEYS_AT_ONCE).boxed();
        while let Some(is_changed) = visits.try_next().await? {
            page.changed += u64::from(is_changed);
        }
        Ok(page)
    }
}
