//! Tests of access control and accounting through the client interfaces, in a simulated cluster.

mod requests;
mod scripts;
mod search;
mod transfers;

use crate::{
    Guard, NodeServices, Principal,
    audit::Audit,
    http,
    interfaces::ListenerContext,
    pbc::{KvService, PbService as _},
    tls::{Tls, TlsFiles},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use metrics::NoopRecorder;
use rondel_access::{Access, Change, Month, Target, Traffic};
use rondel_core::{
    Cluster,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{Client, KvVnode, VnodeConfig};
use rondel_proto::riak::messages::{RpbContent, RpbGetReq, RpbPutReq};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::watch,
};

const HTTP_PORT: u16 = 8098;

/// A node with access control and an HTTP listener.
struct TestNode {
    cluster: TestCluster,
    node: Cluster,
    client: Client,
    access: Access,
    guard: Guard,
    services: Arc<NodeServices>,
}

fn in_a_cluster(test: impl AsyncFnOnce(&TestNode)) {
    in_a_cluster_with(async |_, _| (), test);
}

/// `equip` adds features to the nodes, and to the services of the first.
fn in_a_cluster_with(
    equip: impl AsyncFnOnce(&TestCluster, &mut NodeServices),
    test: impl AsyncFnOnce(&TestNode),
) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node)
    });
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let (env, access) = (node.env(), Access::new(&node, false));
        let tls = Tls::new(env, TlsFiles::default(), vec!["localhost".into()], &NoopRecorder);
        let audit = Audit::new(env, None, &NoopRecorder).unwrap();
        let guard = Guard::new(env, access.clone(), tls, audit, &[]);
        let client = Client::new(&node, rondel_kv::Config::default());
        let mut services = NodeServices::new(&node, client.clone(), guard.clone());
        equip(&cluster, &mut services).await;

        let services = Arc::new(services);
        let serve = http::open_with(&ListenerContext::new(
            services.clone(),
            &NoopRecorder,
            Arc::new(String::new),
            10,
        ));
        let (_stop, stopped) = watch::channel(false);
        let listener = env.listen(([0, 0, 0, 0], HTTP_PORT).into()).unwrap();
        env.spawn("HTTP", serve(listener, stopped));
        test(&TestNode { cluster, node, client, access, guard, services }).await;
    });
}

