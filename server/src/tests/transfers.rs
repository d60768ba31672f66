//! Slow and vanished clients of both protocols, in a simulated cluster.

use super::{HTTP_PORT, TestNode, in_a_cluster, in_a_cluster_with, search::with_search};
use crate::{
    NodeServices,
    http::{Http, HttpLimits, HttpMetrics},
    pbc::{self, PbLimits, PbMetrics, PbService as _},
};
use bytes::BytesMut;
use futures_util::StreamExt as _;
use metrics::NoopRecorder;
use rondel_access::{Limited, Permission, Quota, Target};
use rondel_proto::riak::{self, Coded, messages::*};
use rondel_spool::{Spool, SpoolError};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::watch,
};

const SMALL_HTTP_PORT: u16 = 1;
const SMALL_PB_PORT: u16 = 2;
const VALUE_BYTES: usize = 700_000;
/// Each half of this holds one value.
const MEMORY_BYTES: usize = 2 << 20;

#[test]
fn paused_transfers_delay_no_other_and_complete_intact() {
    in_a_cluster(async |node| {
        let _stop = node.open_small_listeners();
        let value: Vec<u8> = (0..=250).cycle().take(VALUE_BYTES).collect();
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        let http_put = |key| {
            [&head("PUT", &format!("/buckets/b/keys/{key}?returnbody=true"), VALUE_BYTES), &value[..]]
                .concat()
        };
        let requests = |round: u8| {
            let content = RpbContent { value: value.clone().into(), ..RpbContent::default() };
            let put =
                RpbPutReq { bucket: "b".into(), content, return_body: Some(true), ..RpbPutReq::default() };
            [
                (SMALL_HTTP_PORT, http_put(round.to_string())),
                (SMALL_HTTP_PORT, head("GET", "/buckets/b/keys/k", 0)),
                (SMALL_PB_PORT, frame(&put)),
                (SMALL_PB_PORT, frame(&get)),
            ]
        };
        let complete = async |stream, rest: &[u8]| {
            let response = finish(stream, rest).await;
            assert!((0..1_000.min(response.len())).any(|at| response[at..].starts_with(&value)));
        };
        complete(node.begin(SMALL_HTTP_PORT, &[]).await, &http_put("k".into())).await;

        // Uploads pause midway, and the clients of downloads do not read.
        let mut paused = Vec::new();
        for (port, mut request) in (0..3).flat_map(requests) {
            let rest = request.split_off(request.len().min(VALUE_BYTES / 2));
            paused.push((node.begin(port, &request).await, rest));
        }
        assert!(node.spool_files() >= 8);

        for (port, request) in requests(3) {
            complete(node.begin(port, &request).await, &[]).await;
        }
        for (stream, rest) in paused {
            complete(stream, &rest).await;
        }
        node.wait_s(1).await;
        assert_eq!(node.spool_files(), 0);
    });
}

#[test]
fn spool_files_hold_no_plain_text() {
    in_a_cluster(async |node| {
        let data = b"secret ".repeat(20_000);
        let mut file = node.spool(0).create("ann", 0).await.unwrap();
        for piece in data.chunks(50_000) {
            file.append(piece.to_vec().into()).await.unwrap();
        }

        let path = node.node.data_dir().join("spool/0");
        let mut stored = vec![0; 100_000];
        node.node.env().disk().open(&path, false).unwrap().read_at(0, &mut stored).unwrap();
        assert!(!stored.windows(6).any(|bytes| bytes == b"secret"));
        assert!(file.into_vec().await.unwrap() == data);
    });
}

#[test]
fn client_that_fills_its_share_of_the_spool_leaves_room_for_another() {
    in_a_cluster(async |node| {
        node.cluster.control().disk(0).set_capacity(1 << 30);
        let free = node.node.env().disk().free_bytes(node.node.data_dir()).unwrap();
        let spool = node.spool(free - (9 << 20));
        let write = async |client| {
            let mut file = spool.create(client, 0).await?;
            file.append(vec![0; 2 << 20].into()).await.map(|()| file)
        };

        let _files = [write("ann").await.unwrap(), write("ann").await.unwrap()];
        assert!(matches!(write("ann").await, Err(SpoolError::Full)));
        assert!(spool.has_failed_within(Duration::from_secs(1)));
        assert!(write("bob").await.is_ok());

        node.spool(0).create("ann", 0).await.unwrap();
        assert_eq!(node.spool_files(), 0, "a restart removes the files");
    });
}

#[test]
fn oversized_and_unauthenticated_requests_are_refused_without_their_body() {
    in_a_cluster(async |node| {
        let _stop = node.open_small_listeners();
        let mut status = [0; 12];
        let mut oversized = node.begin(HTTP_PORT, &head("PUT", "/buckets/b/keys/k", 1 << 30)).await;
        oversized.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 413");

        // Neither body would parse.
        node.access.enable(true).await.unwrap();
        node.expect(("POST", "/buckets/b/counters/k", "", "one"), 426, "").await;
        let mut request =
            frame(&RpbMapRedReq { request: vec![0; VALUE_BYTES].into(), content_type: "".into() });
        request[5..].fill(0xFF);
        let response = finish(node.begin(SMALL_PB_PORT, &request).await, &[0, 0, 0, 1, 1]).await;
        assert!(String::from_utf8_lossy(&response).contains("STARTTLS"));
        assert!(response.ends_with(&[0, 0, 0, 1, 2]), "the connection still answers a ping");
    });
}

