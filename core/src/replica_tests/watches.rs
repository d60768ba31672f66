//! Watches of keys.

use super::fixture::{Highest, cluster, write_to_owner};
use crate::testing::{Shape, Sim};
use rondel_proto::Msg;
use std::time::Duration;

#[test]
fn what_nobody_watches_any_more_is_forgotten_here_and_where_it_was_told_of() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        let nodes = [cluster.node(0).await, cluster.node(1).await, cluster.node(2).await];
        let numbers = nodes[0].table::<Highest>();
        let (mut first, mut second) = (numbers.read("key").watch(), numbers.read("key").watch());
        assert_eq!((first.next().await, second.next().await), (Some(None), Some(None)));
        sim.sleep(Duration::from_secs(1)).await;
        assert!(nodes.iter().all(|node| node.shared().master.audience().rows() == 1));
        let reads = || numbers.read("key").watch().after;
        let before = reads();
        sim.sleep(Duration::from_secs(1)).await;
        for written in nodes.each_ref().map(|node| write_to_owner(node.shared())) {
            written.await.unwrap();
        }
        let seven = Some(Some(Msg::new(&Highest(7))));
        assert_eq!((first.next().await, second.next().await), (seven.clone(), seven));
        sim.sleep(Duration::from_secs(1)).await;
        // One read for the watch that `reads` creates, and one for the write.
        assert_eq!(reads() - before, 2);
        assert_eq!(nodes[0].shared().requests.watches.count(), 1, "both share what is read");
        drop(first);
        sim.sleep(Duration::from_secs(1)).await;
        assert_eq!(nodes[0].shared().requests.watches.count(), 1);
        drop(second);
        sim.sleep(Duration::from_secs(1)).await;
        assert_eq!(nodes[0].shared().requests.watches.count(), 0);
        for node in &nodes {
            assert_eq!(node.shared().master.audience().rows(), 0);
        }
    });
}
