//! The control plane of a ring split: staging, planning, committing, and restarts afterwards.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use crate::counter::{Add, Count, Total};
use rondel_core::{
    consensus::RingChange,
    node::ChangeError,
    testing::{CrashMode, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{fmt::Debug, time::Duration};

const KEYS: u32 = 40;

fn run(nodes: u32, schedule: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(52);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let counts = cluster.node(0).await.table::<Count>();
        for key in 0..KEYS {
            counts.update(format!("key-{key}"), Add { amount: 1 }).await.unwrap();
        }
        schedule(&cluster).await;
    });
}

#[track_caller]
fn refused<T: Debug>(outcome: Result<T, ChangeError>, why: &str) {
    assert!(matches!(&outcome, Err(ChangeError::Refused(told)) if told.contains(why)), "{outcome:?}");
}

async fn assert_ring_and_keys(cluster: &TestCluster, partitions: usize) {
    cluster.settle().await.unwrap();
    for node in cluster.nodes() {
        assert_eq!(cluster.node(node).await.status().partitions, partitions);
    }
    let counts = cluster.node(2).await.table::<Count>();
    for key in 0..KEYS {
        assert_eq!(counts.get(format!("key-{key}"), Total).await, Ok(1), "key {key}");
    }
}

#[test]
fn invalid_counts_are_refused_and_a_staged_split_can_be_withdrawn() {
    run(3, async |cluster| {
        let node = cluster.node(1).await;
        for count in [0, 48, 65_536] {
            refused(node.operator().stage_partitions(count).await, "a power of two");
        }
        refused(node.operator().stage_partitions(8).await, "has 16 partitions, and can only grow");
        refused(node.operator().stage_partitions(16).await, "16 partitions already");
        refused(node.operator().stage_fallbacks(Some(0)).await, "1 to 32 fallbacks");
        refused(node.operator().stage_fallbacks(None).await, "already");
        node.operator().stage_partitions(64).await.unwrap();
        node.operator().stage_partitions(32).await.unwrap();
        assert_eq!(node.operator().staged_ring_changes().await, [RingChange::Partitions(32)]);
        node.operator().stage_partitions(16).await.unwrap();
        refused(node.operator().plan().await, "nothing to plan");
        node.operator().stage_partitions(32).await.unwrap();
        node.operator().clear_staged().await.unwrap();
        assert_eq!(node.operator().staged_ring_changes().await, []);
    });
}

#[test]
fn a_split_waits_for_pending_moves_and_is_then_rebalanced() {
    run(3, async |cluster| {
        cluster.join(3).await;
        cluster.node(0).await.operator().exclude_releases_without_scale().await.unwrap();
        cluster.pause(3);
        cluster.commit().await.unwrap();
        refused(cluster.split(32).await, "12 slots have yet to move");
        cluster.resume(3);
        cluster.settle().await.unwrap();
        cluster.join(4).await;
        let plan = cluster.commit().await.unwrap();
        assert_eq!(plan.members.iter().map(|member| member.slots_before).sum::<usize>(), 96);
        assert!(plan.members.iter().all(|member| (19..=20).contains(&member.slots_after)), "{plan:?}");
        assert_ring_and_keys(cluster, 32).await;
    });
}

#[test]
fn a_node_that_is_down_during_two_splits_catches_up_and_the_ring_survives_a_power_failure() {
    // Four nodes share 16 partitions evenly, so no move follows a split.
    run(4, async |cluster| {
        cluster.control().sleep(Duration::from_secs(3)).await;
        cluster.crash(2, CrashMode::LoseAll);
        cluster.control().sleep(Duration::from_secs(12)).await;
        assert_eq!(cluster.split(32).await.unwrap().moves, 0);
        assert_eq!(cluster.split(64).await.unwrap().moves, 0);
        [0, 1, 3].into_iter().for_each(|node| cluster.crash(node, CrashMode::LoseAll));
        (0..4).for_each(|node| cluster.start(node));
        assert_ring_and_keys(cluster, 64).await;
    });
}
