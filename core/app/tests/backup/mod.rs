//! Backup and restore between simulated clusters.

mod creating;
mod restoring;
mod shapes;

use rondel_core::{
    Cluster,
    backup::{BackupError, RestoreError, RestoreOutcome},
    node::Builder,
    testing::{Shape, Sim, TestCluster},
};
use std::{io::Cursor, time::Duration};

/// Long enough for every member to see that a killed node is down.
const DETECTION: Duration = Duration::from_secs(15);

fn simulate(seed: u64, scenario: impl AsyncFnOnce(&Sim)) {
    let sim = Sim::new(seed);
    sim.run_until(scenario(&sim));
}

/// Forms a cluster of the nodes 0 to 2, and returns it with its first node.
async fn old_cluster(sim: &Sim, application: fn(Builder) -> Builder) -> (TestCluster, Cluster) {
    let cluster = TestCluster::new(sim, Shape::of(3), application);
    cluster.form().await;
    let node = cluster.node(0).await;
    (cluster, node)
}

/// Forms a cluster that awaits a restore, and returns it with its node `first`.
async fn new_cluster(sim: &Sim, first: u32, application: fn(Builder) -> Builder) -> (TestCluster, Cluster) {
    let cluster =
        TestCluster::with_config(sim, Shape::of(3), application, |_, config| config.found_for_restore());
    let cluster = cluster.numbered_from(first);
    cluster.form().await;
    let node = cluster.node(first).await;
    (cluster, node)
}

fn kill_all(cluster: &TestCluster) {
    for node in cluster.nodes() {
        cluster.kill(node);
    }
}

async fn back_up(node: &Cluster) -> Result<Vec<u8>, BackupError> {
    let mut backup = Vec::new();
    node.back_up(&mut backup).await?;
    Ok(backup)
}

async fn restore(node: &Cluster, backup: &[u8]) -> Result<RestoreOutcome, RestoreError> {
    node.restore(&mut Cursor::new(backup), &[]).await
}
