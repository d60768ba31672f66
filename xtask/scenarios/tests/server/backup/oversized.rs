//! Keys that concurrent writes have made larger than any one write may be.

use super::{Node, SETTLE, all, bucket, link, services};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use rondel_core::{
    node::Builder,
    proto::frame::FRAME_BYTES_MAX,
    ring::position_of,
    store::row::{Body, Row},
    testing::{RowKind, Shape, Sim, TestCluster},
};
use rondel_dt::Key;
use rondel_kv::{Bucket, Content, GetOptions, PropsChange, PutOptions, Restored};
use rondel_server::{copies, services::ServiceRegistry};
use serde_json::json;

/// With this limit, items of over 256 KiB are too large for pages and slices.
const LOW_FRAME_BYTES_MAX: usize = (4 << 20) + (256 << 10);

#[test]
fn siblings_that_exceed_an_ordinary_frame_are_moved_backed_up_linked_and_restored() {
    with_east_and_west(2, services, async |east, west| {
        let siblings = put_siblings(east, [0, 1], FRAME_BYTES_MAX / 2).await;
        east.join(2).await;
        east.commit().await.unwrap();
        east.settle().await.unwrap();

        let joined = Node::of(east, 2).await;
        assert_eq!(oversized_keys(&joined), [true]);
        assert!(joined.values("b", "k").await == siblings);
        let rows = all(&mut joined.backups.rows(0)).await;

        link(east, west).await;
        let remote = Node::of(west, 0).await;
        assert!(remote.values("b", "k").await == siblings);

        joined.set("b", "k", "small").await;
        east.control().sleep(SETTLE).await;
        assert_eq!([oversized_keys(&joined), oversized_keys(&remote)], [[false; 0]; 2]);

        assert_eq!(remote.restore(&rows, true, false).await, [Restored::Done]);
        assert!(remote.values("b", "k").await == siblings);
    });
}

#[test]
fn a_key_that_no_frame_carries_is_skipped_and_named_by_backups_and_replaced_through_an_owner() {
    with_east_and_west(4, with_low_limit, async |east, _| {
        let position = position_of(&[b"default", b"b", b"k"]);
        let owners = east.owners_of(position);
        let owner = Node::of(east, owners[0] as usize).await;
        let outsider = Node::of(east, east.outsiders_of(position)[0] as usize).await;
        let cursors = owner.backups.take_cursors().await.unwrap();
        put_small_keys(&owner).await;
        let siblings = put_siblings(east, [owners[0], owners[1]], LOW_FRAME_BYTES_MAX / 2).await;

        for node in [&owner, &outsider] {
            for rows in [node.backups.rows(0), node.backups.rows(0).changed_since(cursors.clone())] {
                let mut rows = rows.skipping_damaged();
                assert_eq!(all(&mut rows).await.len(), SMALL_KEYS);
                assert_eq!(
                    Vec::from_iter(rows.take_skipped().iter().map(ToString::to_string)),
                    ["default/b/k"]
                );
            }
        }

        let refusal = outsider.kv.get(&bucket("b"), b"k", GetOptions::default()).await.unwrap_err();
        assert!(refusal.to_string().contains("too large to be sent"), "{refusal}");
        assert!(owner.values("b", "k").await == siblings);
        owner.set("b", "k", "small").await;
        assert_eq!(outsider.values("b", "k").await, ["small"]);
    });
}

