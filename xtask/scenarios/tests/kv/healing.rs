//! Anti-entropy and tombstone garbage collection: replicas converge without reads, and tombstones are then removed.

use crate::kv::harness::{Nodes, alone_texts, bucket, get, put, read, texts, with_all, with_config};
use rondel_core::vnode::Vnode as _;
use rondel_core::{
    node::NodeConfig,
    store::row::Body,
    testing::{RowKind, Shape, StoredRow},
};
use rondel_kv::{Content, DeleteOptions, Fetched, KvVnode, PutOptions};
use std::time::Duration;

/// Long enough for two rounds in which a difference is seen, and for fetching what is missing.
const COMPARED: Duration = Duration::from_secs(60);
const REAP_AFTER: Duration = Duration::from_secs(60);
/// Long enough for tombstone garbage collection.
const REAPED: Duration = Duration::from_secs(120);

fn exchanging(config: &mut NodeConfig) {
    config.exchange_every = Duration::from_secs(10);
}

fn reaping(config: &mut NodeConfig) {
    exchanging(config);
    config.reap_after = REAP_AFTER;
    config.deadline_max = Duration::from_secs(10);
}

/// The objects that a node has, with their bytes.
async fn items(nodes: &Nodes, node: u32) -> Vec<(StoredRow, Vec<u8>)> {
    let rows = nodes.rows(node).await.unwrap().into_iter();
    let item = |row: StoredRow| match &row.kind {
        RowKind::Item { row: Ok(held), .. } => match &held.body {
            Body::Item(item) => Some((row.clone(), item.to_vec())),
            Body::Hole => None,
        },
        _ => None,
    };
    rows.filter(|row| row.service == KvVnode::NAME).filter_map(item).collect()
}

async fn delete(nodes: &Nodes, by: u32) {
    nodes.client(by).await.delete(&bucket(), b"k", DeleteOptions::default()).await.unwrap();
}

#[test]
fn what_disks_have_lost_without_a_word_comes_back_though_nobody_reads() {
    with_config(301, 3, exchanging, |nodes| async move {
        let client = nodes.client(0).await;
        for number in 0..60 {
            let key = format!("k{number}");
            let options = PutOptions::default();
            client.put(&bucket(), Some(key.as_bytes()), Content::text(key.clone()), options).await.unwrap();
        }
        nodes.come_to_rest().await;
        let whole = items(&nodes, 0).await;
        assert_eq!(whole.len(), 60);
        for node in 0..2 {
            let cluster = nodes.node(node).await;
            // Some are left on one node alone.
            let lost = items(&nodes, node).await.into_iter().skip(node as usize * 10).take(30);
            lost.for_each(|(row, _)| cluster.forget_row(&row).unwrap());
            assert_eq!(items(&nodes, node).await.len(), 30);
        }
        nodes.control().sleep(COMPARED).await;
        for node in 0..3 {
            let now: Vec<_> =
                items(&nodes, node).await.into_iter().map(|(row, item)| (row.key, item)).collect();
            assert!(
                now == whole.iter().map(|(row, item)| (row.key.clone(), item.clone())).collect::<Vec<_>>()
            );
        }
        let repairs = nodes.node(2).await.operator().repairs().await;
        assert_eq!((repairs.members.len(), repairs.silent.len()), (3, 0));
        for repair in repairs.members.values() {
            assert!(repair.partitions.values().all(|of| of.alike.is_some() && of.differing == 0));
        }
        assert_eq!(repairs.members.values().map(|repair| repair.rows).sum::<u64>(), 60);
    });
}

#[test]
fn what_is_deleted_or_has_expired_leaves_nothing_behind() {
    with_config(302, 3, reaping, |nodes| async move {
        put(&nodes.client(0).await, "a", None).await.unwrap();
        delete(&nodes, 1).await;
        let ttl = Some(Duration::from_secs(5));
        let options = PutOptions { ttl, ..PutOptions::default() };
        nodes.client(2).await.put(&bucket(), Some(b"e"), Content::text("e"), options).await.unwrap();
        nodes.control().sleep(REAP_AFTER / 2).await;
        for node in 0..3 {
            assert_eq!(items(&nodes, node).await.len(), 2, "it may be needed still");
        }
        nodes.control().sleep(REAPED).await;
        for node in 0..3 {
            assert_eq!(items(&nodes, node).await.len(), 0);
        }
        put(&nodes.client(1).await, "b", None).await.unwrap();
        nodes.control().sleep(REAPED).await;
        assert_eq!(texts(get(&nodes.client(2).await).await.as_ref()), ["b"]);
    });
}

