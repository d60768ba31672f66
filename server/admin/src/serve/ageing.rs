//! The vitals that show what accumulates over time: fixed capacities, garbage that is not collected, and siblings.

use crate::api::vitals::{GarbageCollection, LongValue, OversizedKey};
use rondel_core::{
    Cluster,
    consensus::MEMBERS_MAX,
    feed::FEEDS_MAX,
    node::{self, LongHistory},
};
use rondel_search::Definitions;
use std::collections::BTreeMap;

/// Returns the used share of each of the cluster's fixed capacities.
pub(super) fn capacities(cluster: &Cluster) -> BTreeMap<String, f64> {
    let catalog = cluster.operator().catalog_use();
    let search = Definitions::new(cluster);
    let shares = [
        ("cluster_state", catalog.total),
        ("definition", catalog.largest_set),
        ("feeds", cluster.feeds().list().len() as f64 / FEEDS_MAX as f64),
        ("members", cluster.members().borrow().members.len() as f64 / MEMBERS_MAX as f64),
        ("search_definitions", search.used_share_of_bytes()),
        ("search_indexes", search.used_share_of_indexes()),
    ];
    shares.into_iter().map(|(name, share)| (name.to_owned(), share)).collect()
}

pub(super) fn garbage_collection(cluster: &Cluster) -> GarbageCollection {
    let status = cluster.operator().collection_status();
    let members = cluster.members().borrow().members.clone();
    let name_of = |node| match members.iter().find(|member| member.node == node) {
        Some(member) => member.name.clone(),
        None => format!("the removed node {node}"),
    };

    GarbageCollection {
        blocked_by: status.blocked_by.into_iter().map(name_of).collect(),
        is_linked: status.is_linked,
        longest: status.longest_history.as_ref().and_then(long_value),
    }
}

fn long_value(history: &LongHistory) -> Option<LongValue> {
    let parts = rondel_buckets::parts(&history.key)?;
    let name = parts.map(crate::escape::visible).join("/");
    Some(LongValue { name: Some(name), actors: history.actors as u64 })
}

pub(super) fn oversized_keys(cluster: &Cluster) -> Vec<OversizedKey> {
    let described = |key: node::OversizedKey| {
        let name = match rondel_buckets::parts(&key.key) {
            Some(parts) => parts.map(crate::escape::visible).join("/"),
            None => format!("the key {} of `{}`", crate::escape::visible(&key.key), key.service),
        };
        OversizedKey { name: Some(name), bytes: key.bytes as u64, is_sendable: key.is_sendable }
    };
    cluster.operator().oversized_keys().into_iter().map(described).collect()
}
