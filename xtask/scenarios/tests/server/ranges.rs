//! Range reads over Protocol Buffers, and touches.

use crate::server::{connect, guard_of, listen};
use bytes::{Bytes, BytesMut};
use futures_util::future::join3;
use rondel_access::{Access, Limited, Permission, Quota, Target};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::DtVnode;
use rondel_kv::{
    Bucket, Client, Config, ConsistentObject, Content, DeleteOptions, GetOptions, KvVnode, PropsChange,
    PutOptions, QueryOptions, VnodeConfig, Writes,
};
use rondel_proto::riak::{
    messages::RpbErrorResp,
    pbc,
    range::{self, RangeSelect, RondelRangeReq, RondelRangeResp},
};
use rondel_server::pbc::PbLimits;
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const SECOND: Duration = Duration::from_secs(1);

struct RangeCluster {
    cluster: TestCluster,
    access: Access,
    kv: Client,
}

fn run(nodes: u32, test: impl AsyncFnOnce(&RangeCluster)) {
    let sim = Sim::new(95);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node.register::<ConsistentObject>())
    });
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let access = Access::new(&node, false);
        listen(&node, guard_of(&node, &access), PbLimits::default());
        test(&RangeCluster { access, kv: Client::new(&node, Config::default()), cluster }).await;
    });
}

impl RangeCluster {
    async fn bucket(&self, kind: &'static str, props: Value) -> Bucket {
        self.kv.create_type(kind.as_bytes(), &PropsChange::from_json(&props).unwrap()).await.unwrap();
        self.kv.activate_type(kind.as_bytes()).await.unwrap();
        self.cluster.settle().await.unwrap();
        Bucket::typed(kind, "b").unwrap()
    }

    async fn set(&self, bucket: &Bucket, key: &[u8], content: Content) {
        let found = self.kv.get(bucket, key, GetOptions::default()).await.unwrap();
        let options = PutOptions {
            context: found.map(|found| found.context).unwrap_or_default(),
            ..PutOptions::default()
        };
        self.kv.put(bucket, Some(key), content, options).await.unwrap();
    }

    async fn newest(&self, bucket: &Bucket, key: &[u8]) -> Option<Vec<u8>> {
        let newest = self.kv.get(bucket, key, GetOptions::default()).await.unwrap()?.siblings.remove(0);
        (!newest.is_deleted()).then_some(newest.content.value)
    }

    async fn page(&self, request: &RondelRangeReq) -> Result<RondelRangeResp, String> {
        let mut stream = connect(self.cluster.control(), 0).unwrap();
        let mut bytes = BytesMut::new();
        request.put(&mut bytes);
        stream.write_all(&bytes.split()).await.unwrap();
        loop {
            match pbc::take_frame(&mut bytes, pbc::FRAME_BYTES_MAX).unwrap() {
                Some(frame) if frame.code == range::RESPONSE_CODE => {
                    return Ok(RondelRangeResp::read(frame.payload).unwrap());
                }
                Some(frame) => {
                    return Err(format!("{:?}", pbc::decode::<RpbErrorResp>(frame.payload).unwrap()));
                }
                None => assert!(stream.read_buf(&mut bytes).await.unwrap() > 0),
            }
        }
    }

    async fn pages(&self, mut request: RondelRangeReq, pause: Duration) -> Vec<RondelRangeResp> {
        let mut pages = Vec::new();
        while pages.is_empty() || request.cursor.is_some() {
            self.cluster.control().sleep(pause).await;
            let page = self.page(&request).await.unwrap();
            request.cursor = page.cursor.clone();
            pages.push(page);
        }
        pages
    }

    fn below(&self, count: u8) -> u8 {
        self.cluster.running(0).unwrap().env().random_u128().to_le_bytes()[0] % count
    }

    /// Returns a short key of the bytes that the index encodes specially, in one of two groups.
    fn any_key(&self) -> Vec<u8> {
        let rest = (0..self.below(4)).map(|_| [0, 1, b'k', 0xFF][usize::from(self.below(4))]);
        [b'a' + self.below(2), b'/'].into_iter().chain(rest).collect()
    }

    fn any_score(&self) -> i32 {
        i32::from(self.below(24)) - 12
    }

