//! The services of a node. This is the one place where a service is registered.
//!
//! Every service needs its vnode in [`add_vnodes`]. A service that keeps keys in buckets is also added to the
//! [`ServiceRegistry`] in [`start`], which brings it into listings, quotas, backups and cross-cluster replication.

use crate::{config::Config, settings::kv_config};
use rondel_access::Access;
use rondel_admin::serve::{StatusCache, StatusVnode};
use rondel_core::node::{Builder, Cluster};
use rondel_dt::DtVnode;
use rondel_dynamodb::TableStore;
use rondel_kv::{Client, ConsistentObject, Hooks, KvVnode, VnodeConfig};
use rondel_mapreduce::Scripts;
use rondel_s3::Store;
use rondel_server::{copies, links::CarriesBuckets, services::ServiceRegistry};
use std::sync::Arc;

/// Adds the vnode of every service to a node that is about to start.
pub(crate) fn add_vnodes(builder: Builder, status: StatusCache) -> Builder {
    let builder = builder
        .service::<KvVnode>(VnodeConfig::default())
        .service::<DtVnode>(())
        .service::<StatusVnode>(status)
        .register::<ConsistentObject>()
        .transactions()
        .call_logs();
    rondel_dynamodb::add_services(rondel_access::counting(rondel_s3::add_services(builder)))
}

/// Starts the services' background work on a started node. Returns its key-value client and its service registry.
pub(crate) fn start(
    cluster: &Cluster,
    config: &Config,
    scripts: &Scripts,
    s3: Store,
    tables: TableStore,
    access: Access,
) -> (Client, ServiceRegistry) {
    let hooks = Hooks::default().script_runner(scripts.hook_runner());
    let client = Client::new(cluster, rondel_kv::Config { hooks, ..kv_config(config) });
    // A new registry has objects and CRDTs. Further services are added with `ServiceRegistry::with`.
    let registry = ServiceRegistry::new(cluster, client.clone()).with_s3(s3).with_tables(tables);
    rondel_server::cleanup::start(&registry, access.clone());
    cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&registry).with_access(access)));
    cluster.operator().advertise_to_links(config.advertise_links);
    cluster.env().worker("n-val-change").spawn(registry.clone(), copies::run_with_registry);
    (client, registry)
}
