//! Conditions, validation, placement, expiry and locks.

use super::*;
use TransactionCondition::{Absent, Present};
use TransactionFailureReason::{MatchFound, Modified, NotFound};

#[test]
fn a_failed_condition_is_named_and_changes_no_key() {
    run(3, Hooks::default(), async |_, node| {
        let stale = node.commit(&[put("a", "0")]).await.remove(0);
        let current = node.commit(&[put("a", "1"), put("b", "1")]).await;
        let at = |item, version: &RondelTransactionResult| {
            with(item, |item| {
                item.condition = None;
                item.vclock.clone_from(&version.vclock);
            })
        };

        for (failing, reason) in [
            (with(put("a", "x"), |item| item.condition = None), MatchFound),
            (at(put("a", "x"), &stale), Modified),
            (at(delete("a"), &current[1]), Modified),
            (at(delete("none"), &stale), NotFound),
            (at(item(TransactionOp::Check, "a"), &stale), Modified),
            (check("a", Absent), MatchFound),
            (check("none", Present), NotFound),
        ] {
            let response = node.send(&[delete("b"), failing, put("c", "x")]).await.unwrap();
            let failed: Vec<_> =
                response.failed.iter().map(|failed| (failed.index, failed.reason())).collect();
            assert_eq!((response.outcome(), failed), (TransactionOutcome::Cancelled, vec![(1, reason)]));
            assert_eq!(node.values(&["a", "b", "c"]).await, ["1", "1", ""]);
        }

        node.commit(&[check("a", Present), check("c", Absent)]).await;
        let results = node.commit(&[at(put("a", "2"), &current[0]), at(delete("b"), &current[1])]).await;
        assert!(results[0].token > current[0].token);
        assert_eq!(node.values(&["a", "b"]).await, ["2", ""]);
    });
}

#[test]
fn a_cancellation_names_all_of_a_hundred_false_conditions() {
    run(3, Hooks::default(), async |_, node| {
        let items: Vec<_> = (0..100).map(|key: u32| check(&key.to_string(), Present)).collect();
        let all: Vec<_> = (0..100_u32).map(|index| (index, NotFound)).collect();
        assert_eq!(failures(node.send(&items).await), all);
    });
}

