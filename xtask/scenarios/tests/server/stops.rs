//! A stopping or impaired node asks its clients to reconnect, and drops no request that is on its way.

use super::{ask, connect, with_listeners};
use bytes::BytesMut;
use metrics::NoopRecorder;
use rondel_core::testing::TestCluster;
use rondel_kv::{Client, Config};
use rondel_proto::riak::{Coded, go_away, messages::*, pbc};
use rondel_server::{
    Guard, NodeServices,
    interfaces::{ListenerContext, Serve},
    pbc::PbLimits,
};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::watch,
};

const STOPPABLE_PORT: u16 = 9000;
/// How long a request is on its way.
const NETWORK_DELAY: Duration = Duration::from_millis(100);

/// A further listener on node 0.
struct Stoppable {
    cluster: TestCluster,
    stop: watch::Sender<bool>,
}

#[test]
fn a_stopping_node_refuses_connections_and_answers_one_more_http_request_on_each() {
    run(rondel_server::http::open_with, async |listener| {
        let mut checker = listener.connect().unwrap();
        let mut clients = Vec::from_iter((0..8).map(|_| listener.connect().unwrap()));
        let mut idle = listener.connect().unwrap();
        assert!(!head_of(&mut checker, "/buckets/b/keys/k").await.contains("Connection: close"));

        listener.stop().await;
        assert_eq!(listener.connect().unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert!(head_of(&mut checker, "/ping").await.starts_with("HTTP/1.1 503"));

        // A pool takes its connections one by one, for longer than one quiet period.
        while let Some(mut client) = clients.pop() {
            let head = head_of(&mut client, "/buckets/b/keys/k").await;
            assert!(head.starts_with("HTTP/1.1 404") && head.contains("Connection: close"), "{head}");
            listener.sleep(NETWORK_DELAY).await;
        }
        assert_eq!(rest_of(&mut idle).await, b"");
    });
}

#[test]
fn a_hurried_stop_closes_idle_connections_at_once() {
    run(rondel_server::http::open_with, async |listener| {
        let mut idle = listener.connect().unwrap();
        listener.stop().await;

        let Stoppable { cluster, stop } = listener;
        let env = cluster.node(0).await.env().clone();
        drop(stop);
        assert_eq!(env.timeout(NETWORK_DELAY, rest_of(&mut idle)).await.unwrap(), b"");
    });
}

#[test]
fn a_stopping_node_closes_the_connection_of_a_riak_client_after_its_next_response() {
    run(rondel_server::pbc::open_with, async |listener| {
        let mut client = listener.connect().unwrap();
        let mut idle = listener.connect().unwrap();
        ask::<_, RpbGetResp>(&mut client, &get()).await.unwrap();

        listener.stop().await;
        ask::<_, RpbGetResp>(&mut client, &get()).await.unwrap();
        ask::<_, RpbGetResp>(&mut client, &get()).await.unwrap_err();
        assert_eq!(rest_of(&mut idle).await, b"");
    });
}

#[test]
fn a_node_runs_no_request_after_it_has_sent_go_away() {
    run(rondel_server::pbc::open_with, async |listener| {
        let mut client = listener.connect().unwrap();
        opt_in(&mut client).await;

        listener.stop().await;
        let put = RpbPutReq { bucket: "b".into(), key: Some("k".into()), ..RpbPutReq::default() };
        client.write_all(&frame(&put)).await.unwrap();
        assert_eq!(rest_of(&mut client).await, go_away::FRAME);

        listener.sleep(Duration::from_secs(5)).await;
        let mut other = connect(listener.cluster.control(), 1).unwrap();
        assert_eq!(ask::<_, RpbGetResp>(&mut other, &get()).await.unwrap().content, []);
    });
}

#[test]
fn a_cut_off_node_closes_old_http_connections_and_serves_new_ones() {
    run(rondel_server::http::open_with, async |listener| {
        let mut old = listener.connect().unwrap();
        head_of(&mut old, "/ping").await;
        listener.sleep(Duration::from_secs(10)).await;
        assert!(!head_of(&mut old, "/ping").await.contains("Connection: close"));

        listener.cut_off().await;
        assert!(head_of(&mut old, "/ping").await.contains("Connection: close"));
        let head = head_of(&mut listener.connect().unwrap(), "/ping").await;
        assert!(head.starts_with("HTTP/1.1 200") && !head.contains("Connection: close"), "{head}");
    });
}

#[test]
fn a_cut_off_node_sends_go_away_only_to_clients_that_have_opted_in() {
    run(rondel_server::pbc::open_with, async |listener| {
        let mut own = listener.connect().unwrap();
        let mut riaks = listener.connect().unwrap();
        opt_in(&mut own).await;

        listener.cut_off().await;
        let put = RpbPutReq { bucket: "b".into(), key: Some("k".into()), ..RpbPutReq::default() };
        own.write_all(&frame(&put)).await.unwrap();
        let response = [0, 0, 0, 1, RpbPutResp::CODE.number()];
        assert_eq!(rest_of(&mut own).await, [response, go_away::FRAME].concat());
        for _ in 0..2 {
            ask::<_, RpbPutResp>(&mut riaks, &put).await.unwrap();
        }
    });
}

fn run(open: fn(&ListenerContext<'_>) -> Serve, test: impl AsyncFnOnce(Stoppable)) {
    with_listeners(10, 3, PbLimits::default(), |cluster| async move {
        let node = cluster.node(0).await;
        let env = node.env();
        let services = NodeServices::new(&node, Client::new(&node, Config::default()), Guard::open(env));
        let context = ListenerContext::new(Arc::new(services), &NoopRecorder, Arc::new(String::new), 100);
        let socket = env.listen(([0, 0, 0, 0], STOPPABLE_PORT).into()).unwrap();
        let (stop, stopped) = watch::channel(false);
        env.spawn("clients", open(&context)(socket, stopped));

        test(Stoppable { cluster, stop }).await;
    });
}

impl Stoppable {
    fn connect(&self) -> io::Result<DuplexStream> {
        self.cluster.control().connect(0, STOPPABLE_PORT)
    }

    async fn stop(&self) {
        self.stop.send_replace(true);
        self.sleep(NETWORK_DELAY).await;
    }

    async fn cut_off(&self) {
        self.cluster.isolate(0);
        self.sleep(Duration::from_secs(10)).await;
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.control().sleep(duration).await;
    }
}

/// Sends a `HEAD` request, and returns the response.
async fn head_of(client: &mut DuplexStream, path: &str) -> String {
    client.write_all(format!("HEAD {path} HTTP/1.1\r\nHost: node\r\n\r\n").as_bytes()).await.unwrap();

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await.unwrap().into());
    }
    head
}

async fn rest_of(client: &mut DuplexStream) -> Vec<u8> {
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).await.unwrap();
    rest
}

async fn opt_in(client: &mut DuplexStream) {
    let mut request = frame(&get());
    assert!(go_away::opt_in(&mut request));
    client.write_all(&request).await.unwrap();

    let mut response = vec![0; client.read_u32().await.unwrap() as usize];
    client.read_exact(&mut response).await.unwrap();
    assert_eq!(response[0], RpbGetResp::CODE.number());
}

fn frame(request: &impl Coded) -> BytesMut {
    let mut frame = BytesMut::new();
    pbc::put(&mut frame, request).unwrap();
    frame
}

fn get() -> RpbGetReq {
    RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() }
}
