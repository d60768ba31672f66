//! The services of a node, which its listeners and background workers share.

use crate::{DeliveryTargets, Guard, feeds::RETENTION_MAX_DEFAULT, services::ServiceRegistry, usage::Usage};
use rondel_access::On;
use rondel_core::Cluster;
use rondel_kv::{Client, InvalidProp, PropsChange, PropsError};
use rondel_mapreduce::{MapReduce, Scripts};
use rondel_search::Search;
use rondel_spool::{Budget, Spool};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The services of a started node. Set the fields once, and then share the struct in an [`Arc`].
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeServices {
    /// The node's handle on its cluster.
    pub cluster: Cluster,
    /// The node's key-value client.
    pub client: Client,
    /// Authenticates and authorizes clients.
    pub guard: Guard,
    /// The services that listings, quotas, billing and backups cover. Default: objects and CRDTs.
    pub registry: ServiceRegistry,
    /// Holds slow transfers on disk. Without a spool, large requests wait for the memory that slow clients hold.
    pub spool: Option<Spool>,
    /// The memory for large bodies that the listeners share. With `None`, each has its own.
    pub transfers: Option<Arc<Budget>>,
    /// Full-text search. With `None`, the listeners refuse searches.
    pub search: Option<Search>,
    /// The MapReduce engine. With `None`, the listeners refuse jobs.
    pub map_reduce: Option<Arc<MapReduce>>,
    /// The script workers, whose failures the admin listener reports.
    pub scripts: Option<Scripts>,
    /// The webhooks and S3 remotes. Default: none.
    pub targets: DeliveryTargets,
    /// The longest retention of a feed that a client creates. Default: [`RETENTION_MAX_DEFAULT`].
    pub feed_retention_max: Duration,
    /// The addresses that clients can discover.
    pub listeners: BoundListeners,
}

impl NodeServices {
    /// Returns the services of a node with objects and CRDTs. Any deprecated setters that were called on `guard`
    /// override the defaults.
    ///
    /// # Panics
    /// As [`ServiceRegistry::new`].
    #[must_use]
    pub fn new(cluster: &Cluster, client: Client, guard: Guard) -> Self {
        let attached = guard.attached().clone();
        Self {
            registry: attached.registry.unwrap_or_else(|| ServiceRegistry::new(cluster, client.clone())),
            cluster: cluster.clone(),
            client,
            guard,
            spool: attached.spool,
            transfers: None,
            search: attached.search,
            map_reduce: attached.map_reduce,
            scripts: None,
            targets: attached.targets,
            feed_retention_max: attached.feed_retention_max.unwrap_or(RETENTION_MAX_DEFAULT),
            listeners: attached.listeners,
        }
    }

    /// Returns a new memory budget for a listener's large bodies.
    #[must_use]
    pub fn budget(&self, bytes: usize) -> Arc<Budget> {
        Arc::new(Budget::new(bytes, self.spool.clone()))
    }

    /// Returns the [shared budget](Self::transfers) for large bodies, or else a new one of this size.
    #[must_use]
    pub fn transfer_budget(&self, bytes: usize) -> Arc<Budget> {
        self.transfers.clone().unwrap_or_else(|| self.budget(bytes))
    }

    /// Checks that the search index that a property change attaches exists.
    ///
    /// # Errors
    /// [`PropsError::Invalid`].
    pub fn check_search_index(&self, change: &PropsChange) -> Result<(), PropsError> {
        check_search_index(self.search.as_ref(), change)
    }

    /// Checks that all members can index the bucket or bucket type to which a property change attaches a search index.
    ///
    /// # Errors
    /// [`PropsError::Invalid`].
    pub fn check_indexable(&self, change: &PropsChange, on: On<'_>) -> Result<(), PropsError> {
        check_indexable(self.search.as_ref(), change, on)
    }

    /// Starts usage accounting and quotas, unless another listener has started them.
    pub(crate) fn start_accounting(&self) {
        self.guard.watch(&self.cluster, &Usage::from_registry(&self.registry));
    }
}

/// The addresses of a node's listeners by their names, such as `pb`. Clones share the addresses, so a program may bind
/// its listeners after it has assembled its services.
#[derive(Debug, Clone, Default)]
pub struct BoundListeners(Arc<OnceLock<BTreeMap<String, SocketAddr>>>);

impl BoundListeners {
    /// Sets the addresses. Only the first call counts.
    pub fn set(&self, addresses: BTreeMap<String, SocketAddr>) {
        self.0.get_or_init(|| addresses);
    }

    /// Returns the addresses, or an empty map before they are set.
    #[must_use]
    pub fn get(&self) -> BTreeMap<String, SocketAddr> {
        self.0.get().cloned().unwrap_or_default()
    }
}

pub(crate) fn check_search_index(search: Option<&Search>, change: &PropsChange) -> Result<(), PropsError> {
    let why = match (change.search_index(), search) {
        (None, _) => return Ok(()),
        (Some(_), None) => "can't be set: this node has no search".to_owned(),
        (Some(index), Some(search)) => match search.definitions().index(index) {
            Ok(_) => return Ok(()),
            Err(error) => format!("must name an index that exists, but {error}"),
        },
    };
    Err(PropsError::Invalid(vec![InvalidProp { name: "search_index".into(), why }]))
}

pub(crate) fn check_indexable(
    search: Option<&Search>,
    change: &PropsChange,
    on: On<'_>,
) -> Result<(), PropsError> {
    let bucket_type = match on {
        On::Bucket(bucket) => bucket.kind(),
        On::Type(bucket_type) => bucket_type,
        _ => return Ok(()),
    };
    if change.search_index().is_none() || search.is_none_or(|search| search.can_index(bucket_type, change)) {
        return Ok(());
    }

    let why = "can be set in a consistent bucket type once all members are upgraded".into();
    Err(PropsError::Invalid(vec![InvalidProp { name: "search_index".into(), why }]))
}
