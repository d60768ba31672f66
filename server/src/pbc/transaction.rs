//! Transactions over Protocol Buffers.

use super::{
    bounds,
    contents::{content_of, contents},
};
use crate::{
    operations::{Error, ItemOp, Principal, RawItem, Server, Transact, TransactOutcome},
    riak::timeout,
};
use bytes::Bytes;
use rondel_core::transaction::TurnTicket;
use rondel_kv::{Context, Fetched, KeyCondition};
use rondel_proto::riak::{ErrorCode, RiakError, batch::REQUEST_BYTES_MAX, transaction::*};
use std::time::Duration;

/// Decodes a request, unless that would be too expensive.
pub(super) fn decode(payload: Bytes) -> Result<RondelTransactionReq, RiakError> {
    if payload.len() > REQUEST_BYTES_MAX {
        let max = rondel_core::transaction::BYTES_MAX;
        let why = format!("the transaction has {} bytes; at most {max} are allowed", payload.len());
        return Err(RiakError::coded(ErrorCode::TooLarge, why));
    }

    bounds::check_transaction(&payload)?;
    RondelTransactionReq::read(payload).map_err(RiakError::invalid)
}

/// Runs a transaction.
pub(super) async fn run(
    server: &Server,
    who: &Principal,
    request: RondelTransactionReq,
) -> Result<RondelTransactionResp, Error> {
    let ticket = |bytes: Bytes| {
        TurnTicket::from_bytes(&bytes).ok_or_else(|| Error::Bad("a ticket has 16 bytes".into()))
    };
    let items = request.items.into_iter().enumerate();
    let transaction = Transact {
        items: items
            .map(|(index, item)| raw_item(item).map_err(|error| error.at(index)))
            .collect::<Result<_, _>>()?,
        idempotency_key: request.idempotency_key,
        timeout: timeout(request.timeout),
        ticket: request.ticket.map(ticket).transpose()?,
        hold: Duration::from_millis(request.hold_ms.unwrap_or_default().into()),
    };

    let mut response = RondelTransactionResp::default();
    response.set_outcome(TransactionOutcome::Committed);
    match server.transact(who, transaction).await? {
        TransactOutcome::Read(objects) => response.results = objects.into_iter().map(read_result).collect(),
        TransactOutcome::Committed { contexts, sums } => {
            response.results =
                contexts.iter().zip(sums).map(|(context, sum)| result(context.as_ref(), sum)).collect();
        }
        TransactOutcome::Turn { ticket, is_granted } => {
            response.ticket = Some(Bytes::copy_from_slice(&ticket.to_bytes()));
            response.granted = Some(is_granted);
        }
        TransactOutcome::TurnEnded => {}
        TransactOutcome::Repeated => response.set_outcome(TransactionOutcome::Repeated),
        TransactOutcome::Cancelled(failures) => {
            response.set_outcome(TransactionOutcome::Cancelled);
            response.failed = failures.into_iter().map(failure).collect();
        }
    }
    Ok(response)
}

/// Converts an item. It avoids prost's getters, which would replace an unknown enum value by the default.
fn raw_item(item: RondelTransactionItem) -> Result<RawItem, Error> {
    let op = match TransactionOp::try_from(item.op) {
        Ok(TransactionOp::Get) => ItemOp::Get,
        Ok(TransactionOp::Put) => ItemOp::Put,
        Ok(TransactionOp::Delete) => ItemOp::Delete,
        Ok(TransactionOp::Check) => ItemOp::Check,
        Ok(TransactionOp::Add) => ItemOp::Add,
        Ok(TransactionOp::Turn) => ItemOp::Turn,
        Ok(TransactionOp::EndTurn) => ItemOp::EndTurn,
        _ => return Err(Error::Bad("unknown operation".into())),
    };
    let condition = match item.condition.map(TransactionCondition::try_from) {
        None => None,
        Some(Ok(TransactionCondition::Absent)) => Some(KeyCondition::Absent),
        Some(Ok(TransactionCondition::Present)) => Some(KeyCondition::Present),
        Some(Ok(TransactionCondition::Any)) => Some(KeyCondition::Any),
        Some(_) => return Err(Error::Bad("unknown condition".into())),
    };

    Ok(RawItem {
        op,
        // A slice would pin the whole frame in memory while a post-commit call waits.
        kind: Bytes::copy_from_slice(&item.r#type),
        bucket: Bytes::copy_from_slice(&item.bucket),
        key: item.key,
        content: item.content.map(content_of),
        ttl: item.ttl_s.map(Duration::from_secs),
        vclock: item.vclock,
        condition,
        by: item.by,
        min: item.min,
        max: item.max,
    })
}

fn result(context: Option<&Context>, sum: Option<i64>) -> RondelTransactionResult {
    let mut result = RondelTransactionResult::default();
    result.vclock = context.map(Context::to_bytes);
    result.token = context.and_then(Context::token);
    result.sum = sum;
    result
}

fn read_result(object: Option<Fetched>) -> RondelTransactionResult {
    let mut result = result(object.as_ref().map(|object| &object.context), None);
    result.content = object.and_then(|object| contents(object).pop());
    result
}

fn failure((index, reason): (usize, TransactionFailureReason)) -> RondelTransactionFailure {
    let mut failure = RondelTransactionFailure::default();
    failure.index = u32::try_from(index).expect("a transaction has few items");
    failure.set_reason(reason);
    failure
}
