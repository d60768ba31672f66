//! The handle to a cluster's object storage, and its configuration.

use crate::{
    Bucket, Error, Keyring, RequestOptions,
    buckets::BucketCache,
    chunk::ChunkVnode,
    gc,
    head::Head,
    metrics::Metrics,
    outbox::{self, CourierVnode},
    pages,
    replica::VerifiedPrefixes,
};
use metrics::{NoopRecorder, Recorder};
use parking_lot::RwLock;
use rondel_core::{
    Cluster,
    consensus::{FORMAT_OF_DELIVERY, FORMAT_OF_REGISTER_SCHEMAS, PropertySet},
    env::Env,
    node::{Builder, ChangeError, Properties},
    proto::boxed,
    register::Registers,
    request::{Service, Total},
};
use rondel_spool::{Budget, Spool};
use std::{fmt, sync::Arc, time::Duration};

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;
/// The maximum size of a put, a copy or a part.
pub const PUT_BYTES_MAX: u64 = 5 << 30;
/// The maximum size of an object.
pub const OBJECT_BYTES_MAX: u64 = 5 << 40;

/// The service of the property set that enables S3. The set's `n_val` is the replication factor.
const PROPERTIES: &str = "s3";
const ENABLED: &str = "enabled";
/// The properties of that set if a release with pages has enabled S3.
const SPILLS_EARLY: &[u8] = br#"{"pages":true}"#;
const REPLICAS: u8 = 3;
/// The timeout of each request to other nodes.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Adds the services of object storage to a node. They are idle until [`Store::enable`] is called.
#[must_use]
pub fn add_services(builder: Builder) -> Builder {
    builder
        .register::<Bucket>()
        .register::<Head>()
        .service::<ChunkVnode>(())
        .service::<CourierVnode>(<_>::default())
}

/// The settings of one node. Nodes of a cluster may differ in all of them.
#[derive(Clone)]
pub struct Config {
    /// The memory for the data of uploads and downloads. Further requests use the spool, or wait if there is none.
    pub memory_bytes: usize,
    /// How long the data of replaced and deleted objects is kept, so that running downloads can finish.
    pub keep_replaced: Duration,
    /// The size of new chunks.
    pub chunk_bytes: u32,
    /// The size up to which an object is stored in its head. In a versioned bucket it is a 64th of this.
    pub inline_bytes: u64,
    /// The minimum size of all parts but the last.
    pub part_bytes_min: u64,
    /// The recorder of the metrics.
    pub recorder: Arc<dyn Recorder + Send + Sync>,
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "has no effect")]
    #[expect(deprecated, reason = "the field is released")]
    pub mutant: Option<crate::mutant::Mutant>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            memory_bytes: 256 << 20,
            keep_replaced: Duration::from_secs(3_600),
            chunk_bytes: 1 << 20,
            inline_bytes: 64 << 10,
            part_bytes_min: 5 << 20,
            recorder: Arc::new(NoopRecorder),
            #[expect(deprecated, reason = "the field is released")]
            mutant: None,
        }
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Config").field("memory_bytes", &self.memory_bytes).finish_non_exhaustive()
    }
}

/// A node's handle to the cluster's buckets and objects. Cheap to clone.
///
/// Operations on one key are linearizable, and need a majority of the key's replicas.
#[derive(Clone)]
pub struct Store(pub(crate) Arc<Shared>, pub(crate) Option<Arc<RequestOptions>>);

pub(crate) struct Shared {
    pub(crate) cluster: Cluster,
    pub(crate) config: Config,
    pub(crate) chunks: Service<ChunkVnode>,
    pub(crate) bucket_cache: BucketCache,
    pub(crate) gc: gc::State,
    pub(crate) metrics: Metrics,
    pub(crate) properties: Properties,
    pub(crate) memory: Budget,
    pub(crate) keyring: RwLock<Keyring>,
    pub(crate) pages: pages::State,
    pub(crate) outbox: outbox::State,
    pub(crate) verified: VerifiedPrefixes,
}

impl fmt::Debug for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Store").field("replicas", &self.replicas().ok()).finish_non_exhaustive()
    }
}

impl Store {
    /// Returns the node's handle, and starts garbage collection. Call it once per node.
    ///
    /// # Panics
    /// If the node was built without [`add_services`].
    #[must_use]
    pub fn start(cluster: &Cluster, config: Config) -> Self {
        Self::without_gc(cluster, config, None).with_gc()
    }

    /// As [`Store::start`]. With a spool, slow uploads and downloads do not delay others.
    #[must_use]
    pub fn start_with_spool(cluster: &Cluster, config: Config, spool: Spool) -> Self {
        Self::without_gc(cluster, config, Some(spool)).with_gc()
    }

    fn with_gc(self) -> Self {
        gc::start(&self, self.0.cluster.properties_of(PROPERTIES));
        self
    }

