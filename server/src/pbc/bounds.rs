//! Limits on the field count and nesting of a Protocol Buffers request, checked before decoding (docs/reference/limits.md).
//!
//! A field of two bytes can decode to a struct of a hundred or more, so the length of a frame bounds neither the memory nor
//! the time of decoding. This walks the encoded message without allocating, and stops at the first limit.
//!
//! Reference: <https://protobuf.dev/programming-guides/encoding>.

use crate::limits::{ITEMS_MAX, PROPS_BYTES_MAX};
use rondel_kv::NAME_BYTES_MAX;
use rondel_proto::riak::{Code, RiakError};

/// The deepest nesting of messages: less than the 100 levels at which the decoder fails, and more than the deepest map needs.
const DEPTH_MAX: usize = 80;

/// Refuses a request that would be too expensive to decode. Malformed bytes pass: the decoder reports them.
pub(super) fn check(code: Code, payload: &[u8]) -> Result<(), RiakError> {
    let shape = match code {
        Code::RpbPutReq => Shape::Put,
        Code::DtUpdateReq => Shape::Update,
        Code::RpbSetBucketReq | Code::RpbSetBucketTypeReq
            if payload.len() > PROPS_BYTES_MAX + NAME_BYTES_MAX =>
        {
            return Err(RiakError::InvalidProps(format!("they have at most {PROPS_BYTES_MAX} bytes")));
        }
        _ => Shape::Flat,
    };
    check_shape(shape, payload)
}

/// As [`check`], for a message without nested ones.
pub(super) fn check_flat(payload: &[u8]) -> Result<(), RiakError> {
    check_shape(Shape::Flat, payload)
}

/// As [`check`], for a batch. Its items share one limit.
pub(super) fn check_batch(payload: &[u8]) -> Result<(), RiakError> {
    check_shape(Shape::Batch, payload)
}

/// As [`check`], for a transaction.
pub(super) fn check_transaction(payload: &[u8]) -> Result<(), RiakError> {
    check_shape(Shape::Transaction, payload)
}

fn check_shape(shape: Shape, payload: &[u8]) -> Result<(), RiakError> {
    match walk(shape, payload, DEPTH_MAX, &mut { ITEMS_MAX }) {
        Ok(()) | Err(Stop::Malformed) => Ok(()),
        Err(Stop::TooManyFields) => Err(RiakError::invalid(format!(
            "a request has at most {ITEMS_MAX} fields, with all elements of its lists: split it"
        ))),
        Err(Stop::TooDeep) => Err(RiakError::invalid(format!(
            "a request has at most {DEPTH_MAX} levels of nested messages, two for each map: flatten the value"
        ))),
    }
}

/// A message type, reduced to which of its fields are nested messages.
#[derive(Clone, Copy)]
enum Shape {
    /// A message without nested messages.
    Flat,
    /// `RondelBatchReq`.
    Batch,
    /// `RondelTransactionReq`.
    Transaction,
    /// `RondelTransactionItem`.
    TransactionItem,
    /// `RpbPutReq`.
    Put,
    /// `RpbContent`.
    Content,
    /// `DtUpdateReq`.
    Update,
    DtOp,
    MapOp,
    MapUpdate,
}

impl Shape {
    /// The shape of the field with this number, or `None` if the field is no message.
    fn of_field(self, number: u64) -> Option<Self> {
        match (self, number) {
            (Self::Batch, 1) => Some(Self::Flat),
            (Self::Batch, 2) => Some(Self::Put),
            (Self::Transaction, 1) => Some(Self::TransactionItem),
            (Self::Put, 4) | (Self::TransactionItem, 5) => Some(Self::Content),
            (Self::Update, 5) => Some(Self::DtOp),
            (Self::DtOp, 3) | (Self::MapUpdate, 6) => Some(Self::MapOp),
            (Self::MapOp, 2) => Some(Self::MapUpdate),
            (Self::Content, 6 | 9 | 10)
            | (Self::DtOp, 1..=5)
            | (Self::MapOp, 1)
            | (Self::MapUpdate, 1..=3) => Some(Self::Flat),
            _ => None,
        }
    }
}

/// Why a walk ends early.
enum Stop {
    Malformed,
    TooManyFields,
    TooDeep,
}

fn walk(shape: Shape, mut bytes: &[u8], levels_left: usize, fields_left: &mut usize) -> Result<(), Stop> {
    let levels_left = levels_left.checked_sub(1).ok_or(Stop::TooDeep)?;
    // The decoder skips the fields of a group, whatever their numbers.
    let mut groups_open = 0_usize;
    while !bytes.is_empty() {
        *fields_left = fields_left.checked_sub(1).ok_or(Stop::TooManyFields)?;
        let key = take_varint(&mut bytes)?;
        match key & 7 {
            0 => drop(take_varint(&mut bytes)?),
            1 => drop(take(&mut bytes, 8)?),
            2 => {
                let length = take_varint(&mut bytes)?;
                let field = take(&mut bytes, length)?;
                if let Some(inner) = shape.of_field(key >> 3).filter(|_| groups_open == 0) {
                    match walk(inner, field, levels_left, fields_left) {
                        // The items of a batch are decoded separately, so those after a malformed one still count.
                        Err(Stop::Malformed) if matches!(shape, Shape::Batch) => {}
                        walked => walked?,
                    }
                }
            }
            3 => groups_open += 1,
            4 => groups_open = groups_open.checked_sub(1).ok_or(Stop::Malformed)?,
            5 => drop(take(&mut bytes, 4)?),
            _ => return Err(Stop::Malformed),
        }
    }
    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Result<&'a [u8], Stop> {
    usize::try_from(length).ok().and_then(|length| bytes.split_off(..length)).ok_or(Stop::Malformed)
}

