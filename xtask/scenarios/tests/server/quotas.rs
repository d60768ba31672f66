//! Quotas in a cluster that shares its measurements, and the search for large buckets.

use crate::server::guard_of;
use rondel_access::{Access, DemandVnode, Limited, Quota, Target};
use rondel_core::{
    Cluster,
    request::Total,
    testing::{CrashMode, Shape, Sim, TestCluster},
    vnode::Vnode as _,
};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, Config, Content, KvVnode, PropsChange, PutOptions, VnodeConfig};
use rondel_proto::riak::messages::{RpbContent, RpbPutReq};
use rondel_server::{
    Principal,
    pbc::{KvService, PbService as _},
    usage::Usage,
};
use std::{collections::BTreeMap, time::Duration};

/// Long enough for failure detection, or for a node to measure a quota and the others to fetch the result.
const NOTICED: Duration = Duration::from_secs(20);

fn run(nodes: u32, test: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(52);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        rondel_access::counting(node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(()))
    });
    sim.run_until(async {
        cluster.form().await;
        test(&cluster).await;
    });
}

/// A node's client interface, which enforces quotas.
struct Listener {
    access: Access,
    /// Bypasses the quotas.
    kv: Client,
    pb: KvService,
}

impl Listener {
    fn of(node: &Cluster) -> Self {
        let access = Access::new(node, false);
        let kv = Client::new(node, Config::default());
        let guard = guard_of(node, &access);
        Self { access, pb: KvService::new(node, kv.clone(), guard), kv }
    }

    async fn put(&self, bucket: &'static str) -> Result<(), String> {
        let content = RpbContent { value: "v".into(), ..RpbContent::default() };
        let put = RpbPutReq { bucket: bucket.into(), key: Some("k".into()), content, ..RpbPutReq::default() };
        self.pb.put(&Principal::default(), put).await.map(drop).map_err(|error| error.to_string())
    }
}

async fn fill(kv: &Client, bucket: &Bucket, keys: u32, value_bytes: usize) {
    for key in 0..keys {
        let content = Content::text("x".repeat(value_bytes));
        kv.put(bucket, Some(key.to_string().as_bytes()), content, PutOptions::default()).await.unwrap();
    }
}

/// Checks that every listener admits writes to a new bucket, and refuses them once its quota is full.
async fn assert_enforced(
    cluster: &TestCluster,
    listeners: &BTreeMap<u32, Listener>,
    name: &'static str,
) -> Limited {
    let (first, bucket) = (listeners.values().next().unwrap(), Bucket::new(name).unwrap());
    let limited = Limited::On(Target::Bucket(bucket.clone()));
    first.access.set_quota(&limited, Quota { objects: Some(10), ..Quota::default() }).await.unwrap();
    for _ in 0..2 {
        cluster.control().sleep(NOTICED / 2).await;
        for (node, listener) in listeners {
            assert_eq!(listener.put(name).await, Ok(()), "{name} on node {node}");
        }
    }
    // The usage is an estimate while a node is down.
    fill(&first.kv, &bucket, 20, 1).await;
    cluster.control().sleep(NOTICED).await;
    for (node, listener) in listeners {
        let refusal = listener.put(name).await.err().unwrap_or_default();
        assert!(refusal.contains("of 10 objects"), "{name} on node {node}: {refusal:?}");
    }
    let wanted = [(limited.clone(), Duration::MAX)];
    let shared = first.access.demands().share_usage(&BTreeMap::new(), &wanted).await.unwrap();
    assert!(shared.known[&limited].total.items >= 10, "the nodes have shared their measurement");
    limited
}

#[test]
fn all_of_nine_nodes_enforce_quotas_after_the_measuring_node_and_the_aggregator_stop() {
    run(9, async |cluster| {
        let mut listeners = BTreeMap::new();
        for node in cluster.nodes() {
            listeners.insert(node, Listener::of(&cluster.node(node).await));
        }
        let limited = assert_enforced(cluster, &listeners, "all-up").await;

        // A node takes the next turn to measure, and loses power before it reports.
        let aggregator = cluster.owners_of(DemandVnode::position(b"demand"))[0];
        let measuring = (aggregator + 1) % 9;
        let (demands, wanted) = (listeners[&measuring].access.demands(), [(limited, Duration::ZERO)]);
        while demands.share_usage(&BTreeMap::new(), &wanted).await.unwrap().to_measure.is_empty() {
            cluster.control().sleep(Duration::from_millis(50)).await;
        }
        for (node, bucket) in [(measuring, "measuring-node-down"), (aggregator, "aggregator-down")] {
            cluster.crash(node, CrashMode::LoseAll);
            listeners.remove(&node);
            cluster.control().sleep(NOTICED).await;
            assert_enforced(cluster, &listeners, bucket).await;
        }
    });
}

#[test]
fn buckets_above_either_limit_are_found_even_while_an_owner_is_down() {
    run(4, async |cluster| {
        let node = cluster.node(0).await;
        let kv = Client::new(&node, Config::default());
        let placed = PropsChange::from_json(&serde_json::json!({ "placement": "bucket" })).unwrap();
        kv.create_type(b"carts", &placed).await.unwrap();
        kv.activate_type(b"carts").await.unwrap();
        let (usage, limit) = (Usage::new(&node, kv.clone()), Total { items: 5, bytes: 10_000 });
        let large = async || {
            cluster.control().sleep(NOTICED).await;
            let large = usage.of_buckets_above(b"carts", limit).await.unwrap();
            large.into_iter().map(|(bucket, total)| (bucket, total.items)).collect::<BTreeMap<_, _>>()
        };
        let bucket = |name: &'static str| Bucket::typed("carts", name).unwrap();
        for name in ["at-the-limit", "also-at-the-limit"] {
            fill(&kv, &bucket(name), 5, 1).await;
        }
        assert_eq!(large().await, BTreeMap::new());
        fill(&kv, &bucket("many-keys"), 6, 1).await;
        fill(&kv, &bucket("many-bytes"), 1, 10_000).await;
        let expected = BTreeMap::from([(bucket("many-keys"), 6), (bucket("many-bytes"), 1)]);
        assert_eq!(large().await, expected);
        let owners = cluster.owners_of(kv.buckets().position_of_bucket(b"carts", b"many-keys").unwrap());
        cluster.kill(owners.into_iter().find(|owner| *owner != 0).unwrap());
        assert_eq!(large().await, expected);
    });
}
