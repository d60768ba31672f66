//! Bucket folds, which `rondel kv export` uses: prefetched objects equal those that gets return.

use crate::server::guard_of;
use futures_util::{TryStreamExt as _, future::join_all};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use rondel_access::{Access, Limited, Month, Permission, Quota, Target};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, Config, Content, KvVnode, PropsChange, PutOptions, VnodeConfig};
use rondel_proto::riak::messages::*;
use rondel_server::{
    Guard, Principal,
    pbc::{KvService, PbService as _},
};
use std::{sync::Arc, time::Duration};

/// Enough keys for a prefetch.
const KEYS: usize = 300;
/// Long enough for all replicas to have all writes, and for a change of users to take effect.
const SETTLED: Duration = Duration::from_secs(10);

/// Node 0 of three, with [`KEYS`] objects in the bucket `b`.
struct Node {
    access: Access,
    guard: Guard,
    kv: Client,
    pb: KvService,
    /// The metrics of all nodes.
    metrics: PrometheusHandle,
}

fn run(test: impl AsyncFnOnce(&TestCluster, Node)) {
    let (sim, recorder) = (Sim::new(53), Arc::new(PrometheusBuilder::new().build_recorder()));
    let metrics = recorder.handle();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| {
        let node = node.recorder(recorder.clone());
        rondel_access::counting(node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(()))
    });
    sim.run_until(async {
        cluster.form().await;
        // Node 2 has no client, so it lacks the prefetch stage like a node of an earlier release.
        drop(Client::new(&cluster.node(1).await, Config::default()));
        let node = cluster.node(0).await;
        let access = Access::new(&node, false);
        let kv = Client::new(&node, Config::default());
        let guard = guard_of(&node, &access);
        let node = Node { pb: KvService::new(&node, kv.clone(), guard.clone()), access, guard, kv, metrics };
        node.set_props(serde_json::json!({ "allow_mult": true })).await;
        node.put_all("old").await;
        cluster.control().sleep(SETTLED).await;
        test(&cluster, node).await;
    });
}

fn key(number: usize) -> String {
    format!("{number:03}")
}

fn request() -> RpbCSBucketReq {
    RpbCSBucketReq { bucket: "b".into(), only_keys: Some(false), ..RpbCSBucketReq::default() }
}

fn unordered() -> RpbCSBucketReq {
    RpbCSBucketReq { cover_context: Some(RpbCSBucketReq::UNORDERED.into()), ..request() }
}

fn sorted(mut objects: Vec<RpbIndexObject>) -> Vec<RpbIndexObject> {
    objects.sort_by(|one, other| one.key.cmp(&other.key));
    objects
}

impl Node {
    async fn set_props(&self, props: serde_json::Value) {
        let change = PropsChange::from_json(&props).unwrap();
        self.kv.set_bucket_props(&Bucket::new("b").unwrap(), &change).await.unwrap();
    }

