//! The Protocol Buffers interface of simulated nodes: the same seed gives the same run, listeners included.

#![expect(clippy::unwrap_used, reason = "in a test, what must be there must be there")]

mod age;
mod backup;
mod batch;
mod confirmations;
mod consistent;
mod costs;
mod fast_reads;
mod feeds;
mod folds;
mod late_writes;
mod notes;
mod quotas;
mod ranges;
mod readers;
mod registry;
mod replica_moves;
mod slow_requests;
mod stops;
mod touched_rows;
mod transactions;

use crate::pb_client::{PORT, ask, connect};
use bytes::BytesMut;
use metrics::NoopRecorder;
use rondel_access::Access;
use rondel_core::{
    Cluster,
    node::{Builder, NodeConfig},
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{Client, Config, KvVnode, PropsChange, VnodeConfig};
use rondel_proto::riak::{messages::*, pbc};
use rondel_server::{
    Guard, NodeServices,
    audit::Audit,
    pbc::{KvService, PbLimits, PbMetrics, serve_with},
    tls::{Tls, TlsFiles},
};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::watch,
};

#[test]
fn a_client_finds_through_another_node_what_a_dead_one_has_taken() {
    assert_eq!(trace_of(7), trace_of(7));
}

/// Runs the test, and gives the hash of all that happened.
fn trace_of(seed: u64) -> [u8; 32] {
    with_listeners(seed, 3, PbLimits::default(), |cluster| async move {
        let control = cluster.control();
        let content = RpbContent { value: "v".into(), ..RpbContent::default() };
        let key = Some("k".into());
        let put = RpbPutReq { bucket: "b".into(), key, content, ..RpbPutReq::default() };
        let mut first = connect(control, 0).unwrap();
        ask::<_, RpbPutResp>(&mut first, &put).await.unwrap();
        cluster.kill(0);
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        ask::<_, RpbGetResp>(&mut first, &get).await.unwrap_err();
        assert_eq!(connect(control, 0).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let found: RpbGetResp = ask(&mut connect(control, 1).unwrap(), &get).await.unwrap();
        assert_eq!(found.content[0].value, "v");
    })
}

/// Runs a test on so many nodes that listen, and gives the hash of all that happened.
fn with_listeners<F: Future<Output = ()>>(
    seed: u64,
    nodes: u32,
    limits: PbLimits,
    test: impl FnOnce(TestCluster) -> F,
) -> [u8; 32] {
    let sim = Sim::new(seed);
    let application =
        |builder: Builder| builder.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
    let cluster = TestCluster::with_config(&sim, Shape::of(nodes), application, |_, _: &mut NodeConfig| ());
    sim.run_until(async {
        cluster.form().await;
        for node in cluster.nodes() {
            let node = cluster.node(node).await;
            listen(&node, Guard::open(node.env()), limits);
        }
        test(cluster).await;
    });
    sim.trace_hash()
}

/// A guard that enforces the users and quotas of `access`, and keeps no audit log.
fn guard_of(node: &Cluster, access: &Access) -> Guard {
    let env = node.env();
    let tls = Tls::new(env, TlsFiles::default(), vec!["localhost".into()], &NoopRecorder);
    Guard::new(env, access.clone(), tls, Audit::new(env, None, &NoopRecorder).unwrap(), &[])
}

/// Serves Protocol Buffers on a node until it ends.
fn listen(node: &Cluster, guard: Guard, limits: PbLimits) {
    listen_with(NodeServices::new(node, Client::new(node, Config::default()), guard), limits);
}

fn listen_with(node: NodeServices, limits: PbLimits) {
    let env = node.cluster.env().clone();
    let listener = env.listen(([0, 0, 0, 0], PORT).into()).unwrap();
    env.listen(([0, 0, 0, 0], PORT).into()).unwrap_err();

    let node = Arc::new(node);
    let service = KvService::from_services(node.clone());
    let metrics = PbMetrics::new(&NoopRecorder);
    env.spawn("clients", async move {
        let (_stop, stopped) = watch::channel(false);
        serve_with(node, listener, service, limits, metrics, stopped).await;
    });
}

/// All keys of a bucket, in pages.
async fn keys_of(client: &mut DuplexStream, kind: &'static str, max_results: u32) -> Vec<String> {
    let mut query = RpbIndexReq {
        bucket: "carts".into(),
        r#type: Some(kind.into()),
        index: "$bucket".into(),
        key: Some("carts".into()),
        max_results: Some(max_results),
        ..RpbIndexReq::default()
    };
    let mut keys = Vec::new();
    loop {
        let page: RpbIndexResp = ask(client, &query).await.unwrap();
        assert!(page.keys.len() <= max_results as usize);
        keys.extend(page.keys.iter().map(|key| String::from_utf8(key.to_vec()).unwrap()));
        query.continuation = page.continuation;
        if query.continuation.is_none() {
            return keys;
        }
    }
}

#[test]
fn keys_are_found_whatever_they_hold() {
    with_listeners(8, 3, PbLimits::default(), |cluster| async move {
        let types = Client::new(&cluster.node(0).await, Config::default());
        let sets = PropsChange::from_json(&serde_json::json!({ "datatype": "set" })).unwrap();
        types.buckets().create_type(b"sets", &sets).await.unwrap();
        types.buckets().activate_type(b"sets").await.unwrap();
        let mut client = connect(cluster.control(), 0).unwrap();
        for number in 10..35 {
            let change = SetOp { adds: vec!["x".into()], ..SetOp::default() };
            let update = DtUpdateReq {
                bucket: "carts".into(),
                r#type: "sets".into(),
                key: Some(format!("k{number}").into()),
                op: DtOp { set_op: Some(change), ..DtOp::default() },
                ..DtUpdateReq::default()
            };
            ask::<_, DtUpdateResp>(&mut client, &update).await.unwrap();
        }
        let all: Vec<_> = (10..35).map(|number| format!("k{number}")).collect();
        assert_eq!(keys_of(&mut client, "sets", 10).await, all);

        // Without a type, a bucket has objects and counters, and a key may be both.
        for key in ["b", "c", "e"] {
            let content = RpbContent { value: "v".into(), ..RpbContent::default() };
            let put =
                RpbPutReq { bucket: "carts".into(), key: Some(key.into()), content, ..RpbPutReq::default() };
            ask::<_, RpbPutResp>(&mut client, &put).await.unwrap();
        }
        for key in ["a", "c", "d"] {
            let count = RpbCounterUpdateReq {
                bucket: "carts".into(),
                key: key.into(),
                amount: 1,
                ..RpbCounterUpdateReq::default()
            };
            ask::<_, RpbCounterUpdateResp>(&mut client, &count).await.unwrap();
        }
        for max_results in 1..8 {
            assert_eq!(keys_of(&mut client, "default", max_results).await, ["a", "b", "c", "c", "d", "e"]);
        }
    });
}

#[test]
fn a_slow_line_is_only_slow_and_a_silent_one_is_cut() {
    with_listeners(9, 1, PbLimits::default(), |cluster| async move {
        let (control, node) = (cluster.control(), cluster.node(0).await);
        let (env, second) = (node.env(), Duration::from_secs(1));
        let content = RpbContent { value: vec![7; 8 << 20].into(), ..RpbContent::default() };
        let put = RpbPutReq { bucket: "b".into(), key: Some("k".into()), content, ..RpbPutReq::default() };
        let mut frame = BytesMut::new();
        pbc::put(&mut frame, &put).unwrap();
        let mut client = connect(control, 0).unwrap();
        for part in frame.chunks(64 << 10) {
            client.write_all(part).await.unwrap();
            env.sleep(second).await;
        }
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        frame.clear();
        pbc::put(&mut frame, &get).unwrap();
        client.write_all(&frame).await.unwrap();
        let (mut answer, mut part) = (0, vec![0; 64 << 10]);
        while answer < 8 << 20 {
            let read = client.read(&mut part).await.unwrap();
            assert!(read > 0, "cut after {answer} bytes");
            answer += read;
            env.sleep(second).await;
        }

        let begun = env.now();
        let mut silent = connect(control, 0).unwrap();
        silent.write_all(&(8_u32 << 20).to_be_bytes()).await.unwrap();
        assert_eq!(silent.read(&mut part).await.unwrap(), 0);
        assert!(env.now() - begun <= 2 * PbLimits::default().transfer);
    });
}

/// Erlang's client ends with its connection, and the program with it.
#[test]
fn an_idle_connection_stays_until_another_client_needs_the_place() {
    let minute = Duration::from_secs(60);
    let limits = PbLimits { connections_max: 2, idle: minute, ..PbLimits::default() };
    with_listeners(10, 1, limits, |cluster| async move {
        let (control, node) = (cluster.control(), cluster.node(0).await);
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        let is_served = async |client: &mut DuplexStream| ask::<_, RpbGetResp>(client, &get).await.is_ok();
        let [mut first, mut second] = [(); 2].map(|()| connect(control, 0).unwrap());
        assert!(is_served(&mut first).await && is_served(&mut second).await);
        node.env().sleep(5 * minute).await;
        assert!(is_served(&mut second).await && is_served(&mut first).await, "there is room for both");

        node.env().sleep(minute / 2).await;
        let mut early = connect(control, 0).unwrap();
        assert_eq!(early.read(&mut [0; 4]).await.unwrap(), 0, "nobody has been idle for long");
        assert!(is_served(&mut second).await);
        node.env().sleep(minute).await;
        assert!(is_served(&mut second).await);
        node.env().sleep(minute).await;
        let mut third = connect(control, 0).unwrap();
        assert!(is_served(&mut third).await && is_served(&mut second).await);
        assert_eq!(first.read(&mut [0; 4]).await.unwrap(), 0, "it was idle for longest");
    });
}
