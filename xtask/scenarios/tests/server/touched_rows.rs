//! A request is charged for the whole row that it changes, whichever node coordinates it.

use rondel_core::{
    request::measure_rows,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::{Client, Config, DtVnode, Key};
use std::pin::pin;

#[test]
fn a_small_update_of_a_large_set_is_measured_on_owners_and_on_other_nodes() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(5), |node| node.service::<DtVnode>(()));
    sim.run_until(async {
        cluster.form().await;
        let set_on = async |node| {
            Client::new(&cluster.node(node).await, Config::default())
                .set(Key::new("default", "b", "k").unwrap())
        };
        set_on(0).await.add(["x".repeat(50_000)]).await.unwrap();
        cluster.settle().await.unwrap();

        for node in cluster.nodes() {
            let set = set_on(node).await;
            let mut touched = 0;
            measure_rows(pin!(set.add(["small"])), |bytes| touched += bytes).await.unwrap();
            assert!((50_000..52_000).contains(&touched), "node {node}: {touched}");
        }
    });
}
