//! Numbered attempts, which a proxy delivers after their call has ended.

use super::*;
use rondel_core::{proto::id::RequestId, request::RequestOrigin};
use rondel_dt::Key;
use rondel_kv::{Condition, Writes};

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
        for kind in ALL_TYPES {
            let bucket = bucket(kind);
            let touch = |attempt| {
                let origin = RequestOrigin::current().with_id(Some(RequestId(1))).with_attempt(attempt);
                origin.scope(client.touch(&bucket, b"k", Duration::from_secs(5), Writes::default()))
            };

            assert!(!touch(2).await.unwrap());
            nodes.set(2, kind, "k", "new").await;
            assert_eq!(touch(1).await.is_err(), kind == CONSISTENT);

            nodes.sleep(SETTLED).await;
            assert_eq!(nodes.values(kind, "k").await, [Some("new".into())], "{kind}");
        }
    });
}

#[test]
fn a_held_put_or_delete_of_an_object_undoes_nothing_through_any_node() {
    run(async |nodes| {
        for kind in ORDINARY {
            nodes.call(1, &put(kind, "set", "old", Some((1, 2)))).await.unwrap();
            nodes.set(2, kind, "set", "new").await;
            nodes.call(1, &put(kind, "deleted", "old", Some((2, 2)))).await.unwrap();
            nodes.delete(2, kind, "deleted").await;
            nodes.call(1, &delete(kind, "was absent", Some((3, 2)))).await.unwrap();
            nodes.set(2, kind, "was absent", "new").await;
            nodes.set(2, kind, "was present", "old").await;
            nodes.call(1, &delete(kind, "was present", Some((4, 2)))).await.unwrap();
            nodes.set(2, kind, "was present", "new").await;

            // The coordinators forget the requests that they have run.
            nodes.sleep(Duration::from_mins(3)).await;
            for node in nodes.0.nodes() {
                nodes.call(node, &put(kind, "set", "old", Some((1, 1)))).await.unwrap();
                nodes.call(node, &put(kind, "deleted", "old", Some((2, 1)))).await.unwrap();
                nodes.call(node, &delete(kind, "was absent", Some((3, 1)))).await.unwrap();
                nodes.call(node, &delete(kind, "was present", Some((4, 1)))).await.unwrap();
            }

            assert_eq!(nodes.newest(kind, "deleted").await, None, "{kind}");
            for key in ["set", "was absent", "was present"] {
                assert_eq!(nodes.values(kind, key).await, [Some("new".into())], "{kind}, {key}");
            }
        }
    });
}

#[test]
fn a_held_delete_of_a_counter_removes_no_later_increment() {
    run(async |nodes| {
        let client = nodes.client(0).await;
        let properties = PropsChange::from_json(&json!({ "datatype": "counter" })).unwrap();
        client.create_type(b"counters", &properties).await.unwrap();
        client.activate_type(b"counters").await.unwrap();
        nodes.sleep(SETTLED).await;
        let counters = rondel_dt::Client::new(&nodes.0.node(2).await, rondel_dt::Config::default());

        for (call, name, before) in [(1, "was absent", None), (2, "was present", Some(5))] {
            let counter = counters.counter(Key::new(b"counters", b"b", name.as_bytes()).unwrap());
            if let Some(before) = before {
                counter.add(before).await.unwrap();
            }
            nodes.call(1, &delete("counters", name, Some((call, 2)))).await.unwrap();
            counter.add(1).await.unwrap();

            for node in nodes.0.nodes() {
                nodes.call(node, &delete("counters", name, Some((call, 1)))).await.unwrap();
            }
            assert_eq!(counter.value().await.unwrap(), 1, "{name}");

            nodes.call(3, &delete("counters", name, Some((9, 1)))).await.unwrap();
            assert_eq!(counter.value().await.unwrap(), 0, "{name}");
        }
    });
}

#[test]
fn a_fence_is_no_change_for_a_conditional_put() {
    run(async |nodes| {
        nodes.call(1, &put(SIBLINGS, "k", "v", Some((1, 1)))).await.unwrap();
        let before = nodes.get(0, SIBLINGS, "k", Need::All).await.unwrap().context;
        nodes.call(1, &put(SIBLINGS, "k", "v", Some((1, 2)))).await.unwrap();
        assert_ne!(nodes.get(0, SIBLINGS, "k", Need::All).await.unwrap().context, before);

        let options =
            PutOptions { context: before, condition: Condition::Unchanged, ..PutOptions::default() };
        nodes
            .client(2)
            .await
            .put(&bucket(SIBLINGS), Some(b"k"), Content::text("new"), options)
            .await
            .unwrap();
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
