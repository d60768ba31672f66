//! No attempt of a finished call undoes a later call.

mod fences;
mod sockets;
mod timestamps;

use super::{connect, listen};
use bytes::{Bytes, BytesMut};
use rondel_core::{
    node::Builder,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{
    Bucket, Client, Config, ConsistentObject, Content, DeleteOptions, Fetched, GetOptions, KvVnode, Need,
    PropsChange, PutOptions, VnodeConfig,
};
use rondel_proto::riak::{Code, ErrorCode, attempt, messages::*, pbc};
use rondel_server::{Guard, pbc::PbLimits};
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

const SIBLINGS: &str = "siblings";
const LAST_WRITE_WINS: &str = "lww";
const CONSISTENT: &str = "strong";
const ORDINARY: [&str; 2] = [SIBLINGS, LAST_WRITE_WINS];
const ALL_TYPES: [&str; 3] = [SIBLINGS, LAST_WRITE_WINS, CONSISTENT];

/// Every late message has arrived by then, and every node sees the others up.
const SETTLED: Duration = Duration::from_secs(30);

/// Four listening nodes, so that each key has a node that must forward its writes.
struct Nodes(TestCluster);

fn application(node: Builder) -> Builder {
    node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(()).register::<ConsistentObject>()
}

fn run(test: impl AsyncFnOnce(Nodes)) {
    run_release(application, test);
}

fn run_release(release: fn(Builder) -> Builder, test: impl AsyncFnOnce(Nodes)) {
    let sim = Sim::new(111);
    let nodes = Nodes(TestCluster::new(&sim, Shape::of(4), release));

    sim.run_until(Box::pin(async {
        nodes.0.form().await;
        for node in nodes.0.nodes() {
            nodes.listen(node).await;
        }

        let client = nodes.client(0).await;
        let properties = [json!({}), json!({ "last_write_wins": true }), json!({ "consistent": true })];
        for (kind, properties) in ALL_TYPES.into_iter().zip(properties) {
            client.create_type(kind.as_bytes(), &PropsChange::from_json(&properties).unwrap()).await.unwrap();
            client.activate_type(kind.as_bytes()).await.unwrap();
        }
        nodes.set(0, CONSISTENT, "enables registers", "").await;
        nodes.sleep(SETTLED).await;
        test(nodes).await;
    }));
    assert_eq!(sim.panicked_work(), 0);
}

impl Nodes {
    async fn listen(&self, node: u32) {
        let node = self.0.node(node).await;
        listen(&node, Guard::open(node.env()), PbLimits::default());
    }

    async fn client(&self, node: u32) -> Client {
        Client::new(&self.0.node(node).await, Config::default())
    }

    async fn sleep(&self, duration: Duration) {
        self.0.control().sleep(duration).await;
    }

    /// Returns a key's owners in slot order, and the node that is none.
    fn placement(&self, kind: &'static str, key: &str) -> (Vec<u32>, u32) {
        let position = rondel_buckets::position(&bucket(kind).row(key.as_bytes()).unwrap());
        let owners = self.0.owners_of_first(3, position);
        let outsider = (0..4).find(|node| !owners.contains(node)).unwrap();
        (owners, outsider)
    }

    async fn get(&self, node: u32, kind: &'static str, key: &str, r: Need) -> Option<Fetched> {
        let options = GetOptions { r: Some(r), ..GetOptions::default() };
        self.client(node).await.get(&bucket(kind), key.as_bytes(), options).await.unwrap()
    }

    /// Reads a key and replaces it, as the clients' `set` does.
    async fn set(&self, node: u32, kind: &'static str, key: &str, value: &str) {
        let context = self.get(node, kind, key, Need::Quorum).await.map(|found| found.context);
        let options = PutOptions { context: context.unwrap_or_default(), ..PutOptions::default() };
        let client = self.client(node).await;
        client.put(&bucket(kind), Some(key.as_bytes()), Content::text(value), options).await.unwrap();
    }

    async fn delete(&self, node: u32, kind: &'static str, key: &str) {
        self.client(node)
            .await
            .delete(&bucket(kind), key.as_bytes(), DeleteOptions::default())
            .await
            .unwrap();
    }

    /// Returns what all replicas hold together, newest first. A tombstone is `None`.
    async fn values(&self, kind: &'static str, key: &str) -> Vec<Option<String>> {
        let siblings =
            self.get(0, kind, key, Need::All).await.map(|found| found.siblings).unwrap_or_default();
        let text = |content: Content| (!content.tombstone).then(|| String::from_utf8(content.value).unwrap());
        siblings.into_iter().map(|sibling| text(sibling.content)).collect()
    }

    async fn newest(&self, kind: &'static str, key: &str) -> Option<String> {
        self.values(kind, key).await.into_iter().next().flatten()
    }

    /// Opens a connection, and sends a frame without waiting for the response.
    async fn send(&self, node: u32, frame: &[u8]) -> DuplexStream {
        let mut connection = connect(self.0.control(), node).unwrap();
        connection.write_all(frame).await.unwrap();
        connection
    }

    async fn call(&self, node: u32, frame: &[u8]) -> Result<(), ErrorCode> {
        response(&mut self.send(node, frame).await).await
    }
}

fn bucket(kind: &'static str) -> Bucket {
    Bucket::typed(kind, "b").unwrap()
}

/// A client's id for one of its calls, and the number of an attempt.
type Attempt = Option<(u8, u32)>;

fn call_id(attempt: Attempt) -> Option<Bytes> {
    attempt.map(|(call, _)| vec![call; 16].into())
}

/// Returns the frame of a put without a context.
fn put(kind: &'static str, key: &'static str, value: &'static str, attempt: Attempt) -> BytesMut {
    let request = RpbPutReq {
        r#type: Some(kind.into()),
        bucket: "b".into(),
        key: Some(key.into()),
        content: RpbContent { value: value.into(), ..RpbContent::default() },
        request_id: call_id(attempt),
        ..RpbPutReq::default()
    };

    let mut frame = BytesMut::new();
    pbc::put(&mut frame, &request).unwrap();
    if let Some((_, number)) = attempt {
        attempt::append(&mut frame, None, number);
    }
    frame
}

/// Returns the frame of a delete without a context.
fn delete(kind: &'static str, key: &'static str, attempt: Attempt) -> BytesMut {
    let request =
        RpbDelReq { r#type: Some(kind.into()), bucket: "b".into(), key: key.into(), ..RpbDelReq::default() };

    let mut frame = BytesMut::new();
    pbc::put(&mut frame, &request).unwrap();
    if let Some((_, number)) = attempt {
        attempt::append(&mut frame, call_id(attempt), number);
    }
    frame
}

/// Reads exactly one response.
async fn response(connection: &mut DuplexStream) -> Result<(), ErrorCode> {
    let mut frame = vec![0; connection.read_u32().await.unwrap() as usize];
    connection.read_exact(&mut frame).await.unwrap();

    match frame[0] == Code::RpbErrorResp.number() {
        true => Err(pbc::error_code(&frame[1..]).unwrap()),
        false => Ok(()),
    }
}
