//! Change feeds through a node's Protocol Buffers service: kinds of buckets, ownership, quotas and long polls.

mod failures;

use super::{PORT, connect, guard_of};
use bytes::{Bytes, BytesMut};
use futures_util::future::{join, join_all};
use metrics::NoopRecorder;
use rondel_access::{Access, Change, Limited, Permission, Quota, Target};
use rondel_core::{
    Cluster,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::{Context, DtVnode, Key, Kind, MapChange, Value};
use rondel_kv::{Client, Config, ConsistentObject, KvVnode, PropsChange, VnodeConfig};
use rondel_proto::riak::{ErrorCode, feed::*, messages::*};
use rondel_server::{
    Guard, Principal,
    pbc::{KvService, PbLimits, PbMetrics, PbService as _, serve},
};
use serde_json::json;
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::watch,
};

const GRANTS: [Permission; 3] = [Permission::SetBucket, Permission::Get, Permission::ListKeys];
const KEY: &[u8] = b"k/\xff";

#[test]
fn a_feed_delivers_what_a_get_returns_in_every_kind_of_bucket() {
    run(3, async |_, node, root| {
        for (kind, props) in [
            ("siblings", json!({})),
            ("newest", json!({ "allow_mult": false })),
            ("single", json!({ "n_val": 1 })),
            ("pair", json!({ "n_val": 2, "placement": "prefix" })),
            ("strong", json!({ "consistent": true, "placement": "bucket" })),
        ] {
            node.kv
                .buckets()
                .create_type(kind.as_bytes(), &PropsChange::from_json(&props).unwrap())
                .await
                .unwrap();
            assert_eq!(node.create(root, kind, kind).await, Err(ErrorCode::UnknownBucketType));
            node.kv.buckets().activate_type(kind.as_bytes()).await.unwrap();

            node.put(kind, b"outside the prefix").await;
            node.put(kind, KEY).await;
            if kind != "strong" {
                node.put(kind, KEY).await;
            }
            assert_eq!(node.create(root, kind, kind).await, Ok(true));

            let get = RpbGetReq {
                r#type: Some(kind.into()),
                bucket: "b".into(),
                key: KEY.into(),
                ..Default::default()
            };
            let written = node.poll(root, kind, &[]).await.unwrap();
            assert_eq!(
                states(&written),
                [(KEY.into(), Some(node.pb.get(root, get.clone()).await.unwrap()))],
                "{kind}"
            );

            let delete =
                RpbDelReq { r#type: get.r#type, bucket: get.bucket, key: get.key, ..Default::default() };
            node.pb.delete(root, delete).await.unwrap();
            let deleted = node.poll(root, kind, &written).await.unwrap();
            assert_eq!(states(&deleted), [(KEY.into(), None)], "{kind}");

            assert!(node.manage(root, FeedAction::Skip, kind).await.unwrap().skipped, "{kind}");
            assert_eq!(node.poll(root, kind, &[]).await, Ok(Vec::new()), "{kind}");
        }
    });
}

#[test]
fn the_context_of_a_change_removes_only_the_amounts_in_that_change() {
    run(1, async |cluster, node, root| {
        let props = PropsChange::from_json(&json!({ "datatype": "map" })).unwrap();
        node.kv.buckets().create_type(b"maps", &props).await.unwrap();
        node.kv.buckets().activate_type(b"maps").await.unwrap();
        node.create(root, "f", "maps").await.unwrap();
        let dt = rondel_dt::Client::new(&cluster.node(0).await, rondel_dt::Config::default());
        let map = dt.map(Key::new("maps", "b", KEY).unwrap());

        map.update(MapChange::new().count("n", 100), None).await.unwrap();
        let change = node.poll(root, "f", &[]).await.unwrap().remove(0);
        let context = Context::from_bytes(&change.crdt.unwrap().context.unwrap()).unwrap();
        map.update(MapChange::new().count("n", 1), None).await.unwrap();
        map.update(MapChange::new().remove("n", Kind::Counter), Some(&context)).await.unwrap();

        let (fields, _) = map.fields().await.unwrap();
        assert_eq!(Vec::from_iter(fields.into_values()), [Value::Counter(1)]);
    });
}

#[test]
fn a_feed_belongs_to_its_creator_and_not_to_a_later_user_of_that_name() {
    run(1, async |_, node, root| {
        node.create(&Principal::default(), "old", "default").await.unwrap();
        let ann = node.user("ann").await;
        let bob = node.user("bob").await;
        node.create(&ann, "f", "default").await.unwrap();
        assert_eq!(node.create(&bob, "old", "default").await, Ok(false));
        assert_eq!(node.create(root, "f", "default").await, Ok(false));
        assert_eq!(node.listed(&ann).await, ["f", "old"]);

        node.access.remove("ann", false).await.unwrap();
        for other in [bob, node.user("ann").await] {
            assert_eq!(node.listed(&other).await, ["old"]);
            assert_eq!(node.create(&other, "f", "default").await, Err(ErrorCode::Refused));
            assert_eq!(node.poll(&other, "f", &[]).await, Err(ErrorCode::PermissionDenied));
            for action in [FeedAction::Status, FeedAction::Skip, FeedAction::Delete] {
                assert_eq!(node.manage(&other, action, "f").await, Err(ErrorCode::PermissionDenied));
            }
        }
        node.manage(root, FeedAction::Delete, "f").await.unwrap();
    });
}

#[test]
fn a_user_who_loses_a_grant_or_is_removed_during_a_poll_gets_no_page() {
    run(1, async |_, node, _| {
        let ann = node.user("ann").await;
        let bob = node.user("bob").await;
        node.create(&ann, "a", "default").await.unwrap();
        node.create(&bob, "b", "default").await.unwrap();

        let revoke = async {
            node.access.revoke(&[Permission::ListKeys], &Target::Any, &["ann".into()]).await.unwrap();
            node.access.remove("bob", false).await.unwrap();
            node.put("default", KEY).await;
        };
        let (pages, ()) = join(join(node.poll(&ann, "a", &[]), node.poll(&bob, "b", &[])), revoke).await;
        assert_eq!(pages, (Err(ErrorCode::PermissionDenied), Err(ErrorCode::Unauthenticated)));
    });
}

#[test]
fn quotas_limit_feeds_and_pages_but_not_acknowledgements() {
    run(1, async |_, node, root| {
        let ann = node.user("ann").await;
        for number in 0..16 {
            let kind = format!("t{number}");
            node.kv.buckets().create_type(kind.as_bytes(), &PropsChange::default()).await.unwrap();
            node.kv.buckets().activate_type(kind.as_bytes()).await.unwrap();
            assert_eq!(node.create(&ann, &kind, &kind).await, Ok(true));
        }
        assert_eq!(node.create(&ann, "more", "default").await, Err(ErrorCode::QuotaExceeded));
        assert_eq!(node.create(&ann, "t0", "t0").await, Ok(false));

        for number in 0..50 {
            node.put("t0", &[b'k', number]).await;
        }
        let quota = Quota { requests: Some(10), ..Quota::default() };
        node.access.set_quota(&Limited::User("ann".into()), quota).await.unwrap();
        let page = node.poll(&ann, "t0", &[]).await.unwrap();
        assert_eq!(page.len(), 50);
        assert_eq!(node.poll(&ann, "t0", &page).await, Err(ErrorCode::RateLimited));
        assert_eq!(node.poll(root, "t0", &[]).await, Ok(Vec::new()));
    });
}

#[test]
fn a_change_is_delivered_and_acknowledged_on_a_full_disk() {
    run(1, async |cluster, node, root| {
        node.create(root, "f", "default").await.unwrap();
        node.put("default", KEY).await;
        cluster.control().disk(0).set_capacity(8 << 20);
        cluster.control().sleep(Duration::from_secs(20)).await;
        let put = RpbPutReq { bucket: "b".into(), ..Default::default() };
        assert_eq!(node.pb.put(root, put).await.unwrap_err().code(), Some(ErrorCode::DiskFull));

        let page = node.poll(root, "f", &[]).await.unwrap();
        assert_eq!(page.len(), 1);
        assert_eq!(node.poll(root, "f", &page).await, Ok(Vec::new()));
    });
}

#[test]
fn polls_are_limited_and_end_at_a_disconnect_or_shutdown() {
    run(1, async |cluster, node, root| {
        node.create(root, "f", "default").await.unwrap();
        let polls = join_all((0..65).map(|_| node.poll(root, "f", &[]))).await;
        assert_eq!(Vec::from_iter(polls.into_iter().filter_map(Result::err)), [ErrorCode::RateLimited]);

        let env = cluster.node(0).await.env().clone();
        let listener = env.listen(([0, 0, 0, 0], PORT).into()).unwrap();
        let (stop, stopped) = watch::channel(false);
        let metrics = PbMetrics::new(&NoopRecorder);
        env.spawn(
            "clients",
            serve(env.clone(), listener, node.pb, Guard::open(&env), PbLimits::default(), metrics, stopped),
        );

        let mut frame = BytesMut::new();
        poll_request("f", &[]).put(&mut frame);
        let [mut leaving, mut staying] = [(); 2].map(|()| connect(cluster.control(), 0).unwrap());
        leaving.write_all(&frame).await.unwrap();
        staying.write_all(&frame).await.unwrap();

        // A poll that ran to its end would send an empty page.
        leaving.shutdown().await.unwrap();
        assert_eq!(leaving.read(&mut [0]).await.unwrap(), 0);
        stop.send(true).unwrap();
        assert_eq!(staying.read(&mut [0]).await.unwrap(), 0);
    });
}

/// Runs a test with the first node's service, and an administrator.
fn run(nodes: u32, test: impl AsyncFnOnce(&TestCluster, Node, &Principal)) {
    let sim = Sim::new(72);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node.register::<ConsistentObject>())
    });
    sim.run_until(async {
        cluster.form().await;
        test(&cluster, Node::of(&cluster.node(0).await), &Principal::owner_of_the_machine()).await;
    });
}

