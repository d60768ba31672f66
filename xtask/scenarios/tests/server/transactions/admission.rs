//! Permissions, idempotency keys, rate limits, billing and quotas.

use super::*;
use rondel_access::{Change, Limited, Month, Permission, Quota, Target};

#[test]
fn each_item_needs_its_own_permission() {
    run(1, Hooks::default(), async |_, node| {
        let ann = writer(&node, "ann", &Target::Bucket(bucket())).await;
        for (denied, permission) in [
            (check("b", TransactionCondition::Absent), "riak_kv.get"),
            (add("b", 1), "riak_kv.get"),
            (delete("b"), "riak_kv.delete"),
            (with(put("b", "1"), |item| item.bucket = "other".into()), "riak_kv.put"),
        ] {
            let response = node.send_as(&ann, None, &[put("a", "1"), denied]).await;
            assert_refused(response, ErrorCode::PermissionDenied, permission);
        }

        let foreign_turn = with(item(TransactionOp::Turn, "a"), |item| item.bucket = "other".into());
        assert_refused(
            node.send_as(&ann, None, &[foreign_turn]).await,
            ErrorCode::PermissionDenied,
            "riak_kv.put",
        );
        assert_eq!(node.values(&["a"]).await, [""]);
    });
}

#[test]
fn an_idempotency_key_belongs_to_one_user_and_one_request() {
    run(1, Hooks::default(), async |_, node| {
        let outcome = async |who| node.send_as(who, Some("t"), &[put("a", "1")]).await.unwrap().outcome();
        let ann = writer(&node, "ann", &Target::Any).await;
        assert_eq!(outcome(&ann).await, TransactionOutcome::Committed);
        assert_eq!(outcome(&ann).await, TransactionOutcome::Repeated);

        for other in [
            put("a", "2"),
            put("b", "1"),
            with(put("a", "1"), |item| item.bucket = "other".into()),
            with(put("a", "1"), |item| item.ttl_s = Some(9)),
            with(put("a", "1"), |item| item.condition = None),
        ] {
            let response = node.send_as(&ann, Some("t"), &[other]).await;
            assert_refused(response, ErrorCode::InvalidRequest, "different transaction");
        }

        let bob = writer(&node, "bob", &Target::Any).await;
        node.access.remove("ann", false).await.unwrap();
        let successor = writer(&node, "ann", &Target::Any).await;
        assert_eq!(outcome(&bob).await, TransactionOutcome::Committed);
        assert_eq!(outcome(&successor).await, TransactionOutcome::Committed);
    });
}

#[test]
fn each_item_is_billed_and_counts_against_the_rate_limit() {
    run(1, Hooks::default(), async |_, node| {
        let ann = writer(&node, "ann", &Target::Any).await;
        let quota = Quota { requests: Some(2), ..Quota::default() };
        node.access.set_quota(&Limited::User("ann".into()), quota).await.unwrap();

        let mut items: Vec<_> = (10..40).map(|key| put(&key.to_string(), "abc")).collect();
        items[0].bucket = "other".into();
        node.send_as(&ann, None, &items).await.unwrap();
        node.advance(2).await;
        assert_refused(node.send_as(&ann, None, &items).await, ErrorCode::RateLimited, "ann");

        node.guard.settle().await;
        let lines = node.guard.usage_of(Month::at(node.cluster.env().unix_ms()).0).await.unwrap();
        let mut billed: Vec<_> = lines
            .iter()
            .filter(|line| line.user.is_some())
            .map(|line| (line.asked.requests, line.asked.bytes_in))
            .collect();
        billed.sort_unstable();
        assert_eq!(billed, [(1, 5), (29, 29 * 5)]);
    });
}

#[test]
fn a_full_quota_refuses_only_transactions_that_grow_a_value() {
    run(1, Hooks::default(), async |_, node| {
        node.commit(&[put("a", "11"), put("b", "1")]).await;
        let quota = Quota { objects: Some(2), ..Quota::default() };
        node.access.set_quota(&Limited::On(Target::Bucket(bucket())), quota).await.unwrap();
        node.advance(130).await;

        assert_refused(node.send(&[delete("b"), put("c", "1")]).await, ErrorCode::QuotaExceeded, "items[1]");
        assert_refused(node.send(&[add("c", 1)]).await, ErrorCode::QuotaExceeded, "items[0]");
        assert_eq!(node.commit(&[add("a", 89)]).await[0].sum, Some(100));
        assert_eq!(node.values(&["b", "c"]).await, ["1", ""]);
        node.commit(&[put("a", "2"), delete("b"), check("c", TransactionCondition::Absent)]).await;
    });
}

/// Adds a user who may only put, and enforces security.
async fn writer(node: &Node, name: &str, on: &Target) -> Principal {
    node.access.add(name, false, &Change::default()).await.unwrap();
    node.access.grant(&[Permission::Put], on, &[name.into()]).await.unwrap();
    node.access.enable(true).await.unwrap();
    Principal::on_behalf_of(name, node.access.user_id(name).unwrap())
}