impl TestNode {
    /// Sends a guest's request for `/buckets/b/keys/k`, and returns the response.
    async fn http(&self, method: &str, headers: &[&str], value: &str) -> String {
        let mut stream = self.cluster.control().connect(0, HTTP_PORT).unwrap();
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let length = value.len();
        let request = format!(
            "{method} /buckets/b/keys/k HTTP/1.1\r\nHost: n\r\nConnection: close\r\nContent-Type: a/b\r\n\
             Content-Length: {length}\r\n{headers}\r\n{value}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut told = String::new();
        stream.read_to_string(&mut told).await.unwrap();
        told
    }

    /// Returns the guests' traffic so far.
    async fn asked(&self) -> Traffic {
        let month = Month::at(self.node.env().unix_ms()).0;
        let lines = self.guard.usage_of(month).await.unwrap();
        let bucket = Target::of("default", Some("b")).unwrap();
        let line = lines.iter().find(|line| line.on == bucket && line.user.as_deref() == Some("guest"));
        line.map(|line| line.asked).unwrap_or_default()
    }
}

#[test]
fn of_an_answer_only_the_values_are_counted_that_leave() {
    in_a_cluster(async |served| {
        assert!(served.http("PUT", &[], "12345").await.starts_with("HTTP/1.1 204"));
        let read = served.http("GET", &[], "").await;
        assert!(read.ends_with("12345"), "{read}");
        assert_eq!(served.asked().await, Traffic { requests: 2, bytes_in: 6, bytes_out: 5 });
        let tag = read.lines().find(|line| line.starts_with("Etag: ")).unwrap();
        let known = tag.replace("Etag", "If-None-Match");
        assert!(served.http("GET", &[&known], "").await.starts_with("HTTP/1.1 304"));
        assert!(served.http("HEAD", &[], "").await.contains("Content-Length: 5"));

        let (riak, who) =
            (KvService::new(&served.node, served.client.clone(), served.guard.clone()), Principal::default());
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        let vclock = riak.get(&who, get.clone()).await.unwrap().vclock;
        assert_eq!(served.asked().await.bytes_out, 10);
        let known = riak.get(&who, RpbGetReq { if_modified: vclock.clone(), ..get }).await.unwrap();
        assert_eq!(known.unchanged, Some(true));
        let content = RpbContent { value: "1234567".into(), ..RpbContent::default() };
        let (bucket, key) = ("b".into(), Some("k".into()));
        let put = RpbPutReq { bucket, key, content, return_head: Some(true), ..RpbPutReq::default() };
        assert_eq!(riak.put(&who, put).await.unwrap().content.len(), 2);

        assert!(served.http("GET", &[], "").await.contains("Siblings:"));
        assert_eq!(served.asked().await.bytes_out, 10);
        served.http("GET", &["Accept: multipart/mixed"], "").await;
        assert_eq!(served.asked().await.bytes_out, 22);
    });
}

#[test]
fn misses_leave_a_line_only_for_a_bucket_that_has_data() {
    in_a_cluster(async |served| {
        let riak = KvService::new(&served.node, served.client.clone(), served.guard.clone());
        let bucket = rondel_kv::Bucket::new("b").unwrap();
        let content = rondel_kv::Content::text("value");
        served.client.put(&bucket, Some(b"other"), content, Default::default()).await.unwrap();
        served.node.env().sleep(Duration::from_secs(1)).await;

        for bucket in ["b", "made-up-1", "made-up-2"] {
            let get = RpbGetReq { bucket: bucket.into(), key: "k".into(), ..RpbGetReq::default() };
            assert!(riak.get(&Principal::default(), get).await.unwrap().content.is_empty());
        }

        let lines = served.guard.usage_of(Month::at(served.node.env().unix_ms()).0).await.unwrap();
        let of_guest = lines.into_iter().filter(|line| line.user.is_some());
        let requests: Vec<_> = of_guest.map(|line| (line.on, line.asked.requests)).collect();
        assert_eq!(requests, [(Target::Any, 2), (Target::Bucket(bucket), 1)]);
    });
}

#[test]
fn a_listing_ends_when_its_permission_is_revoked() {
    use futures_util::StreamExt as _;
    in_a_cluster(async |served| {
        served.http("PUT", &[], "value").await;
        let (guest, list) = (["guest".to_owned()], [rondel_access::Permission::ListKeys]);
        served.access.grant(&list, &Target::Any, &guest).await.unwrap();
        served.access.enable(true).await.unwrap();
        let server = crate::operations::Server::new(served.services.clone());
        let begin = async || {
            server
                .call(
                    &Principal::default(),
                    crate::operations::Keys {
                        bucket: rondel_kv::Bucket::typed("default", "b").unwrap(),
                        timeout: None,
                    },
                )
                .await
                .unwrap()
        };
        let (mut before, mut after) = (begin().await, begin().await);
        assert!(before.next().await.unwrap().is_ok());
        served.access.revoke(&list, &Target::Any, &guest).await.unwrap();
        assert!(matches!(after.next().await, Some(Err(crate::operations::Error::Denied(_)))));
        assert!(after.next().await.is_none());
    });
}

#[test]
fn until_security_is_closed_whoever_sends_an_old_password_is_a_guest_at_once() {
    in_a_cluster(async |TestNode { access, guard, node, .. }| {
        let change = Change { password: Some("new".into()), ..Change::default() };
        access.add("ann", false, &change).await.unwrap();
        access.enable(false).await.unwrap();
        let client = Principal { from: Some(([10, 0, 0, 1], 1).into()), is_private: true, login: None };
        let said = format!("Basic {}", BASE64_STANDARD.encode("ann:old"));
        let user = async || {
            guard
                .authenticate_request(&client, None, Some(said.as_bytes()))
                .await
                .map(|who| who.user().is_some())
        };
        assert_eq!(user().await, Ok(false));
        let began = node.env().now();
        for _ in 0..100 {
            assert_eq!(user().await, Ok(false));
        }
        assert_eq!(node.env().now(), began);
    });
}

#[test]
#[expect(deprecated, reason = "released programs attach their services to the guard")]
fn the_services_of_a_node_include_those_attached_to_its_guard() {
    in_a_cluster_with(search::with_search, async |served| {
        let search = served.services.search.clone().unwrap();
        let retention = Duration::from_secs(7);
        let guard = served.guard.clone().with_search(search).with_feed_retention_max(retention);
        let services = NodeServices::new(&served.node, served.client.clone(), guard);
        assert!(services.search.is_some());
        assert_eq!(services.feed_retention_max, retention);

        // A program may bind its listeners last, and set them on any clone of its guard.
        served.guard.set_listeners([("pb".to_owned(), ([127, 0, 0, 1], 8087).into())].into());
        assert_eq!(services.listeners.get()["pb"].port(), 8087);
    });
}