/// The node has the object but not the delete, so the tombstone must be kept until it has both.
#[test]
fn a_member_that_is_away_keeps_what_was_deleted_from_being_forgotten() {
    with_config(303, 4, reaping, |nodes| async move {
        put(&nodes.client(0).await, "a", None).await.unwrap();
        nodes.come_to_rest().await;
        let owner =
            nodes.owners_of(items(&nodes, 0).await.first().map_or_else(position, |(row, _)| row.position))[0];
        nodes.kill(owner);
        let others: Vec<u32> = (0..4).filter(|node| *node != owner).collect();
        nodes.control().sleep(Duration::from_secs(12)).await;
        delete(&nodes, others[0]).await;
        nodes.control().sleep(REAPED * 3).await;
        let mut kept = 0;
        for node in &others {
            kept += items(&nodes, *node).await.len();
        }
        assert!(kept >= 2, "{kept}");
        let repairs = nodes.node(others[0]).await.operator().repairs().await;
        assert_eq!(repairs.silent.len(), 1);
        nodes.start(owner);
        nodes.client(owner).await;
        nodes.control().sleep(REAPED * 3).await;
        for node in 0..4 {
            assert_eq!(items(&nodes, node).await.len(), 0, "node {node}");
            assert_eq!(texts(get(&nodes.client(node).await).await.as_ref()), [] as [&str; 0]);
        }
    });
}

fn position() -> rondel_core::ring::Position {
    let bucket = bucket();
    rondel_core::ring::position_of(&[bucket.kind(), bucket.name(), b"k"])
}

/// Rolls node 2's disk back to before a delete whose tombstone has been collected. The node stays stopped.
async fn put_a_disk_back(nodes: &Nodes) {
    put(&nodes.client(0).await, "a", None).await.unwrap();
    let options = PutOptions::default();
    nodes.client(0).await.put(&bucket(), Some(b"kept"), Content::text("kept"), options).await.unwrap();
    nodes.come_to_rest().await;
    let image = nodes.control().disk(2).snapshot();
    nodes.control().sleep(Duration::from_secs(200)).await;
    delete(nodes, 0).await;
    nodes.control().sleep(REAPED * 2).await;
    for node in 0..3 {
        assert_eq!(items(nodes, node).await.len(), 1);
    }
    nodes.kill(2);
    nodes.control().disk(2).restore(&image);
}

/// Each member's quarantined keys, sorted.
async fn set_aside(nodes: &Nodes) -> Vec<u64> {
    let mut aside: Vec<u64> = nodes.node(0).await.operator().quarantined().await.into_values().collect();
    aside.sort_unstable();
    aside
}

async fn assert_nothing_is_back(nodes: &Nodes) {
    nodes.come_to_rest().await;
    nodes.control().sleep(COMPARED).await;
    for node in 0..3 {
        assert_eq!(texts(get(&nodes.client(node).await).await.as_ref()), [] as [&str; 0]);
        assert_eq!(items(nodes, node).await.len(), 1, "node {node}");
    }
}

#[test]
fn an_old_copy_of_a_disk_brings_back_nothing_that_was_deleted() {
    with_config(305, 3, reaping, |nodes| async move {
        put_a_disk_back(&nodes).await;
        // No peer remembers the store's last position.
        for node in 0..2 {
            nodes.restart(node);
        }
        nodes.start(2);
        for node in 0..3 {
            nodes.client(node).await;
        }
        assert_nothing_is_back(&nodes).await;
        assert_eq!(set_aside(&nodes).await, [0, 0, 1]);
        // The operator restores the quarantined row.
        nodes.node(0).await.operator().restore_quarantined().await;
        assert_eq!(set_aside(&nodes).await, [0, 0, 0]);
        nodes.control().sleep(COMPARED).await;
        for node in 0..3 {
            assert_eq!(alone_texts(&nodes, node).await, ["a"]);
        }
    });
}

#[test]
fn what_was_set_aside_can_be_forgotten() {
    with_config(307, 3, reaping, |nodes| async move {
        put_a_disk_back(&nodes).await;
        nodes.start(2);
        nodes.client(2).await;
        assert_eq!(set_aside(&nodes).await, [0, 0, 1]);
        let forgotten = nodes.node(0).await.operator().discard_quarantined().await;
        assert_eq!(forgotten.into_values().sum::<u64>(), 1);
        assert_eq!(set_aside(&nodes).await, [0, 0, 0]);
        nodes.node(0).await.operator().restore_quarantined().await;
        assert_nothing_is_back(&nodes).await;
    });
}

