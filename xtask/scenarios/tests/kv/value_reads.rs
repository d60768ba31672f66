//! Handoff and totals read few values, and handoff still never takes a value pointer for an intact replica.

use crate::kv::harness::{Nodes, bucket, with_config};
use rondel_core::{
    node::NodeConfig,
    testing::{RowKind, StoredRow},
    vnode::Vnode as _,
};
use rondel_kv::{Content, KvVnode, PutOptions};
use std::time::Duration;

const OBJECTS: usize = 32;
const VALUE_BYTES: usize = 40_000;

fn without_cache_and_scrubber(config: &mut NodeConfig) {
    config.store.cache_bytes = 0;
    config.store.scrub_bytes_per_s = 0;
}

/// Writes objects that start with `marker-0` to `marker-2`, and waits until the idle nodes have flushed them.
async fn load(nodes: &Nodes) {
    let client = nodes.client(0).await;
    for number in 0..OBJECTS {
        let content = Content::text(format!("marker-{:<VALUE_BYTES$}", number % 3));
        client
            .put(&bucket(), Some(number.to_string().as_bytes()), content, PutOptions::default())
            .await
            .unwrap();
    }
    nodes.join(3).await;
    nodes.control().sleep(Duration::from_secs(100)).await;
}

async fn objects(nodes: &Nodes, node: u32) -> Vec<StoredRow> {
    nodes.rows(node).await.unwrap().into_iter().filter(|row| row.service == KvVnode::NAME).collect()
}

fn values_read(nodes: &Nodes) -> u64 {
    (0..4).map(|node| nodes.control().disk(node).read_bytes()).sum::<u64>() / VALUE_BYTES as u64
}

#[test]
fn a_join_reads_a_value_to_send_it_to_verify_each_owner_and_to_delete_it() {
    with_config(1, 3, without_cache_and_scrubber, |nodes| async move {
        load(&nodes).await;
        let before = values_read(&nodes);
        nodes.commit().await.unwrap();
        nodes.control().sleep(Duration::from_secs(20)).await;
        let read = values_read(&nodes) - before;

        let mut held = Vec::new();
        for node in 0..4 {
            held.push(objects(&nodes, node).await.len() as u64);
        }
        assert_eq!(held.iter().sum::<u64>(), 3 * OBJECTS as u64, "the strays are deleted");
        assert!((3 * held[3]..=5 * held[3]).contains(&read), "{read} reads for {held:?}");
    });
}

#[test]
fn a_join_leaves_three_intact_replicas_although_owners_and_strays_had_corrupt_values() {
    with_config(2, 3, without_cache_and_scrubber, |nodes| async move {
        load(&nodes).await;
        for node in 0..3 {
            let marker = format!("marker-{node}");
            assert!(nodes.control().disk(node).flip_bits_of(marker.as_bytes(), |_| true) >= OBJECTS / 3);
        }
        nodes.commit().await.unwrap();
        nodes.control().sleep(Duration::from_secs(150)).await;

        let moved = objects(&nodes, 3).await;
        let mut replicas = Vec::new();
        for node in 0..4 {
            replicas.extend(objects(&nodes, node).await);
        }
        replicas.retain(|row| moved.iter().any(|other| other.key == row.key));
        assert!(moved.len() > OBJECTS / 2);
        assert_eq!(replicas.len(), 3 * moved.len());
        assert!(replicas.iter().all(|row| matches!(row.kind, RowKind::Item { owned: true, row: Ok(_), .. })));
    });
}

#[test]
fn totals_read_an_expired_value_once() {
    with_config(3, 1, without_cache_and_scrubber, |nodes| async move {
        let client = nodes.client(0).await;
        for number in 0..OBJECTS {
            let options = PutOptions { ttl: Some(Duration::from_secs(1)), ..PutOptions::default() };
            client
                .put(
                    &bucket(),
                    Some(number.to_string().as_bytes()),
                    Content::text("x".repeat(VALUE_BYTES)),
                    options,
                )
                .await
                .unwrap();
        }
        nodes.control().sleep(Duration::from_secs(100)).await;

        let before = values_read(&nodes);
        for _ in 0..10 {
            client.totals(&[bucket().prefix()]).await.unwrap();
            nodes.control().sleep(Duration::from_secs(10)).await;
        }
        assert_eq!(client.totals(&[bucket().prefix()]).await.unwrap()[0].items, 0);
        assert_eq!((values_read(&nodes) - before) / OBJECTS as u64, 1);
    });
}
