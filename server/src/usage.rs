//! Storage usage: the items and bytes in a bucket, a bucket type or the whole cluster.
//!
//! Once S3 is enabled, its buckets count as those of the type `s3`, and also for the users who own them. So do
//! DynamoDB tables, with the type `dynamodb`.

use crate::services::ServiceRegistry;
use futures_util::StreamExt as _;
use rondel_access::{Access, DYNAMODB_TYPE, Limited, S3_TYPE, Target};
use rondel_core::{
    Cluster,
    request::{RequestError, Total},
};
use rondel_dynamodb::{Table, TableError, TableStore};
use rondel_kv::{Bucket, Client, ListError, ListOptions};
use rondel_s3::{BucketSummary, Store};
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

/// The stored data that a quota covers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measurement {
    pub(crate) total: Total,
    /// The ids of the S3 buckets that count towards the total.
    pub(crate) s3_buckets: Vec<u64>,
}

/// The S3 buckets or tables that a quota covers.
#[derive(Debug, Clone, Copy)]
enum OwnedScope<'a> {
    All,
    Named(&'a [u8]),
    OwnedBy(u64),
}

impl<'a> OwnedScope<'a> {
    fn of(limited: &'a Limited, reserved_type: &[u8], access: Option<&Access>) -> Option<Self> {
        match limited {
            Limited::On(Target::Any) => Some(Self::All),
            Limited::On(Target::Type(kind)) => (kind == reserved_type).then_some(Self::All),
            Limited::On(Target::Bucket(bucket)) => {
                (bucket.kind() == reserved_type).then(|| Self::Named(bucket.name()))
            }
            Limited::User(name) => access?.user_id(name).map(Self::OwnedBy),
        }
    }

