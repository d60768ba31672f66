//! Rondel's extension of the Protocol Buffers interface for ring-aware clients: the request for the ring, its response,
//! and the key by which a request is routed.
//!
//! The two messages have codes that Riak leaves unassigned. They are no part of [`Code`](super::Code), so this module
//! frames them. `proto/schema` has their `.proto` definitions.

use super::pbc::count_fields;
use crate::position::position_of;
use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// The message code of [`RondelRingReq`].
pub const REQUEST_CODE: u8 = 240;
/// The message code of [`RondelRingResp`].
pub const RESPONSE_CODE: u8 = 241;
/// The longest response frame.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The most fields of a message, with all members and bucket types. It bounds the memory of decoding.
pub const FIELDS_MAX: usize = 16_384;
/// The entry of [`RondelRingResp::owners`] for a slot whose owner is no member.
pub const NO_OWNER: u16 = u16::MAX;
/// The size of one entry of [`RondelRingType::buckets`].
pub const BUCKET_ENTRY_BYTES: usize = 9;

/// Asks for the ring.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRingReq {
    /// The hash of the ring that the client has. If it is current, the response has no ring.
    #[prost(bytes = "bytes", tag = "1")]
    pub known_hash: Bytes,
    /// Asks only for the lineage, by which a client verifies that an address belongs to its cluster.
    #[prost(bool, tag = "2")]
    pub lineage_only: bool,
}

/// The ring as one node sees it. Only `lineage`, `epoch` and `hash` are set if the client's ring is current.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRingResp {
    /// Identifies the cluster's consensus log. Epochs of different lineages can't be compared.
    #[prost(bytes = "bytes", tag = "1")]
    pub lineage: Bytes,
    /// The version of the cluster state.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// A hash of all other fields of the complete response.
    #[prost(bytes = "bytes", tag = "3")]
    pub hash: Bytes,
    /// How many top bits of a position select its partition.
    #[prost(uint32, tag = "4")]
    pub bits: u32,
    /// The slots of each partition.
    #[prost(uint32, tag = "5")]
    pub replicas: u32,
    /// The members of the cluster.
    #[prost(message, repeated, tag = "6")]
    pub members: Vec<RondelRingMember>,
    /// For each partition and then each slot, its owner's index in `members` as two big-endian bytes.
    #[prost(bytes = "bytes", tag = "7")]
    pub owners: Bytes,
    /// The active bucket types.
    #[prost(message, repeated, tag = "8")]
    pub types: Vec<RondelRingType>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRingMember {
    /// The member's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The member's zone.
    #[prost(string, tag = "2")]
    pub zone: String,
    /// The `host:port` of its Protocol Buffers listener; empty if it advertises none.
    #[prost(string, tag = "3")]
    pub address: String,
    /// Whether clients should send it requests: it is up, and is not leaving.
    #[prost(bool, tag = "4")]
    pub available: bool,
}

/// The properties of a bucket type that routing depends on.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct RondelRingType {
    /// The type's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// How many slots, from the first, hold a key.
    #[prost(uint32, tag = "2")]
    pub n_val: u32,
    /// The [number](crate::position::Placement::number) of its placement.
    #[prost(uint32, tag = "3")]
    pub placement: u32,
    /// Whether its keys are strongly consistent. The first owner then coordinates reads too.
    #[prost(bool, tag = "4")]
    pub consistent: bool,
    /// The buckets with another `n_val`: for each its [`bucket_hash`] in eight big-endian bytes, and the `n_val` in
    /// one.
    #[prost(bytes = "bytes", tag = "5")]
    pub buckets: Bytes,
}

/// Why a payload is not a valid ring message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed ring message: {0}")]
pub struct RingMessageError(String);

impl RondelRingReq {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, REQUEST_CODE, self);
    }

    /// Reads the message from a frame's payload.
    ///
    /// # Errors
    /// [`RingMessageError`].
    pub fn read(payload: Bytes) -> Result<Self, RingMessageError> {
        read(payload)
    }
}

impl RondelRingResp {
    /// Appends the message as a frame.
    pub fn put(&self, out: &mut BytesMut) {
        put(out, RESPONSE_CODE, self);
    }

    /// Reads the message from a frame's payload. The caller must check that its fields fit each other.
    ///
    /// # Errors
    /// [`RingMessageError`].
    pub fn read(payload: Bytes) -> Result<Self, RingMessageError> {
        read(payload)
    }

    /// Sets `hash` from the other fields.
    pub fn set_hash(&mut self) {
        self.hash.clear();
        self.hash = Bytes::copy_from_slice(&blake3::hash(&self.encode_to_vec()).as_bytes()[..16]);
    }

    /// Returns the response for a client that has this ring.
    #[must_use]
    pub fn unchanged(&self) -> Self {
        Self { lineage: self.lineage.clone(), epoch: self.epoch, hash: self.hash.clone(), ..Self::default() }
    }
}