#[test]
fn a_crdt_that_no_frame_carries_stops_no_other_key_on_a_link_and_moves_with_its_slot() {
    with_east_and_west(2, with_low_limit, async |east, west| {
        let set = || Key::new("default", "sets", "k").unwrap();
        let [one, other] = [Node::of(east, 0).await, Node::of(east, 1).await];
        let add = async |node: &Node, byte| node.dt.set(set()).add([vec![byte; 200 << 10]]).await.unwrap();
        join(add(&one, 0), add(&other, 1)).await;
        put_small_keys(&one).await;
        for number in 0..SMALL_KEYS {
            one.dt
                .counter(Key::new("default", "counters", number.to_string()).unwrap())
                .add(1)
                .await
                .unwrap();
        }

        // A restart forgets the key, and the link's reads find it again.
        for node in [0, 1] {
            east.restart(node);
        }
        east.settle().await.unwrap();
        link(east, west).await;
        assert_eq!(items_on(west, west.nodes()[0]).await, 2 * SMALL_KEYS);
        let [one, other] = [Node::of(east, 0).await, Node::of(east, 1).await];
        assert!([oversized_keys(&one), oversized_keys(&other)].concat().contains(&false));

        east.join(2).await;
        east.commit().await.unwrap();
        east.settle().await.unwrap();
        assert_eq!(items_on(east, 2).await, 2 * SMALL_KEYS + 1);
        assert_eq!(oversized_keys(&Node::of(east, 2).await), [false]);
    });
}

#[test]
fn a_key_that_no_frame_carries_is_rebuilt_and_its_owners_can_all_leave() {
    with_east_and_west(3, with_low_limit, async |east, _| {
        let siblings = put_siblings(east, [0, 1], LOW_FRAME_BYTES_MAX / 2).await;
        let whole = item_on(east, 0).await;

        let rows = east.rows(2).await.unwrap();
        east.stop(2).await;
        assert!(east.corrupt_block(2, &rows[0], 8));
        east.start(2);
        east.control().sleep(SETTLE).await;
        east.settle().await.unwrap();
        assert!(item_on(east, 2).await == whole);

        east.rejoin(2).await;
        east.settle().await.unwrap();
        assert!(item_on(east, 2).await == whole);

        for node in 0..3 {
            east.join(3 + node).await;
            east.leave(node).await.unwrap();
            east.left(node).await;
        }
        east.settle().await.unwrap();
        assert!(Node::on(east.node(5).await).values("b", "k").await == siblings);
    });
}

#[test]
fn a_key_that_no_frame_carries_gets_a_further_replica_when_n_val_is_raised() {
    with_east_and_west(3, with_low_limit, async |east, _| {
        for index in 0..3 {
            let node = Node::of(east, index).await;
            let registry = ServiceRegistry::new(&node.cluster, node.kv.clone());
            node.cluster.env().worker("n-val-change").spawn(registry, copies::run_with_registry);
        }

        // The third replica is neither written nor hinted, so only anti-entropy can bring it.
        let node = Node::of(east, 0).await;
        node.set_props("b", "n_val", "2").await;
        east.control().sleep(6 * SETTLE).await;
        let owners = east.owners_of(position_of(&[b"default", b"b", b"k"]));
        put_siblings(east, [owners[0], owners[1]], LOW_FRAME_BYTES_MAX / 2).await;
        assert_eq!(items_on(east, owners[2]).await, 0);

        node.set_props("b", "n_val", "3").await;
        east.control().sleep(6 * SETTLE).await;
        assert!(item_on(east, owners[2]).await == item_on(east, owners[0]).await);
    });
}

#[test]
fn a_fallback_delivers_a_hint_that_no_frame_carries_and_leaves() {
    with_east_and_west(4, with_low_limit, async |east, _| {
        let position = position_of(&[b"default", b"b", b"k"]);
        let owners = east.owners_of(position);
        let fallback = east.outsiders_of(position)[0];
        east.kill(owners[2]);
        east.control().sleep(SETTLE).await;
        put_concurrently(east, [owners[0], owners[1]], LOW_FRAME_BYTES_MAX / 2).await;
        east.control().sleep(SETTLE).await;
        assert_eq!(oversized_keys(&Node::on(east.node(fallback).await)), [false]);

        east.start(owners[2]);
        east.settle().await.unwrap();
        assert_eq!(items_on(east, fallback).await, 0);
        assert!(item_on(east, owners[2]).await == item_on(east, owners[0]).await);

        east.leave(fallback).await.unwrap();
        east.left(fallback).await;
    });
}