    fn covers(self, name: &str, owner_id: u64) -> bool {
        match self {
            Self::All => true,
            Self::Named(wanted) => name.as_bytes() == wanted,
            Self::OwnedBy(user) => owner_id == user,
        }
    }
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
        let scopes: Vec<Limited> = targets.iter().cloned().map(Limited::On).collect();
        self.of_quotas(&scopes, None).await.into_iter().collect()
    }

    /// Returns the stored data that each quota covers, or why that is unknown. For a user, whose id `access` provides,
    /// that is the data of the S3 buckets and tables that the user owns.
    pub async fn of_quotas(
        &self,
        scopes: &[Limited],
        access: Option<&Access>,
    ) -> Vec<Result<Total, RequestError>> {
        self.measure(scopes, access).await.into_iter().map(|measured| Ok(measured?.total)).collect()
    }

    /// Measures each scope. A failure to count S3 buckets or tables affects only the scopes that cover them.
    pub(crate) async fn measure(
        &self,
        scopes: &[Limited],
        access: Option<&Access>,
    ) -> Vec<Result<Measurement, RequestError>> {
        let prefix = |scope: &Limited| match scope {
            Limited::On(Target::Any) => Some(Vec::new()),
            Limited::On(Target::Type(kind)) => Some(rondel_buckets::type_prefix(kind)),
            Limited::On(Target::Bucket(bucket)) => Some(bucket.prefix()),
            Limited::User(_) => None,
        };
        let prefixes: Vec<Vec<u8>> = scopes.iter().filter_map(prefix).collect();
        let mut totals = self.0.totals(&prefixes).await.map(Vec::into_iter);
        let s3_scopes: Vec<_> = scopes.iter().map(|scope| OwnedScope::of(scope, S3_TYPE, access)).collect();
        let s3_buckets = self.of_s3_scopes(&s3_scopes.iter().flatten().copied().collect::<Vec<_>>()).await;
        let table_scopes: Vec<_> =
            scopes.iter().filter_map(|scope| OwnedScope::of(scope, DYNAMODB_TYPE, access)).collect();
        let tables = self.of_table_scopes(&table_scopes).await;

        let measure = |(scope, s3_scope): (&Limited, Option<OwnedScope<'_>>)| {
            let mut measured = Measurement::default();
            if let Limited::On(_) = scope {
                measured.total = totals.as_mut().map_err(|error| error.clone())?.next().unwrap_or_default();
            }
            if let Some(table_scope) = OwnedScope::of(scope, DYNAMODB_TYPE, access) {
                let tables = tables.as_ref().map_err(RequestError::clone)?.iter();
                let covered =
                    tables.filter(|(table, _)| table_scope.covers(table.name(), table.definition.owner.id));
                measured.total = covered.fold(measured.total, |sum, (_, total)| sum.plus(*total));
            }

            let Some(s3_scope) = s3_scope else { return Ok(measured) };
            for (bucket, total) in s3_buckets.as_ref().map_err(s3_unavailable)? {
                if s3_scope.covers(&bucket.name, bucket.owner.id) {
                    measured.total = measured.total.plus(*total);
                    measured.s3_buckets.push(bucket.id);
                }
            }
            Ok(measured)
        };
        scopes.iter().zip(s3_scopes).map(measure).collect()
    }

    /// Returns every S3 bucket with its keys and bytes, sorted by name. There are none until S3 is enabled.
    ///
    /// # Errors
    /// As [`Store::list_buckets`] and [`Store::usage`].
    pub async fn of_s3_buckets(&self) -> Result<Vec<(BucketSummary, Total)>, rondel_s3::Error> {
        self.of_s3_scopes(&[OwnedScope::All]).await
    }

    async fn of_s3_scopes(
        &self,
        scopes: &[OwnedScope<'_>],
    ) -> Result<Vec<(BucketSummary, Total)>, rondel_s3::Error> {
        let Some(store) = self.s3().filter(|_| !scopes.is_empty()) else { return Ok(Vec::new()) };
        let mut buckets = store.list_buckets(None).await?;
        buckets.retain(|bucket| scopes.iter().any(|scope| scope.covers(&bucket.name, bucket.owner.id)));
        let ids: Vec<u64> = buckets.iter().map(|bucket| bucket.id).collect();
        let totals = store.usage(&ids).await?;
        Ok(buckets.into_iter().zip(totals).collect())
    }

    /// A table's bytes include those of its indexes and streams.
    async fn of_table_scopes(&self, scopes: &[OwnedScope<'_>]) -> Result<Vec<(Table, Total)>, RequestError> {
        let Some(store) = self.tables().filter(|_| !scopes.is_empty()) else { return Ok(Vec::new()) };
        let unavailable =
            |error: TableError| RequestError::NotServing(format!("it can't count the tables: {error}"));

        let mut tables = store.list_tables(None, usize::MAX).await.map_err(unavailable)?;
        tables
            .retain(|table| scopes.iter().any(|scope| scope.covers(table.name(), table.definition.owner.id)));

        let usages = store.usage(&Vec::from_iter(&tables)).await.map_err(unavailable)?;
        // A tenant can't shrink a stream, to which even deletes add.
        let totals = usages
            .into_iter()
            .map(|usage| Total { items: usage.items.items, bytes: usage.bytes - usage.stream_bytes });
        Ok(tables.into_iter().zip(totals).collect())
    }

    fn tables(&self) -> Option<&TableStore> {
        self.0.tables().filter(|store| store.is_enabled())
    }

    /// Returns the number of members, each of which a measurement asks.
    pub(crate) fn members(&self) -> usize {
        self.0.cluster().members().borrow().members.len()
    }

    /// Returns the object storage, if S3 is enabled.
    pub(crate) fn s3(&self) -> Option<&Store> {
        self.0.s3().filter(|store| store.is_enabled())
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
        if self.s3().is_some() {
            buckets.extend(self.of_buckets(S3_TYPE).await?);
        }
        if self.tables().is_some() {
            buckets.extend(self.of_buckets(DYNAMODB_TYPE).await?);
        }
        Ok(buckets)
    }

    /// Returns the totals of every non-empty bucket of a type.
    ///
    /// # Errors
    /// [`UsageError`].
    pub async fn of_buckets(&self, kind: &[u8]) -> Result<Vec<(Bucket, Total)>, UsageError> {
        if kind == S3_TYPE && self.s3().is_some() {
            let buckets = self.of_s3_buckets().await.map_err(|error| s3_unavailable(&error))?;
            let buckets = buckets.into_iter().filter(|(_, total)| *total != Total::default());
            let typed = |(bucket, total): (BucketSummary, Total)| {
                Some((Bucket::typed(S3_TYPE, bucket.name).ok()?, total))
            };
            return Ok(buckets.filter_map(typed).collect());
        }
        if kind == DYNAMODB_TYPE && self.tables().is_some() {
            let tables = self
                .of_table_scopes(&[OwnedScope::All])
                .await?
                .into_iter()
                .filter(|(_, total)| *total != Total::default());
            let typed = |(table, total): (Table, Total)| {
                Some((Bucket::typed(DYNAMODB_TYPE, table.definition.name).ok()?, total))
            };
            return Ok(tables.filter_map(typed).collect());
        }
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

    /// Returns the buckets of a type that hold more items or more bytes than `limit`, with their totals. It lists the
    /// buckets only if the whole type exceeds the limit, and measures them batch by batch.
    ///
    /// # Errors
    /// [`UsageError`].
    pub async fn of_buckets_above(
        &self,
        kind: &[u8],
        limit: Total,
    ) -> Result<Vec<(Bucket, Total)>, UsageError> {
        let exceeds = |total: &Total| total.items > limit.items || total.bytes > limit.bytes;
        let mut large = Vec::new();
        if !self.0.totals(&[rondel_buckets::type_prefix(kind)]).await?.iter().any(exceeds) {
            return Ok(large);
        }
        let mut names = self.0.list_buckets(kind, ListOptions { timeout: Some(LISTED_WITHIN) });
        while let Some(some) = names.next().await {
            let typed = some?.into_iter().filter_map(|name| Bucket::typed(kind.to_vec(), name).ok());
            let buckets: Vec<Bucket> = typed.collect();
            let totals = self.0.totals(&buckets.iter().map(Bucket::prefix).collect::<Vec<_>>()).await?;
            large.extend(buckets.into_iter().zip(totals).filter(|(_, total)| exceeds(total)));
        }
        Ok(large)
    }
}

fn s3_unavailable(error: &rondel_s3::Error) -> RequestError {
    RequestError::NotServing(format!("it can't count the S3 buckets: {error}"))
}
