//! Batches over Protocol Buffers: results per key, order, permissions, rate limits and size limits.

use crate::server::{ask, connect, guard_of, listen};
use bytes::{Bytes, BytesMut};
use rondel_access::{Access, Limited, Permission, Quota, Target};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, Config, KvVnode, PropsChange, VnodeConfig};
use rondel_proto::riak::{
    Coded,
    batch::{self, ITEMS_MAX, REQUEST_BYTES_MAX, RondelBatchReq, RondelBatchResp, RondelBatchResult},
    messages::*,
    pbc,
};
use rondel_server::pbc::PbLimits;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

/// A connection to a node with access control.
struct Session {
    stream: DuplexStream,
    access: Access,
    kv: Client,
    cluster: TestCluster,
    /// Whether batches ask for a bulk load.
    bulk: bool,
}

fn run(nodes: u32, test: impl AsyncFnOnce(&mut Session)) {
    let sim = Sim::new(53);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node)
    });
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let access = Access::new(&node, false);
        listen(&node, guard_of(&node, &access), PbLimits::default());
        let (stream, kv) = (connect(cluster.control(), 0).unwrap(), Client::new(&node, Config::default()));
        test(&mut Session { stream, access, kv, cluster, bulk: false }).await;
    });
}

impl Session {
    /// Returns the results of a batch, or the error that refuses all of it.
    async fn batch(&mut self, gets: Vec<Bytes>, puts: Vec<Bytes>) -> Result<Vec<RondelBatchResult>, String> {
        let (mut request, mut bytes) = (RondelBatchReq::default(), BytesMut::new());
        (request.gets, request.puts) = (gets, puts);
        request.bulk = self.bulk;
        request.put(&mut bytes);
        self.stream.write_all(&bytes.split()).await.unwrap();
        loop {
            match pbc::take_frame(&mut bytes, pbc::FRAME_BYTES_MAX).unwrap() {
                Some(frame) if frame.code == batch::RESPONSE_CODE => {
                    return Ok(RondelBatchResp::read(frame.payload).unwrap().results);
                }
                Some(frame) => {
                    let error: RpbErrorResp = pbc::decode(frame.payload).unwrap();
                    return Err(String::from_utf8(error.errmsg.into()).unwrap());
                }
                None => {
                    assert!(self.stream.read_buf(&mut bytes).await.unwrap() > 0, "the connection has closed")
                }
            }
        }
    }

    async fn puts(&mut self, puts: &[RpbPutReq]) -> Vec<RondelBatchResult> {
        self.batch(Vec::new(), puts.iter().map(encoded).collect()).await.unwrap()
    }

    async fn gets(&mut self, gets: &[RpbGetReq]) -> Vec<RondelBatchResult> {
        self.batch(gets.iter().map(encoded).collect(), Vec::new()).await.unwrap()
    }

    /// Reads the values of a key of the bucket `b` with a single request.
    async fn values(&mut self, key: &str) -> Vec<Bytes> {
        let found: RpbGetResp = ask(&mut self.stream, &get(key)).await.unwrap();
        found.content.into_iter().map(|content| content.value).collect()
    }
}

fn encoded(message: &impl Coded) -> Bytes {
    message.encode_to_vec().into()
}

fn get(key: &str) -> RpbGetReq {
    RpbGetReq { bucket: "b".into(), key: key.to_owned().into(), ..RpbGetReq::default() }
}

fn put(key: &str, value: impl Into<Bytes>) -> RpbPutReq {
    let content = RpbContent { value: value.into(), ..RpbContent::default() };
    RpbPutReq { bucket: "b".into(), key: Some(key.to_owned().into()), content, ..RpbPutReq::default() }
}

/// Checks that each result is `ok`, `again`, or an error with the expected beginning.
#[track_caller]
fn assert_outcomes(results: &[RondelBatchResult], expected: &[&str]) {
    let outcomes: Vec<_> = results.iter().map(outcome).collect();
    let are_expected = outcomes.iter().zip(expected).all(|(outcome, expected)| outcome.starts_with(expected));
    assert!(are_expected && outcomes.len() == expected.len(), "{outcomes:?}");
}

fn outcome(result: &RondelBatchResult) -> &str {
    match (&result.response, &result.error, result.ask_again) {
        (Some(_), None, false) => "ok",
        (None, Some(error), false) => error,
        (None, None, true) => "again",
        _ => panic!("{result:?}"),
    }
}

fn values(result: &RondelBatchResult) -> Vec<Bytes> {
    let found: RpbGetResp = pbc::decode(result.response.clone().unwrap()).unwrap();
    found.content.into_iter().map(|content| content.value).collect()
}

#[test]
fn each_key_has_its_own_result_and_a_repeated_batch_creates_no_siblings() {
    run(3, async |session| {
        let with_id = |id: u8, put| RpbPutReq { request_id: Some(vec![id; 16].into()), ..put };
        let puts = [
            with_id(1, put("a", "1")),
            put("", "2"),
            RpbPutReq { w: Some(9), ..put("c", "3") },
            RpbPutReq { return_body: Some(true), ..put("d", "4") },
            with_id(2, put("e", "5")),
        ];
        for _ in 0..2 {
            let expected =
                ["ok", "Key cannot be zero-length", "{n_val_violation", "return_body in a batch", "ok"];
            assert_outcomes(&session.puts(&puts).await, &expected);
        }
        let results = session.gets(&["e", "c", "", "a", "d", "a"].map(get)).await;
        assert_outcomes(&results, &["ok", "ok", "Key cannot be zero-length", "ok", "ok", "ok"]);
        let found = [0, 1, 3, 4, 5].map(|index| values(&results[index]));
        assert_eq!(found, [&["5"][..], &[], &["1"], &[], &["1"]]);
    });
}

