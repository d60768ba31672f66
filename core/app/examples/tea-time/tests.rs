//! Runs the shop on three simulated nodes, in virtual time.

use super::{
    board::{self, Board},
    orders::{Order, OrderCalls as _},
    seats::{Seat, SeatCalls as _},
    shop,
};
use rondel_core::testing::{Shape, Sim, TestCluster};
use std::time::Duration;

#[test]
fn a_booking_and_its_timer_outlast_a_node() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.entity::<Seat>());

    sim.run_until(async {
        cluster.form().await;
        let seats = cluster.node(0).await.entities::<Seat>();
        assert_eq!(seats.book("window", "ada".into()).await, Ok(true));

        let host = (0..3).find(|number| cluster.running(*number).unwrap().live_entities() > 0).unwrap();
        cluster.kill(host);
        sim.sleep(Duration::from_secs(20)).await;
        let seats = cluster.node((host + 1) % 3).await.entities::<Seat>();
        assert_eq!(seats.book("window", "bob".into()).await, Ok(false));

        sim.sleep(Duration::from_secs(50)).await;
        assert_eq!(seats.guest("window").await, Ok(None));
    });
}

#[test]
fn an_order_is_served_although_the_node_that_brews_it_dies() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| shop(node, 4));
    let backlog = async |number| {
        let boards = cluster.node(number).await.registers::<Board>();
        boards.get(board::KEY).await.unwrap().unwrap().value.cups
    };

    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        node.table::<Order>().place("ada-1", 20).await.unwrap();
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!(backlog(0).await, 20);

        node.table::<Order>().place("ada-1", 25).await.unwrap();
        let holder = node.lease("kettle").holder().await.unwrap().unwrap();
        let brewer = (0..3).find(|number| TestCluster::name_of(*number) == holder).unwrap();
        cluster.kill(brewer);
        sim.sleep(Duration::from_secs(70)).await;
        assert_eq!(backlog((brewer + 1) % 3).await, 0);
    });
}
