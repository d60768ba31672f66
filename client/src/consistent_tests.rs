//! Tests of requests to consistent buckets, against scripted servers.

use crate::{
    Bucket, Client, Context, Value,
    test_server::{TestServer, frame, run},
};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rondel_proto::riak::{Code, messages::*, pbc};
use std::{collections::VecDeque, sync::Arc};

/// The token that each put or delete carried, if any.
type Writes = Arc<Mutex<Vec<Option<u64>>>>;

/// Returns a bucket whose server gives these responses in order. `None` closes the connection instead.
async fn scripted(responses: impl IntoIterator<Item = Option<Vec<u8>>>) -> (Bucket, Writes) {
    let responses = Mutex::new(responses.into_iter().collect::<VecDeque<_>>());
    let writes = Writes::default();
    let seen = writes.clone();
    let server = TestServer::start(move |request| {
        let vclock = match Code::from_number(request.code) {
            Some(Code::RpbPutReq) => Some(pbc::decode::<RpbPutReq>(request.payload).unwrap().vclock),
            Some(Code::RpbDelReq) => Some(pbc::decode::<RpbDelReq>(request.payload).unwrap().vclock),
            _ => None,
        };
        seen.lock().extend(vclock.map(|vclock| Context(vclock).token()));
        responses.lock().pop_front().unwrap()
    });
    (Client::new([server.await.address]).typed_bucket("strong", "b"), writes)
}

fn vclock(incarnation: u64, counter: u64) -> Bytes {
    let entry = [incarnation, 0, counter].map(u64::to_le_bytes).concat();
    [&[1][..], &[0; 8], &[1, 0], &entry, &[0; 4]].concat().into()
}

fn version(token: u64) -> Context {
    vclock(u64::MAX, token).into()
}

fn found(token: u64, value: &'static str) -> Option<Vec<u8>> {
    let content = vec![RpbContent { value: value.into(), ..RpbContent::default() }];
    Some(frame(&RpbGetResp { content, vclock: version(token).0, unchanged: None }))
}

fn stored(token: u64) -> Option<Vec<u8>> {
    Some(frame(&RpbPutResp { vclock: version(token).0, ..RpbPutResp::default() }))
}

fn deleted() -> Option<Vec<u8>> {
    let mut out = BytesMut::new();
    pbc::put_empty(&mut out, Code::RpbDelResp);
    Some(out.to_vec())
}

fn refused(text: &'static str) -> Option<Vec<u8>> {
    Some(frame(&RpbErrorResp { errmsg: text.into(), errcode: 0 }))
}

#[test]
fn only_the_context_of_a_consistent_object_has_a_token() {
    assert_eq!(version(7 << 32).token(), Some(7 << 32));
    assert_eq!((Context::from(vclock(5, 7)).token(), Context::default().token()), (None, None));
    let whole = vclock(u64::MAX, 7);
    for length in 0..whole.len() {
        assert_eq!(Context::from(whole.slice(..length)).token(), None, "{length}");
    }
}

#[test]
fn a_conflict_and_a_lost_majority_are_definite_and_not_retried() {
    run(async {
        let (bucket, _) = scripted([refused("failed"), refused("lost_majority: partition 3")]).await;
        let conflict = bucket.put("k", "v", &version(1)).await.unwrap_err();
        assert!(conflict.is_conflict() && !conflict.is_unknown() && conflict.attempts == 1, "{conflict}");
        let lost = bucket.put("k", "v", &version(1)).await.unwrap_err();
        assert!(lost.is_lost_majority() && !lost.is_unknown() && lost.attempts == 1, "{lost}");
    });
}

#[test]
fn a_refusal_after_an_unknown_outcome_is_reported_as_unknown() {
    run(async {
        for first in [None, refused("timeout")] {
            for refusal in ["failed", "lost_majority", "the quota of t/b is used up", "Permission denied: no"]
            {
                let script = [first.clone(), refused(refusal)];
                let (bucket, _) = scripted([script.clone(), script].concat()).await;
                let put = bucket.put("k", "v", &version(1)).await.unwrap_err();
                let delete = bucket.delete_with_context("k", &version(1)).await.unwrap_err();
                for error in [put, delete] {
                    assert!(error.is_unknown() && !error.is_conflict(), "{refusal}: {error}");
                }
            }
        }
    });
}

#[test]
fn a_conflict_after_an_unknown_outcome_is_unknown_on_an_exclusive_connection_too() {
    run(async {
        let (bucket, _) = scripted([None, refused("failed")]).await;
        let request = RpbPutReq::default();
        let written = bucket.client.converse(async |connection, _| connection.put(&request).await).await;
        assert!(written.unwrap_err().is_unknown());
    });
}

#[test]
fn fetch_update_starts_over_after_a_conflict_but_not_after_an_unknown_outcome() {
    let append = |found: Option<&crate::Object>| Some(Value::from(format!("{}!", found?.value().text()?)));
    run(async {
        let (bucket, writes) = scripted([found(1, "a"), refused("failed"), found(2, "b"), stored(3)]).await;
        assert_eq!(bucket.fetch_update("k", append).await.unwrap(), Some(version(3)));
        assert_eq!(*writes.lock(), [Some(1), Some(2)]);

        let (bucket, writes) = scripted([found(1, "a"), None, refused("failed")]).await;
        assert!(bucket.fetch_update("k", append).await.unwrap_err().is_unknown());
        assert_eq!(*writes.lock(), [Some(1), Some(1)]);
    });
}

#[test]
fn a_delete_always_names_the_version_that_it_has_read() {
    run(async {
        let absent = Some(frame(&RpbGetResp::default()));
        let (bucket, writes) =
            scripted([absent, found(1, "a"), refused("failed"), found(2, "b"), deleted()]).await;
        bucket.delete("k").await.unwrap();
        bucket.delete_with_context("k", &Context::default()).await.unwrap();
        bucket.delete("k").await.unwrap();
        assert_eq!(*writes.lock(), [Some(1), Some(2)]);
    });
}
