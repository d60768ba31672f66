//! The key-value client, used by protocol front ends and embedding applications.

use crate::{
    consistent::ConsistentObject,
    hooks::{Hooks, PostCommitLedger},
    pattern::PatternPool,
    prefetch::Prefetch,
    scan::ReadScanned,
    vnode::KvVnode,
};
use rondel_buckets::{Bucket, Buckets, Located, NameError, Props, PropsChange};
use rondel_core::{
    Cluster,
    env::Env,
    node::ServedSlot,
    pipe::StageHandle,
    register::Registers,
    request::{DEADLINE_DEFAULT, ITEM_BYTES_MAX, RequestError, Service, Total},
};
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// The size limit of an object with all its siblings. It must fit into one message between nodes.
pub const OBJECT_BYTES_MAX: u64 = (ITEM_BYTES_MAX as u64) - (64 << 10);

/// Settings shared by all requests of a client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// Limits on object size and sibling count.
    pub limits: Limits,
    /// Properties of the default bucket type until [`Client::set_type_props`] changes them. Must be the same on all
    /// nodes.
    pub default_type: Props,
    /// The commit hooks that properties may name.
    pub hooks: Hooks,
}

/// Limits enforced on puts. Handoff and repair ignore them, so that no acknowledged write is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The largest object with all its siblings; at most [`OBJECT_BYTES_MAX`], which is also the default.
    pub object_bytes_max: u64,
    /// The maximum number of siblings. Default 100.
    pub siblings_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { object_bytes_max: OBJECT_BYTES_MAX, siblings_max: 100 }
    }
}

/// A client of the key-value service that runs on a cluster node. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    pub(crate) service: Service<KvVnode>,
    /// `None` if the node was built without consistent buckets.
    pub(crate) registers: Option<Registers<ConsistentObject>>,
    pub(crate) cluster: Cluster,
    pub(crate) env: Env,
    pub(crate) config: Arc<Config>,
    pub(crate) buckets: Buckets,
    pub(crate) patterns: PatternPool,
    pub(crate) post_commit_ledger: Arc<PostCommitLedger>,
    pub(crate) prefetch: Arc<StageHandle<KvVnode, Prefetch>>,
    pub(crate) scan: Arc<StageHandle<KvVnode, ReadScanned>>,
    pub(crate) has_bulk_puts: bool,
}

impl Client {
    /// Returns the object count and size in bytes, including keys and metadata, for each prefix. A prefix selects a
    /// bucket ([`Bucket::prefix`]) or a bucket type ([`type_prefix`](rondel_buckets::type_prefix)) of any placement.
    ///
    /// # Errors
    /// [`RequestError::NotServing`], also while no member has counted its objects yet.
    pub async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        self.service.totals_within(&self.buckets.place_prefixes(prefixes)).await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Client").field("service", &self.service).field("config", &self.config).finish()
    }
}

impl Client {
    /// Creates a client on this node.
    ///
    /// # Panics
    /// If the service was not registered with `builder.service::<KvVnode>(…)`.
    #[must_use]
    pub fn new(cluster: &Cluster, config: Config) -> Self {
        let config = Arc::new(config);
        let hooks = config.hooks.clone();
        let check = move |props: &Props, change: &PropsChange| hooks.missing(props, change);
        Self {
            service: cluster.service(),
            registers: cluster.has_registers::<ConsistentObject>().then(|| cluster.registers()),
            cluster: cluster.clone(),
            env: cluster.env().clone(),
            buckets: Buckets::new(cluster, config.default_type.clone(), check),
            patterns: PatternPool::new(cluster.env()),
            post_commit_ledger: Arc::default(),
            scan: Arc::new(cluster.service::<KvVnode>().stage()),
            prefetch: Arc::new(cluster.service::<KvVnode>().stage()),
            config,
            has_bulk_puts: false,
        }
    }

    /// Returns a client whose puts are [bulk writes](rondel_core::request::Request::bulk), except in consistent buckets.
    #[must_use]
    pub fn with_bulk_puts(self) -> Self {
        Self { has_bulk_puts: true, ..self }
    }

    /// Returns the active preference list of a key: one node per slot, owners before fallbacks. Consistent buckets have
    /// no fallbacks.
    ///
    /// # Errors
    /// [`NameError`].
    pub fn preference_list(&self, bucket: &Bucket, key: &[u8]) -> Result<Vec<ServedSlot>, NameError> {
        let Located { row, props, .. } = self.buckets.locate(bucket, key)?;
        let mut slots = self.cluster.serves_key::<KvVnode>(&row, props.n_val);
        slots.retain(|slot| slot.is_owner || !props.is_consistent());
        slots.sort_by_key(|slot| !slot.is_owner);
        Ok(slots)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.unix_ms()
    }

    /// The deadline of a request that starts now.
    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        self.env.now() + timeout.unwrap_or(DEADLINE_DEFAULT).min(self.cluster.deadline_max())
    }

    /// The time left until `deadline`.
    pub(crate) fn left(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.env.now())
    }
}

/// Refuses operations on mergeable objects in a bucket that holds CRDTs or registers.
pub(crate) fn plain(props: &Props) -> Result<(), RequestError> {
    match props.datatype {
        Some(datatype) => Err(RequestError::Refused(format!(
            "this bucket holds {datatype}s, which are read and changed as data types, not as plain values"
        ))),
        None if props.is_consistent() => Err(RequestError::Refused(
            "this bucket is strongly consistent, and can't take the objects of an eventually consistent one"
                .into(),
        )),
        None => Ok(()),
    }
}
