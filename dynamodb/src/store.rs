//! A node's handle to the cluster's tables, and its background workers.

use crate::{
    LargeCollection, Table, TableError,
    cache::TableCache,
    item_row::ItemRow,
    metrics::TableMetrics,
    outbox::{CourierVnode, OutboxState, PointerRow, ShardRow},
    read_ahead::ItemSizes,
};
use futures_util::future::{join, select};
use metrics::Recorder;
use parking_lot::Mutex;
use rondel_core::{
    Cluster,
    consensus::PropertySet,
    env::Env,
    node::{Builder, ChangeError, NodeState, Properties},
    proto::boxed,
    register::{Register, Registers},
};
use std::{
    fmt,
    pin::pin,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// The service of the property set that enables tables. The set holds the replication factor and the account number.
const PROPERTIES: &str = "dynamodb";
const ENABLED: &str = "enabled";
const REPLICAS: u8 = 3;
const ACCOUNT_MIN: u64 = 100_000_000_000;
/// The timeout of each request to other nodes.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const OUTBOX_WORKER: &str = "dynamodb-outbox";
pub(crate) const UPKEEP_WORKER: &str = "dynamodb-upkeep";

/// Adds the services of tables to a node. They are idle until [`TableStore::enable`] is called.
#[must_use]
pub fn add_services(builder: Builder) -> Builder {
    builder
        .transactions()
        .register::<Table>()
        .register::<ItemRow>()
        .register::<PointerRow>()
        .register::<ShardRow>()
        .service::<CourierVnode>(Arc::default())
}

/// A node's handle to the cluster's tables. Cheap to clone.
///
/// Operations on one item are linearizable, and need a majority of the item's replicas.
#[derive(Clone)]
pub struct TableStore(pub(crate) Arc<StoreState>);

pub(crate) struct StoreState {
    pub(crate) cluster: Cluster,
    pub(crate) cache: TableCache,
    pub(crate) outbox: OutboxState,
    pub(crate) metrics: TableMetrics,
    /// The collections that this node has found too large, with the times of their counts.
    pub(crate) large_collections: Mutex<Vec<(Instant, LargeCollection)>>,
    pub(crate) item_sizes: ItemSizes,
    properties: Properties,
    settings: OnceLock<PropertySet>,
}

impl TableStore {
    /// Returns the node's handle, and starts the background work once tables are enabled. Call it once per node.
    ///
    /// # Panics
    /// If the node was built without [`add_services`].
    #[must_use]
    pub fn start(cluster: &Cluster, recorder: &dyn Recorder) -> Self {
        let store = Self::without_workers(cluster, recorder);
        cluster.env().worker(OUTBOX_WORKER).spawn(store.clone(), |store| async move {
            store.while_enabled(join(store.run_couriers(), store.scan_outboxes())).await;
        });
        cluster.env().worker(UPKEEP_WORKER).spawn(store.clone(), |store| async move {
            store.while_enabled(store.run_upkeep()).await;
        });
        store
    }

    /// Returns a handle that runs no background work.
    pub(crate) fn without_workers(cluster: &Cluster, recorder: &dyn Recorder) -> Self {
        Self(Arc::new(StoreState {
            cluster: cluster.clone(),
            cache: TableCache::default(),
            outbox: OutboxState::default(),
            metrics: TableMetrics::new(recorder),
            large_collections: Mutex::default(),
            item_sizes: ItemSizes::default(),
            properties: cluster.properties_of(PROPERTIES),
            settings: OnceLock::new(),
        }))
    }

    /// Enables tables in the cluster, with three replicas or as many as the cluster has. This excludes earlier releases,
    /// and can't be undone.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or lack tables.
    pub async fn enable(&self) -> Result<(), ChangeError> {
        self.enable_with_account(ACCOUNT_MIN + self.env().random_u64() % (9 * ACCOUNT_MIN)).await
    }

    /// As [`TableStore::enable`], with the [account](TableStore::account) of a backup. An enabled cluster keeps its own.
    ///
    /// # Errors
    /// As [`TableStore::enable`].
    #[boxed]
    pub async fn enable_with_account(&self, account: u64) -> Result<(), ChangeError> {
        if self.is_enabled() {
            return Ok(());
        }

        let cluster = self.cluster();
        let replicas =
            cluster.replicas().ok_or_else(|| ChangeError::Refused("this node is not ready".into()))?;
        let types = [Table::NAME, ItemRow::NAME, PointerRow::NAME, ShardRow::NAME];
        cluster.enable_register_types(&types, "DynamoDB's API").await?;
        cluster.enable_transactions().await?;

        let settings = PropertySet::new(replicas.min(REPLICAS), account.to_be_bytes().into());
        self.0.properties.change(ENABLED, |held| Ok(Some(held.unwrap_or(&settings).clone()))).await
    }

    /// Returns whether this node knows that tables are enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.settings().is_ok()
    }

    /// Returns the replication factor of all tables.
    ///
    /// # Errors
    /// [`TableError::NotEnabled`].
    pub fn replicas(&self) -> Result<u8, TableError> {
        Ok(self.settings()?.n_val)
    }

    /// Returns the cluster's random account number for ARNs, which has 12 digits.
    ///
    /// # Errors
    /// [`TableError::NotEnabled`].
    pub fn account(&self) -> Result<u64, TableError> {
        Ok(crate::keys::leading_number(&self.settings()?.properties))
    }

    /// Returns the node.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    pub(crate) fn env(&self) -> &Env {
        self.0.cluster.env()
    }

    pub(crate) fn rows<R: Register>(&self) -> Result<Registers<R>, TableError> {
        Ok(self.0.cluster.registers().n(self.replicas()?).timeout(REQUEST_TIMEOUT))
    }

    fn settings(&self) -> Result<&PropertySet, TableError> {
        if let Some(settings) = self.0.settings.get() {
            return Ok(settings);
        }
        let settings = self.0.properties.current().get(ENABLED).cloned().ok_or(TableError::NotEnabled)?;
        Ok(self.0.settings.get_or_init(|| settings))
    }

    /// Runs `work` from when tables are enabled until the node stops.
    async fn while_enabled(&self, work: impl Future) {
        let mut properties = self.0.properties.clone();
        let run = async {
            while !self.is_enabled() && properties.changed().await {}
            if self.cluster().serving().await.is_ok() {
                work.await;
            }
        };

        let mut state = self.cluster().state();
        let ended = async {
            _ = state.wait_for(|state| matches!(state, NodeState::Stopped | NodeState::Failed(_))).await
        };
        select(pin!(ended), pin!(run)).await;
    }
}

impl fmt::Debug for TableStore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TableStore").field("replicas", &self.replicas().ok()).finish_non_exhaustive()
    }
}