    async fn change_any(&self, bucket: &Bucket, scores: &mut BTreeMap<Vec<u8>, i32>) {
        let key = self.any_key();
        if self.below(4) == 0 {
            self.kv.delete(bucket, &key, DeleteOptions::default()).await.unwrap();
            scores.remove(&key);
            return;
        }
        let score = self.any_score();
        let indexes = vec![(b"score_int".into(), Some(score.to_string().into()))];
        self.set(bucket, &key, Content { indexes, ..Content::text(score.to_string()) }).await;
        scores.insert(key, score);
    }

    /// Compares a random range with that of `scores`, and returns its length.
    async fn check_any(&self, bucket: &Bucket, scores: &BTreeMap<Vec<u8>, i32>) -> usize {
        let mut request = all_of(bucket, RangeSelect::try_from(i32::from(self.below(3))).unwrap());
        let mut expected: Vec<_> = scores.iter().collect();
        let by_score = self.below(2) == 0;
        if by_score {
            request.index = Some("score_int".into());
            expected.sort_by_key(|(_, score)| **score);
        } else if self.below(2) == 0 {
            let prefix = self.any_key();
            expected.retain(|(key, _)| key.starts_with(&prefix));
            request.prefix = Some(prefix.into());
        }

        let RondelRangeReq { eq, gt, gte, lt, lte, .. } = &mut request;
        for (bound, signs) in [(eq, 0..=0), (gt, 1..=1), (gte, 0..=1), (lt, -1..=-1), (lte, -1..=0)] {
            if self.below(6) == 0 {
                let key = self.any_key();
                let score = self.any_score();
                expected.retain(|entry| {
                    signs.contains(&(if by_score { entry.1.cmp(&score) } else { entry.0.cmp(&key) } as i8))
                });
                *bound = Some(if by_score { score.to_string().into() } else { key.into() });
            }
        }
        request.reverse = self.below(2) == 0;
        if request.reverse {
            expected.reverse();
        }
        let limit = 1 + self.below(20);
        request.limit = Some(limit.into());

        let pages = self.pages(request.clone(), Duration::ZERO).await;
        assert_eq!(pages.len(), expected.len().div_ceil(limit.into()).max(1), "{request:?}");
        assert_eq!(pages.iter().map(|page| page.count).sum::<u64>(), expected.len() as u64, "{request:?}");
        for (found, (key, score)) in pages.into_iter().flat_map(|page| page.results).zip(&expected) {
            let text = Bytes::from(score.to_string());
            assert_eq!(
                (&found.key[..], found.term),
                (&key[..], by_score.then(|| text.clone())),
                "{request:?}"
            );
            let value = found.object.map(|object| object.content[0].value.clone());
            assert_eq!(value, (request.select() == RangeSelect::Values).then_some(text));
        }
        expected.len()
    }
}

fn all_of(bucket: &Bucket, select: RangeSelect) -> RondelRangeReq {
    let mut request = RondelRangeReq::default();
    request.r#type = Some(bucket.kind().clone());
    request.bucket = bucket.name().clone();
    request.set_select(select);
    request
}

#[test]
fn random_ranges_equal_a_sorted_map_also_with_a_node_down_and_during_a_join() {
    run(3, async |nodes| {
        let grouped = nodes.bucket("grouped", json!({ "placement": "prefix" })).await;
        let strong = nodes.bucket("strong", json!({ "consistent": true })).await;
        let mut buckets =
            [Bucket::new("b").unwrap(), grouped, strong].map(|bucket| (bucket, BTreeMap::new()));
        for neighbour in ["a", "c"] {
            nodes.change_any(&Bucket::new(neighbour).unwrap(), &mut BTreeMap::new()).await;
        }

        let mut matches = 0;
        for round in 0..80 {
            match round {
                20 => nodes.cluster.kill(2),
                40 => nodes.cluster.start(2),
                50 => {
                    nodes.cluster.settle().await.unwrap();
                    nodes.cluster.join(3).await;
                    nodes.cluster.commit().await.unwrap();
                }
                _ => {}
            }
            for (bucket, scores) in &mut buckets {
                nodes.change_any(bucket, scores).await;
                nodes.change_any(bucket, scores).await;
                matches += nodes.check_any(bucket, scores).await;
            }
            nodes.cluster.control().sleep(SECOND / 10).await;
        }
        assert!(matches > 1_000, "{matches}");
    });
}

