//! Flat cost per node: idle traffic does not grow with the cluster, and the failure detector allows for its size.

use rondel_core::{
    env::Rng,
    liveness::{Config, Liveness, Status},
    proto::id::NodeId,
    table::{Entry, Keyed},
    testing::{Link, Shape, Sim, TestCluster},
    vnode::{Registry, Storage},
    wire,
};
use std::time::Duration;

#[wire]
#[derive(Default)]
struct Highest(u64);

impl Entry for Highest {
    const NAME: &'static str = "highest";

    fn merge(&mut self, other: Self) {
        self.0 = self.0.max(other.0);
    }

    fn messages(_: &mut Registry<Keyed<Self>>) {}
}

/// Returns the datagrams that a node of an idle cluster sends in 20 seconds, on average.
fn idle_datagrams(nodes: u32) -> u64 {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(nodes),
        |node| node.table::<Highest>(Storage::Durable),
        |_, config| config.exchange_every = Duration::from_secs(10),
    );
    let sent = || (0..nodes).map(|node| sim.net().sent(node).datagrams).sum::<u64>();
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(15)).await;
        let before = sent();
        sim.sleep(Duration::from_secs(20)).await;
        (sent() - before) / u64::from(nodes)
    })
}

#[test]
fn an_idle_node_sends_hardly_more_in_a_cluster_of_three_times_the_size() {
    let (small, large) = (idle_datagrams(4), idle_datagrams(12));
    assert!(large * 4 <= small * 5, "{small} datagrams at 4 nodes, {large} at 12");
}

#[test]
fn a_first_probe_waits_for_handshakes_only_in_a_large_cluster() {
    let suspects_within_a_second = |members: u128| {
        let start = Sim::new(1).now();
        let mut detector = Liveness::new(NodeId(0), Config::default(), Rng::from_seed(1), start);
        detector.allow_for_handshakes(Duration::from_secs(2));
        detector.set_members((0..members).map(NodeId));
        (0..=20).for_each(|step| detector.tick(start + Duration::from_millis(50) * step));
        detector.statuses().any(|(_, status)| status != Status::Alive)
    };
    assert!(suspects_within_a_second(10) && !suspects_within_a_second(11));
}
