//! Membership events that an application receives.

use crate::counter::Count;
use rondel_core::{
    node::{MemberEvent, MemberEvents},
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

/// Longer than all nodes need to notice a member's change.
const SEEN: Duration = Duration::from_secs(10);

/// Drains the pending events.
async fn told(cluster: &TestCluster, events: &mut MemberEvents) -> Vec<String> {
    let mut told = Vec::new();
    loop {
        let event = tokio::select! { biased;
            event = events.next() => event.expect("the node runs"),
            () = cluster.control().sleep(SEEN) => return told,
        };
        told.push(match event {
            MemberEvent::Joined { name, .. } => format!("{name} joined"),
            MemberEvent::Up { name, .. } => format!("{name} up"),
            MemberEvent::Down { name, .. } => format!("{name} down"),
            MemberEvent::Left { name, .. } => format!("{name} left"),
            other => panic!("an event that nobody knows: {other:?}"),
        });
    }
}

#[test]
fn a_program_hears_who_is_there_who_is_away_and_who_comes_and_goes() {
    let sim = Sim::new(311);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        cluster.kill(2);
        sim.sleep(SEEN).await;
        let mut events = cluster.node(0).await.member_events();
        let mut first = told(&cluster, &mut events).await;
        first.sort();
        let up = ["node-0 joined", "node-0 up", "node-1 joined", "node-1 up", "node-2 down", "node-2 joined"];
        assert_eq!(first, up);

        cluster.start(2);
        assert_eq!(told(&cluster, &mut events).await, ["node-2 up"]);
        // The node returns before it is marked down, but as a new process.
        cluster.restart(1);
        assert_eq!(told(&cluster, &mut events).await, ["node-1 down", "node-1 up"]);

        cluster.join(3).await;
        // It belongs to the cluster before it serves, for a moment that may pass unseen.
        let mut joined = told(&cluster, &mut events).await;
        joined.retain(|event| event != "node-3 down");
        assert_eq!(joined, ["node-3 joined", "node-3 up"]);
        cluster.commit().await.expect("there is a plan");
        cluster.settle().await.expect("slots have moved");
        cluster.leave(3).await.expect("three are enough");
        cluster.left(3).await;
        let last = told(&cluster, &mut events).await;
        assert_eq!(last.last().map(String::as_str), Some("node-3 left"));

        cluster.node(0).await.shutdown().await;
        assert_eq!(events.next().await, None);
    });
}