#[test]
fn values_need_their_permission_and_pages_end_at_size_and_rate_limits() {
    run(1, async |nodes| {
        let bucket = Bucket::new("b").unwrap();
        let sizes = async |select| {
            Vec::from_iter(
                nodes.pages(all_of(&bucket, select), 5 * SECOND).await.iter().map(|page| page.count),
            )
        };
        let grant = async |permission| {
            nodes
                .access
                .grant(&[permission], &Target::Bucket(bucket.clone()), &["guest".to_owned()])
                .await
                .unwrap()
        };
        for key in 0..30 {
            nodes.set(&bucket, &[key], Content::text("v".repeat(if key < 3 { 3 << 20 } else { 1 }))).await;
        }

        grant(Permission::ListKeys).await;
        nodes.access.enable(true).await.unwrap();
        assert_eq!(sizes(RangeSelect::Keys).await, [30]);
        assert!(nodes.page(&all_of(&bucket, RangeSelect::Values)).await.unwrap_err().contains("Security"));

        grant(Permission::Get).await;
        let pages = sizes(RangeSelect::Values).await;
        assert!(pages[0] < 30 && pages.iter().sum::<u64>() == 30, "{pages:?}");

        let quota = Quota { requests: Some(1), ..Quota::default() };
        nodes.access.set_quota(&Limited::User("guest".into()), quota).await.unwrap();
        let pages = sizes(RangeSelect::Values).await;
        assert!(pages.len() > 5 && pages.iter().sum::<u64>() == 30, "{pages:?}");
    });
}

#[test]
fn a_cursor_or_continuation_never_leads_out_of_its_bucket() {
    run(1, async |nodes| {
        let [other, own] = ["a", "b"].map(|name| Bucket::new(name).unwrap());
        for key in [b"1", b"2"] {
            nodes.set(&other, key, Content::text("v")).await;
        }

        let mut request = all_of(&other, RangeSelect::Keys);
        request.limit = Some(1);
        request.cursor = nodes.page(&request).await.unwrap().cursor;
        request.bucket = own.name().clone();
        assert!(nodes.page(&request).await.unwrap_err().contains("another bucket"));

        let mut options = QueryOptions { limit: Some(1), ..QueryOptions::default() };
        options.continuation = nodes.kv.keys_from(&other, b"", options.clone()).await.unwrap().continuation;
        assert_eq!(nodes.kv.keys_from(&own, b"", options).await.unwrap().matches, []);
    });
}

#[test]
fn a_touch_moves_the_expiry_and_never_undoes_a_concurrent_write() {
    run(3, async |nodes| {
        let control = nodes.cluster.control();
        let others = [nodes.cluster.node(1).await, nodes.cluster.node(2).await]
            .map(|node| Client::new(&node, Config::default()));
        for (kind, props) in [
            ("siblings", json!({})),
            ("last", json!({ "allow_mult": false })),
            ("strong", json!({ "consistent": true })),
        ] {
            let bucket = nodes.bucket(kind, props).await;
            let touch = async |node: usize, key: u8, delay_us: u64| {
                control.sleep(Duration::from_micros(delay_us)).await;
                others[node].touch(&bucket, &[key], 10 * SECOND, Writes::default()).await.unwrap()
            };

            for key in 0..16 {
                nodes.set(&bucket, &[key], Content::text("old")).await;
                let expected = (key % 2 == 0 && kind != "strong").then(|| b"new".to_vec());
                let write = async {
                    match expected {
                        Some(_) => nodes.set(&bucket, &[key], Content::text("new")).await,
                        None => _ = nodes.kv.delete(&bucket, &[key], DeleteOptions::default()).await.unwrap(),
                    }
                };
                join3(write, touch(0, key, 0), touch(1, key, 50 * u64::from(key))).await;
                assert_eq!(touch(0, key, 0).await, expected.is_some(), "{kind}");
                assert_eq!(nodes.newest(&bucket, &[key]).await, expected, "{kind}");
            }

            nodes.set(&bucket, &[99], Content::text("session")).await;
            for _ in 0..3 {
                assert!(touch(0, 99, 7_000_000).await, "{kind}");
            }
            assert!(!touch(0, 99, 15_000_000).await, "{kind}");
        }
    });
}