#[test]
fn puts_to_one_key_run_in_order_and_stop_at_a_failure() {
    run(3, async |session| {
        let create = |value| RpbPutReq { if_none_match: Some(true), ..put("k", value) };
        let named_type = RpbPutReq { r#type: Some("default".into()), ..put("k", "third") };
        let results = session.puts(&[create("first"), create("second"), put("other", "v"), named_type]).await;
        assert_outcomes(&results, &["ok", "match_found", "ok", "again"]);
        assert_eq!(session.values("k").await, ["first"]);

        let last_wins = PropsChange::from_json(&serde_json::json!({ "allow_mult": false })).unwrap();
        session.kv.create_type(b"last", &last_wins).await.unwrap();
        session.kv.activate_type(b"last").await.unwrap();
        let kind = Some(Bytes::from("last"));
        let numbered = |number: u8| RpbPutReq { r#type: kind.clone(), ..put("k", number.to_string()) };
        assert_outcomes(&session.puts(&(0..10).map(numbered).collect::<Vec<_>>()).await, &["ok"; 10]);
        assert_eq!(values(&session.gets(&[RpbGetReq { r#type: kind, ..get("k") }]).await[0]), ["9"]);
    });
}

#[test]
fn permissions_and_rate_limits_apply_to_each_key() {
    run(1, async |session| {
        let (guest, bucket) = (["guest".to_owned()], Target::Bucket(Bucket::new("b").unwrap()));
        session.access.grant(&[Permission::Get, Permission::Put], &bucket, &guest).await.unwrap();
        session.access.enable(true).await.unwrap();
        let results =
            session.puts(&[RpbPutReq { bucket: "secret".into(), ..put("k", "v") }, put("k", "v")]).await;
        assert_outcomes(&results, &["Security is enabled", "ok"]);
        let results = session.gets(&[get("k"), RpbGetReq { bucket: "secret".into(), ..get("k") }]).await;
        assert_outcomes(&results, &["ok", "Security is enabled"]);

        let quota = Quota { requests: Some(10), ..Quota::default() };
        session.access.set_quota(&Limited::User("guest".into()), quota).await.unwrap();
        session.cluster.control().sleep(Duration::from_secs(5)).await;
        let results = session.gets(&vec![get("k"); 100]).await;
        let count = |text| results.iter().filter(|result| outcome(result).starts_with(text)).count();
        assert!((1..=30).contains(&count("ok")), "{}", count("ok"));
        assert_eq!(count("ok") + count("overload: guest may send 10"), 100);
    });
}

#[test]
fn permissions_and_rate_limits_apply_to_each_key_of_a_bulk_load() {
    run(1, async |session| {
        let bucket = Target::Bucket(Bucket::new("b").unwrap());
        let quota = Quota { requests: Some(10), ..Quota::default() };
        session.access.grant(&[Permission::Put], &bucket, &["guest".to_owned()]).await.unwrap();
        session.access.set_quota(&Limited::User("guest".into()), quota).await.unwrap();
        session.access.enable(true).await.unwrap();
        session.cluster.control().sleep(Duration::from_secs(5)).await;

        let mut puts: Vec<_> = (0..batch::BULK_ITEMS_MAX).map(|key| put(&key.to_string(), "v")).collect();
        puts[0].bucket = "secret".into();
        session.bulk = true;
        let results = session.puts(&puts).await;
        assert_outcomes(&results[..2], &["Security is enabled", "ok"]);
        assert_outcomes(&results[100..101], &["overload: guest may send 10"]);
    });
}

#[test]
fn values_beyond_the_response_limit_are_deferred() {
    run(1, async |session| {
        for (key, mib) in [("large", 3), ("huge", 9)] {
            assert_outcomes(&session.puts(&[put(key, vec![7; mib << 20])]).await, &["ok"]);
        }
        for (key, fitting) in [("large", 2), ("huge", 1)] {
            let results = session.gets(&vec![get(key); ITEMS_MAX]).await;
            let count = |text| results.iter().filter(|result| outcome(result) == text).count();
            assert_eq!((count("ok"), count("again")), (fitting, ITEMS_MAX - fitting), "{key}");
        }
    });
}

#[test]
fn an_invalid_batch_changes_nothing_and_leaves_the_connection_usable() {
    run(1, async |session| {
        let (one, nonsense) = (encoded(&put("k", "v")), Bytes::from_static(b"\xff\xff"));
        let mut many_fields = put("k", "v");
        many_fields.content.links = vec![RpbLink::default(); 130_000];
        for (gets, puts, error) in [
            (vec![], vec![one.clone(); ITEMS_MAX + 1], "257 items; at most 256"),
            (vec![], vec![one.clone(), vec![0; REQUEST_BYTES_MAX].into()], "at most 16777216"),
            (vec![encoded(&get("k"))], vec![one.clone()], "both gets and puts"),
            (vec![], vec![nonsense.clone(), encoded(&many_fields), encoded(&many_fields)], "250000 fields"),
        ] {
            let refusal = session.batch(gets, puts).await.unwrap_err();
            assert!(refusal.contains(error), "{refusal}");
        }
        assert!(session.values("k").await.is_empty());
        assert_eq!(session.batch(vec![], vec![]).await, Ok(vec![]));
        let results = session.batch(vec![], vec![nonsense, Bytes::new(), one]).await.unwrap();
        assert_outcomes(&results, &["invalid batch: malformed", "invalid batch: RpbPutReq without", "ok"]);
    });
}
