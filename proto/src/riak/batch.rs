//! Rondel's extension of the Protocol Buffers interface for batches: many gets or puts in one message, with a result
//! for each.
//!
//! Items and responses stay encoded, so that a malformed one fails alone. The two messages have codes that Riak leaves
//! unassigned, so this module frames them. `proto/schema` has their `.proto` definitions.

use super::{Coded, RiakError, error_code::RondelError, pbc::count_fields};
use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// The message code of [`RondelBatchReq`].
pub const REQUEST_CODE: u8 = 242;
/// The message code of [`RondelBatchResp`].
pub const RESPONSE_CODE: u8 = 243;
/// The most items of a batch.
pub const ITEMS_MAX: usize = 256;
/// The most puts of a batch with [`RondelBatchReq::bulk`]. Every release counts the flag as an item.
pub const BULK_ITEMS_MAX: usize = ITEMS_MAX - 1;
/// The longest request.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// A batch of gets or of puts.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelBatchReq {
    /// Each is an encoded [`RpbGetReq`](super::messages::RpbGetReq).
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub gets: Vec<Bytes>,
    /// Each is an encoded [`RpbPutReq`](super::messages::RpbPutReq).
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub puts: Vec<Bytes>,
    /// Replicate the puts together, which saves CPU time and adds latency. Earlier releases ignore it.
    #[prost(bool, tag = "3")]
    pub bulk: bool,
}

/// The response to a batch.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelBatchResp {
    /// One result for each item, in the order of the request.
    #[prost(message, repeated, tag = "1")]
    pub results: Vec<RondelBatchResult>,
}

/// The result of one item. Exactly one of the first three fields is set.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelBatchResult {
    /// The encoded response that a single request would get.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub response: Option<Bytes>,
    /// The error message that a single request would get.
    #[prost(string, optional, tag = "2")]
    pub error: Option<String>,
    /// The item has had no effect, and the client should send it again.
    #[prost(bool, tag = "3")]
    pub ask_again: bool,
    /// The code of `error`. Earlier releases send none.
    #[prost(message, optional, tag = "4")]
    pub detail: Option<RondelError>,
}

/// Why a payload is not a valid batch message. No item of such a request is run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid batch: {0}")]
pub struct BatchMessageError(String);

impl RondelBatchReq {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, REQUEST_CODE, self);
    }

    /// Reads the message from a frame's payload.
    ///
    /// # Errors
    /// It is malformed, exceeds a limit, or has both gets and puts.
    pub fn read(payload: Bytes) -> Result<Self, BatchMessageError> {
        if payload.len() > REQUEST_BYTES_MAX {
            let bytes = payload.len();
            return Err(BatchMessageError(format!("{bytes} bytes; at most {REQUEST_BYTES_MAX} are allowed")));
        }
        let request: Self = read(payload)?;
        if !request.gets.is_empty() && !request.puts.is_empty() {
            return Err(BatchMessageError("it has both gets and puts".to_owned()));
        }
        Ok(request)
    }
}

impl RondelBatchResp {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, RESPONSE_CODE, self);
    }

    /// Reads the message from a frame's payload. The caller must check the number of results.
    ///
    /// # Errors
    /// It is malformed, or has more than [`ITEMS_MAX`] results.
    pub fn read(payload: Bytes) -> Result<Self, BatchMessageError> {
        read(payload)
    }
}

impl RondelBatchResult {
    /// As [`new`](Self::new), with the error's code.
    #[must_use]
    pub fn coded(outcome: Result<Option<impl Coded>, RiakError>) -> Self {
        let code = outcome.as_ref().err().and_then(RiakError::code);
        Self { detail: code.map(RondelError::from), ..Self::new(outcome) }
    }

    /// Returns the result for an item's outcome, where `Ok(None)` stands for "ask again".
    #[must_use]
    pub fn new(outcome: Result<Option<impl Coded>, impl ToString>) -> Self {
        match outcome {
            Ok(Some(response)) => Self { response: Some(response.encode_to_vec().into()), ..Self::default() },
            Ok(None) => Self { ask_again: true, ..Self::default() },
            Err(error) => Self { error: Some(error.to_string()), ..Self::default() },
        }
    }
}

pub(super) fn put(out: &mut BytesMut, code: u8, message: &impl Message) {
    let length = 1 + message.encoded_len();
    out.reserve(4 + length);
    // A batch or a page is far below 4 GiB. A reader would refuse a frame of that length.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    out.put_u8(code);
    message.encode(out).expect("a BytesMut grows");
}

fn read<M: Message + Default>(payload: Bytes) -> Result<M, BatchMessageError> {
    // Counted before decoding, because an item of two bytes decodes to at least thirty-two.
    let items = count_fields(&payload);
    if items > ITEMS_MAX {
        return Err(BatchMessageError(format!("{items} items; at most {ITEMS_MAX} are allowed")));
    }
    M::decode(payload).map_err(|error| BatchMessageError(error.to_string()))
}
