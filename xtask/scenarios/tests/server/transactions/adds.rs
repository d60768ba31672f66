//! Atomic adds, alone and in transactions.

use super::*;
use TransactionFailureReason::{AboveMax, BelowMin, NotAnInteger, NotFound, Overflow};
use futures_util::future::join_all;

#[test]
fn concurrent_adds_get_distinct_sums_up_to_the_bound_without_transactions() {
    run(3, Hooks::default(), async |_, node| {
        let items = [with(add("a", 1), |item| item.max = Some(30))];
        let responses = join_all((0..40).map(|_| node.send(&items))).await;

        let mut sums: Vec<i64> =
            responses.into_iter().filter_map(|response| response.unwrap().results.pop()?.sum).collect();
        sums.sort_unstable();
        assert_eq!(sums, (1..=30).collect::<Vec<i64>>());
        assert!(!node.cluster.uses_transactions());
    });
}

#[test]
fn a_failed_add_is_named_beside_false_conditions_and_changes_nothing() {
    run(1, Hooks::default(), async |_, node| {
        node.commit(&[put("a", "5"), put("text", "5.0")]).await;
        for (failing, reason) in [
            (with(add("a", -6), |item| item.min = Some(0)), BelowMin),
            (with(add("a", 1), |item| item.max = Some(5)), AboveMax),
            (add("a", i64::MAX), Overflow),
            (add("text", 1), NotAnInteger),
        ] {
            let items = [failing, add("b", 1), check("c", TransactionCondition::Present)];
            assert_eq!(failures(node.send(&items[..1]).await), [(0, reason)]);
            assert_eq!(failures(node.send(&items).await), [(0, reason), (2, NotFound)]);
        }
        assert_eq!(node.values(&["a", "b"]).await, ["5", ""]);
    });
}

#[test]
fn an_add_with_an_idempotency_key_counts_once_and_keeps_index_terms() {
    run(1, Hooks::default(), async |_, node| {
        let term = RpbPair { key: "shelf_bin".into(), value: Some("top".into()) };
        node.commit(&[with(put("a", " 5\n"), |item| {
            item.content.as_mut().unwrap().indexes.push(term.clone())
        })])
        .await;

        let send = async |by: i64| node.send_as(&root(), Some("t"), &[add("a", by)]).await;
        assert_eq!(send(2).await.unwrap().results[0].sum, Some(7));
        assert_eq!(send(2).await.unwrap().outcome(), TransactionOutcome::Repeated);
        assert_refused(send(3).await, ErrorCode::InvalidRequest, "different transaction");

        let found = node.commit(&[item(TransactionOp::Get, "a")]).await.remove(0).content.unwrap();
        assert_eq!(found.value, "7");
        assert_eq!(found.indexes, [term]);
    });
}

#[test]
fn a_window_ends_under_continuous_adds() {
    run(3, Hooks::default(), async |_, node| {
        let items = [with(add("a", 1), |item| item.ttl_s = Some(10))];
        for sum in [1, 2, 3, 1, 2, 3] {
            assert_eq!(node.commit(&items).await[0].sum, Some(sum));
            node.advance(4).await;
        }

        node.advance(10).await;
        assert_eq!(node.values(&["a"]).await, [""]);
    });
}

#[test]
fn a_window_follows_no_clock_and_ends_in_time_under_adds_without_a_pause() {
    run(3, Hooks::default(), async |cluster, node| {
        let control = cluster.control();
        // A further item makes the add a transaction, which writes through an intent.
        let alone = [with(add("a", 1), |item| item.ttl_s = Some(20))];
        let together = [with(add("b", 1), |item| item.ttl_s = Some(20)), add("c", 1)];
        node.commit(&[add("c", 1), add("d", 1)]).await;

        for (days, items) in [(1, &alone[..]), (2, &together)] {
            let began = control.now();
            let mut sum = node.commit(items).await[0].sum;
            for member in cluster.nodes() {
                control.set_unix_time(member, control.true_time() + Duration::from_hours(24 * days));
            }

            while sum != Some(0) && control.now() < began + Duration::from_secs(30) {
                control.sleep(Duration::from_millis(10)).await;
                sum = node.commit(items).await[0].sum.map(|sum| sum - 1);
            }
            assert_eq!((control.now() - began).as_secs(), 20);
        }
    });
}