/// Returns the number that stands for a bucket in [`RondelRingType::buckets`]. The ring lists no bucket names, because
/// listing them takes another permission.
#[must_use]
pub fn bucket_hash(bucket: &[u8]) -> u64 {
    position_of(&[bucket]).0
}

/// The one key that a request reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoutingKey<'a> {
    /// The bucket type.
    pub kind: &'a [u8],
    /// The bucket.
    pub bucket: &'a [u8],
    /// The key.
    pub key: &'a [u8],
    /// Whether the request writes.
    pub is_write: bool,
}

impl<'a> RoutingKey<'a> {
    pub(super) fn read(kind: Option<&'a Bytes>, bucket: &'a [u8], key: &'a [u8]) -> Self {
        Self { kind: kind.map_or(&b"default"[..], |kind| kind), bucket, key, is_write: false }
    }

    pub(super) fn write(kind: Option<&'a Bytes>, bucket: &'a [u8], key: &'a [u8]) -> Self {
        Self { is_write: true, ..Self::read(kind, bucket, key) }
    }
}

fn put(out: &mut BytesMut, code: u8, message: &impl Message) {
    // Both messages are far below 4 GiB. A reader would refuse a frame of that length.
    out.put_u32(u32::try_from(1 + message.encoded_len()).unwrap_or(u32::MAX));
    out.put_u8(code);
    message.encode(out).expect("a BytesMut grows");
}

fn read<M: Message + Default>(payload: Bytes) -> Result<M, RingMessageError> {
    if payload.len() > RESPONSE_BYTES_MAX {
        return Err(RingMessageError(format!("more than {RESPONSE_BYTES_MAX} bytes")));
    }
    // A member of two bytes decodes to eighty.
    if count_fields(&payload) > FIELDS_MAX {
        return Err(RingMessageError(format!("more than {FIELDS_MAX} fields")));
    }
    M::decode(payload).map_err(|error| RingMessageError(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::riak::{Code, Coded as _, messages::*};
    use proptest::prelude::*;

    #[test]
    fn the_encoding_never_changes() {
        let mut out = BytesMut::new();
        RondelRingReq { known_hash: "h".into(), lineage_only: true }.put(&mut out);
        assert_eq!(&out.split()[..], b"\0\0\0\x06\xf0\x0a\x01h\x10\x01");
        let member =
            RondelRingMember { name: "n".into(), zone: "z".into(), address: "a".into(), available: true };
        let kind = RondelRingType {
            name: "t".into(),
            n_val: 3,
            placement: 2,
            consistent: true,
            buckets: "b".into(),
        };
        let ring = RondelRingResp {
            lineage: "l".into(),
            epoch: 7,
            hash: "h".into(),
            bits: 6,
            replicas: 3,
            members: vec![member],
            owners: "o".into(),
            types: vec![kind],
        };
        ring.put(&mut out);
        let expected = b"\0\0\0\x2b\xf1\x0a\x01l\x10\x07\x1a\x01h\x20\x06\x28\x03\
            \x32\x0b\x0a\x01n\x12\x01z\x1a\x01a\x20\x01\x3a\x01o\x42\x0c\x0a\x01t\x10\x03\x18\x02\x20\x01\x2a\x01b";
        assert_eq!(&out[..], expected);
        assert_eq!(RondelRingResp::read(out.freeze().slice(5..)), Ok(ring));
        assert_eq!([REQUEST_CODE, RESPONSE_CODE].map(Code::from_number), [None, None]);
    }

    #[test]
    fn too_many_members_are_refused_before_they_are_decoded() {
        let empty_members = b"\x32\x00".repeat(FIELDS_MAX + 1);
        let error = RondelRingResp::read(empty_members.into()).unwrap_err();
        assert_eq!(error.to_string(), "malformed ring message: more than 16384 fields");
    }

    #[test]
    fn only_requests_for_one_key_have_a_routing_key() {
        let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        assert_eq!(
            get.routing_key(),
            Some(RoutingKey { kind: b"default", bucket: b"b", key: b"k", is_write: false })
        );
        let put = RpbPutReq { bucket: "b".into(), r#type: Some("t".into()), ..RpbPutReq::default() };
        assert_eq!(put.routing_key(), None, "the server chooses the key");
        let put = RpbPutReq { key: Some("k".into()), ..put };
        assert_eq!(
            put.routing_key(),
            Some(RoutingKey { kind: b"t", bucket: b"b", key: b"k", is_write: true })
        );
        assert_eq!(RpbListKeysReq::default().routing_key(), None);
    }

    proptest! {
        #[test]
        fn any_bytes_give_a_message_or_an_error(payload: Vec<u8>) {
            let _ = (RondelRingReq::read(payload.clone().into()), RondelRingResp::read(payload.into()));
        }
    }
}
