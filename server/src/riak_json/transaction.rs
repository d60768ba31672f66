//! The JSON of transactions over HTTP. An item has the fields of a [batch](super::batch) put, and a few more.

use super::{
    batch::{self, PutItem, bytes},
    pairs::Json,
};
use crate::operations::{ItemOp, RawItem, Transact};
use bytes::Bytes;
use rondel_core::transaction::TurnTicket;
use rondel_kv::{Content, KeyCondition};
use rondel_proto::riak::transaction::{ITEMS_MAX, TransactionFailureReason};
use std::time::Duration;

/// Parses `{"items":[…]}`, with an optional `ticket` and `hold_ms`.
pub(crate) fn request(body: &[u8]) -> Result<Transact, String> {
    let mut json: Json = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let mut request = Transact::default();

    if let Json::Pairs(fields) = &mut json {
        let of_turn =
            fields.extract_if(.., |(name, _)| matches!(name.as_str(), "ticket" | "hold_ms")).collect();
        batch::read_fields(Json::Pairs(of_turn), &[], |name, value| {
            match (name, value) {
                (_, Json::Null) => {}
                ("ticket", value) => {
                    request.ticket = Some(ticket(&value).ok_or("expected 32 hexadecimal digits")?)
                }
                (_, Json::Whole(ms @ 0..)) => request.hold = Duration::from_millis(ms.unsigned_abs()),
                _ => return Err("expected a number of milliseconds".to_owned()),
            }
            Ok(())
        })?;
    }

    request.items = batch::list_in(json, "items", ITEMS_MAX, item)?;
    Ok(request)
}

/// Returns the `reason` of a failed item, and what that says about its key.
pub(crate) fn reason(reason: TransactionFailureReason) -> (&'static str, &'static str) {
    match reason {
        TransactionFailureReason::MatchFound => ("match_found", "exists"),
        TransactionFailureReason::NotFound => ("notfound", "does not exist"),
        TransactionFailureReason::BelowMin => ("below_min", "would fall below the minimum"),
        TransactionFailureReason::AboveMax => ("above_max", "would exceed the maximum"),
        TransactionFailureReason::Overflow => ("overflow", "would overflow"),
        TransactionFailureReason::NotAnInteger => ("not_an_integer", "does not hold a 64-bit integer"),
        _ => ("modified", "has another version"),
    }
}

fn item(json: Json) -> Result<RawItem, String> {
    let mut item = RawItem::default();
    let mut put = PutItem::default();
    let names = batch::read_fields(json, &["op", "type", "bucket", "key"], |name, value| {
        match name {
            "op" => item.op = op(&bytes(value)?)?,
            "type" => item.kind = bytes(value)?.into(),
            "bucket" => item.bucket = bytes(value)?.into(),
            "if" => item.condition = Some(condition(&bytes(value)?)?),
            "ttl" => item.ttl = Some(ttl(&value)?),
            "vclock" | "min" | "max" if value == Json::Null => {}
            "by" => item.by = Some(integer(&value)?),
            "min" => item.min = Some(integer(&value)?),
            "max" => item.max = Some(integer(&value)?),
            "request_id" => return Err("use the header Idempotency-Key instead".to_owned()),
            _ => batch::set_field(&mut put, name, value)?,
        }
        Ok(())
    })?;

    // A client that has read no value must not delete one that was written since.
    if item.op == ItemOp::Delete && names.contains("vclock") && put.vclock.is_none() {
        item.condition.get_or_insert(KeyCondition::Absent);
    }
    if names.contains("value") {
        item.content = Some(put.content);
    } else if put.content != Content::default() {
        return Err("it has metadata, but no `value`".to_owned());
    }
    Ok(RawItem { key: put.key, vclock: put.vclock.map(Bytes::from), ..item })
}

fn op(word: &[u8]) -> Result<ItemOp, &'static str> {
    match word {
        b"get" => Ok(ItemOp::Get),
        b"put" => Ok(ItemOp::Put),
        b"delete" => Ok(ItemOp::Delete),
        b"check" => Ok(ItemOp::Check),
        b"add" => Ok(ItemOp::Add),
        b"turn" => Ok(ItemOp::Turn),
        b"end_turn" => Ok(ItemOp::EndTurn),
        _ => Err("expected get, put, delete, check, add, turn or end_turn"),
    }
}

fn condition(word: &[u8]) -> Result<KeyCondition, &'static str> {
    match word {
        b"absent" => Ok(KeyCondition::Absent),
        b"present" => Ok(KeyCondition::Present),
        b"any" => Ok(KeyCondition::Any),
        _ => Err("expected absent, present or any"),
    }
}

fn ttl(json: &Json) -> Result<Duration, &'static str> {
    match json {
        Json::Whole(seconds @ 0..) => Ok(Duration::from_secs(seconds.unsigned_abs())),
        _ => Err("expected a number of seconds"),
    }
}

/// Accepts decimal text too, since JavaScript's numbers have only 53 bits.
fn integer(json: &Json) -> Result<i64, &'static str> {
    let number = match json {
        Json::Whole(number) => Some(*number),
        Json::Text(text) => text.parse().ok(),
        _ => None,
    };
    number.ok_or("expected a 64-bit integer")
}

fn ticket(json: &Json) -> Option<TurnTicket> {
    TurnTicket::from_bytes(&batch::request_id(json)?.0.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BODY: &[u8] = br#"{"ticket":"000000000000000000000000000000ff","hold_ms":7,"items":[
        {"op":"add","type":"t","bucket":"b","key":"k","by":-1,"max":"9223372036854775807","vclock":null}]}"#;

    #[test]
    fn an_add_takes_numbers_or_decimal_text() {
        let Transact { items, ticket, hold, .. } = request(BODY).unwrap();
        assert_eq!([items[0].by, items[0].min, items[0].max], [Some(-1), None, Some(i64::MAX)]);
        assert_eq!(ticket.unwrap().to_bytes(), 255_u128.to_be_bytes());
        assert_eq!(hold, Duration::from_millis(7));
    }

    proptest! {
        #[test]
        fn a_damaged_body_causes_no_panic(at in 0..BODY.len(), byte: u8) {
            let mut body = BODY.to_vec();
            body[at] = byte;
            prop_assert!(request(&body).map_or(true, |request| request.items.len() == 1));
        }
    }
}
