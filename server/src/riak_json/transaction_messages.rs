//! Converts between the JSON of transactions and their Protocol Buffers messages, for `rondel kv transact`.

use super::{base64, batch, transaction};
use crate::{
    operations::{ItemOp, RawItem},
    pbc::contents::{content_of, message_of},
};
use rondel_kv::KeyCondition;
use rondel_proto::riak::transaction::*;
use serde_json::{Value, json};

/// Parses the body of `POST /transaction`.
///
/// # Errors
/// A sentence that names the invalid item and field.
pub fn request(body: &[u8]) -> Result<RondelTransactionReq, String> {
    let parsed = transaction::request(body)?;
    let mut request = RondelTransactionReq::default();
    request.items = parsed.items.into_iter().map(item).collect::<Result<_, _>>()?;
    request.ticket = parsed.ticket.map(|ticket| ticket.to_bytes().to_vec().into());
    Ok(request)
}

/// Returns an item's result as HTTP has it.
#[must_use]
pub fn result(item: &RondelTransactionItem, result: &RondelTransactionResult) -> Value {
    let status = match (item.op(), &result.content) {
        (TransactionOp::Get, Some(_)) => 200,
        (TransactionOp::Get, None) => 404,
        _ => 204,
    };

    let fields = [
        ("key", Some(batch::text(&item.key))),
        ("status", Some(status.into())),
        ("vclock", result.vclock.as_deref().map(base64)),
        ("values", result.content.clone().map(|content| json!([batch::content(&content_of(content))]))),
        ("token", result.token.map(Value::from)),
        ("sum", result.sum.map(|sum| Value::from(sum.to_string()))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns a failed condition as HTTP has it.
#[must_use]
pub fn failure(index: usize, item: &RondelTransactionItem, reason: TransactionFailureReason) -> Value {
    let [kind, bucket, key] = [&item.r#type, &item.bucket, &item.key].map(|name| batch::text(name));
    let (reason, _) = transaction::reason(reason);
    json!({ "index": index, "type": kind, "bucket": bucket, "key": key, "reason": reason })
}

fn item(raw: RawItem) -> Result<RondelTransactionItem, String> {
    let mut item = RondelTransactionItem::default();
    item.set_op(match raw.op {
        ItemOp::Get => TransactionOp::Get,
        ItemOp::Put => TransactionOp::Put,
        ItemOp::Delete => TransactionOp::Delete,
        ItemOp::Check => TransactionOp::Check,
        ItemOp::Add => TransactionOp::Add,
        ItemOp::Turn | ItemOp::EndTurn => return Err("the command takes no turns".to_owned()),
    });
    item.r#type = raw.kind;
    item.bucket = raw.bucket;
    item.key = raw.key;
    item.content = raw.content.map(message_of);
    item.ttl_s = raw.ttl.map(|ttl| ttl.as_secs());
    item.vclock = raw.vclock;
    item.by = raw.by;
    item.min = raw.min;
    item.max = raw.max;

    match raw.condition {
        None => {}
        Some(KeyCondition::Absent) => item.set_condition(TransactionCondition::Absent),
        Some(KeyCondition::Present) => item.set_condition(TransactionCondition::Present),
        Some(KeyCondition::Any) => item.set_condition(TransactionCondition::Any),
        Some(_) => unreachable!("the field `if` has no other values"),
    }
    Ok(item)
}
