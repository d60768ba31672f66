//! Runs the shop's handlers on three simulated nodes, under random faults.

use super::*;
use futures_util::future::{join, join_all};
use rondel_core::testing::{Link, Shape, Sim, TestCluster, nemesis::Draw};
use std::time::Duration;

/// Each order's customer, address and units of tea, and how it must end. Each also has one pot.
const ORDERS: [(&str, &str, u16, State); 5] = [
    ("ada", "home", 2, State::Shipped),
    ("ada", "nowhere", 3, State::Refunded),
    ("penniless", "home", 4, State::Expired),
    ("ada", "home", 999, State::Absent),
    ("ada", "home", 5, State::Shipped),
];

/// Places and pays an order, and repeats both on one node after another until they are answered.
async fn buy(sim: &Sim, cluster: &TestCluster, number: u8) {
    let (customer, address, tea, _) = ORDERS[usize::from(number)];
    let items = [("pot".into(), 1), ("tea".into(), tea)].into();
    let cart =
        Cart { customer: customer.into(), address: address.into(), items, pay_within_ms: 90_000, note: None };
    sim.sleep(Duration::from_secs(3) * number.into()).await;

    for attempt in 0..60 {
        sim.sleep(Duration::from_secs(1)).await;
        let Some(node) = cluster.running(attempt % 3).map(extract::State) else { continue };
        let requests = async {
            _ = place(node.clone(), Path(number.to_string()), Json(cart.clone())).await?;
            pay(node, Path(number.to_string())).await
        };
        // The requests of a node that dies never return.
        tokio::select! {
            biased;
            Ok(_) | Err((StatusCode::CONFLICT, _)) = requests => return,
            () = sim.sleep(Duration::from_secs(5)) => {}
        }
    }
    panic!("order {number} got no answer");
}

#[test]
fn stock_and_money_are_conserved_under_faults() {
    for seed in 0..2 {
        let sim = Sim::new(seed);
        let cluster = TestCluster::new(&sim, Shape::of(3), add_shop);
        let faults =
            Draw { window: Duration::from_secs(20), ..Draw::new(3) }.schedule(&mut sim.rng("faults"));

        sim.run_until(async {
            cluster.form().await;
            for key in ["stock/tea", "stock/pot", "accounts/ada"] {
                cluster.node(0).await.entities::<Balance>().set(key, 100).await.unwrap();
            }

            let buyers = join_all((0..5).map(|number| buy(&sim, &cluster, number)));
            join(buyers, faults.play(&cluster, &Link::default())).await;
            cluster.settle().await.unwrap();
            sim.sleep(Duration::from_secs(120)).await;

            let node = extract::State(cluster.node(0).await);
            for (number, (.., expected)) in ORDERS.into_iter().enumerate() {
                let state = node.entities::<Order>().settled(number.to_string()).await.unwrap();
                assert_eq!(state, Some(expected), "order {number}, seed {seed}:\n{faults}");
            }
            for (key, expected) in
                [("stock/tea", 100 - 7), ("stock/pot", 100 - 2), ("accounts/ada", 100 - 9 * 3)]
            {
                let balance = node.entities::<Balance>().states().get(key).await.unwrap().unwrap();
                assert_eq!(balance.0, expected, "{key}, seed {seed}:\n{faults}");
            }
            assert_eq!(*most_sold(node.clone()).await.unwrap(), Some(7));
            assert_eq!(*open_orders(node).await.unwrap(), 0);
        });
    }
}
