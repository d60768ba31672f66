//! Backups of rows that are corrupt on some or all replicas.

use super::{Node, all, bucket, with_clusters_of};
use rondel_core::env::Rng;
use rondel_dt::Key;
use rondel_kv::{Bucket, Content, PropsChange, PutOptions};
use serde_json::json;

#[test]
fn a_backup_skips_and_names_only_the_rows_that_are_corrupt_on_all_replicas() {
    (1..=3).for_each(|nodes| check_skipped_rows(nodes, false));
}

#[test]
fn a_backup_skips_corrupt_rows_under_a_snapshot_too() {
    check_skipped_rows(3, true);
}

fn check_skipped_rows(nodes: u32, uses_transactions: bool) {
    with_clusters_of(
        nodes,
        72,
        |_| (),
        async |[cluster]| {
            let node = Node::of(cluster, 0).await;
            let consistent = PropsChange::from_json(&json!({ "consistent": true })).unwrap();
            node.kv.create_type(b"locks", &consistent).await.unwrap();
            node.kv.activate_type(b"locks").await.unwrap();
            if uses_transactions {
                node.cluster.enable_transactions().await.unwrap();
            }
            for number in 0..20 {
                let key = number.to_string();
                for bucket in [bucket("b"), Bucket::typed("locks", "b").unwrap()] {
                    let content = Content { value: noise(number), ..Content::text("") };
                    node.kv.put(&bucket, Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
                }
                node.dt.set(Key::new("default", "sets", key).unwrap()).add([noise(number)]).await.unwrap();
            }
            cluster.settle().await.unwrap();

            // The first restart flushes the rows, and the second empties the caches.
            for index in 0..nodes {
                cluster.restart(index);
                cluster.node(index).await;
            }
            for index in 0..nodes {
                cluster.restart(index);
                cluster.node(index).await;
                for number in [7].into_iter().chain((nodes == 3).then_some(index.into())) {
                    assert!(
                        cluster.control().disk(index).flip_bits_of(&noise(number)[500..532], |_| true) >= 3
                    );
                }
            }
            cluster.control().sleep(super::SETTLE).await;

            let mut rows = Node::of(cluster, 0).await.backups.rows(0).skipping_damaged();
            let saved = all(&mut rows).await;
            let skipped: Vec<String> = rows.take_skipped().iter().map(ToString::to_string).collect();
            assert_eq!(skipped, ["default/b/7", "default/sets/7", "locks/b/7"], "{nodes} nodes");
            assert_eq!(saved.len(), 3 * 19);
        },
    );
}

/// Bytes that do not compress, so that they can be found on a disk.
pub(super) fn noise(seed: u64) -> Vec<u8> {
    let mut rng = Rng::from_seed(seed);
    (0..8_000).map(|_| u8::try_from(rng.below(256)).unwrap()).collect()
}