struct Node {
    access: Access,
    kv: Client,
    pb: KvService,
}

impl Node {
    fn of(node: &Cluster) -> Self {
        let access = Access::new(node, false);
        let kv = Client::new(node, Config::default());
        let guard = guard_of(node, &access);
        Self { access, pb: KvService::new(node, kv.clone(), guard), kv }
    }

    /// Adds a user who may create and read feeds, and enforces security.
    async fn user(&self, name: &str) -> Principal {
        self.access.add(name, false, &Change::default()).await.unwrap();
        self.access.grant(&GRANTS, &Target::Any, &[name.into()]).await.unwrap();
        self.access.enable(true).await.unwrap();
        Principal::on_behalf_of(name, self.access.user_id(name).unwrap())
    }

    async fn put(&self, kind: &'static str, key: &[u8]) {
        let put = RpbPutReq {
            r#type: Some(kind.into()),
            bucket: "b".into(),
            key: Some(key.to_vec().into()),
            content: RpbContent { value: "v".into(), ..Default::default() },
            ttl_s: Some(3_600),
            ..Default::default()
        };
        self.pb.put(&Principal::owner_of_the_machine(), put).await.unwrap();
    }

    async fn create(&self, who: &Principal, name: &str, kind: &str) -> Result<bool, ErrorCode> {
        let mut request = RondelFeedReq::new(FeedAction::Create, name);
        let definition = request.definition.insert(RondelFeedDefinition::default());
        definition.r#type = Some(kind.to_owned().into());
        definition.bucket = "b".into();
        definition.prefix = "k".into();
        Ok(self.pb.manage_feed(who, request).await.map_err(|error| error.code().unwrap())?.created)
    }

