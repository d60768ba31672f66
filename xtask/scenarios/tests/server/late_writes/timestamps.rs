//! Writes in ordinary buckets that are delayed although no node stalls. Only their timestamps can order them.

use super::*;
use rondel_core::{
    request::{ClientConnection, RequestOrigin},
    testing::Link,
};
use rondel_kv::Writes;

/// Longer than any client is assumed to wait.
const DELAY: Duration = Duration::from_secs(2);

impl Nodes {
    /// Returns the origin of a request that a node receives now, and holds back for [`DELAY`].
    async fn delayed_origin(&self, node: u32) -> RequestOrigin {
        let node = self.0.node(node).await;
        let origin = RequestOrigin::new(&ClientConnection::new(node.env()), node.env().now());
        self.sleep(DELAY).await;
        origin
    }

    async fn put_blindly(&self, node: u32, kind: &'static str, value: &str) {
        let client = self.client(node).await;
        client.put(&bucket(kind), Some(b"k"), Content::text(value), PutOptions::default()).await.unwrap();
    }
}

#[test]
fn a_forwarded_put_that_a_link_delays_undoes_no_later_put_or_delete() {
    run(async |nodes| {
        for (kind, later) in ORDINARY.into_iter().flat_map(|kind| [(kind, Some("2")), (kind, None)]) {
            let (owners, outsider) = nodes.placement(kind, "k");
            let net = nodes.0.control().net();
            net.set_link(
                outsider,
                owners[0],
                Link { latency_min: DELAY, latency_max: DELAY, ..Link::perfect() },
            );

            nodes.put_blindly(outsider, kind, "1").await;
            match later {
                Some(value) => nodes.set(owners[1], kind, "k", value).await,
                None => nodes.delete(owners[1], kind, "k").await,
            }
            nodes.sleep(DELAY).await;
            net.reset_links();

            nodes.sleep(SETTLED).await;
            let live: Vec<_> = nodes.values(kind, "k").await.into_iter().flatten().collect();
            assert_eq!(live, Vec::from_iter(later), "{kind}");
        }
    });
}

#[test]
fn a_put_that_has_waited_in_its_first_node_is_older_than_the_writes_that_overtook_it() {
    run(async |nodes| {
        for kind in ORDINARY {
            let (owners, outsider) = nodes.placement(kind, "k");
            for (node, later) in
                [(owners[0], Some("2")), (outsider, Some("2")), (owners[0], None), (outsider, None)]
            {
                let origin = nodes.delayed_origin(node).await;
                nodes.set(owners[1], kind, "k", "2").await;
                if later.is_none() {
                    nodes.delete(owners[1], kind, "k").await;
                }

                origin.scope(nodes.put_blindly(node, kind, "1")).await;
                assert_eq!(nodes.newest(kind, "k").await.as_deref(), later, "{kind}, node {node}");
            }
        }
    });
}

#[test]
fn a_delete_that_has_waited_removes_only_what_preceded_it() {
    run(async |nodes| {
        for kind in ORDINARY {
            nodes.put_blindly(1, kind, "before").await;
            let origin = nodes.delayed_origin(0).await;
            nodes.put_blindly(1, kind, "after").await;

            origin.scope(nodes.delete(0, kind, "k")).await;
            let live: Vec<_> = nodes.values(kind, "k").await.into_iter().flatten().collect();
            assert_eq!(live, ["after"], "{kind}");
            assert_eq!(nodes.newest(kind, "k").await.as_deref(), Some("after"));
        }
    });
}

#[test]
fn a_touch_that_has_waited_does_not_undo_a_later_touch() {
    run(async |nodes| {
        let client = nodes.client(0).await;
        let touch = async |kind, seconds| {
            client.touch(&bucket(kind), b"k", Duration::from_secs(seconds), Writes::default()).await.unwrap()
        };

        for kind in ORDINARY {
            nodes.put_blindly(1, kind, "v").await;
            let origin = nodes.delayed_origin(0).await;
            assert!(touch(kind, 3_600).await);

            assert!(origin.scope(touch(kind, 5)).await);
            nodes.sleep(SETTLED).await;
            assert_eq!(nodes.newest(kind, "k").await.as_deref(), Some("v"), "{kind}");
        }
    });
}

#[test]
fn a_put_that_has_waited_alone_takes_effect() {
    run(async |nodes| {
        for kind in ORDINARY {
            for node in nodes.0.nodes() {
                nodes.set(0, kind, "k", "before").await;
                let origin = nodes.delayed_origin(node).await;

                origin.scope(nodes.put_blindly(node, kind, "slow")).await;
                assert_eq!(nodes.newest(kind, "k").await.as_deref(), Some("slow"), "{kind}, node {node}");
            }
        }
    });
}

#[test]
fn the_later_of_two_blind_puts_wins_although_its_node_has_a_slower_clock() {
    run(async |nodes| {
        let (owners, outsider) = nodes.placement(LAST_WRITE_WINS, "k");
        let control = nodes.0.control();
        // Cluster time corrects no clock that is less than a second off.
        control.set_unix_time(owners[1], control.true_time() + Duration::from_millis(900));
        control.set_unix_time(outsider, control.true_time() - Duration::from_millis(900));
        nodes.sleep(SETTLED).await;

        for node in [outsider, owners[0]] {
            nodes.put_blindly(owners[1], LAST_WRITE_WINS, "1").await;
            nodes.sleep(Duration::from_millis(20)).await;
            nodes.put_blindly(node, LAST_WRITE_WINS, "2").await;

            assert_eq!(nodes.newest(LAST_WRITE_WINS, "k").await.as_deref(), Some("2"), "node {node}");
        }
    });
}
