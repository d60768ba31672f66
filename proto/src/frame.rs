//! Framing of requests and replies on the long-lived streams between nodes.
//!
//! All numbers are little-endian. A frame is its length (`u32`, of what follows) and then
//!
//! ```text
//! request  kind=1 u8 | flags u8 | message u16 | service u32 | correlation u64 | position u64 | request id u128
//!          | ver u32 | deadline µs u32 | owner slots u16 | fallback slots u16 | key length u16 | key | archive
//! reply    kind=2 u8 | flags u8 | 0 u16       | 0 u32       | correlation u64 | archive
//! failure  kind=3 u8 | flags u8 | code u16    | 0 u32       | correlation u64 | detail
//! accepted kind=4 u8 | flags u8 | 0 u16       | 0 u32       | correlation u64
//! ```
//!
//! Every request gets one reply or failure, which `accepted` may precede if the request sets [`flags::ACCEPT`]. The
//! body is one rkyv archive, validated by the layer that knows its type. The deadline is the time remaining when the
//! frame was written, so clocks of different nodes are never compared.

use crate::id::{Position, RequestId, Ver};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The longest frame on a shared stream. Longer ones get a stream of their own.
pub const FRAME_INLINE_BYTES_MAX: usize = 64 << 10;
/// The longest frame that every release receives.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// The longest frame for a peer whose hello offers to receive more than [`FRAME_BYTES_MAX`].
pub const LONG_FRAME_BYTES_MAX: usize = 260 << 20;
/// The longest key.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// The header size of a reply or failure, excluding the length prefix.
pub const COMMON_BYTES: usize = 16;
/// The header size of a request up to its key, excluding the length prefix.
pub const REQUEST_BYTES: usize = COMMON_BYTES + 38;

/// Flags of a request.
pub mod flags {
    /// The receiver coordinates the write: it runs the message and sends the result to the other replicas.
    pub const COORDINATE: u8 = 1;
    /// The receiver returns only the item's digest.
    pub const DIGEST: u8 = 2;
    /// On a replicated item: the cluster has had it since it was written, or has already recorded it as a late write.
    /// Shares its bit with [`DIGEST`], which applies to reads.
    pub const KNOWN: u8 = 2;
    /// On a write to coordinate: the receiver acts as first owner, and makes sure that it has the key's latest state.
    /// Shares its bit with `DIGEST`.
    pub const FIRST: u8 = 2;
    /// The item comes from a repair, not from a client's write.
    pub const REPAIR: u8 = 4;
    /// The receiver acknowledges once the write is in memory, before it replies that the write is durable.
    pub const ACCEPT: u8 = 8;
    /// The receiver may have coordinated this write already. It reports the outcome, and never executes the write.
    pub const RETRY: u8 = 16;
    /// On a read: the receiver returns the item without its large parts. Shares its bit with [`RETRY`], which applies to writes.
    pub const OUTLINE: u8 = 16;
    /// No request waits for the write to be durable, so its sync may be batched with later ones.
    pub const LAZY: u8 = 32;
    /// The receiver answers from the rows that it has. Other replicas cover its lost ranges.
    pub const PARTIAL: u8 = 64;
    /// On a write: it frees more space than it takes, so a full disk does not refuse it. Shares its bit with
    /// [`PARTIAL`], which applies to scans.
    pub const FREES_ROOM: u8 = 64;
    /// On an application's message: the field for fallback slots holds the request's N. Shares its bit with [`PARTIAL`].
    pub const WITH_N: u8 = 64;
    /// On a command to a vnode that owns its state: as [`FREES_ROOM`]. Shares its bit with [`HEEDFUL`].
    pub const FREES_STATE: u8 = 128;
    /// The sender understands replies that report which writes the receiver may lack.
    pub const HEEDFUL: u8 = 128;
    /// On a replicated item: the receiver appends to its reply when the item became readable. Shares its bit with
    /// [`HEEDFUL`], which applies to reads.
    pub const TIMED: u8 = 128;
    /// On a write to coordinate: the receiver may replicate it in a batch. Shares its bit with [`HEEDFUL`].
    pub const BULK: u8 = 128;
}