fn take_varint(bytes: &mut &[u8]) -> Result<u64, Stop> {
    let last = bytes.iter().take(10).position(|byte| byte & 0x80 == 0).ok_or(Stop::Malformed)?;
    let groups = take(bytes, last as u64 + 1)?;
    Ok(groups.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7F)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Bytes, BytesMut};
    use proptest::prelude::*;
    use rondel_proto::riak::{
        Coded,
        messages::*,
        pbc,
        transaction::{RondelTransactionItem, RondelTransactionReq},
    };

    fn checked<M: Coded>(message: &M) -> Result<(), String> {
        let mut out = BytesMut::new();
        pbc::put(&mut out, message).unwrap();
        let frame = pbc::take_frame(&mut out, usize::MAX).unwrap().unwrap();
        check(M::CODE, &frame.payload).map_err(|error| error.to_string())
    }

    fn update(op: DtOp) -> DtUpdateReq {
        DtUpdateReq { op, ..DtUpdateReq::default() }
    }

    fn of_map(op: MapOp) -> DtUpdateReq {
        update(DtOp { map_op: Some(op), ..DtOp::default() })
    }

    fn nested(update: MapUpdate) -> MapOp {
        MapOp { updates: vec![update], removes: Vec::new() }
    }

    #[test]
    fn every_list_of_a_request_counts() {
        let adds = vec![Bytes::new(); ITEMS_MAX];
        let set_op = Some(SetOp { adds: adds.clone(), removes: Vec::new() });
        let put = |content| checked(&RpbPutReq { content, ..RpbPutReq::default() });
        let pairs = vec![RpbPair::default(); ITEMS_MAX / 2];
        let inner = nested(MapUpdate { set_op: set_op.clone(), ..MapUpdate::default() });
        for outcome in [
            put(RpbContent { usermeta: pairs.clone(), ..RpbContent::default() }),
            put(RpbContent { indexes: pairs, ..RpbContent::default() }),
            put(RpbContent { links: vec![RpbLink::default(); ITEMS_MAX], ..RpbContent::default() }),
            checked(&update(DtOp { set_op, ..DtOp::default() })),
            checked(&update(DtOp { gset_op: Some(GSetOp { adds: adds.clone() }), ..DtOp::default() })),
            checked(&update(DtOp { hll_op: Some(HllOp { adds }), ..DtOp::default() })),
            checked(&of_map(MapOp {
                removes: vec![MapField::default(); ITEMS_MAX / 2],
                updates: Vec::new(),
            })),
            checked(&of_map(nested(MapUpdate { map_op: Some(inner.into()), ..MapUpdate::default() }))),
        ] {
            assert!(outcome.unwrap_err().contains("at most 250000 fields"));
        }
        let looks_like_fields = [8, 0].repeat(ITEMS_MAX).into();
        assert_eq!(put(RpbContent { value: looks_like_fields, ..RpbContent::default() }), Ok(()));
    }

    #[test]
    fn the_items_of_a_transaction_share_one_limit() {
        let mut item = RondelTransactionItem::default();
        item.content =
            Some(RpbContent { links: vec![RpbLink::default(); ITEMS_MAX / 2], ..RpbContent::default() });

        let mut request = RondelTransactionReq::default();
        for is_within_limit in [true, false] {
            request.items.push(item.clone());
            let mut frame = BytesMut::new();
            request.put(&mut frame);
            assert_eq!(check_transaction(&frame[5..]).is_ok(), is_within_limit);
        }
    }

    #[test]
    fn deep_maps_are_refused_before_the_decoder_fails() {
        let within =
            |inner: MapOp, _| nested(MapUpdate { map_op: Some(inner.into()), ..MapUpdate::default() });
        let of_depth = |maps| checked(&of_map((1..maps).fold(nested(MapUpdate::default()), within)));
        assert_eq!(of_depth(32), Ok(()));
        assert!(of_depth(45).unwrap_err().contains("80 levels"));
    }

    #[test]
    fn properties_have_a_small_frame() {
        let props =
            RpbBucketProps { precommit: vec![RpbCommitHook::default(); 100_000], ..Default::default() };
        let refused = checked(&RpbSetBucketReq { props, ..RpbSetBucketReq::default() });
        assert!(refused.unwrap_err().contains("at most 65536 bytes"));
    }

    proptest! {
        #[test]
        fn short_payloads_are_left_to_the_decoder(payload in prop::collection::vec(any::<u8>(), 0..100)) {
            for code in [Code::RpbPutReq, Code::DtUpdateReq, Code::RpbGetReq] {
                prop_assert!(check(code, &payload).is_ok());
            }
        }
    }
}
