//! Translates a [`Config`] into the settings of core and of the services.

use crate::{
    NodeError,
    config::{Config, ReadText},
    origin::origin,
};
use rondel_core::{
    node::{Host, NodeConfig, Resources},
    store::{LogConfig, StoreConfig},
};
use rondel_kv::Props;
use rondel_server::snapshot::MetricsTap;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// Returns the settings of core, with the cluster to bootstrap or join.
pub(crate) fn node_config(config: &Config, read_text: ReadText) -> Result<NodeConfig, NodeError> {
    let dir = std::path::absolute(&config.dir).map_err(NodeError::WorkingDir)?;
    let mut node = NodeConfig::new(dir, &config.name);
    node.listen = config.cluster;
    node.bulk_listen = config.bulk;
    node.advertise = advertised(&config.advertise, config.cluster)?;
    node.bulk_advertise = advertised(&config.advertise_bulk, config.bulk)?;
    node.zone.clone_from(&config.zone);
    node.capacity = config.capacity;
    node.lanes = config.lanes;
    node.origin = origin(config, read_text)?;
    node.reap_after = Duration::from_secs(config.store_reap_after_s);
    node.deadline_max = Duration::from_secs(config.deadline_max_s);
    if node.deadline_max < rondel_core::request::DEADLINE_MAX {
        tracing::warn!(
            "cluster.deadline_max_s is lowered: deleted keys can return unless all nodes have the same value"
        );
    }
    node.store = StoreConfig {
        backend: config.store_backend,
        cache_bytes: config.store_cache_bytes,
        page_cache_bytes: config.store_page_cache_bytes,
        filter_bytes: config.store_filter_bytes,
        scrub_bytes_per_s: config.store_scrub_bytes_per_s,
        backlog_bytes_max: config.store_backlog_bytes_max,
        disk_reserve_bytes: config.store_disk_reserve_bytes,
        refill_bytes_per_s: config.store_refill_bytes_per_s,
        log: LogConfig {
            store_files: config.store_files,
            ..Resources::log_for_backlog(config.store_backlog_bytes_max)
        },
        readers_max: config.store_readers,
        ..StoreConfig::default()
    };
    config.default_type.found_with(&mut node).map_err(NodeError::DefaultType)?;
    Ok(node)
}

/// Returns the address to advertise for a listener, or `None` if the system picks its port.
fn advertised(host: &Host, listen: SocketAddr) -> Result<Option<SocketAddr>, NodeError> {
    let ip = host.ip().ok_or_else(|| NodeError::Unresolved { name: host.to_string() })?;
    Ok((listen.port() != 0).then(|| SocketAddr::new(ip, listen.port())))
}

/// Returns the settings of the key-value client.
pub(crate) fn kv_config(config: &Config) -> rondel_kv::Config {
    let default_type = Props { sync_on_write: config.sync_on_write, ..Props::default() };
    rondel_kv::Config { default_type, ..rondel_kv::Config::default() }
}

/// Returns the settings of object storage.
pub(crate) fn s3_config(config: &Config, recorder: Arc<MetricsTap>) -> rondel_s3::Config {
    rondel_s3::Config {
        memory_bytes: config.s3.memory_bytes,
        keep_replaced: Duration::from_secs(config.s3.keep_replaced_s),
        recorder,
        ..rondel_s3::Config::default()
    }
}

/// Returns the settings of the S3 listener.
pub(crate) fn s3_api_config(config: &Config) -> rondel_s3_api::Config {
    let s3 = config.s3.clone();
    rondel_s3_api::Config { domain: s3.domain, region: s3.region, signature_2: s3.signature_2 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;
    use rondel_kv::SyncOnWrite;

    fn node_of(layers: Layers) -> NodeConfig {
        node_config(&Config::from_layers(layers).unwrap(), |path| std::fs::read_to_string(path)).unwrap()
    }

    #[test]
    fn what_is_said_of_memory_and_files_reaches_the_store() {
        let mut layers = Layers::defaults();
        let sizes =
            ["cache_bytes=1MiB", "page_cache_bytes=2MiB", "filter_bytes=3MiB", "backlog_bytes_max=64MiB"];
        sizes.iter().chain(&["files=4"]).for_each(|size| layers.assignment(&format!("store.{size}")));
        let store = node_of(layers).store;
        let memory = [store.cache_bytes, store.page_cache_bytes as u64, store.filter_bytes as u64];
        assert_eq!(memory, [1 << 20, 2 << 20, 3 << 20]);
        assert_eq!((store.backlog_bytes_max, store.log.store_files), (64 << 20, 4));
    }

    #[test]
    fn unset_sizes_follow_the_memory_and_the_log_follows_the_backlog() {
        let mut layers = Layers::defaults();
        for setting in ["node.memory_bytes=512MiB", "store.backlog_bytes_max=2GiB", "store.readers=9"] {
            layers.assignment(setting);
        }
        let config = Config::from_layers(layers).unwrap();
        let store = node_config(&config, |path| std::fs::read_to_string(path)).unwrap().store;

        assert_eq!((store.cache_bytes, store.page_cache_bytes), (32 << 20, 64 << 20));
        assert_eq!((config.buffer_bytes_max, config.s3.memory_bytes), (64 << 20, 32 << 20));
        assert_eq!(config.affordable_object_bytes(), Some(16 << 20));
        assert_eq!((store.log.log_bytes_max, store.readers_max), (8 << 30, 9));
    }

    #[test]
    fn retired_settings_are_accepted_with_a_warning() {
        let mut layers = Layers::defaults();
        for setting in ["store.runs=off", "store.patches=auto", "store.pointer_cache_bytes=1MiB"] {
            layers.assignment(setting);
        }
        let config = Config::from_layers(layers).unwrap();

        assert_eq!(config.store_options.pointer_cache_bytes, Some(1 << 20));
        assert!(matches!(&config.warnings[..], [warning] if warning.starts_with("store.runs has no effect")));
    }

    #[test]
    fn what_is_said_of_buckets_reaches_the_store_of_objects() {
        let mut layers = Layers::defaults();
        layers.assignment("buckets.default.sync_on_write=one");
        let config = Config::from_layers(layers).unwrap();
        assert_eq!(kv_config(&config).default_type.sync_on_write, SyncOnWrite::One);
    }

    #[test]
    fn the_longest_deadline_reaches_the_node() {
        let deadline_max = |layers| node_of(layers).deadline_max;
        assert_eq!(deadline_max(Layers::defaults()), NodeConfig::new("dir", "name").deadline_max);
        let mut layers = Layers::defaults();
        layers.assignment("cluster.deadline_max_s=5");
        assert_eq!(deadline_max(layers), Duration::from_secs(5));
    }
}
