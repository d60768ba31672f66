//! What a slot contains after its transfer.

use super::fixture::{cluster, partition_of_key, row_of_key, write_to_owner};
use crate::{
    handoff::ownership::fetch_slot,
    testing::{CrashMode, Shape, Sim, TestCluster},
};
use std::time::Duration;

/// Makes node 1 fetch the slot of the key's other owner.
async fn fetch(cluster: &TestCluster) {
    let shared = cluster.node(1).await.shared().clone();
    let (topology, partition) = (shared.topology().unwrap(), partition_of_key(&shared));
    let other = topology.slots(partition).slots.iter().position(|entry| entry.owner != topology.me());
    let slot = u8::try_from(other.unwrap()).unwrap();
    fetch_slot(&shared, &topology, (partition.index(), slot)).await.unwrap();
}

async fn has_the_key(cluster: &TestCluster) -> bool {
    let node = cluster.node(1).await;
    let key = row_of_key(node.shared()).key;
    node.stored_rows().await.unwrap().iter().any(|row| row.key == key)
}

/// Whether node 1 has the key after a schedule that writes only to node 0.
fn has_it_after<F: Future<Output = ()>>(schedule: impl Fn(TestCluster) -> F) -> bool {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(2));
    sim.run_until(async {
        cluster.form().await;
        schedule(cluster.clone()).await;
        has_the_key(&cluster).await
    })
}

/// The owner has admitted a write, and its lane is descheduled before it applies the write.
async fn a_write_waits(cluster: TestCluster) {
    cluster.control().hold_threads(0, Duration::from_millis(300));
    let written = write_to_owner(cluster.node(0).await.shared());
    fetch(&cluster).await;
    drop(written);
}

#[test]
fn a_slot_has_what_its_owner_had_let_in() {
    assert!(has_it_after(a_write_waits));
}

/// Power fails right after the fetch, and the source is no longer available.
async fn the_power_goes(cluster: TestCluster) {
    write_to_owner(cluster.node(0).await.shared()).await.unwrap();
    fetch(&cluster).await;
    cluster.crash(1, CrashMode::LoseAll);
    cluster.kill(0);
    cluster.start(1);
}

#[test]
fn a_slot_is_whole_when_it_is_on_the_disk() {
    assert!(has_it_after(the_power_goes));
}
