//! The registry of a node's services, and the listings and totals that span all of them.

use super::{BucketService, DataTypes, NameStream, consistent::ConsistentObjects, objects::Objects};
use futures_util::{StreamExt as _, future::join_all, stream};
use rondel_access::{DYNAMODB_TYPE, S3_TYPE};
use rondel_core::{
    Cluster,
    request::{RequestError, Total},
    vnode::Vnode as _,
};
use rondel_dynamodb::TableStore;
use rondel_kv::{Bucket, Client, KvVnode, ListOptions, Props};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// The rank of `rondel-kv`, which is always registered first. Its consistent objects share it, since no bucket has both kinds.
pub(crate) const KV_RANK: u8 = 0;

/// The services of a node that keep keys in buckets. Cheap to clone.
///
/// See [`BucketService`] for how a node is assembled from it.
#[derive(Clone)]
pub struct ServiceRegistry {
    cluster: Cluster,
    kv: Client,
    services: Arc<[RegistryEntry]>,
    s3: Option<rondel_s3::Store>,
    tables: Option<TableStore>,
}

/// A service with its position in the registry.
#[derive(Clone)]
pub(crate) struct RegistryEntry {
    /// Orders the entries of services that have the same key, in queries and their continuations.
    pub(crate) rank: u8,
    pub(crate) service: Arc<dyn BucketService>,
}

impl ServiceRegistry {
    /// Returns a registry of objects and CRDTs, and of consistent objects if the cluster's builder was given
    /// [`ConsistentObject`](rondel_kv::ConsistentObject). `kv` also provides the bucket properties of all services.
    ///
    /// # Panics
    /// If the cluster's builder was not given `DtVnode`.
    #[must_use]
    pub fn new(cluster: &Cluster, kv: Client) -> Self {
        let (objects, data_types) = (Objects(kv.clone()), DataTypes::new(cluster, kv.buckets().clone()));
        let consistent = ConsistentObjects::of(cluster, &kv);
        let empty = Self { cluster: cluster.clone(), kv, services: Arc::new([]), s3: None, tables: None };
        let registry = empty.with(objects).with(data_types);
        match consistent {
            Some(consistent) => registry.with_rank(KV_RANK, consistent),
            None => registry,
        }
    }

    /// Adds a service. All nodes of a cluster must add their services in the same order, because the continuations of
    /// key queries depend on it.
    ///
    /// # Panics
    /// If a service of that name is registered already, or if 256 services are.
    #[must_use]
    pub fn with(self, service: impl BucketService) -> Self {
        let ranks = self.services.iter().map(|registered| usize::from(registered.rank) + 1);
        let rank = u8::try_from(ranks.max().unwrap_or(0)).expect("a node has at most 256 services");
        self.with_rank(rank, service)
    }

    /// Adds the node's S3 storage, for quotas, usage, backups and the admin API. S3 buckets have no bucket type, so
    /// Riak's APIs neither list nor read them.
    #[must_use]
    pub fn with_s3(self, store: rondel_s3::Store) -> Self {
        Self { s3: Some(store), ..self }
    }

    /// Returns the node's S3 storage, or `None` if the node was assembled without it.
    #[must_use]
    pub fn s3(&self) -> Option<&rondel_s3::Store> {
        self.s3.as_ref()
    }

    /// Adds the node's DynamoDB tables, for quotas, usage, backups and the admin API.
    #[must_use]
    pub fn with_tables(self, store: TableStore) -> Self {
        Self { tables: Some(store), ..self }
    }

    /// Returns the node's DynamoDB tables, enabled or not, or `None` if the node was assembled without them.
    #[must_use]
    pub fn tables(&self) -> Option<&TableStore> {
        self.tables.as_ref()
    }

    /// Whether the name of a bucket type stands for S3 buckets or DynamoDB tables, because the cluster has enabled them.
    #[must_use]
    pub fn is_reserved_type(&self, kind: &[u8]) -> bool {
        match kind {
            S3_TYPE => self.s3().is_some_and(rondel_s3::Store::is_enabled),
            DYNAMODB_TYPE => self.tables().is_some_and(TableStore::is_enabled),
            _ => false,
        }
    }

    fn with_rank(self, rank: u8, service: impl BucketService) -> Self {
        let name = service.name();
        assert!(self.named(name.as_bytes()).is_none(), "service `{name}` is registered twice");
        let added = RegistryEntry { rank, service: Arc::new(service) };
        Self { services: self.services.iter().cloned().chain([added]).collect(), ..self }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn kv(&self) -> &Client {
        &self.kv
    }

    /// Returns all services in the order of their registration.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<dyn BucketService>> {
        self.services.iter().map(|registered| &registered.service)
    }

    pub(crate) fn named(&self, name: &[u8]) -> Option<&Arc<dyn BucketService>> {
        self.all().find(|service| service.name().as_bytes() == name)
    }

    /// Returns the services that may have keys in a bucket, the latest registered first.
    pub(crate) fn serving(&self, bucket: &Bucket) -> Vec<RegistryEntry> {
        self.serving_with(bucket.kind(), self.kv.buckets().props(bucket).ok())
    }

    /// Without `props` the bucket type is unknown. Only `rondel-kv` is asked then, and reports that error.
    fn serving_with(&self, kind: &[u8], props: Option<Arc<Props>>) -> Vec<RegistryEntry> {
        let serves = |RegistryEntry { service, .. }: &&RegistryEntry| {
            props.as_ref().map_or(service.name() == KvVnode::NAME, |props| service.serves(kind, props))
        };
        self.services.iter().rev().filter(serves).cloned().collect()
    }

    /// Sums the totals of all services, for each prefix of row keys.
    pub(crate) async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        let requests: Vec<_> = self.all().map(|service| service.totals(prefixes)).collect();
        let mut sums = vec![Total::default(); prefixes.len()];
        for totals in join_all(requests).await {
            for (sum, total) in sums.iter_mut().zip(totals?) {
                *sum = sum.plus(total);
            }
        }
        Ok(sums)
    }

    /// Lists the keys of a bucket. A key appears once for each service that has it.
    pub(crate) fn list_keys(&self, bucket: &Bucket, options: ListOptions) -> NameStream {
        let listings = self.serving(bucket).into_iter().map(|it| it.service.list_keys(bucket, options));
        Box::pin(stream::iter(listings.collect::<Vec<_>>()).flatten())
    }

    /// Lists the buckets of a type in which any service has keys, each once.
    pub(crate) fn list_buckets(&self, kind: &[u8], options: ListOptions) -> NameStream {
        let services = self.serving_with(kind, self.kv.buckets().type_props(kind).ok());
        let listings = services.iter().enumerate().map(|(at, RegistryEntry { service, .. })| {
            let is_last = at + 1 == services.len();
            service.list_buckets(kind, options).map(move |names| (names, is_last))
        });
        // The last listing is not remembered. Objects come last, and usually have the most buckets.
        let mut seen = BTreeSet::new();
        Box::pin(stream::iter(listings.collect::<Vec<_>>()).flatten().map(move |(names, is_last)| {
            let mut names = names?;
            names.retain(|name| if is_last { !seen.contains(name) } else { seen.insert(name.clone()) });
            Ok(names)
        }))
    }
}

impl fmt::Debug for ServiceRegistry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.all().map(|service| service.name()).collect();
        out.debug_tuple("ServiceRegistry").field(&names).finish()
    }
}
