//! Rondel's extension of puts and deletes that numbers the attempts of a call.
//!
//! The released message types can't get further fields, so this module reads and appends them. Of a field that occurs twice,
//! Protocol Buffers takes the last. Riak and earlier releases ignore the fields.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// The further field of [`RpbPutReq`](super::messages::RpbPutReq).
#[derive(Clone, PartialEq, Message)]
struct PutExtension {
    #[prost(uint32, optional, tag = "1003")]
    attempt: Option<u32>,
}

/// The further fields of [`RpbDelReq`](super::messages::RpbDelReq).
#[derive(Clone, PartialEq, Message)]
struct DeleteExtension {
    #[prost(bytes = "bytes", optional, tag = "1002")]
    request_id: Option<Bytes>,
    #[prost(uint32, optional, tag = "1003")]
    attempt: Option<u32>,
}

/// Returns the number of the attempt in the payload of a put, or 0 if it has none.
#[must_use]
pub fn of_put(payload: &[u8]) -> u32 {
    PutExtension::decode(payload).unwrap_or_default().attempt.unwrap_or(0)
}

/// Returns the request id and the number of the attempt in the payload of a delete. The number is 0 if it has none.
#[must_use]
pub fn of_delete(payload: Bytes) -> (Option<Bytes>, u32) {
    let extension = DeleteExtension::decode(payload).unwrap_or_default();
    (extension.request_id, extension.attempt.unwrap_or(0))
}

/// Numbers the put or delete whose whole frame is in `frame`. A delete also needs a `request_id`, while a put has its own.
pub fn append(frame: &mut BytesMut, request_id: Option<Bytes>, attempt: u32) {
    let fields = DeleteExtension { request_id, attempt: Some(attempt) }.encode_to_vec();
    append_fields(frame, &fields);
}

/// Appends encoded fields to the message whose whole frame is in `frame`.
pub(super) fn append_fields(frame: &mut BytesMut, fields: &[u8]) {
    let Some(prefix) = frame.first_chunk_mut::<4>() else { return };
    let added = u32::try_from(fields.len()).unwrap_or(u32::MAX);
    // No server accepts a frame that long, with or without the fields.
    let Some(len) = u32::from_be_bytes(*prefix).checked_add(added) else { return };

    *prefix = len.to_be_bytes();
    frame.put_slice(fields);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::riak::{messages::RpbDelReq, pbc};

    #[test]
    fn the_last_number_counts_and_the_message_stays_the_same() {
        let request = RpbDelReq { bucket: "b".into(), key: "k".into(), ..RpbDelReq::default() };
        let mut frame = BytesMut::new();
        pbc::put(&mut frame, &request).unwrap();

        append(&mut frame, Some("id".into()), 1);
        append(&mut frame, None, 2);
        let payload = pbc::take_frame(&mut frame, 100).unwrap().unwrap().payload;

        assert_eq!(of_delete(payload.clone()), (Some("id".into()), 2));
        assert_eq!(of_put(&payload), 2);
        assert_eq!(pbc::decode(payload), Ok(request));
    }
}
