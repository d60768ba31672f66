//! Tests of the HTTP listener's limits, against a real node.

use super::*;
use crate::rt;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use rondel_core::node::NodeConfig;
use rondel_dt::DtVnode;
use rondel_kv::{KvVnode, VnodeConfig};
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const SOON: Duration = Duration::from_millis(200);

#[test]
fn a_body_that_does_not_arrive_is_given_up() {
    let limits = HttpLimits { transfer: SOON, ..HttpLimits::default() };
    with_listener(limits, async |at, _| {
        let mut client = TcpStream::connect(at).await.unwrap();
        client.write_all(&head("slow", 9)).await.unwrap();
        client.write_all(b"half").await.unwrap();
        assert!(told(client).await.starts_with("HTTP/1.1 408 "));
    });
}

#[test]
fn a_client_that_takes_nothing_of_its_answer_is_cut_off() {
    let limits = HttpLimits { transfer: SOON, ..HttpLimits::default() };
    with_listener(limits, async |at, metrics| {
        put(at, "large", 40 << 20).await;
        let mut client = TcpStream::connect(at).await.unwrap();
        client.write_all(b"GET /buckets/b/keys/large HTTP/1.1\r\nHost: n\r\n\r\n").await.unwrap();
        while !metrics.render().contains("rondel_cli_http_connections_broken_total 1") {
            rt::sleep(Duration::from_millis(10)).await;
        }
        let mut taken = Vec::new();
        // The connection must end early, with or without an error.
        let _ = client.read_to_end(&mut taken).await;
        assert!(taken.len() < 40 << 20);
    });
}

#[test]
fn large_bodies_wait_for_each_other() {
    let bytes = 2 << 20;
    let limits = HttpLimits {
        body_bytes_max: bytes,
        bodies_bytes_max: bytes,
        transfer: SOON,
        ..HttpLimits::default()
    };
    with_listener(limits, async |at, _| {
        // The listener asks for a body once it has reserved the memory.
        let announce = async || {
            let head = head("k", bytes);
            let mut client = TcpStream::connect(at).await.unwrap();
            client.write_all(head.trim_ascii_end()).await.unwrap();
            client.write_all(b"\r\nExpect: 100-continue\r\n\r\n").await.unwrap();

            let mut status = [0; 12];
            client.read_exact(&mut status).await.unwrap();
            (client, status)
        };

        let (mut first, status) = announce().await;
        assert_eq!(&status, b"HTTP/1.1 100");
        assert_eq!(&announce().await.1, b"HTTP/1.1 503", "the wait for memory must time out");
        put(at, "small", 10).await;

        first.write_all(&vec![0; bytes]).await.unwrap();
        first.shutdown().await.unwrap();
        assert!(told(first).await.contains("HTTP/1.1 204 "));
        put(at, "next", bytes).await;
    });
}

#[test]
fn a_connection_beyond_the_limit_gets_status_503() {
    with_listener(HttpLimits { connections_max: 1, ..HttpLimits::default() }, async |at, _| {
        let mut first = TcpStream::connect(at).await.unwrap();
        first.write_all(b"GET /ping HTTP/1.1\r\nHost: n\r\n\r\n").await.unwrap();
        assert_eq!(first.read_u8().await.unwrap(), b'H');
        let second = told(TcpStream::connect(at).await.unwrap()).await;
        assert!(second.starts_with("HTTP/1.1 503 ") && second.ends_with("\r\n\r\ntoo many connections\n"));
    });
}

/// Writes a value and asserts success.
async fn put(at: SocketAddr, key: &str, bytes: usize) {
    let mut client = TcpStream::connect(at).await.unwrap();
    client.write_all(&head(key, bytes)).await.unwrap();
    client.write_all(&vec![0; bytes]).await.unwrap();
    client.shutdown().await.unwrap();
    let told = told(client).await;
    assert!(told.starts_with("HTTP/1.1 204 "), "{told}");
}

fn head(key: &str, bytes: usize) -> Vec<u8> {
    let lines = format!("Host: n\r\nContent-Type: a/b\r\nContent-Length: {bytes}\r\n\r\n");
    format!("PUT /buckets/b/keys/{key} HTTP/1.1\r\n{lines}").into_bytes()
}

/// Reads until the listener closes the connection.
pub(super) async fn told(mut client: TcpStream) -> String {
    let mut told = String::new();
    client.read_to_string(&mut told).await.unwrap();
    told
}

pub(super) fn with_listener(limits: HttpLimits, test: impl AsyncFnOnce(SocketAddr, PrometheusHandle)) {
    rt::single_threaded().unwrap().block_on(async {
        let folder = tempfile::tempdir().unwrap();
        let env = Env::production();
        let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
        let builder = Cluster::builder(env.clone(), NodeConfig::new(folder.path(), "n"));
        let builder = builder.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        let cluster = builder.start().await.unwrap();
        cluster.serving().await.unwrap();
        let client = Client::new(&cluster, rondel_kv::Config::default());
        let metrics = recorder.handle();
        let read_metrics = move || metrics.render();
        let http = Http::new(
            &cluster,
            client,
            Guard::open(&env),
            read_metrics,
            limits,
            HttpMetrics::new(&*recorder),
        );
        let listener = cluster.env().listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let at = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        tokio::join!(http.serve(listener, stopped), async {
            test(at, recorder.handle()).await;
            stop.send_replace(true);
        });
        cluster.shutdown().await;
    });
}