    async fn put(&self, number: usize, content: Content) {
        let (bucket, key) = (Bucket::new("b").unwrap(), key(number));
        self.kv.put(&bucket, Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
    }

    async fn put_all(&self, value: &str) {
        join_all((0..KEYS).map(|number| self.put(number, Content::text(value)))).await;
    }

    /// Returns the objects of a fold, and the number of gets that it took.
    async fn fold(&self, request: RpbCSBucketReq) -> Result<(Vec<RpbIndexObject>, usize), String> {
        let before = self.gets();
        let objects =
            self.pb.objects(&Principal::default(), request).map_ok(|part| part.objects).try_concat().await;
        Ok((objects.map_err(|error| error.to_string())?, self.gets() - before))
    }

    fn gets(&self) -> usize {
        let text = self.metrics.render();
        let counts = text.lines().filter(|line| {
            line.starts_with("rondel_core_request_seconds_count")
                && line.contains(r#"service="kv""#)
                && line.contains(r#"operation="read""#)
        });
        counts.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
    }
}

#[test]
fn a_fold_returns_what_gets_return_and_gets_only_large_objects_and_counters() {
    run(async |cluster, node| {
        let who = Principal::default();
        let soon_ms = cluster.node(0).await.env().unix_ms() + 1_000;
        let expiring = || Content { expires_at_ms: Some(soon_ms), ..Content::text("expired") };
        node.put(1, Content::text("sibling")).await;
        node.put(2, Content::text("large".repeat(4_000))).await;
        node.put(3, expiring()).await;
        node.put(KEYS, expiring()).await;
        let delete = RpbDelReq { bucket: "b".into(), key: key(4).into(), ..RpbDelReq::default() };
        node.pb.delete(&who, delete).await.unwrap();
        for number in [5, KEYS + 1] {
            let (bucket, key) = ("b".into(), key(number).into());
            let add = RpbCounterUpdateReq { bucket, key, amount: 1, ..RpbCounterUpdateReq::default() };
            node.pb.count(&who, add).await.unwrap();
        }
        cluster.control().sleep(SETTLED).await;

        let (by_gets, gets) = node.fold(RpbCSBucketReq { r: Some(3), ..request() }).await.unwrap();
        assert_eq!((by_gets.len(), gets), (KEYS + 1, KEYS));
        assert_eq!(by_gets[1].object.content.len(), 2);
        assert_eq!(node.fold(request()).await.unwrap(), (by_gets.clone(), 2));

        assert_eq!(node.fold(unordered()).await.unwrap().0, by_gets, "a scan would miss the counters");

        let range = RpbCSBucketReq { start_key: key(10).into(), end_key: Some(key(290).into()), ..request() };
        assert_eq!(node.fold(range).await.unwrap(), (by_gets[10..290].to_vec(), 0));
        let few = RpbCSBucketReq { start_key: key(10).into(), end_key: Some(key(20).into()), ..request() };
        assert_eq!(node.fold(few).await.unwrap(), (by_gets[10..20].to_vec(), 10));

        node.set_props(serde_json::json!({ "allow_mult": false })).await;
        let (newest, _) = node.fold(request()).await.unwrap();
        assert_eq!(newest[1].object.content.len(), 1);
        node.set_props(serde_json::json!({ "r": "all" })).await;
        let (by_gets, gets) = node.fold(request()).await.unwrap();
        assert!(by_gets == newest && gets >= KEYS - 1, "{gets} gets");
    });
}

#[test]
fn a_fold_has_every_acknowledged_write_or_fails() {
    run(async |cluster, node| {
        let assert_siblings = async |siblings: usize| {
            let (objects, _) = node.fold(request()).await.unwrap();
            let whole = objects.iter().filter(|found| found.object.content.len() == siblings);
            assert_eq!(whole.count(), KEYS);
        };
        cluster.isolate(1);
        node.put_all("missed by node 1").await;
        assert_siblings(2).await;
        cluster.heal();
        assert_siblings(2).await;
        cluster.control().sleep(6 * SETTLED).await;
        node.put_all("just written").await;
        assert_siblings(3).await;
        cluster.kill(1);
        cluster.kill(2);
        node.fold(request()).await.unwrap_err();
    });
}

#[test]
fn a_fold_is_billed_authorized_and_rate_limited_like_gets() {
    run(async |cluster, node| {
        let (month, _) = Month::at(cluster.node(0).await.env().unix_ms());
        let billed = async || {
            node.guard.settle().await;
            let lines = node.guard.usage_of(month).await.unwrap();
            lines.iter().fold([0, 0], |[requests, bytes], line| {
                [requests + line.asked.requests, bytes + line.asked.bytes_out]
            })
        };
        let (guest, settle) = (["guest".to_owned()], || cluster.control().sleep(SETTLED));
        node.access.grant(&[Permission::Index], &Target::Any, &guest).await.unwrap();
        node.access.enable(true).await.unwrap();
        node.access.grant(&[Permission::Get], &Target::Any, &guest).await.unwrap();
        settle().await;
        assert_eq!(node.fold(request()).await.unwrap().1, 0);
        let once = billed().await;
        assert!(once[0] > KEYS as u64, "{once:?}");
        assert_eq!(node.fold(RpbCSBucketReq { r: Some(2), ..request() }).await.unwrap().1, KEYS);
        assert_eq!(billed().await, once.map(|count| 2 * count));
        node.fold(unordered()).await.unwrap();
        assert_eq!(billed().await[0], 2 * once[0] + KEYS as u64);

        let limited = Limited::User("guest".into());
        node.access.set_quota(&limited, Quota { requests: Some(20), ..Quota::default() }).await.unwrap();
        settle().await;
        let refusal = node.fold(request()).await.unwrap_err();
        assert!(refusal.contains("20"), "{refusal}");
        node.fold(unordered()).await.unwrap_err();

        node.access.set_quota(&limited, Quota::default()).await.unwrap();
        node.access.revoke(&[Permission::Get], &Target::Any, &guest).await.unwrap();
        settle().await;
        let refusal = node.fold(request()).await.unwrap_err();
        assert!(refusal.starts_with("Security is enabled"), "a guest is told to log in: {refusal}");
        assert_eq!(node.fold(unordered()).await.unwrap_err(), refusal);
    });
}

#[test]
fn an_unordered_fold_returns_each_object_once_when_it_is_resumed_or_a_node_dies() {
    run(async |cluster, node| {
        let who = Principal::default();
        node.put(1, Content::text("sibling")).await;
        node.put(2, Content::text("x".repeat(1 << 20))).await;
        let delete = RpbDelReq { bucket: "b".into(), key: key(4).into(), ..RpbDelReq::default() };
        node.pb.delete(&who, delete).await.unwrap();

        let (expected, _) = node.fold(request()).await.unwrap();
        let (scanned, gets) = node.fold(unordered()).await.unwrap();
        // Only the large object needs gets: one finds that it is large, and one reads it when it is next.
        assert_eq!(gets, 2);
        assert!(scanned != expected && sorted(scanned.clone()) == expected);

        let mut parts = Box::pin(node.pb.objects(&who, unordered()));
        let first = parts.try_next().await.unwrap().unwrap();
        let left = &scanned[first.objects.len()..];
        let resumed = RpbCSBucketReq { cover_context: first.continuation, ..request() };
        assert!(node.fold(resumed.clone()).await.unwrap().0 == left);

        let left = sorted(left.to_vec());
        let listed = RpbCSBucketReq { start_key: left[9].key.clone(), start_incl: Some(false), ..resumed };
        assert!(node.fold(listed).await.unwrap().0 == left[10..]);

        cluster.kill(1);
        assert!(sorted(parts.map_ok(|part| part.objects).try_concat().await.unwrap()) == left);
    });
}
