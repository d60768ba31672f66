//! Compatibility with Riak's clients, tested with raw requests.

use crate::harness::{Client, Node};
use bytes::Bytes;
use rondel_proto::riak::messages::*;

/// `[{<<3,"cl",206>>, {1, Time}}]`, as a Riak cluster gives it: deflated.
const RIAKS_VCLOCK: &[u8] =
    b"\x6b\xce\x61\x60\x60\x60\xcc\x60\xca\x05\x52\x2c\xcc\xc9\x39\xe7\x32\x98\x12\x19\xf3\x58\x19\x4a\x22\x78\x8e\xf2\x65\x01\x00";

#[test]
fn an_object_is_taken_over_from_a_riak_cluster_with_its_vclock() {
    with_client(|client| {
        let vclock = Some(Bytes::from_static(RIAKS_VCLOCK));
        client.ask::<_, RpbPutResp>(&RpbPutReq { vclock: vclock.clone(), ..put("copied") }).unwrap();
        assert_eq!(client.get(&get()).content[0].value, "copied");
        let damaged = Some(Bytes::from_static(&RIAKS_VCLOCK[1..]));
        let refused = client.ask::<_, RpbPutResp>(&RpbPutReq { vclock: damaged, ..put("x") }).unwrap_err();
        assert!(refused.starts_with("not a causal context"), "{refused}");
        let delete = RpbDelReq { bucket: "b".into(), key: "k".into(), vclock, ..RpbDelReq::default() };
        client.ask_empty(&delete);
        assert_eq!(client.get(&get()), RpbGetResp::default());
    });
}

#[test]
fn a_deleted_object_is_not_unchanged() {
    with_client(|client| {
        client.ask::<_, RpbPutResp>(&put("a")).unwrap();
        let known = client.get(&get()).vclock;
        let unchanged = client.get(&RpbGetReq { if_modified: known, ..get() });
        assert_eq!(unchanged, RpbGetResp { unchanged: Some(true), ..RpbGetResp::default() });
        client.ask_empty(&RpbDelReq { bucket: "b".into(), key: "k".into(), ..RpbDelReq::default() });
        let with_vclock = RpbGetReq { deletedvclock: Some(true), ..get() };
        let tombstone = client.get(&with_vclock);
        assert!(tombstone.vclock.is_some() && tombstone.content.is_empty());
        let known = tombstone.vclock.clone();
        assert_eq!(client.get(&RpbGetReq { if_modified: known.clone(), ..get() }), RpbGetResp::default());
        assert_eq!(client.get(&RpbGetReq { if_modified: known, ..with_vclock }), tombstone);
    });
}

#[test]
fn an_unknown_bucket_type_is_told_in_riaks_words() {
    with_client(|client| {
        let (bucket, key, r#type) = (Bytes::from("b"), Bytes::from("k"), Some(Bytes::from("t")));
        let read = client.ask::<_, RpbGetResp>(&RpbGetReq { r#type: r#type.clone(), ..get() });
        assert_eq!(read.unwrap_err(), "no_type");
        let written = client.ask::<_, RpbPutResp>(&RpbPutReq { r#type: r#type.clone(), ..put("v") });
        assert_eq!(written.unwrap_err(), "no_type");
        let deleted =
            RpbDelReq { bucket: bucket.clone(), key, r#type: r#type.clone(), ..RpbDelReq::default() };
        assert_eq!(client.ask::<_, RpbGetResp>(&deleted).unwrap_err(), "no_type");
        let listed = RpbListKeysReq { bucket, r#type, ..RpbListKeysReq::default() };
        assert_eq!(client.ask::<_, RpbListKeysResp>(&listed).unwrap_err(), "No bucket-type named 't'");
    });
}

#[test]
fn a_timeout_of_0_is_none() {
    with_client(|client| {
        let timeout = Some(0);
        client.ask::<_, RpbPutResp>(&RpbPutReq { timeout, ..put("v") }).unwrap();
        assert_eq!(client.get(&RpbGetReq { timeout, ..get() }).content[0].value, "v");
        let list = RpbListBucketsReq { timeout, ..RpbListBucketsReq::default() };
        assert_eq!(client.ask::<_, RpbListBucketsResp>(&list).unwrap().buckets, ["b"]);
        client.ask_empty(&RpbDelReq { bucket: "b".into(), key: "k".into(), timeout, ..RpbDelReq::default() });
    });
}

#[test]
fn each_write_without_a_vclock_makes_a_sibling_even_if_it_says_the_same() {
    with_client(|client| {
        for _ in 0..2 {
            client.ask::<_, RpbPutResp>(&put("same")).unwrap();
        }
        assert_eq!(client.get(&get()).content.len(), 2);
    });
}

#[test]
fn a_range_of_keys_is_answered_with_keys_though_terms_are_asked_for() {
    with_client(|client| {
        client.ask::<_, RpbPutResp>(&put("v")).unwrap();
        let range = RpbIndexReq {
            bucket: "b".into(),
            index: "$key".into(),
            qtype: IndexQueryType::Range.into(),
            range_min: Some("a".into()),
            range_max: Some("z".into()),
            return_terms: Some(true),
            ..RpbIndexReq::default()
        };
        let found = client.ask::<_, RpbIndexResp>(&range).unwrap();
        assert_eq!((found.keys, found.results), (vec![Bytes::from("k")], vec![]));
        let all = RpbIndexReq { index: "$bucket".into(), qtype: IndexQueryType::Eq.into(), ..range };
        assert_eq!(client.ask::<_, RpbIndexResp>(&all).unwrap().keys, ["k"]);
    });
}

fn with_client(test: impl FnOnce(&mut Client)) {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    test(&mut Client::connect(node.pb()));
}

fn get() -> RpbGetReq {
    RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() }
}

fn put(value: &'static str) -> RpbPutReq {
    let content = RpbContent { value: value.into(), ..RpbContent::default() };
    RpbPutReq { bucket: "b".into(), key: Some("k".into()), content, ..RpbPutReq::default() }
}
