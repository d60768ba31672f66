//! The gets and puts whose instructions `cargo xtask instructions` counts, on three simulated nodes.
//!
//! Callgrind writes its counts whenever [`end_phase`] is called. Standard output names each phase, with its number of requests.

#![expect(clippy::unwrap_used, reason = "a request that fails ends the measurement")]
#![expect(clippy::print_stdout, reason = "`cargo xtask instructions` reads the phases")]

#[path = "../tests/server/costs/fixture.rs"]
mod fixture;
#[path = "../tests/pb_client/mod.rs"]
mod pb_client;

use bytes::Bytes;
use futures_util::future::join_all;
use pb_client::{ask, connect};
use rondel_core::testing::TestCluster;
use rondel_kv::{Client, Config, PropsChange};
use rondel_proto::riak::messages::{RpbContent, RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp};
use std::{
    process::{self, Command, Stdio},
    time::Duration,
};
use tokio::io::DuplexStream;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NODES: u32 = 3;
const CONNECTIONS: usize = 64;
const KEYS: usize = 4_096;
const VALUE_BYTES: usize = 1_024;
const BUCKET_TYPE: &str = "last";
const BUCKET: &str = "costs";

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Put,
}

fn main() {
    // Random rounds of anti-entropy would blur the phases.
    fixture::simulate(NODES, Duration::MAX, async |cluster, _| {
        create_bucket_type(cluster).await;
        let mut load = Load::connect(cluster);

        // The puts that are counted then overwrite.
        load.run(Operation::Put, CONNECTIONS, KEYS).await;
        begin_counting();

        for (name, operation, connections, requests) in [
            ("get", Operation::Get, CONNECTIONS, 1_024),
            ("put", Operation::Put, CONNECTIONS, 1_024),
            ("get, one connection", Operation::Get, 1, 256),
            ("put, one connection", Operation::Put, 1, 256),
        ] {
            // This fills the simulated caches.
            load.run(operation, connections, requests / 8).await;
            cluster.control().sleep(fixture::DRAIN).await;
            end_phase("warm-up", 0);

            load.run(operation, connections, requests).await;
            cluster.control().sleep(fixture::DRAIN).await;
            end_phase(name, requests);
        }
    });
}

/// Switches callgrind's instrumentation on. With it, the set-up would take minutes.
fn begin_counting() {
    let mut control = Command::new("callgrind_control");
    control.args(["--instr=on", &process::id().to_string()]).stdout(Stdio::null());
    assert!(control.status().unwrap().success(), "run this with `cargo xtask instructions`");
}

#[inline(never)]
fn end_phase(name: &str, requests: usize) {
    println!("{requests} {name}");
}

/// Creates a bucket type in which a put without a context replaces the value.
async fn create_bucket_type(cluster: &TestCluster) {
    let node = cluster.node(0).await;
    let client = Client::new(&node, Config::default());
    let properties = PropsChange::from_json(&serde_json::json!({ "allow_mult": false })).unwrap();
    client.buckets().create_type(BUCKET_TYPE.as_bytes(), &properties).await.unwrap();
    client.buckets().activate_type(BUCKET_TYPE.as_bytes()).await.unwrap();

    // The other nodes learn of the type meanwhile.
    cluster.control().sleep(Duration::from_secs(2)).await;
}

/// Connections that are spread over the nodes, and what they send.
struct Load {
    connections: Vec<DuplexStream>,
    keys: Vec<Bytes>,
    value: Bytes,
}

impl Load {
    fn connect(cluster: &TestCluster) -> Self {
        // Random bytes do not compress.
        let mut value = vec![0; VALUE_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut value);

        let nodes = (0..NODES).cycle().take(CONNECTIONS);
        Self {
            connections: nodes.map(|node| connect(cluster.control(), node).unwrap()).collect(),
            keys: (0..KEYS).map(|number| format!("key-{number:08}").into()).collect(),
            value: value.into(),
        }
    }

    /// Sends requests for the keys that have rested longest. Each connection has one request in flight.
    async fn run(&mut self, operation: Operation, connections: usize, requests: usize) {
        self.keys.rotate_left(requests);
        let value = &self.value;
        let shares = self.keys[KEYS - requests..].chunks(requests / connections);
        let clients = self.connections.iter_mut().zip(shares).map(async |(connection, keys)| {
            for key in keys {
                match operation {
                    Operation::Get => get(connection, key, value).await,
                    Operation::Put => put(connection, key, value).await,
                }
            }
        });
        join_all(clients).await;
    }
}

async fn get(connection: &mut DuplexStream, key: &Bytes, expected: &Bytes) {
    let request = RpbGetReq {
        r#type: Some(BUCKET_TYPE.into()),
        bucket: BUCKET.into(),
        key: key.clone(),
        ..RpbGetReq::default()
    };
    let found: RpbGetResp = ask(connection, &request).await.unwrap();
    assert_eq!(found.content[0].value, expected);
}

async fn put(connection: &mut DuplexStream, key: &Bytes, value: &Bytes) {
    let request = RpbPutReq {
        r#type: Some(BUCKET_TYPE.into()),
        bucket: BUCKET.into(),
        key: Some(key.clone()),
        content: RpbContent { value: value.clone(), ..RpbContent::default() },
        ..RpbPutReq::default()
    };
    ask::<_, RpbPutResp>(connection, &request).await.unwrap();
}
