//! Turns at contended keys.

use super::*;

#[test]
fn a_turn_lasts_until_its_commit_or_its_end() {
    run(3, Hooks::default(), async |_, node| {
        node.commit(&[put("a", "0")]).await;
        let turn = || item(TransactionOp::Turn, "a");
        let fresh = RondelTransactionResp::default();

        let first = send_after(&node, &fresh, turn()).await;
        let second = send_after(&node, &fresh, turn()).await;
        assert_eq!([first.granted, second.granted], [Some(true), Some(false)]);

        send_after(&node, &first, put("a", "1")).await;
        let again = send_after(&node, &second, turn()).await;
        assert_eq!((again.granted, &again.ticket), (Some(true), &second.ticket));

        send_after(&node, &second, item(TransactionOp::EndTurn, "a")).await;
        assert_eq!(send_after(&node, &fresh, turn()).await.granted, Some(true));
        assert_eq!(node.values(&["a"]).await, ["1"]);
    });
}

#[test]
fn a_turn_that_the_cluster_cannot_serve_is_a_client_error() {
    run(1, Hooks::default(), async |_, node| {
        for (op, text) in
            [(TransactionOp::Turn, "upgraded transactions"), (TransactionOp::EndTurn, "`ticket`")]
        {
            assert_refused(node.send(&[item(op, "a")]).await, ErrorCode::InvalidRequest, text);
        }
    });
}

/// Sends an item with the ticket of an earlier response. Two such requests time out before a turn expires.
async fn send_after(node: &Node, earlier: &RondelTransactionResp, item: Item) -> RondelTransactionResp {
    let mut request = RondelTransactionReq::default();
    request.items.push(item);
    request.ticket.clone_from(&earlier.ticket);
    request.hold_ms = Some(5_000);
    request.timeout = Some(2_000);
    node.pb.transact(&root(), request).await.unwrap()
}
