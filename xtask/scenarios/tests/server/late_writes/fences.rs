//! Numbered attempts on consistent keys, which a proxy delivers after their call has ended.

use super::*;
use rondel_core::{proto::id::RequestId, request::RequestOrigin};
use rondel_kv::Writes;

const REFUSED: Result<(), ErrorCode> = Err(ErrorCode::Unavailable);

#[test]
fn a_late_create_does_not_revive_a_deleted_key_through_any_node() {
    run(async |nodes| {
        nodes.call(1, &put(CONSISTENT, "k", "v", Some((1, 2)))).await.unwrap();
        nodes.delete(2, CONSISTENT, "k").await;

        for node in nodes.0.nodes() {
            assert_eq!(nodes.call(node, &put(CONSISTENT, "k", "v", Some((1, 1)))).await, REFUSED);
        }
        assert_eq!(nodes.newest(CONSISTENT, "k").await, None);
        assert_eq!(nodes.call(0, &put(CONSISTENT, "k", "v", Some((2, 1)))).await, Ok(()));
    });
}

#[test]
fn a_retry_that_changes_nothing_fences_too() {
    run(async |nodes| {
        nodes.call(1, &delete(CONSISTENT, "k", Some((1, 2)))).await.unwrap();
        nodes.set(2, CONSISTENT, "k", "new").await;
        assert_eq!(nodes.call(3, &delete(CONSISTENT, "k", Some((1, 1)))).await, REFUSED);

        let read = nodes.get(0, CONSISTENT, "k", Need::Quorum).await;
        assert_eq!(nodes.call(1, &put(CONSISTENT, "k", "v", Some((2, 3)))).await, Err(ErrorCode::Conflict));
        assert_eq!(nodes.get(0, CONSISTENT, "k", Need::Quorum).await, read);

        nodes.delete(2, CONSISTENT, "k").await;
        assert_eq!(nodes.call(3, &put(CONSISTENT, "k", "v", Some((2, 2)))).await, REFUSED);
    });
}

#[test]
fn a_retried_touch_that_finds_no_value_fences_too() {
    run(async |nodes| {
        let client = nodes.client(0).await;
        let bucket = bucket(CONSISTENT);
        let touch = |attempt| {
            let origin = RequestOrigin::current().with_id(Some(RequestId(1))).with_attempt(attempt);
            origin.scope(client.touch(&bucket, b"k", Duration::from_secs(5), Writes::default()))
        };

        assert!(!touch(2).await.unwrap());
        nodes.set(2, CONSISTENT, "k", "new").await;
        touch(1).await.unwrap_err();
    });
}

#[test]
fn a_fence_outlasts_overwrites_restarts_and_ordinary_tombstones_and_then_goes() {
    run(async |nodes| {
        nodes.call(1, &put(CONSISTENT, "k", "v", Some((1, 2)))).await.unwrap();
        for _ in 0..20 {
            nodes.set(2, CONSISTENT, "k", "other").await;
        }
        nodes.delete(2, CONSISTENT, "k").await;
        for node in nodes.0.nodes() {
            nodes.0.restart(node);
            nodes.listen(node).await;
        }

        let late = put(CONSISTENT, "k", "v", Some((1, 1)));
        nodes.sleep(Duration::from_mins(28)).await;
        assert_eq!(nodes.call(0, &late).await, REFUSED);

        nodes.sleep(Duration::from_mins(12)).await;
        assert_eq!(nodes.call(0, &late).await, Ok(()));
    });
}

#[test]
fn a_cluster_writes_no_fence_until_it_is_finalized() {
    run_release(
        |node| application(node).unfinalized(),
        async |nodes| {
            nodes.call(1, &delete(CONSISTENT, "k", Some((1, 2)))).await.unwrap();
            assert_eq!(nodes.call(1, &delete(CONSISTENT, "k", Some((1, 1)))).await, Ok(()));

            nodes.0.node(0).await.operator().finalize().await.unwrap();
            nodes.sleep(SETTLED).await;
            nodes.call(1, &delete(CONSISTENT, "k", Some((2, 2)))).await.unwrap();
            assert_eq!(nodes.call(1, &delete(CONSISTENT, "k", Some((2, 1)))).await, REFUSED);
        },
    );
}