/// A request header. Core routes by it without decoding the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The hash of the service's name.
    pub service: u32,
    /// The message id within the service.
    pub message: u16,
    /// See [`flags`].
    pub flags: u8,
    /// Bitmask of the slots for which the receiver is addressed as owner.
    pub slots: u16,
    /// Bitmask of the slots for which the receiver is a fallback. It stores a hint for each.
    pub stand_in: u16,
    /// The partition version that the sender knows.
    pub ver: Ver,
    /// The key's ring position.
    pub position: Position,
    /// The id of the client's request, constant across retries.
    pub request_id: RequestId,
    /// Microseconds until the deadline.
    pub deadline_us: u32,
}

impl Head {
    /// Returns the header of a node-level message, which has no slot, key or client request.
    #[must_use]
    pub fn of(service: u32, message: u16) -> Self {
        Self {
            service,
            message,
            flags: 0,
            slots: 0,
            stand_in: 0,
            ver: Ver(0),
            position: Position(0),
            request_id: RequestId(0),
            deadline_us: 0,
        }
    }
}

/// A frame as it was received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A request.
    Request {
        /// The correlation id, chosen by the sender and repeated in the reply.
        correlation: u64,
        /// The request header.
        head: Head,
        /// The key within the service.
        key: Bytes,
        /// The archive of the message.
        body: Bytes,
    },
    /// A successful reply.
    Reply {
        /// The correlation id of the request.
        correlation: u64,
        /// The archive of the reply.
        body: Bytes,
    },
    /// An error reply.
    Failure {
        /// The correlation id of the request.
        correlation: u64,
        /// The error code.
        code: u16,
        /// Details of the error.
        detail: Bytes,
    },
    /// The write is in memory. A reply or failure follows when it is durable or has failed.
    Accepted {
        /// The correlation id of the request.
        correlation: u64,
    },
}

/// A malformed frame. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than the stream allows.
    #[error("a frame of {len} bytes, where {max} are allowed")]
    TooLong {
        /// The length that the frame declares, in bytes.
        len: usize,
        /// The stream's limit in bytes.
        max: usize,
    },
    /// Shorter than its own fields.
    #[error("a frame that is shorter than its own fields")]
    TooShort,
    /// A kind that this release does not know.
    #[error("a frame of unknown kind {0}")]
    UnknownKind(u8),
}

/// Appends a request. The key is at most [`KEY_BYTES_MAX`] long.
///
/// # Panics
/// If the key or the frame is longer than allowed: both are checked where they enter the node.
pub fn put_request(out: &mut BytesMut, correlation: u64, head: &Head, key: &[u8], body: &[u8]) {
    out.reserve(4 + REQUEST_BYTES + key.len() + body.len());
    put_request_head(out, correlation, head, key, body.len());
    out.put_slice(body);
}

/// Appends a request's header and key. The caller must append `body_len` bytes of body.
///
/// # Panics
/// As [`put_request`].
pub fn put_request_head(out: &mut BytesMut, correlation: u64, head: &Head, key: &[u8], body_len: usize) {
    put_length(out, REQUEST_BYTES + key.len() + body_len);
    out.put_u8(1);
    out.put_u8(head.flags);
    out.put_u16_le(head.message);
    out.put_u32_le(head.service);
    out.put_u64_le(correlation);
    out.put_u64_le(head.position.0);
    out.put_u128_le(head.request_id.0);
    out.put_u32_le(head.ver.0);
    out.put_u32_le(head.deadline_us);
    out.put_u16_le(head.slots);
    out.put_u16_le(head.stand_in);
    out.put_u16_le(u16::try_from(key.len()).expect("keys are bounded where they enter"));
    out.put_slice(key);
}

/// Appends a reply.
///
/// # Panics
/// If the frame is longer than allowed.
pub fn put_reply(out: &mut BytesMut, correlation: u64, body: &[u8]) {
    out.reserve(4 + COMMON_BYTES + body.len());
    put_reply_head(out, correlation, body.len());
    out.put_slice(body);
}

/// Appends a reply's header. The caller must append `body_len` bytes of body.
///
/// # Panics
/// If the frame is longer than allowed.
pub fn put_reply_head(out: &mut BytesMut, correlation: u64, body_len: usize) {
    put_common(out, 2, 0, correlation, body_len);
}

