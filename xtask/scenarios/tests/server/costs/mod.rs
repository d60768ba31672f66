//! Counts what gets, puts and an idle minute cost four nodes, and checks the counts against `xtask/budget.toml`.
//!
//! Nothing here may depend on the machine or on real time. See "Request costs" in docs/internals/testing.md.
//!
//! A client sends one request at a time, with values of 1 KiB, to an owner of the key, except in the forwarded puts.
//! Each count is the total of all nodes, including their background work. Allocations are those of the test's thread,
//! and so include the simulator and the client. Timers and clock reads are calls of `Env`, without those of QUIC. Sent
//! bytes are UDP payloads, written bytes include the log's padding, and stored bytes count all three replicas.

mod fixture;
mod http;
mod limits;

use crate::{
    allocator::Allocated,
    pb_client::{ask, connect},
};
use bytes::Bytes;
use fixture::{DRAIN, MINUTE, listen, simulate};
use http::HttpClients;
use limits::{Costs, Counts};
use rondel_core::{
    node::NodeConfig,
    store::row::Body,
    testing::{RowKind, TestCluster},
};
use rondel_kv::Bucket;
use rondel_proto::riak::messages::{RpbContent, RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp};
use rondel_server::interfaces::ListenerContext;
use std::time::Duration;
use tokio::io::DuplexStream;

const NODES: u32 = 4;
/// Each node receives an equal share of a phase's 1,000 requests, so that their positions on the ring even out.
const REQUESTS_PER_NODE: usize = 250;
/// These fill pools and tables, register the metrics, and initialize the process's statics.
const WARM_UP_REQUESTS_PER_NODE: usize = 25;
const VALUE_BYTES: usize = 1_024;
const BUCKET: &str = "costs";

#[test]
fn gets_puts_and_an_idle_minute_stay_within_the_budget() {
    // Random rounds of anti-entropy would blur the short phases, so only the idle cluster has them.
    let mut costs = simulate(NODES, Duration::MAX, count_requests);
    let idle = simulate(NODES, NodeConfig::new("", "").exchange_every, async |cluster, _| {
        count(cluster, cluster.control().sleep(MINUTE)).await
    });

    costs.insert("idle_minute".into(), idle);
    limits::enforce(&costs);
}