#[test]
fn a_placed_group_that_exceeds_a_frame_is_moved_backed_up_and_linked() {
    const VALUE_BYTES: usize = 100 << 10;
    const KEYS: usize = LOW_FRAME_BYTES_MAX / VALUE_BYTES + 2;

    with_east_and_west(1, with_low_limit, async |east, west| {
        // Each cluster has every second key, so that both page through rows of their own.
        let group = Bucket::typed("placed", "group").unwrap();
        for (side, cluster) in [east, west].into_iter().enumerate() {
            let node = Node::of(cluster, 0).await;
            let props = PropsChange::from_json(&json!({ "placement": "bucket" })).unwrap();
            node.kv.buckets().create_type(group.kind(), &props).await.unwrap();
            node.kv.buckets().activate_type(group.kind()).await.unwrap();

            for number in 0..KEYS {
                let key = format!("{number:02}-{side}");
                let content = Content { value: vec![0; VALUE_BYTES], ..Content::text("") };
                node.kv.put(&group, Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
            }
        }

        east.join(1).await;
        east.commit().await.unwrap();
        east.settle().await.unwrap();
        assert_eq!(items_on(east, 1).await, KEYS);
        for node in [Node::of(east, 0).await, Node::of(east, 1).await] {
            assert_eq!(all(&mut node.backups.rows(0)).await.len(), KEYS);
        }

        link(east, west).await;
        assert_eq!([items_on(east, 0).await, items_on(west, west.nodes()[0]).await], [2 * KEYS; 2]);
    });
}

/// Enough that each partition has some.
const SMALL_KEYS: usize = 60;

fn with_low_limit(builder: Builder) -> Builder {
    services(builder).limit_frames(LOW_FRAME_BYTES_MAX)
}

/// Runs a test on a cluster of `nodes`, and one of a single node.
fn with_east_and_west(
    nodes: u32,
    application: fn(Builder) -> Builder,
    test: impl AsyncFnOnce(&TestCluster, &TestCluster),
) {
    let sim = Sim::new(1);
    let east = TestCluster::new(&sim, Shape::of(nodes), application);
    let west = TestCluster::new(&sim, Shape::of(1), application).numbered_from(100);
    sim.run_until(async {
        join(east.form(), west.form()).await;
        test(&east, &west).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

async fn put_siblings(cluster: &TestCluster, owners: [u32; 2], bytes: usize) -> [Bytes; 2] {
    let values = put_concurrently(cluster, owners, bytes).await;
    cluster.settle().await.unwrap();
    values
}

/// Writes `b/k` through two owners at once, so that neither sees the other's value.
async fn put_concurrently(cluster: &TestCluster, owners: [u32; 2], bytes: usize) -> [Bytes; 2] {
    let values = [0, 1].map(|byte| Bytes::from(vec![byte; bytes]));
    let put = async |(owner, value): (u32, &Bytes)| {
        let node = Node::on(cluster.node(owner).await);
        let content = Content { value: value.to_vec(), ..Content::text("") };
        node.kv.put(&bucket("b"), Some(b"k"), content, PutOptions::default()).await.unwrap();
    };
    join_all(owners.into_iter().zip(&values).map(put)).await;
    values
}

async fn put_small_keys(node: &Node) {
    for number in 0..SMALL_KEYS {
        node.set("b", &number.to_string(), "v").await;
    }
}

/// Returns for each of a node's oversized keys whether it can be sent.
fn oversized_keys(node: &Node) -> Vec<bool> {
    node.cluster.operator().oversized_keys().iter().map(|key| key.is_sendable).collect()
}

async fn items_on(cluster: &TestCluster, node: u32) -> usize {
    let rows = cluster.rows(node).await.unwrap();
    rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. })).count()
}

/// Returns the only item that a node stores.
async fn item_on(cluster: &TestCluster, node: u32) -> Bytes {
    let rows = cluster.rows(node).await.unwrap();
    let items = rows.into_iter().filter_map(|stored| match stored.kind {
        RowKind::Item { row: Ok(Row { body: Body::Item(item), .. }), .. } => Some(item),
        _ => None,
    });
    let items = Vec::from_iter(items);
    assert_eq!(items.len(), 1, "on node {node}");
    items[0].clone()
}
