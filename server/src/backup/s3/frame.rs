//! The frames in which S3 versions travel between a node and the backup command: a tag, a 32-bit length, and a payload.

use super::VersionRecord;
use crate::backup::BadFrame;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

/// More than a chunk, and more than the record of an object with 10,000 parts.
const PAYLOAD_BYTES_MAX: usize = 32 << 20;
const HEADER_BYTES: usize = 5;

/// One unit of a stream of S3 versions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a backup is complete only if it handles every frame")]
pub enum S3Frame {
    /// A version. Its data follows, unless the receiver has that.
    Version(Box<VersionRecord>),
    /// The next bytes of the last version.
    Data(Bytes),
    /// The current key has changed during the read. Its versions so far are void, and the new ones follow.
    Restart,
    /// All versions of the current key have been sent. There may have been none.
    KeyEnd,
    /// The read has failed for this reason. No frame follows.
    Failed(String),
}

impl S3Frame {
    /// Returns the encoded frame.
    ///
    /// # Panics
    /// If the payload has 4 GiB or more.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let json;
        let (tag, payload): (u8, &[u8]) = match self {
            Self::Version(record) => {
                json = serde_json::to_vec(record).expect("a record has only text and numbers");
                (0, &json)
            }
            Self::Data(bytes) => (1, bytes),
            Self::Restart => (2, &[]),
            Self::KeyEnd => (3, &[]),
            Self::Failed(reason) => (4, reason.as_bytes()),
        };
        let mut out = BytesMut::with_capacity(HEADER_BYTES + payload.len());
        out.put_u8(tag);
        out.put_u32_le(u32::try_from(payload.len()).expect("chunks and records are bounded"));
        out.put_slice(payload);
        out.freeze()
    }

    /// Removes the next frame from `from` and returns it, or `None` if it is incomplete.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn take(from: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        let Some(&[tag, a, b, c, d]) = from.first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(BadFrame);
        }
        if from.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        from.advance(HEADER_BYTES);
        let payload = from.split_to(length).freeze();
        Ok(Some(match tag {
            0 => Self::Version(serde_json::from_slice(&payload).map_err(|_| BadFrame)?),
            1 => Self::Data(payload),
            2 => Self::Restart,
            3 => Self::KeyEnd,
            4 => Self::Failed(String::from_utf8_lossy(&payload).into_owned()),
            _ => return Err(BadFrame),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_only_when_it_is_complete_and_within_the_limit() {
        for frame in
            [S3Frame::Data("abc".into()), S3Frame::Restart, S3Frame::KeyEnd, S3Frame::Failed("x".into())]
        {
            let bytes = frame.encode();
            assert_eq!(S3Frame::take(&mut BytesMut::from(&bytes[..bytes.len() - 1])), Ok(None));
            assert_eq!(S3Frame::take(&mut BytesMut::from(&bytes[..])), Ok(Some(frame)));
        }
        assert_eq!(S3Frame::take(&mut BytesMut::from(&[1, 0, 0, 0, 128][..])), Err(BadFrame));
    }
}