/// The phases follow each other at once, so that they end before the stores flush.
async fn count_requests(cluster: &TestCluster, contexts: &[ListenerContext<'_>]) -> Costs {
    let mut clients = Clients::connect(cluster);
    for is_owned in [true, false] {
        let keys = keys(cluster, "warm", is_owned, WARM_UP_REQUESTS_PER_NODE);
        clients.put_all(&keys).await;
        clients.get_all(&keys).await;
    }

    let mut costs = Costs::new();
    let owned = keys(cluster, "near", true, REQUESTS_PER_NODE);
    let foreign = keys(cluster, "away", false, REQUESTS_PER_NODE);
    for (name, keys) in [("puts", &owned), ("forwarded_puts", &foreign)] {
        let stored_before = stored_bytes(cluster).await;
        let mut counts = count(cluster, clients.put_all(keys)).await;
        counts.insert("stored_bytes".into(), stored_bytes(cluster).await - stored_before);
        costs.insert(name.into(), counts);
    }

    costs.insert("gets".into(), count(cluster, clients.get_all(&owned)).await);

    contexts.iter().for_each(|context| listen(context, http::PORT, rondel_server::http::open_with(context)));
    let mut clients = HttpClients::connect(cluster, clients.value);
    let warm = keys(cluster, "heat", true, WARM_UP_REQUESTS_PER_NODE);
    clients.put_all(&warm).await;
    clients.get_all(&warm).await;

    let owned = keys(cluster, "http", true, REQUESTS_PER_NODE);
    costs.insert("http_puts".into(), count(cluster, clients.put_all(&owned)).await);
    costs.insert("http_gets".into(), count(cluster, clients.get_all(&owned)).await);
    costs
}

/// Returns keys of equal length, each with the node to ask for it. That node owns the key, or else must forward a put.
fn keys(cluster: &TestCluster, prefix: &str, is_owned: bool, per_node: usize) -> Vec<(u32, Bytes)> {
    let bucket = Bucket::new(BUCKET).unwrap();
    let owners = |key: &Bytes| cluster.owners_of(rondel_buckets::position(&bucket.row(key).unwrap()));
    let mut keys = Vec::new();
    for node in 0..NODES {
        let names = (0..).map(|number| Bytes::from(format!("{prefix}-{node}-{number:05}")));
        let chosen = names.filter(|key| owners(key).contains(&node) == is_owned);
        keys.extend(chosen.take(per_node).map(|key| (node, key)));
    }
    keys
}

/// A connection to each node. Only one request is in flight at a time.
struct Clients {
    connections: Vec<DuplexStream>,
    value: Bytes,
}

impl Clients {
    fn connect(cluster: &TestCluster) -> Self {
        // Random bytes do not compress.
        let mut value = vec![0; VALUE_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut value);

        let connections = (0..NODES).map(|node| connect(cluster.control(), node).unwrap()).collect();
        Self { connections, value: value.into() }
    }

    async fn put_all(&mut self, keys: &[(u32, Bytes)]) {
        for (node, key) in keys {
            let content = RpbContent { value: self.value.clone(), ..RpbContent::default() };
            let key = Some(key.clone());
            let put = RpbPutReq { bucket: BUCKET.into(), key, content, ..RpbPutReq::default() };
            ask::<_, RpbPutResp>(&mut self.connections[*node as usize], &put).await.unwrap();
        }
    }

    async fn get_all(&mut self, keys: &[(u32, Bytes)]) {
        for (node, key) in keys {
            let get = RpbGetReq { bucket: BUCKET.into(), key: key.clone(), ..RpbGetReq::default() };
            let found: RpbGetResp = ask(&mut self.connections[*node as usize], &get).await.unwrap();
            assert_eq!(found.content[0].value, self.value);
        }
    }
}

/// Returns what the cluster spends while `phase` runs.
async fn count(cluster: &TestCluster, phase: impl Future<Output = ()>) -> Counts {
    cluster.control().sleep(DRAIN).await;
    let before = totals(cluster);
    phase.await;
    cluster.control().sleep(DRAIN).await;
    let after = totals(cluster);

    before.into_iter().zip(after).map(|((name, before), (_, after))| (name.into(), after - before)).collect()
}

fn totals(cluster: &TestCluster) -> [(&'static str, u64); 10] {
    let control = cluster.control();
    let allocated = Allocated::by_this_thread();
    let activity = control.activity();
    let sum = |of_node: &dyn Fn(u32) -> u64| (0..NODES).map(of_node).sum();

    [
        ("allocations", allocated.count),
        ("allocated_bytes", allocated.bytes),
        ("polls", activity.polls),
        ("spawns", activity.spawns),
        ("timers", activity.timers),
        ("clock_reads", activity.clock_reads),
        ("datagrams", sum(&|node| control.net().sent(node).datagrams)),
        ("sent_bytes", sum(&|node| control.net().sent(node).bytes)),
        ("written_bytes", sum(&|node| control.disk(node).written_bytes())),
        ("syncs", sum(&|node| control.disk(node).syncs())),
    ]
}

/// Returns the size of all replicas of all items. The log pads its writes, so `written_bytes` can hide a larger row.
async fn stored_bytes(cluster: &TestCluster) -> u64 {
    let mut bytes = 0;
    for node in cluster.nodes() {
        for stored in cluster.rows(node).await.unwrap() {
            if let RowKind::Item { row: Ok(row), .. } = stored.kind
                && let Body::Item(item) = row.body
            {
                bytes += item.len() as u64;
            }
        }
    }
    bytes
}
