//! Ownership handoff: while members join and leave, no acknowledged write is lost and every slot reaches its owner.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod lost;
mod pacing;
mod rules;
mod under_load;

use crate::counter::{Add, Count, Total};
use rondel_core::{
    request::Need,
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

fn counters(sim: &Sim, nodes: u32) -> TestCluster {
    TestCluster::new(sim, Shape::of(nodes), |node| node.table::<Count>(Storage::Durable))
}

async fn add(cluster: &TestCluster, node: u32, keys: std::ops::Range<u32>) {
    let counts = cluster.node(node).await.table::<Count>();
    for key in keys {
        counts.update(format!("key-{key}"), Add { amount: 1 }).await.unwrap();
    }
}

async fn assert_totals(cluster: &TestCluster, node: u32, keys: std::ops::Range<u32>, expected: i64) {
    let counts = cluster.node(node).await.table::<Count>();
    for key in keys {
        let total = counts.get(format!("key-{key}"), Total).need(Need::All).await.unwrap();
        assert_eq!(i64::try_from(total).unwrap(), expected, "key {key} from node {node}");
    }
}

#[test]
fn a_node_that_joins_gets_its_share_and_one_that_leaves_gives_it_back() {
    let sim = Sim::new(1);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        add(&cluster, 0, 0..100).await;
        cluster.join(3).await;
        add(&cluster, 3, 0..100).await;
        let plan = cluster.commit().await.unwrap();
        assert_eq!(plan.moves, 12, "a quarter of 48 slots");
        add(&cluster, 1, 0..100).await;
        cluster.settle().await.unwrap();
        assert_totals(&cluster, 3, 0..100, 3).await;

        cluster.leave(1).await.unwrap();
        add(&cluster, 2, 0..100).await;
        cluster.left(1).await;
        cluster.settle().await.unwrap();
        assert_totals(&cluster, 0, 0..100, 4).await;
        assert_eq!(cluster.node(0).await.members().borrow().members.len(), 3);
        sim.sleep(Duration::from_secs(1)).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}
