//! The JSON body of a range read. Byte strings are written as in [batches](super::batch).

use super::{
    batch::{bytes, read_fields},
    pairs::Json,
};
use bytes::Bytes;
use rondel_proto::riak::range::{RangeSelect, RondelRangeReq};

/// Why a body is not a valid range.
#[derive(Debug, thiserror::Error)]
#[error("invalid range: {0}")]
pub(crate) struct RangeBodyError(String);

/// Parses all of a request but its bucket and quorums.
pub(crate) fn request(body: &[u8]) -> Result<RondelRangeReq, RangeBodyError> {
    let json = serde_json::from_slice(body).map_err(|error| RangeBodyError(error.to_string()))?;
    let mut request = RondelRangeReq::default();
    let mut has_integers = false;
    let read = |name: &str, value| {
        has_integers |= name != "limit" && matches!(value, Json::Whole(_));
        set_field(&mut request, name, value)
    };
    read_fields(json, &[], read).map_err(RangeBodyError)?;

    // Compared as text, 10 would be less than 9.
    if has_integers && !request.index().to_ascii_lowercase().ends_with(b"_int") {
        return Err(RangeBodyError(
            "only an `_int` index takes numbers as bounds: keys and other terms are strings".into(),
        ));
    }
    Ok(request)
}

fn set_field(request: &mut RondelRangeReq, name: &str, value: Json) -> Result<(), String> {
    match (name, value) {
        ("index", value) => request.index = Some(bytes(value)?.into()),
        ("prefix", value) => request.prefix = Some(bytes(value)?.into()),
        ("eq", value) => request.eq = Some(term(value)?),
        ("gt", value) => request.gt = Some(term(value)?),
        ("gte", value) => request.gte = Some(term(value)?),
        ("lt", value) => request.lt = Some(term(value)?),
        ("lte", value) => request.lte = Some(term(value)?),
        ("reverse", Json::Boolean(reverse)) => request.reverse = reverse,
        ("reverse", _) => return Err("expected true or false".into()),
        ("limit", Json::Whole(limit @ 1..)) => request.limit = Some(limit.try_into().unwrap_or(u32::MAX)),
        ("limit", _) => return Err("expected an integer of at least 1".into()),
        ("cursor", Json::Text(cursor)) => request.cursor = Some(cursor),
        ("cursor", Json::Null) => {}
        ("cursor", _) => return Err("expected the cursor of the previous page".into()),
        ("select", value) => request.set_select(match &bytes(value).unwrap_or_default()[..] {
            b"keys" => RangeSelect::Keys,
            b"values" => RangeSelect::Values,
            b"count" => RangeSelect::Count,
            _ => return Err("expected `keys`, `values` or `count`".into()),
        }),
        _ => return Err("unknown field; a range has index, prefix, eq, gt, gte, lt, lte, reverse, limit, cursor and select".into()),
    }
    Ok(())
}

fn term(json: Json) -> Result<Bytes, String> {
    match json {
        Json::Whole(number) => Ok(number.to_string().into()),
        other => bytes(other).map(Bytes::from),
    }
}
