//! The JSON of transactions over HTTP. An item has the fields of a [batch](super::batch) put, and a few more.

use super::{
    batch::{self, PutItem, bytes},
    pairs::Json,
};
use crate::operations::{ItemOp, RawItem};
use bytes::Bytes;
use rondel_kv::{Content, KeyCondition};
use rondel_proto::riak::transaction::ITEMS_MAX;
use std::time::Duration;

/// Parses `{"items":[…]}`.
pub(crate) fn items(body: &[u8]) -> Result<Vec<RawItem>, String> {
    batch::list(body, "items", ITEMS_MAX, item)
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
            "request_id" => return Err("use the header Idempotency-Key instead".to_owned()),
            _ => batch::set_field(&mut put, name, value)?,
        }
        Ok(())
    })?;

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
        _ => Err("expected get, put, delete or check"),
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
