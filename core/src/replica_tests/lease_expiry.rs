//! The worker that expires registers.

use crate::{
    lease::TTL_DEFAULT,
    testing::{Shape, Sim, TestCluster},
    vnode::time::wake::PARTS,
};
use std::time::Duration;

#[test]
fn a_restarted_worker_finds_the_expiries_that_its_last_run_had_taken() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.leases());
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let _lease = node.lease("leader").acquire().await.unwrap();
        sim.sleep(Duration::from_secs(1)).await;

        let timers = || node.shared().master.services.iter().filter_map(|service| service.wake.as_ref());
        let is_scheduled = || timers().any(|timers| timers.next_ms() < u64::MAX);
        timers().for_each(|timers| (0..PARTS).for_each(|part| _ = timers.take(part, u64::MAX)));
        sim.sleep(Duration::from_millis(500)).await;
        assert!(!is_scheduled());

        sim.crash_workers(0);
        sim.sleep(Duration::from_millis(500)).await;
        assert!(is_scheduled());
    });
}

#[test]
fn a_restarted_owner_does_not_delay_the_expiry_of_its_lease() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.leases());
    sim.run_until(async {
        cluster.form().await;

        // One of the three has the first turn.
        for holder in cluster.nodes() {
            let request = cluster.node((holder + 1) % 3).await.lease("leader");
            drop(cluster.node(holder).await.lease("leader").acquire().await.unwrap());
            cluster.kill(holder);
            sim.sleep(TTL_DEFAULT - Duration::from_secs(2)).await;
            cluster.start(holder);

            sim.sleep(Duration::from_millis(2_500)).await;
            assert_eq!(request.holder().await, Ok(None), "node {holder}");
            sim.sleep(2 * TTL_DEFAULT).await;
        }
    });
}
