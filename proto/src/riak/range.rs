//! Rondel's extension of the Protocol Buffers interface for range reads. `proto/schema` has its `.proto` definitions.

use super::{batch::put, messages::RpbGetResp};
use bytes::{Bytes, BytesMut};
use prost::{Enumeration, Message};

/// The message code of [`RondelRangeReq`].
pub const REQUEST_CODE: u8 = 250;
/// The message code of [`RondelRangeResp`].
pub const RESPONSE_CODE: u8 = 251;

/// Asks for a page of a range. All bounds apply together, and those of an integer index are in decimal.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRangeReq {
    /// The bucket.
    #[prost(bytes = "bytes", tag = "1")]
    pub bucket: Bytes,
    /// The bucket type. By default `default`.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub r#type: Option<Bytes>,
    /// The secondary index. By default the range is one of keys.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub index: Option<Bytes>,
    /// The start of all terms. Not for an integer index.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub prefix: Option<Bytes>,
    /// The only term.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub eq: Option<Bytes>,
    /// An exclusive lower bound.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub gt: Option<Bytes>,
    /// An inclusive lower bound.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub gte: Option<Bytes>,
    /// An exclusive upper bound.
    #[prost(bytes = "bytes", optional, tag = "8")]
    pub lt: Option<Bytes>,
    /// An inclusive upper bound.
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub lte: Option<Bytes>,
    /// Read from the highest term to the lowest. The bounds keep their meaning.
    #[prost(bool, tag = "10")]
    pub reverse: bool,
    /// The most results, at least 1. By default 1,000, and no limit for a count.
    #[prost(uint32, optional, tag = "11")]
    pub limit: Option<u32>,
    /// The cursor of the previous page.
    #[prost(string, optional, tag = "12")]
    pub cursor: Option<String>,
    /// What the response holds.
    #[prost(enumeration = "RangeSelect", tag = "13")]
    pub select: i32,
    /// The read quorum for each value.
    #[prost(uint32, optional, tag = "14")]
    pub r: Option<u32>,
    /// The primary read quorum for each value.
    #[prost(uint32, optional, tag = "15")]
    pub pr: Option<u32>,
    /// The timeout in milliseconds.
    #[prost(uint32, optional, tag = "16")]
    pub timeout: Option<u32>,
}

/// What a range read returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum RangeSelect {
    /// Keys and terms.
    Keys = 0,
    /// Keys, terms and objects.
    Values = 1,
    /// Only the number of matches.
    Count = 2,
}

/// A page of a range. It may be short or empty: only the last page has no cursor.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRangeResp {
    /// The matches in order. Empty for a count.
    #[prost(message, repeated, tag = "1")]
    pub results: Vec<RondelRangeResult>,
    /// The number of matches in this page.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// Where the next page starts.
    #[prost(string, optional, tag = "3")]
    pub cursor: Option<String>,
}

/// One match of a range.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRangeResult {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The term, in a secondary index.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub term: Option<Bytes>,
    /// The object, if the request selects values.
    #[prost(message, optional, tag = "3")]
    pub object: Option<RpbGetResp>,
}

/// Why a payload is not a valid range message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid range: {0}")]
pub struct RangeMessageError(String);

impl RondelRangeReq {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, REQUEST_CODE, self);
    }

    /// Reads the message from a frame's payload.
    ///
    /// # Errors
    /// It is malformed.
    pub fn read(payload: Bytes) -> Result<Self, RangeMessageError> {
        Self::decode(payload).map_err(|error| RangeMessageError(error.to_string()))
    }
}

impl RondelRangeResp {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, RESPONSE_CODE, self);
    }

    /// Reads the message from a frame's payload.
    ///
    /// # Errors
    /// It is malformed.
    pub fn read(payload: Bytes) -> Result<Self, RangeMessageError> {
        Self::decode(payload).map_err(|error| RangeMessageError(error.to_string()))
    }
}
