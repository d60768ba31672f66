//! Tests on a simulated cluster of three nodes.

use super::{add_services, names::claim};
use rondel_core::testing::{Shape, Sim, TestCluster};

#[test]
fn one_of_many_concurrent_claims_of_a_name_wins() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), add_services);
    sim.run_until(async {
        cluster.form().await;
        let users = ["ann", "bob", "cy", "dee", "eve", "flo"];
        let nodes = [cluster.node(0).await, cluster.node(1).await, cluster.node(2).await];
        let by = async |user: usize| claim(&nodes[user % 3], "ada", users[user]).await.unwrap();
        let won = <[bool; 6]>::from(tokio::join!(by(0), by(1), by(2), by(3), by(4), by(5)));
        assert_eq!(won.iter().filter(|won| **won).count(), 1, "{won:?}");

        // A repeated claim, as after an unknown outcome, has the same result.
        for (user, won) in won.into_iter().enumerate() {
            assert_eq!(by(user).await, won, "{}", users[user]);
        }
    });
}
