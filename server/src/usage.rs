//! Storage usage: the items and bytes in a bucket, a bucket type or the whole cluster.

use crate::services::ServiceRegistry;
use futures_util::StreamExt as _;
use rondel_access::Target;
use rondel_core::{
    Cluster,
    request::{RequestError, Total},
};
use rondel_kv::{Bucket, Client, ListError, ListOptions};
use std::{fmt, sync::Arc, time::Duration};

/// How long listing the buckets of a type may take.
const LISTED_WITHIN: Duration = Duration::from_secs(60);

/// Reports storage usage. Cheap to clone.
#[derive(Clone)]
pub struct Usage(Arc<ServiceRegistry>);

impl fmt::Debug for Usage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Usage").finish_non_exhaustive()
    }
}

/// Why the usage is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// No member has returned its totals.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The buckets can't be listed.
    #[error(transparent)]
    List(#[from] ListError),
}

impl Usage {
    /// Counts objects and CRDTs. [`Usage::from_registry`] counts further services.
    #[must_use]
    pub fn new(cluster: &Cluster, client: Client) -> Self {
        Self::from_registry(&ServiceRegistry::new(cluster, client))
    }

    /// Counts the items of all registered services.
    #[must_use]
    pub fn from_registry(registry: &ServiceRegistry) -> Self {
        Self(Arc::new(registry.clone()))
    }

    /// Returns the items and bytes, keys included, that all services together hold in each target.
    ///
    /// # Errors
    /// [`RequestError`], also while no member has counted.
    pub async fn of(&self, targets: &[Target]) -> Result<Vec<Total>, RequestError> {
        let prefix = |target: &Target| match target {
            Target::Any => Vec::new(),
            Target::Type(kind) => rondel_buckets::type_prefix(kind),
            Target::Bucket(bucket) => bucket.prefix(),
        };
        self.0.totals(&targets.iter().map(prefix).collect::<Vec<_>>()).await
    }

    /// Returns the totals of every non-empty bucket.
    ///
    /// # Errors
    /// [`UsageError`].
    pub async fn of_all_buckets(&self) -> Result<Vec<(Bucket, Total)>, UsageError> {
        let mut buckets = Vec::new();
        for kind in self.0.kv().types().into_iter().filter(|kind| kind.active) {
            buckets.extend(self.of_buckets(&kind.name).await?);
        }
        Ok(buckets)
    }

    /// Returns the totals of every non-empty bucket of a type.
    ///
    /// # Errors
    /// [`UsageError`].
    pub async fn of_buckets(&self, kind: &[u8]) -> Result<Vec<(Bucket, Total)>, UsageError> {
        let options = ListOptions { timeout: Some(LISTED_WITHIN) };
        let mut names = self.0.list_buckets(kind, options);
        let mut buckets = Vec::new();
        while let Some(some) = names.next().await {
            let typed = some?.into_iter().filter_map(|name| Bucket::typed(kind.to_vec(), name).ok());
            buckets.extend(typed);
        }
        let prefixes: Vec<_> = buckets.iter().map(Bucket::prefix).collect();
        let totals = self.0.totals(&prefixes).await?;
        Ok(buckets.into_iter().zip(totals).filter(|(_, total)| total.items > 0).collect())
    }
}