    async fn manage(
        &self,
        who: &Principal,
        action: FeedAction,
        name: &str,
    ) -> Result<RondelFeedResp, ErrorCode> {
        let mut request = RondelFeedReq::new(action, name);
        request.key = KEY.into();
        self.pb.manage_feed(who, request).await.map_err(|error| error.code().unwrap())
    }

    async fn listed(&self, who: &Principal) -> Vec<String> {
        self.manage(who, FeedAction::List, "")
            .await
            .unwrap()
            .feeds
            .into_iter()
            .map(|feed| feed.name)
            .collect()
    }

    async fn poll(
        &self,
        who: &Principal,
        name: &str,
        ack: &[RondelChange],
    ) -> Result<Vec<RondelChange>, ErrorCode> {
        Ok(self
            .pb
            .poll_feed(who, poll_request(name, ack))
            .await
            .map_err(|error| error.code().unwrap())?
            .changes)
    }
}

fn poll_request(name: &str, ack: &[RondelChange]) -> RondelPollReq {
    let mut request = RondelPollReq::default();
    request.name = name.into();
    request.ack = ack.iter().map(|change| change.receipt.clone()).collect();
    request.wait_ms = 5_000;
    request
}

fn states(changes: &[RondelChange]) -> Vec<(Bytes, Option<RpbGetResp>)> {
    changes.iter().map(|change| (change.key.clone(), change.object.clone())).collect()
}