#[test]
fn silent_job_ends_with_its_connection_or_its_permission() {
    in_a_cluster_with(with_search, async |node| {
        let _stop = node.open_small_listeners();
        let guest = ["guest".to_owned()];
        let needs = [Permission::MapReduce];
        node.access.grant(&needs, &Target::Any, &guest).await.unwrap();
        node.access.enable(true).await.unwrap();

        // Jobs whose results are not read keep their places, so later ones wait in silence.
        let job = serde_json::json!({ "inputs": vec![["b", "k"]; 2_001], "query": [] }).to_string();
        let server = crate::operations::Server::new(node.services.clone());
        let mut unread = Vec::new();
        for host in 0..16 {
            let who = crate::Principal { from: Some(([10, 9, 9, host], 1).into()), ..Default::default() };
            unread.push(server.start_job(&who, job.clone().into()).await.unwrap());
        }
        let jobs = node.services.map_reduce.as_ref().unwrap().jobs();
        let waiting = || jobs.list().iter().filter(|job| job.is_waiting).count();
        let over_http = [&head("POST", "/mapred", job.len()), job.as_bytes()].concat();
        let over_pb = frame(&RpbMapRedReq { request: job.into(), content_type: "application/json".into() });

        let connections =
            [node.begin(HTTP_PORT, &over_http).await, node.begin(SMALL_PB_PORT, &over_pb).await];
        node.wait_s(5).await;
        assert_eq!(waiting(), 2);
        drop(connections);
        node.wait_s(5).await;
        assert_eq!(waiting(), 0);

        let connection = node.begin(HTTP_PORT, &over_http).await;
        assert_eq!(waiting(), 1);
        node.access.revoke(&needs, &Target::Any, &guest).await.unwrap();
        assert!(finish(connection, &[]).await.starts_with(b"HTTP/1.1 426"));
    });
}

#[test]
fn listing_counts_against_the_bandwidth_limit_before_it_ends() {
    in_a_cluster(async |node| {
        node.expect(("PUT", &format!("/buckets/b/keys/{:0100}", 0), "", "1"), 204, "").await;
        let limit = Quota { bandwidth: Some(10), ..Quota::default() };
        node.access.set_quota(&Limited::User("guest".into()), limit).await.unwrap();

        let service = node.pb();
        let guest = crate::Principal::default();
        let mut keys =
            service.list_keys(&guest, RpbListKeysReq { bucket: "b".into(), ..Default::default() }).boxed();
        while keys.next().await.unwrap().unwrap().is_empty() {}
        node.expect(("GET", "/buckets/b/keys/k", "", ""), 429, "").await;
    });
}

impl TestNode {
    /// Opens listeners with little memory and a spool, which serve until the result is dropped.
    fn open_small_listeners(&self) -> watch::Sender<bool> {
        let env = self.node.env();
        let services = Arc::new(NodeServices { spool: Some(self.spool(0)), ..(*self.services).clone() });
        let listen = |port| env.listen(([0, 0, 0, 0], port).into()).unwrap();
        let (stop, stopped) = watch::channel(false);

        let limits = HttpLimits {
            body_bytes_max: MEMORY_BYTES,
            bodies_bytes_max: MEMORY_BYTES,
            ..HttpLimits::default()
        };
        let metrics = HttpMetrics::new(&NoopRecorder);
        let http = Http::from_services(services.clone(), String::new, limits, metrics);
        env.spawn("HTTP", http.serve(listen(SMALL_HTTP_PORT), stopped.clone()));

        let limits =
            PbLimits { frame_bytes_max: MEMORY_BYTES, frames_bytes_max: MEMORY_BYTES, ..PbLimits::default() };
        let metrics = PbMetrics::new(&NoopRecorder);
        env.spawn(
            "PB",
            pbc::serve_with(services, listen(SMALL_PB_PORT), self.pb(), limits, metrics, stopped),
        );
        stop
    }

    fn spool(&self, disk_reserve_bytes: u64) -> Spool {
        Spool::new(self.node.env(), self.node.data_dir(), disk_reserve_bytes, &NoopRecorder)
    }

    fn spool_files(&self) -> usize {
        self.node.env().disk().list(&self.node.data_dir().join("spool")).unwrap().len()
    }

    /// Sends bytes on a new connection, and lets the node act on them.
    async fn begin(&self, port: u16, bytes: &[u8]) -> DuplexStream {
        let mut stream = self.cluster.control().connect(0, port).unwrap();
        stream.write_all(bytes).await.unwrap();
        self.wait_s(1).await;
        stream
    }

    async fn wait_s(&self, seconds: u64) {
        self.node.env().sleep(Duration::from_secs(seconds)).await;
    }
}

/// Sends the rest of a request, closes the sending half, and returns the response.
async fn finish(mut stream: DuplexStream, rest: &[u8]) -> Vec<u8> {
    stream.write_all(rest).await.unwrap();
    stream.shutdown().await.unwrap();

    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    response
}

fn head(method: &str, path: &str, length: usize) -> Vec<u8> {
    format!("{method} {path} HTTP/1.1\r\nHost: n\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n").into()
}

fn frame(message: &impl Coded) -> Vec<u8> {
    let mut out = BytesMut::new();
    riak::pbc::put(&mut out, message).unwrap();
    out.into()
}