    /// Returns a handle that runs no background work.
    pub(crate) fn without_gc(cluster: &Cluster, config: Config, spool: Option<Spool>) -> Self {
        let shared = Shared {
            cluster: cluster.clone(),
            chunks: cluster.service(),
            bucket_cache: BucketCache::default(),
            gc: gc::State::default(),
            metrics: Metrics::new(&*config.recorder),
            properties: cluster.properties_of(PROPERTIES),
            memory: Budget::new(config.memory_bytes, spool),
            keyring: RwLock::default(),
            pages: pages::State::default(),
            outbox: outbox::State::new(cluster),
            verified: VerifiedPrefixes::default(),
            config,
        };
        Self(Arc::new(shared), None)
    }

    /// Enables S3 in the cluster, with three replicas or as many as the cluster has. This can't be undone.
    ///
    /// # Errors
    /// As [`Cluster::enable_registers`].
    pub async fn enable(&self) -> Result<(), ChangeError> {
        if self.is_enabled() {
            return Ok(());
        }
        let replicas = self.0.cluster.replicas();
        let n = replicas.ok_or_else(|| ChangeError::Refused("this node is not ready".into()))?.min(REPLICAS);
        self.0.cluster.enable_registers(n).await?;
        let set = |held: Option<&PropertySet>| {
            Ok(Some(held.cloned().unwrap_or_else(|| PropertySet::new(n, SPILLS_EARLY.to_vec()))))
        };
        self.0.properties.change(ENABLED, set).await
    }

    /// Returns whether this node knows that S3 is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.replicas().is_ok()
    }

    /// Returns the replication factor of all S3 data.
    ///
    /// # Errors
    /// [`Error::NotEnabled`].
    pub fn replicas(&self) -> Result<u8, Error> {
        self.0.properties.current().get(ENABLED).map(|set| set.n_val).ok_or(Error::NotEnabled)
    }

    /// Returns the number of keys and the stored bytes of each bucket, by [id](Bucket::id). Replicas count once. Versions,
    /// open uploads and uncollected garbage count too, and the latest writes may be missing.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member has counted its rows yet.
    #[boxed]
    pub async fn usage(&self, buckets: &[u64]) -> Result<Vec<Total>, Error> {
        let prefixes: Vec<Vec<u8>> = buckets.iter().map(|id| id.to_be_bytes().to_vec()).collect();
        let heads = self.heads()?.totals(&prefixes).await?;
        let chunks = self.0.chunks.totals(&prefixes).await?;
        let sum = |(heads, chunks): (Total, Total)| Total { bytes: heads.bytes + chunks.bytes, ..heads };
        Ok(heads.into_iter().zip(chunks).map(sum).collect())
    }

    /// Permanently excludes the releases that know neither [`Settings`](crate::Settings) nor the later schema of heads.
    /// The store does this before it first uses them. Call it before storing a document that those releases would ignore.
    ///
    /// # Errors
    /// [`Error::Invalid`] names the members that run such a release. [`Error::Unavailable`].
    #[boxed]
    pub async fn exclude_earlier_releases(&self) -> Result<(), Error> {
        self.require_format(FORMAT_OF_REGISTER_SCHEMAS).await
    }

    /// Permanently excludes the releases that know no current records.
    pub(crate) async fn require_records(&self) -> Result<(), Error> {
        if self.keeps_records() { Ok(()) } else { self.require_format(FORMAT_OF_DELIVERY).await }
    }

    /// As [`Store::require_records`], for work that also runs beside such releases, with their guarantees.
    pub(crate) async fn prefer_records(&self) {
        if let Err(error) = self.require_records().await {
            tracing::debug!(%error, "S3 keys get no current records yet");
        }
    }

    pub(crate) fn keeps_records(&self) -> bool {
        self.0.cluster.has_format(FORMAT_OF_DELIVERY)
    }

    #[boxed]
    async fn require_format(&self, format: u32) -> Result<(), Error> {
        self.0.cluster.operator().require_format(format).await.map_err(|error| {
            match Error::of_change(error) {
                Error::Invalid(why) => {
                    Error::Invalid(format!("the request needs a feature that not all members have: {why}"))
                }
                other => other,
            }
        })
    }

    pub(crate) fn has_excluded_earlier_releases(&self) -> bool {
        self.0.cluster.has_format(FORMAT_OF_REGISTER_SCHEMAS)
    }

    /// Whether a long list of versions is reason enough to exclude earlier releases. If one of them has enabled S3, the
    /// cluster keeps the option to downgrade until a head is full.
    pub(crate) fn spills_early(&self) -> bool {
        self.0.properties.current().get(ENABLED).is_some_and(|set| set.properties == SPILLS_EARLY)
    }

    pub(crate) fn env(&self) -> &Env {
        self.0.cluster.env()
    }

    pub(crate) fn heads(&self) -> Result<Registers<Head>, Error> {
        Ok(self.0.cluster.registers().n(self.replicas()?).timeout(REQUEST_TIMEOUT))
    }

    pub(crate) fn bucket_registers(&self) -> Result<Registers<Bucket>, Error> {
        Ok(self.0.cluster.registers().n(self.replicas()?).timeout(REQUEST_TIMEOUT))
    }
}
