//! An application's second release: changed registers, operations, tasks and indexes.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod indexes;
mod operations;
mod registers;
mod tasks;

use rondel_core::{
    node::Builder,
    testing::{Shape, Sim, TestCluster},
};
use std::time::Duration;

type Release = fn(Builder) -> Builder;

/// Runs a scenario on three nodes that start with `release`.
pub(super) fn run(release: Release, scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), release);
    sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await;
    });
}

pub(super) async fn upgrade(cluster: &TestCluster, nodes: &[u32], release: Release) {
    for node in nodes {
        cluster.upgrade(*node, release).await.unwrap();
        wait(cluster, 3).await;
    }
}

pub(super) async fn wait(cluster: &TestCluster, seconds: u64) {
    cluster.control().sleep(Duration::from_secs(seconds)).await;
}

#[track_caller]
pub(super) fn assert_says(error: &impl ToString, text: &str) {
    let error = error.to_string();
    assert!(error.contains(text), "{error}");
}
