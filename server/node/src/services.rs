//! The services of a node. This is the one place where a service is registered.

use crate::{config::Config, settings::kv_config};
use rondel_admin::serve::{StatusCache, StatusVnode};
use rondel_core::node::{Builder, Cluster};
use rondel_dt::DtVnode;
use rondel_kv::{Client, KvVnode, VnodeConfig};
use rondel_server::{copies, links::CarriesBuckets};
use std::sync::Arc;

/// Adds the vnode of every service to a node that is about to start.
pub(crate) fn add_vnodes(builder: Builder, status: StatusCache) -> Builder {
    let builder = builder
        .service::<KvVnode>(VnodeConfig::default())
        .service::<DtVnode>(())
        .service::<StatusVnode>(status);
    rondel_access::counting(builder)
}

/// Starts the services' background work on a started node, and returns its key-value client.
pub(crate) fn start(cluster: &Cluster, config: &Config) -> Client {
    let client = Client::new(cluster, kv_config(config));
    cluster.keep_links(Arc::new(CarriesBuckets::new(client.clone())));
    cluster.reach_for_links(config.advertise_links);
    cluster.env().spawn("copies", copies::run(cluster.clone(), client.clone()));
    client
}
