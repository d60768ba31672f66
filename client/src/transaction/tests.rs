//! Tests of unknown outcomes and turns, against scripted servers.

use super::*;
use crate::{
    RetryPolicy,
    messages::{RpbContent, RpbErrorResp},
    test_server::{TestServer, frame, run},
};
use TransactionOutcome::{Cancelled, Committed, Repeated};
use parking_lot::Mutex;
use rondel_proto::riak::transaction::{RondelTransactionFailure, RondelTransactionResult};
use rondel_proto::riak::{RiakError, pbc};
use std::{cell::Cell, sync::Arc};

/// Stands for a connection that closes without a response.
const LOST: Vec<u8> = Vec::new();

#[test]
fn a_lost_commit_is_resent_unchanged() {
    let (runs, requests) = read_and_put(vec![found(), LOST, LOST, ended(Repeated)]);
    assert_eq!(runs.unwrap(), 1);
    assert!(requests[1].idempotency_key.is_some());
    assert_eq!([&requests[2], &requests[3]], [&requests[1]; 2]);
}

#[test]
fn an_unavailable_record_gets_another_key_unless_an_attempt_may_commit() {
    let text = "no majority of the replicas of the transaction's record responded";
    let mut refusal = BytesMut::new();
    pbc::put_coded_error(&mut refusal, &RiakError::coded(ErrorCode::Unavailable, text));

    let (runs, requests) =
        read_and_put(vec![found(), refusal.to_vec(), LOST, refusal.to_vec(), ended(Repeated)]);
    assert_eq!(runs.unwrap(), 1);
    assert_ne!(requests[1].idempotency_key, requests[2].idempotency_key);
    assert_eq!([&requests[3], &requests[4]], [&requests[2]; 2]);
}

#[test]
fn a_function_runs_again_once_its_lost_commit_cannot_succeed() {
    let script =
        vec![found(), LOST, ended(Cancelled), refused("unknown operation"), found(), ended(Committed)];
    let (runs, requests) = read_and_put(script);
    assert_eq!(runs.unwrap(), 2);
    assert_ne!(requests[1].idempotency_key, requests[5].idempotency_key);
    assert_eq!(requests[5].ticket, None);
}

#[test]
fn a_function_keeps_its_ticket_and_ends_a_turn_without_a_commit() {
    use TransactionOp::{EndTurn, Get, Put, Turn};

    let script = vec![
        found(),
        ended(Cancelled),
        turn(false),
        turn(true),
        found(),
        refused("too_large"),
        ended(Committed),
    ];
    let (runs, requests) = read_and_put(script);
    assert!(matches!(runs, Err(TransactionError::Failed(_))), "{runs:?}");

    let sent: Vec<_> =
        requests.iter().map(|request| (request.items[0].op(), request.ticket.is_some())).collect();
    assert_eq!(sent[2..], [(Turn, false), (Turn, true), (Get, false), (Put, true), (EndTurn, true)]);
}

#[test]
fn a_lost_add_is_not_resent() {
    run(async {
        let server = TestServer::start(|_| None).await;
        let bucket = Client::new([&server.address]).typed_bucket("strong", "b");
        assert!(matches!(bucket.add("k", 1).await, Err(TransactionError::Unknown { .. })));
        assert_eq!(server.connections(), 1);
    });
}

#[test]
fn a_lost_commit_that_may_still_succeed_is_unknown() {
    for later in [ended(Cancelled), refused("too_large")] {
        let absent = ended(Committed);
        let (runs, requests) = read_and_put(vec![absent, LOST, later]);
        let Err(TransactionError::Unknown { idempotency_key, .. }) = runs else { panic!("{runs:?}") };
        assert_eq!(requests.len(), 3);
        assert_eq!(requests[1].idempotency_key, Some(idempotency_key));
    }
}

#[test]
fn a_server_without_transactions_is_named_as_the_cause() {
    let (runs, _) = read_and_put(vec![refused("Unknown message code: 248")]);
    assert!(runs.unwrap_err().to_string().contains("no transactions: upgrade"));
}

/// Runs a function that reads and writes a key. Returns how often it has run, and the requests.
fn read_and_put(script: Vec<Vec<u8>>) -> (Result<u32, TransactionError>, Vec<RondelTransactionReq>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = requests.clone();
    let server = TestServer::start(move |request| {
        let mut received = received.lock();
        received.push(RondelTransactionReq::read(request.payload).unwrap());
        script.get(received.len() - 1).filter(|response| !response.is_empty()).cloned()
    });

    let result = run(async {
        let once = RetryPolicy { attempts: 1, despite_refusals: false };
        let client = Client::new([server.await.address]).persisting(once);
        let bucket = client.typed_bucket("strong", "b");
        let runs = Cell::new(0);
        let function = async |transaction: Transaction| {
            transaction.get(&bucket, "k").await?;
            transaction.put(&bucket, "k", "v");
            runs.set(runs.get() + 1);
            Ok(runs.get())
        };
        client.transact(function).await
    });
    (result, requests.lock().clone())
}

fn found() -> Vec<u8> {
    let mut result = RondelTransactionResult::default();
    result.content = Some(RpbContent::default());
    result.vclock = Some("version".into());
    response(Committed, result)
}

fn ended(outcome: TransactionOutcome) -> Vec<u8> {
    response(outcome, RondelTransactionResult::default())
}

fn response(outcome: TransactionOutcome, result: RondelTransactionResult) -> Vec<u8> {
    let mut response = RondelTransactionResp::default();
    response.set_outcome(outcome);
    response.results.extend((outcome == Committed).then_some(result));
    response.failed.extend((outcome == Cancelled).then(RondelTransactionFailure::default));

    let mut out = BytesMut::new();
    response.put(&mut out);
    out.to_vec()
}

fn turn(is_granted: bool) -> Vec<u8> {
    let mut response = RondelTransactionResp::default();
    response.ticket = Some("ticket".into());
    response.granted = Some(is_granted);

    let mut out = BytesMut::new();
    response.put(&mut out);
    out.to_vec()
}

fn refused(text: &'static str) -> Vec<u8> {
    frame(&RpbErrorResp { errmsg: text.into(), errcode: 0 })
}
