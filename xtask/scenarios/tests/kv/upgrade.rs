//! A rolling upgrade in which some members do not have the service yet.

use crate::kv::harness::{all, bucket, put};
use rondel_core::{
    proto::id::Position,
    ring::{Partition, position_of},
    testing::{Shape, Sim, TestCluster},
    vnode::{BoxError, Registry, Stateless, Vnode},
};
use rondel_kv::{Client, Config, KvVnode, ListOptions, VnodeConfig};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// What all members know.
struct Known;

impl Stateless for Known {}

impl Vnode for Known {
    const NAME: &'static str = "known";
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(_: &mut Registry<Self>) {}

    fn position(key: &[u8]) -> Position {
        position_of(&[key])
    }
}

#[test]
fn the_first_member_that_knows_a_service_lists_what_it_has() {
    for upgraded in 1..=3 {
        let (sim, started) = (Sim::new(81), AtomicU32::new(0));
        let application = move |builder: rondel_core::node::Builder| {
            let builder = builder.service::<Known>(());
            match started.fetch_add(1, Relaxed) < upgraded {
                true => builder.service::<KvVnode>(VnodeConfig::default()),
                false => builder,
            }
        };
        let cluster = TestCluster::new(&sim, Shape::of(3), application);
        sim.run_until(async {
            cluster.form().await;
            let node = cluster.node(0).await;
            node.serving().await.unwrap();
            let client = Client::new(&node, Config::default());
            let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
            assert_eq!(listed.unwrap(), [""; 0], "{upgraded} are upgraded");
            put(&client, "a", None).await.unwrap();
            let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
            assert_eq!(listed.unwrap(), ["k"], "{upgraded} are upgraded");
        });
    }
}

#[test]
fn slots_move_from_members_that_lack_a_stateless_service() {
    let sim = Sim::new(81);
    let earlier = |builder: rondel_core::node::Builder| builder.service::<KvVnode>(VnodeConfig::default());
    let cluster = TestCluster::new(&sim, Shape::of(3), earlier);

    sim.run_until(async {
        cluster.form().await;
        cluster.install(3, move |builder| earlier(builder).service::<Known>(()));
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
    });
}