/// Appends a failure.
///
/// # Panics
/// If the frame is longer than allowed.
pub fn put_failure(out: &mut BytesMut, correlation: u64, code: u16, detail: &[u8]) {
    put_common(out, 3, code, correlation, detail.len());
    out.put_slice(detail);
}

/// Appends the acknowledgement that a write is in memory.
pub fn put_accepted(out: &mut BytesMut, correlation: u64) {
    put_common(out, 4, 0, correlation, 0);
}

fn put_common(out: &mut BytesMut, kind: u8, code: u16, correlation: u64, body_len: usize) {
    put_length(out, COMMON_BYTES + body_len);
    out.put_u8(kind);
    out.put_u8(0);
    out.put_u16_le(code);
    out.put_u32_le(0);
    out.put_u64_le(correlation);
}

fn put_length(out: &mut BytesMut, len: usize) {
    assert!(len <= LONG_FRAME_BYTES_MAX, "a frame of {len} bytes; bodies are bounded where they enter");
    out.put_u32_le(u32::try_from(len).expect("bounded above"));
}

/// Removes and returns the next frame in a receive buffer, or returns `None` if it is incomplete.
///
/// # Errors
/// [`FrameError`]: the frame is malformed, and the stream can't be read further.
pub fn take_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Frame>, FrameError> {
    let Some(prefix) = buffer.first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_le_bytes(*prefix) as usize;
    if len > bytes_max {
        return Err(FrameError::TooLong { len, max: bytes_max });
    }
    if len < COMMON_BYTES {
        return Err(FrameError::TooShort);
    }
    if buffer.len() < 4 + len {
        buffer.reserve(4 + len - buffer.len());
        return Ok(None);
    }
    buffer.advance(4);
    parse(buffer.split_to(len).freeze()).map(Some)
}