/// Restores a fallback's disk from when it held a hint for a key that has since been deleted and collected.
#[test]
fn a_quarantined_item_leaves_no_hint_and_is_restored_to_all_owners() {
    with_all(308, Shape::of(4), reaping, |nodes| async move {
        let (owners, fallback) = (nodes.owners_of(position()), nodes.outsiders_of(position())[0]);
        let hints = async || {
            let rows = nodes.rows(fallback).await.unwrap();
            rows.iter().filter(|row| matches!(row.kind, RowKind::Hint { .. })).count()
        };
        nodes.kill(owners[2]);
        put(&nodes.client(owners[0]).await, "a", None).await.unwrap();
        nodes.control().sleep(Duration::from_secs(5)).await;
        assert_eq!(hints().await, 1);
        let image = nodes.control().disk(fallback).snapshot();
        nodes.start(owners[2]);
        nodes.come_to_rest().await;
        delete(&nodes, owners[0]).await;
        nodes.control().sleep(REAPED * 2).await;
        assert_eq!(items(&nodes, owners[0]).await.len(), 0);

        nodes.kill(fallback);
        nodes.control().disk(fallback).restore(&image);
        nodes.start(fallback);
        nodes.client(fallback).await;
        nodes.control().sleep(COMPARED).await;
        assert_eq!(set_aside(&nodes).await, [0, 0, 0, 1]);
        assert_eq!(hints().await, 0);
        nodes.come_to_rest().await;

        nodes.node(0).await.operator().restore_quarantined().await;
        for owner in owners {
            assert_eq!(items(&nodes, owner).await.len(), 1, "node {owner}");
        }
    });
}

/// No peer can tell the node that its disk is stale before it serves. The next garbage collection does.
#[test]
fn an_old_copy_that_hears_of_it_late_withdraws_and_is_compared_then() {
    with_config(308, 3, reaping, |nodes| async move {
        put_a_disk_back(&nodes).await;
        nodes.isolate(2);
        nodes.start(2);
        nodes.control().sleep(Duration::from_secs(10)).await;
        assert!(nodes.is_serving(2));
        nodes.heal();
        let options = DeleteOptions::default();
        nodes.client(0).await.delete(&bucket(), b"kept", options).await.unwrap();
        nodes.control().sleep(REAPED * 2).await;
        assert!(nodes.refusal(2).is_some_and(|why| why.contains("Start it again")));
        nodes.restart(2);
        nodes.client(2).await;
        nodes.come_to_rest().await;
        nodes.control().sleep(REAPED * 2).await;
        for node in 0..3 {
            assert_eq!(items(&nodes, node).await.len(), 0, "node {node}");
        }
    });
}

/// A disk is stale if it missed a garbage collection, regardless of any clock.
#[test]
fn a_clock_that_is_ahead_keeps_no_node_out() {
    with_config(306, 4, reaping, |nodes| async move {
        let now = nodes.control().node_env(0).unix_ms();
        nodes.control().set_unix_time(3, Duration::from_millis(now) + Duration::from_secs(3600));
        put(&nodes.client(0).await, "a", None).await.unwrap();
        delete(&nodes, 1).await;
        nodes.control().sleep(REAPED * 2).await;
        for node in 0..4 {
            assert_eq!(items(&nodes, node).await.len(), 0);
        }
        // A fallback stores hints for the node that is down.
        nodes.kill(0);
        nodes.control().sleep(Duration::from_secs(12)).await;
        for number in 0..20 {
            let (client, key) = (nodes.client(1).await, format!("h{number}"));
            let options = PutOptions::default();
            client.put(&bucket(), Some(key.as_bytes()), Content::text(key.clone()), options).await.unwrap();
        }
        for node in 1..4 {
            nodes.restart(node);
            let client = nodes.client(node).await;
            assert!(read(&nodes, &client).await.is_none(), "it serves though an owner is down");
        }
        nodes.start(0);
        nodes.come_to_rest().await;
        assert_eq!(nodes.node(1).await.operator().quarantined().await.into_values().sum::<u64>(), 0);
    });
}

/// Each restart of a coordinator adds an entry to the vector.
#[test]
fn a_key_that_outlives_many_restarts_does_not_remember_them_for_ever() {
    with_config(304, 1, reaping, |nodes| async move {
        let mut read = None;
        for number in 0..18 {
            nodes.restart(0);
            let client = nodes.client(0).await;
            put(&client, &number.to_string(), read.as_ref()).await.unwrap();
            read = get(&client).await;
        }
        let context_bytes = |read: &Option<Fetched>| read.as_ref().unwrap().context.to_bytes().len();
        let (stale, long) = (read, items(&nodes, 0).await[0].1.len());
        // Each restart has moved the node's clock ahead by minutes.
        nodes.control().sleep(Duration::from_secs(2600)).await;
        let now = get(&nodes.client(0).await).await;
        assert_eq!(texts(now.as_ref()), ["17"]);
        assert!(items(&nodes, 0).await[0].1.len() + 16 * 20 < long);
        assert!(context_bytes(&now) + 16 * 8 < context_bytes(&stale));
        // A context that was read before the pruning still replaces what it had seen.
        put(&nodes.client(0).await, "last", stale.as_ref()).await.unwrap();
        assert_eq!(alone_texts(&nodes, 0).await, ["last"]);
    });
}
