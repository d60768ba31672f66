//! The client: what an edge, or an embedding application, asks of the service.

use crate::{hooks::Hooks, pattern::PatternPool, vnode::KvVnode};
use rondel_buckets::{Bucket, Buckets, NameError, Props, PropsChange};
use rondel_core::{
    Cluster,
    env::Env,
    node::ServedSlot,
    request::{DEADLINE_DEFAULT, ITEM_BYTES_MAX, RequestError, Service, Total},
};
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// The largest object, with all its siblings: what fits into one message between nodes.
pub const OBJECT_BYTES_MAX: u64 = (ITEM_BYTES_MAX as u64) - (64 << 10);

/// What all requests of a client have in common.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// What objects may become.
    pub limits: Limits,
    /// What the default bucket type has as long as the cluster has not decided otherwise
    /// ([`Client::set_type_props`]). To be the same on all nodes.
    pub default_type: Props,
    /// The commit hooks that properties may name.
    pub hooks: Hooks,
}

/// What objects may become by a put. Handoff and repair know no limits: what was acknowledged is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The largest object with all its siblings; at most [`OBJECT_BYTES_MAX`], which is also the default.
    pub object_bytes_max: u64,
    /// The most siblings. Default 100.
    pub siblings_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { object_bytes_max: OBJECT_BYTES_MAX, siblings_max: 100 }
    }
}

/// A client of the service, on a node of its cluster. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    pub(crate) service: Service<KvVnode>,
    pub(crate) cluster: Cluster,
    pub(crate) env: Env,
    pub(crate) config: Arc<Config>,
    pub(crate) buckets: Buckets,
    pub(crate) patterns: PatternPool,
}

impl Client {
    /// How many objects there are, and how many bytes they take with their keys and all that is kept of them: in each
    /// of some buckets ([`Bucket::prefix`]), or in all buckets of a type
    /// ([`type_prefix`](rondel_buckets::type_prefix)).
    ///
    /// # Errors
    /// [`RequestError::NotServing`], also while no member has counted its objects yet.
    pub async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        self.service.totals(prefixes).await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Client").field("service", &self.service).field("config", &self.config).finish()
    }
}

impl Client {
    /// A client on this node.
    ///
    /// # Panics
    /// If the node was not given the service: `builder.service::<KvVnode>(…)`.
    #[must_use]
    pub fn new(cluster: &Cluster, config: Config) -> Self {
        let config = Arc::new(config);
        let hooks = config.hooks.clone();
        let check = move |props: &Props, change: &PropsChange| hooks.missing(props, change);
        Self {
            service: cluster.service(),
            cluster: cluster.clone(),
            env: cluster.env().clone(),
            buckets: Buckets::new(cluster, config.default_type.clone(), check),
            patterns: PatternPool::new(cluster.env()),
            config,
        }
    }

    /// Who would serve a key now: one for each of its slots, owners before those that stand in for them.
    ///
    /// # Errors
    /// [`NameError`].
    pub fn preference_list(&self, bucket: &Bucket, key: &[u8]) -> Result<Vec<ServedSlot>, NameError> {
        let n_val = self.buckets.props(bucket)?.n_val;
        let mut slots = self.cluster.serves_key::<KvVnode>(&bucket.row(key)?, n_val);
        slots.sort_by_key(|slot| !slot.is_owner);
        Ok(slots)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.unix_ms()
    }

    /// When a request that may take so long is of no more use.
    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        self.env.now() + timeout.unwrap_or(DEADLINE_DEFAULT).min(self.cluster.deadline_max())
    }

    /// How long that is from now.
    pub(crate) fn left(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.env.now())
    }
}

/// Refuses to take what a data type holds for a plain value.
pub(crate) fn plain(props: &Props) -> Result<(), RequestError> {
    match props.datatype {
        Some(datatype) => Err(RequestError::Refused(format!(
            "this bucket holds {datatype}s, which are read and changed as data types, not as plain values"
        ))),
        None => Ok(()),
    }
}