#[test]
fn an_unavailable_key_is_named() {
    run(3, Hooks::default(), async |cluster, node| {
        node.add_type("narrow", json!({ "consistent": true, "n_val": 1 })).await;
        node.commit(&[put("a", "1")]).await;
        cluster.kill(2);
        node.advance(15).await;

        let narrow = |key: u32| with(put(&key.to_string(), "1"), |item| item.r#type = "narrow".into());
        let items: Vec<_> = (0..20).map(narrow).collect();
        assert_refused(node.send(&items).await, ErrorCode::Unavailable, "nothing was changed: narrow/b/");
    });
}

#[test]
fn an_invalid_item_is_named_and_nothing_is_written() {
    run(1, Hooks::default(), async |_, node| {
        let changed = |change: fn(&mut Item)| with(put("b", "1"), change);
        for (invalid, text) in [
            (delete("a"), "only once"),
            (item(TransactionOp::Get, "b"), "gets with other items"),
            (item(TransactionOp::Check, "b"), "needs a condition"),
            (item(TransactionOp::Put, "b"), "needs a value"),
            (changed(|item| item.set_op(TransactionOp::Delete)), "a value or a time to live"),
            (changed(|item| item.vclock = Some("x".into())), "not both"),
            (with(delete("b"), |item| item.vclock = Some("".into())), "`absent` instead"),
            (with(delete("b"), |item| item.vclock = Some("x".into())), "leave it out"),
            (item(TransactionOp::Turn, "b"), "turns with other items"),
            (item(TransactionOp::Add, "b"), "needs `by`"),
            (with(add("b", 1), |item| item.set_condition(Present)), "but `min` and `max`"),
            (changed(|item| item.min = Some(0)), "`min` or `max`"),
            (changed(|item| item.content.as_mut().unwrap().indexes.push(RpbPair::default())), "_bin or _int"),
            (
                changed(|item| item.content.as_mut().unwrap().expires_at_ms = Some(1_800_000_000)),
                "not seconds",
            ),
            (changed(|item| item.op = 9), "unknown operation"),
            (changed(|item| item.condition = Some(9)), "unknown condition"),
        ] {
            let response = node.send(&[put("a", "1"), invalid]).await;
            assert_refused(response, ErrorCode::InvalidRequest, &format!("{text} (items[1])"));
        }
        for (invalid, code, text) in [
            (put("", "1"), ErrorCode::InvalidRequest, "items[1]"),
            (changed(|item| item.r#type = "default".into()), ErrorCode::WrongDataType, "items[1]"),
            (changed(|item| item.r#type = "Bank".into()), ErrorCode::UnknownBucketType, "items[1]"),
            (put("b", &"x".repeat(4 << 20)), ErrorCode::TooLarge, "at most 4194304"),
        ] {
            assert_refused(node.send(&[put("a", "1"), invalid]).await, code, text);
        }

        let many: Vec<_> = (0..=ITEMS_MAX).map(|key| put(&key.to_string(), "1")).collect();
        assert_refused(node.send(&many).await, ErrorCode::InvalidRequest, "not 101");
        assert_refused(node.send(&[]).await, ErrorCode::InvalidRequest, "not 0");
        assert_eq!(node.values(&["a", "b", "0"]).await, [""; 3]);
    });
}

#[test]
fn a_transaction_spans_types_with_different_placements_and_replica_counts() {
    run(5, Hooks::default(), async |_, node| {
        node.add_type("wide", json!({ "consistent": true, "n_val": 5, "placement": "bucket" })).await;
        node.add_type("narrow", json!({ "consistent": true, "n_val": 1, "placement": "prefix" })).await;
        node.advance(30).await;

        let puts =
            ["bank", "wide", "narrow"].map(|kind| with(put("p/k", kind), |item| item.r#type = kind.into()));
        let results = node.commit(&puts).await;
        for (put, result) in puts.into_iter().zip(results) {
            let get = RpbGetReq {
                r#type: Some(put.r#type.clone()),
                bucket: put.bucket,
                key: put.key,
                ..Default::default()
            };
            let found = node.pb.get(&root(), get).await.unwrap();
            assert_eq!((&found.content[0].value, found.vclock), (&put.r#type, result.vclock));
        }
    });
}

#[test]
fn values_expire_on_time_despite_checks_and_repeats() {
    run(3, Hooks::default(), async |_, node| {
        node.set_props(json!({ "ttl": 40 })).await;
        let items = [with(put("own", "1"), |item| item.ttl_s = Some(20)), put("inherited", "1")];
        node.send_as(&root(), Some("t"), &items).await.unwrap();

        node.advance(15).await;
        let repeat = node.send_as(&root(), Some("t"), &items).await.unwrap();
        assert_eq!(repeat.outcome(), TransactionOutcome::Repeated);
        node.commit(&[check("own", Present)]).await;

        node.advance(15).await;
        assert_eq!(node.values(&["own", "inherited"]).await, ["", "1"]);
        node.advance(20).await;
        assert_eq!(node.values(&["inherited"]).await, [""]);
    });
}

#[test]
fn writes_that_time_out_on_a_lock_name_the_cause() {
    run(3, Hooks::default(), async |cluster, node| {
        let blocked = async {
            // One node coordinates the key, and the others forward to it.
            for number in cluster.nodes() {
                let other = Node::new(cluster.node(number).await, Hooks::default());
                let delete = RpbDelReq {
                    r#type: Some("bank".into()),
                    bucket: "b".into(),
                    key: "a".into(),
                    timeout: Some(1_000),
                    ..Default::default()
                };
                assert_refused(
                    other.pb.delete(&root(), delete).await,
                    ErrorCode::Unavailable,
                    "locked the key",
                );
            }
            assert_refused(node.send(&[delete("a")]).await, ErrorCode::Unavailable, "hold the same keys");
        };

        node.commit_after(&[put("a", "1")], blocked).await;
        assert_eq!(node.values(&["a"]).await, ["1"]);
    });
}
