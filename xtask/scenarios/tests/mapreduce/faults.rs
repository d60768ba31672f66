//! A count over a growing bucket lies between the counts before and after it, whatever fails meanwhile.

use super::*;
use rondel_core::env::Rng;
use std::{cell::Cell, collections::BTreeSet};

const SEEDS: u64 = 6;
const NODES: u32 = 4;

/// Restarts, isolates and pauses nodes one at a time, while another node joins.
async fn disturb(cluster: &TestCluster, mut rng: Rng) {
    let control = cluster.control();
    cluster.join(NODES).await;
    Node::of(cluster, NODES).await;
    for round in 0..4 {
        if round == 1 {
            cluster.commit().await.unwrap();
        }
        let (victim, fault) = (1 + u32::try_from(rng.below(3)).unwrap(), rng.below(3));
        match fault {
            0 => cluster.kill(victim),
            1 => cluster.isolate(victim),
            _ => cluster.pause(victim),
        }
        control.sleep(rng.between(Duration::from_millis(100), Duration::from_secs(6))).await;
        match fault {
            0 => cluster.start(victim),
            1 => cluster.heal(),
            _ => cluster.resume(victim),
        }
        Node::of(cluster, victim).await;
        control.sleep(rng.between(Duration::from_secs(2), Duration::from_secs(15))).await;
    }
    cluster.settle().await.unwrap();
}

#[test]
fn a_job_sees_each_acknowledged_object_once() {
    for seed in 0..SEEDS {
        simulate(seed, NODES, async |cluster, node| {
            let (control, is_over) = (cluster.control(), Cell::new(false));
            // The writer repeats a key until it is acknowledged, so the keys below this count exist.
            let is_ordered = seed % 2 == 0;
            let acknowledged = Cell::new(if is_ordered { 0 } else { scans::fill(&node, "b").await });
            let write = async {
                while !is_over.get() {
                    let (key, options) = (acknowledged.get().to_string(), PutOptions::default());
                    let outcome =
                        node.client.put(&bucket("b"), Some(key.as_bytes()), Content::text(""), options).await;
                    acknowledged.set(acknowledged.get() + u64::from(outcome.is_ok()));
                    control.sleep(Duration::from_millis(250)).await;
                }
            };
            let count = async {
                let job = json!({ "inputs": "b", "ordered": is_ordered, "query": [{ "map": { "source": "(v) => [+v.key]" } }] });
                let mut outcomes = [0, 0];
                while !is_over.get() {
                    let before = acknowledged.get();
                    let outcome = node.run(&job).await;
                    outcomes[usize::from(outcome.is_ok())] += 1;
                    match outcome {
                        Ok(keys) => {
                            let keys: Vec<u64> = serde_json::from_value(keys).unwrap();
                            let unique: BTreeSet<u64> = keys.iter().copied().collect();
                            assert_eq!(unique.len(), keys.len(), "seed {seed}: a key counts twice");
                            assert_eq!(
                                unique.range(..before).count() as u64,
                                before,
                                "seed {seed}: a key is missing"
                            );
                            assert!(
                                unique.last().is_none_or(|last| *last <= acknowledged.get()),
                                "seed {seed}"
                            );
                        }
                        Err(error) => {
                            assert!(matches!(error, JobError::Unavailable(_)), "seed {seed}: {error}")
                        }
                    }
                    control.sleep(Duration::from_millis(700)).await;
                }
                assert!(outcomes[1] > 5 * outcomes[0], "seed {seed}: failed and finished jobs: {outcomes:?}");
            };
            let faults = async {
                disturb(cluster, Rng::from_seed(seed)).await;
                is_over.set(true);
            };
            tokio::join!(write, count, faults);
        });
    }
}
