//! Gauges for capabilities, disk space, quotas, search indexes and backups. A node updates them at each scrape.

use super::{availability, capabilities, node::NodeAdmin};
use crate::api::{availability::OutboundHold, capabilities::CapabilityState, vitals::Vitals};
use metrics::{describe_gauge, gauge};
use parking_lot::Mutex;
use rondel_core::{Cluster, node::ReplicaFault};
use std::collections::BTreeSet;

/// Publishes the gauges to the current recorder.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    /// The capabilities that have ever been published. A gauge can't be removed, so that of an unused one is set to 0.
    capabilities: Mutex<BTreeSet<String>>,
}

impl Gauges {
    pub(super) fn describe() {
        describe_gauge!(
            CAPABILITY,
            "0 while a capability is available, 1 while degraded, 2 while unavailable"
        );
        describe_gauge!(
            HEALTHY_REPLICAS,
            "The fewest durable, complete and reachable replicas of any partition"
        );
        describe_gauge!(DEGRADED, "Partitions with an unhealthy replica");
        describe_gauge!(
            FINALIZED,
            "1 once the cluster uses the formats of this release, 0 until it is finalized"
        );
        describe_gauge!(MISSING_DATA, "Removed nodes that may have data which the cluster lacks");
        describe_gauge!(
            MAY_BE_COPY,
            "1 while links and deliveries wait until an operator says whether the cluster is a copy"
        );
        describe_gauge!(DISK_HUNG, "1 while this node's disk does not finish its syncs");
        describe_gauge!(UNFILLED, "Slots of a lost store that this node has yet to fill");
        describe_gauge!(DISK_FREE, "Free space on the file system with the data directory");
        describe_gauge!(DISK_SIZE, "The size of the file system with the data directory");
        describe_gauge!(QUOTA_USED, "The used share of the fullest storage quota");
        describe_gauge!(STOPPED_INDEXES, "Search indexes that this node has stopped updating after an error");
        describe_gauge!(
            KEY_FILE_FAILING,
            "1 while the file of S3 master keys can't be loaded, or lacks a key that the node uses"
        );
        describe_gauge!(CAPACITY_USED, "The used share of each fixed capacity of the cluster");
        describe_gauge!(COLLECTION_BLOCKED, "1 while garbage collection on this node waits for another node");
        describe_gauge!(
            LONGEST_HISTORY,
            "The most actors that wait to be pruned or folded in one value, if over 64"
        );
        describe_gauge!(BACKUP_AGE, "Age of the last complete backup; absent without one");
    }

    pub(super) fn publish(&self, node: &NodeAdmin, cluster: &Cluster, vitals: &Vitals) {
        self.publish_capabilities(node, cluster);
        publish_replicas(cluster);
        publish_ageing(cluster);
        gauge!(MISSING_DATA).set(cluster.operator().missing_data().len() as f64);
        let is_undecided = availability::outbound_hold(cluster) == Some(OutboundHold::Undecided);
        gauge!(MAY_BE_COPY).set(u8::from(is_undecided && availability::has_outbound(node, cluster)));
        gauge!(FINALIZED).set(u8::from(cluster.is_finalized()));

        // The size is 0 until the first sample, and if the file system does not report it.
        if vitals.disk_bytes > 0 {
            gauge!(DISK_FREE).set(vitals.disk_free_bytes as f64);
            gauge!(DISK_SIZE).set(vitals.disk_bytes as f64);
        }
        if let Some(age) = node.last_backup().age() {
            gauge!(BACKUP_AGE).set(age);
        }
        if let Some(file) = node.key_file() {
            let last_load = file.last_load();
            gauge!(KEY_FILE_FAILING)
                .set(u8::from(last_load.error.is_some() || !last_load.unsaved.is_empty()));
        }

        let Some(guard) = node.guard() else { return };
        for (scope, share) in guard.quota_use() {
            gauge!(QUOTA_USED, "scope" => scope).set(share);
        }
        if let Some(search) = node.search() {
            gauge!(STOPPED_INDEXES)
                .set(search.status().iter().filter(|index| index.error.is_some()).count() as f64);
        }
    }

    fn publish_capabilities(&self, node: &NodeAdmin, cluster: &Cluster) {
        let current = capabilities::of(node, cluster);
        let mut published = self.capabilities.lock();
        published.extend(current.iter().map(|capability| capability.name.clone()));

        for name in published.iter() {
            let value =
                match current.iter().find(|capability| capability.name == *name).map(|found| found.state) {
                    None | Some(CapabilityState::Available) => 0.0,
                    Some(CapabilityState::Degraded) => 1.0,
                    Some(CapabilityState::Unavailable) => 2.0,
                };
            gauge!(CAPABILITY, "capability" => name.clone()).set(value);
        }
    }
}

fn publish_ageing(cluster: &Cluster) {
    for (capacity, share) in super::ageing::capacities(cluster) {
        gauge!(CAPACITY_USED, "capacity" => capacity).set(share);
    }

    let collection = cluster.operator().collection_status();
    gauge!(COLLECTION_BLOCKED).set(u8::from(!collection.blocked_by.is_empty()));
    gauge!(LONGEST_HISTORY).set(collection.longest_history.map_or(0, |history| history.actors) as f64);
}

fn publish_replicas(cluster: &Cluster) {
    let health = cluster.operator().replica_health();
    let Some(healthy_min) = health.partitions.keys().next() else { return };
    gauge!(HEALTHY_REPLICAS).set(*healthy_min as f64);
    gauge!(DEGRADED).set(health.degraded as f64);

    let name = super::cluster::Names::of_members(cluster).of(cluster.node());
    let own = |fault| health.impaired.iter().find(|member| member.name == name && member.fault == fault);
    gauge!(DISK_HUNG).set(u8::from(own(ReplicaFault::DiskHung).is_some()));
    gauge!(UNFILLED).set(own(ReplicaFault::Unfilled).map_or(0, |member| member.slots) as f64);
}

const HEALTHY_REPLICAS: &str = "rondel_healthy_replicas_min";
const DEGRADED: &str = "rondel_degraded_partitions";
const FINALIZED: &str = "rondel_cluster_finalized";
const MISSING_DATA: &str = "rondel_nodes_with_missing_data";
const MAY_BE_COPY: &str = "rondel_may_be_copy";
const DISK_HUNG: &str = "rondel_disk_hung";
const UNFILLED: &str = "rondel_unfilled_slots";
const CAPABILITY: &str = "rondel_capability_state";
const CAPACITY_USED: &str = "rondel_capacity_used_ratio";
const COLLECTION_BLOCKED: &str = "rondel_collection_blocked";
const LONGEST_HISTORY: &str = "rondel_longest_history_actors";
const DISK_FREE: &str = "rondel_disk_free_bytes";
const DISK_SIZE: &str = "rondel_disk_size_bytes";
const QUOTA_USED: &str = "rondel_quota_used_ratio";
const STOPPED_INDEXES: &str = "rondel_search_stopped_indexes";
const BACKUP_AGE: &str = "rondel_backup_age_seconds";
const KEY_FILE_FAILING: &str = "rondel_s3_key_file_failing";