fn parse(mut bytes: Bytes) -> Result<Frame, FrameError> {
    let kind = bytes.get_u8();
    let flags = bytes.get_u8();
    let code = bytes.get_u16_le();
    let service = bytes.get_u32_le();
    let correlation = bytes.get_u64_le();
    match kind {
        1 => {
            if bytes.len() < REQUEST_BYTES - COMMON_BYTES {
                return Err(FrameError::TooShort);
            }
            let position = Position(bytes.get_u64_le());
            let request_id = RequestId(bytes.get_u128_le());
            let ver = Ver(bytes.get_u32_le());
            let deadline_us = bytes.get_u32_le();
            let slots = bytes.get_u16_le();
            let stand_in = bytes.get_u16_le();
            let key_len = usize::from(bytes.get_u16_le());
            if bytes.len() < key_len {
                return Err(FrameError::TooShort);
            }
            let key = bytes.split_to(key_len);
            let head = Head {
                service,
                message: code,
                flags,
                slots,
                stand_in,
                ver,
                position,
                request_id,
                deadline_us,
            };
            Ok(Frame::Request { correlation, head, key, body: bytes })
        }
        2 => Ok(Frame::Reply { correlation, body: bytes }),
        3 => Ok(Frame::Failure { correlation, code, detail: bytes }),
        4 => Ok(Frame::Accepted { correlation }),
        other => Err(FrameError::UnknownKind(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head {
        service: 0x0403_0201,
        message: 0x0605,
        flags: 0x07,
        slots: 0x0908,
        stand_in: 0x0B0A,
        ver: Ver(0x0F0E_0D0C),
        position: Position(0x1716_1514_1312_1110),
        request_id: RequestId(0x2726_2524_2322_2120_1F1E_1D1C_1B1A_1918),
        deadline_us: 0x2B2A_2928,
    };

    fn take_all(bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
        take_frame(&mut BytesMut::from(bytes), FRAME_INLINE_BYTES_MAX)
    }

    /// These bytes are what every release reads: if this test has to change, the wire has changed.
    #[test]
    fn a_request_has_these_bytes_for_ever() {
        let mut out = BytesMut::new();
        put_request(&mut out, 0x3736_3534_3332_3130, &HEAD, b"key", b"body");
        let expected = [
            &[61, 0, 0, 0][..],
            &[1, 0x07, 0x05, 0x06, 0x01, 0x02, 0x03, 0x04],
            &[0x30, 0x31, 0x32, 0x33, 0x34, 0x35, 0x36, 0x37],
            &[0x10, 0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17],
            &[0x18, 0x19, 0x1A, 0x1B, 0x1C, 0x1D, 0x1E, 0x1F, 0x20, 0x21, 0x22, 0x23, 0x24, 0x25, 0x26, 0x27],
            &[0x0C, 0x0D, 0x0E, 0x0F, 0x28, 0x29, 0x2A, 0x2B],
            &[0x08, 0x09, 0x0A, 0x0B, 3, 0],
            b"keybody",
        ];
        assert_eq!(out[..], expected.concat());
        let (key, body) = (Bytes::from_static(b"key"), Bytes::from_static(b"body"));
        let request = Frame::Request { correlation: 0x3736_3534_3332_3130, head: HEAD, key, body };
        assert_eq!(take_all(&out), Ok(Some(request)));
    }

    #[test]
    fn answers_have_these_bytes_for_ever() {
        let mut out = BytesMut::new();
        put_reply(&mut out, 1, b"ok");
        assert_eq!(out[..], [18, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, b'o', b'k']);
        assert_eq!(take_all(&out), Ok(Some(Frame::Reply { correlation: 1, body: "ok".into() })));
        out.clear();
        put_failure(&mut out, 2, 0x0304, b"no");
        assert_eq!(out[..], [18, 0, 0, 0, 3, 0, 4, 3, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, b'n', b'o']);
        assert_eq!(
            take_all(&out),
            Ok(Some(Frame::Failure { correlation: 2, code: 0x0304, detail: "no".into() }))
        );
        out.clear();
        put_accepted(&mut out, 3);
        assert_eq!(out[..], [16, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(take_all(&out), Ok(Some(Frame::Accepted { correlation: 3 })));
    }

    #[test]
    fn a_frame_is_taken_when_it_is_whole_and_what_follows_stays() {
        let mut sent = BytesMut::new();
        put_request(&mut sent, 1, &HEAD, b"k", b"v");
        let mut buffer = BytesMut::new();
        for byte in &sent[..sent.len() - 1] {
            buffer.put_u8(*byte);
            assert_eq!(take_frame(&mut buffer, FRAME_INLINE_BYTES_MAX), Ok(None));
        }
        buffer.put_slice(&[sent[sent.len() - 1], 0xAA, 0xBB]);
        assert!(matches!(take_frame(&mut buffer, FRAME_INLINE_BYTES_MAX), Ok(Some(Frame::Request { .. }))));
        assert_eq!(buffer[..], [0xAA, 0xBB]);
    }

    #[test]
    fn a_length_beyond_the_bound_is_refused_before_anything_else_arrives() {
        let mut buffer = BytesMut::from(&101_u32.to_le_bytes()[..]);
        assert_eq!(take_frame(&mut buffer, 100), Err(FrameError::TooLong { len: 101, max: 100 }));
        let mut exact = BytesMut::from(&100_u32.to_le_bytes()[..]);
        assert_eq!(take_frame(&mut exact, 100), Ok(None));
    }

    #[test]
    fn a_frame_shorter_than_its_fields_or_of_another_kind_is_refused() {
        assert_eq!(take_all(&15_u32.to_le_bytes()), Err(FrameError::TooShort));
        let short_request = [&16_u32.to_le_bytes()[..], &[1], &[0; 15]].concat();
        assert_eq!(take_all(&short_request), Err(FrameError::TooShort));
        let other_kind = [&16_u32.to_le_bytes()[..], &[5], &[0; 15]].concat();
        assert_eq!(take_all(&other_kind), Err(FrameError::UnknownKind(5)));

        let mut key_too_long = BytesMut::new();
        put_request(&mut key_too_long, 1, &HEAD, b"key", b"");
        let key_length = key_too_long.len() - 5;
        key_too_long[key_length] = 4;
        assert_eq!(take_all(&key_too_long), Err(FrameError::TooShort));
    }

    #[test]
    fn the_longest_key_travels() {
        let key = vec![7; KEY_BYTES_MAX];
        let mut out = BytesMut::new();
        put_request(&mut out, 1, &HEAD, &key, b"");
        let Ok(Some(Frame::Request { key: received, .. })) = take_frame(&mut out, FRAME_BYTES_MAX) else {
            panic!("a request");
        };
        assert_eq!(received, key);
    }
}
