//! Actor rules: a node never reuses dots that it has forgotten. Each schedule loses increments if one rule is broken.

#![expect(clippy::unwrap_used, reason = "in a test, what must be there must be there")]

use crate::counter::{Add, Count, Total};
use rondel_core::{
    request::{Need, RequestError},
    ring::position_of,
    testing::{CrashMode, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{cell::Cell, time::Duration};

const KEY: &str = "k";
/// Longer than failure detection takes.
const GIVEN_UP: Duration = Duration::from_secs(12);

/// Returns the total that a schedule leaves.
fn total<F: Future<Output = ()>>(nodes: u32, schedule: impl Fn(TestCluster) -> F) -> u64 {
    let sim = Sim::new(61);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| node.table::<Count>(Storage::Durable));
    let total = sim.run_until(async {
        cluster.form().await;
        schedule(cluster.clone()).await;
        cluster.settle().await.unwrap();
        let counts = cluster.node(0).await.table::<Count>();
        counts.get(KEY, Total).need(Need::All).await.unwrap()
    });
    assert_eq!(sim.panicked_work(), 0);
    total
}

async fn add(cluster: &TestCluster, node: u32, amount: u64) {
    cluster.node(node).await.table::<Count>().update(KEY, Add { amount }).await.unwrap();
}

/// A fallback coordinates an increment alone, hands off and drops its replica, and coordinates another.
async fn a_stand_in_drains_and_counts(cluster: TestCluster) {
    let outsider = cluster.outsiders_of(position_of(&[KEY.as_bytes()]))[0];
    for amount in [5, 7] {
        cluster.isolate(outsider);
        cluster.control().sleep(GIVEN_UP).await;
        add(&cluster, outsider, amount).await;
        cluster.heal();
        cluster.settle().await.unwrap();
    }
}

#[test]
fn a_stand_in_that_has_handed_back_its_count_begins_another() {
    assert_eq!(total(4, a_stand_in_drains_and_counts), 12);
}

/// The coordinator loses power after the other replicas have synced an increment, but before it has.
async fn a_coordinator_forgets_its_step(cluster: TestCluster) {
    cluster.control().disk(0).set_ignore_sync(true);
    add(&cluster, 0, 5).await;
    cluster.crash(0, CrashMode::LoseAll);
    cluster.control().disk(0).set_ignore_sync(false);
    cluster.control().sleep(GIVEN_UP).await;
    // It increments again before it learns what it has lost.
    cluster.partition(&[&[0], &[1, 2]]);
    cluster.start(0);
    cluster.node(0).await.serving().await.unwrap();
    cluster.control().sleep(GIVEN_UP).await;
    add(&cluster, 0, 7).await;
    cluster.heal();
}

#[test]
fn a_coordinator_that_has_lost_a_step_counts_under_another_name() {
    assert_eq!(total(3, a_coordinator_forgets_its_step), 12);
}

/// The coordinator counts, but its answer is lost with the connection; then it can be reached again, as the process
/// that it was or as another. Gives what the client is told, and the total.
fn an_answer_is_lost(restart: bool) -> (Result<u64, RequestError>, u64) {
    let told = Cell::new(None);
    let total = total(4, |cluster| {
        let told = &told;
        async move {
            // By then all nodes are connected.
            cluster.control().sleep(GIVEN_UP).await;
            let position = position_of(&[KEY.as_bytes()]);
            let (coordinator, outsider) = (cluster.owners_of(position)[0], cluster.outsiders_of(position)[0]);
            let (control, counts) = (cluster.control(), cluster.node(outsider).await.table::<Count>());
            // Only a coordinator that has just answered is sent an increment.
            counts.update(KEY, Add { amount: 0 }).await.unwrap();
            control.net().block_ephemeral_ports();
            control.net().cut(coordinator, outsider);
            let loss = async {
                control.sleep(Duration::from_secs(1)).await;
                if restart {
                    cluster.restart(coordinator);
                    cluster.node(coordinator).await.serving().await.unwrap();
                }
                // Longer than a connection's idle timeout.
                control.sleep(Duration::from_secs(6)).await;
                control.net().mend(coordinator, outsider);
            };
            let (outcome, ()) = tokio::join!(biased; counts.update(KEY, Add { amount: 5 }), loss);
            told.set(Some(outcome));
        }
    });
    (told.take().unwrap(), total)
}

#[test]
fn a_step_whose_answer_was_lost_is_answered_by_the_process_that_took_it_and_by_no_other() {
    assert_eq!(an_answer_is_lost(false), (Ok(5), 5));
    assert_eq!(an_answer_is_lost(true), (Err(RequestError::Unknown), 5));
}
