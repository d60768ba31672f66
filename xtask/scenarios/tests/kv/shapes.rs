//! Partitions with more slots than N, or than there are nodes: an owner whose slot does not hold a key takes no part in
//! its requests.

use crate::kv::harness::{Nodes, all, bucket, with_shape};
use rondel_core::{
    ring::{Position, position_of},
    testing::{RowKind, Shape},
};
use rondel_kv::{Client, Config, Content, ListError, ListOptions, Props, PutOptions, RequestError};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const KEYS: u32 = 40;
/// Longer than failure detection takes.
const GIVEN_UP: Duration = Duration::from_secs(12);

async fn client(nodes: &Nodes, node: u32, n_val: u8) -> Client {
    let default_type = Props { n_val, ..Props::default() };
    nodes.client_with(node, Config { default_type, ..Config::default() }).await
}

fn key(number: u32) -> String {
    format!("key-{number:02}")
}

fn position(number: u32) -> Position {
    position_of(&[bucket().kind(), bucket().name(), key(number).as_bytes()])
}

async fn write_all(client: &Client) {
    for number in 0..KEYS {
        let content = Content::text(key(number));
        client.put(&bucket(), Some(key(number).as_bytes()), content, PutOptions::default()).await.unwrap();
    }
}

/// The nodes that store each key, including fallbacks.
async fn keepers(nodes: &Nodes) -> BTreeMap<Vec<u8>, BTreeSet<u32>> {
    let mut keepers: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for node in nodes.nodes() {
        let rows = nodes.rows(node).await.unwrap();
        for row in rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. })) {
            keepers.entry(row.key[row.key.len() - 6..].to_vec()).or_default().insert(node);
        }
    }
    keepers
}

/// Fallbacks take the writes for a node that is down. In the end only owners store anything.
#[test]
fn whatever_the_shape_all_is_listed_and_ends_with_its_owners() {
    for (seed, nodes, replicas, n_val) in
        [(71, 5, 5, 3), (72, 6, 4, 2), (73, 5, 3, 1), (74, 3, 5, 3), (75, 2, 3, 3), (76, 4, 2, 2)]
    {
        with_shape(seed, Shape { replicas, ..Shape::of(nodes) }, |nodes| async move {
            let client = client(&nodes, 0, n_val).await;
            let owners = |number| nodes.owners_of_first(n_val.into(), position(number));
            let owners: BTreeMap<_, BTreeSet<u32>> = (0..KEYS)
                .map(|number| (key(number).into_bytes(), owners(number).into_iter().collect()))
                .collect();
            nodes.kill(1);
            // A write has an unknown outcome if its coordinator is lost with the only replica.
            nodes.control().sleep(GIVEN_UP).await;
            write_all(&client).await;
            nodes.start(1);
            nodes.come_to_rest().await;
            assert_eq!(keepers(&nodes).await, owners, "{:?}, n_val {n_val}", nodes.shape());
            let listed = all(client.list_keys(&bucket(), ListOptions::default())).await.unwrap();
            assert!(listed.iter().eq(owners.keys()), "{:?}, n_val {n_val}", nodes.shape());
        });
    }
}

/// Each key has one owner. The owners of the partition's other slots are up, and know nothing of it.
#[test]
fn a_listing_without_the_only_owner_of_a_key_is_no_listing() {
    with_shape(77, Shape::of(3), |nodes| async move {
        let client = client(&nodes, 0, 1).await;
        write_all(&client).await;
        nodes.come_to_rest().await;
        nodes.kill(2);
        nodes.control().sleep(GIVEN_UP).await;
        let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
        assert!(matches!(listed, Err(ListError::Request(RequestError::Uncovered { .. }))), "{listed:?}");
    });
}
