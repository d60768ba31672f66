//! The admin route that reports hot keys and partitions. It reveals the keys of all buckets, so only administrators may
//! use it.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, Names, running},
    methods::get,
    node::NodeAdmin,
};
use crate::{
    api::{
        hot_keys::{Top, TopKey, TopPartition, Traffic},
        vitals::LoadShares,
    },
    escape::visible,
};
use axum::{Json, extract::State};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rondel_access::Permission::Administer;
use rondel_core::{
    Cluster,
    node::{self, HotKey, HotSpots},
    register::Register,
    ring::Partition,
    vnode::Vnode,
};
use rondel_kv::{ConsistentObject, KvVnode};
use std::sync::Arc;

/// The services whose keys consist of a bucket type, a bucket and a key.
const BUCKET_SERVICES: [&str; 3] =
    [<KvVnode as Vnode>::NAME, <rondel_dt::DtVnode as Vnode>::NAME, <ConsistentObject as Register>::NAME];

/// Returns the route.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    Resources::new(authorizer).route(Administer, "/v1/top", get(top))
}

async fn top(State(node): State<Arc<NodeAdmin>>) -> Answer<Top> {
    let cluster = running(&node)?;
    let HotSpots { total, keys, partitions, silent, .. } = cluster.operator().hot_spots().await;
    let (names, ring) = (Names::of_members(cluster), cluster.ring().map(|ring| ring.partitions));
    let owners = |partition: Partition| {
        // The ring may have been split while the members answered.
        let ring = ring.as_ref().filter(|ring| ring.len() == partition.bits().count());
        let slots = ring.and_then(|ring| ring.get(usize::from(partition.index())));
        slots.into_iter().flatten().map(|slot| names.of(slot.owner)).collect()
    };
    let partitions = partitions.into_iter().map(|(partition, traffic)| TopPartition {
        partition: partition.index(),
        owners: owners(partition),
        traffic: rounded(traffic),
    });
    Ok(Json(Top {
        total: rounded(total),
        keys: keys.iter().map(decoded).collect(),
        partitions: partitions.collect(),
        missing: names.sorted(&silent),
    }))
}

fn decoded(hot: &HotKey) -> TopKey {
    let parts = rondel_buckets::parts(&hot.key).filter(|_| BUCKET_SERVICES.contains(&&*hot.service));
    let key = parts.map_or(&hot.key[..], |[.., key]| key);
    TopKey {
        service: visible(hot.service.as_bytes()),
        kind: parts.map(|[kind, ..]| visible(kind)),
        bucket: parts.map(|[_, bucket, _]| visible(bucket)),
        key: visible(key),
        key_base64: BASE64_STANDARD.encode(key),
        truncated: hot.is_truncated,
        partition: hot.partition.index(),
        traffic: rounded(hot.traffic),
    }
}

fn rounded(traffic: node::Traffic) -> Traffic {
    Traffic {
        reads_per_s: traffic.reads_per_s.round(),
        writes_per_s: traffic.writes_per_s.round(),
        bytes_per_s: traffic.bytes_per_s.round(),
    }
}

/// Returns how concentrated this node's traffic is. It names no key, since every user who may view the cluster sees it.
pub(super) fn shares(cluster: &Cluster) -> Option<LoadShares> {
    let HotSpots { total, keys, partitions, .. } = cluster.operator().local_hot_spots();
    let share = |per_s: f64| (per_s / total.per_s() * 100.0).round() / 100.0;
    let key = keys.first().map(|key| key.traffic).unwrap_or_default();
    partitions.first().map(|(_, partition)| LoadShares {
        key_reads: share(key.reads_per_s),
        key_writes: share(key.writes_per_s),
        partition: share(partition.per_s()),
    })
}
