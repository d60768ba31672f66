//! Cursors and receipts. Their text is URL-safe Base64 of a tag, the fields and a checksum.

use super::FeedError;
use crate::vnode::marks::Place;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::{Buf, Bytes};
use rondel_proto::frame::KEY_BYTES_MAX;
use std::{fmt, str::FromStr};
use twox_hash::xxhash3_64;

const CURSOR_TAG: u8 = 1;
const RECEIPT_TAG: u8 = 2;
/// A receipt with a [`ReceiptExtension`], which earlier releases can't parse.
const EXTENDED_RECEIPT_TAG: u8 = 3;
const TEXT_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;

/// A consumer's position in its pass around the ring. It ensures fairness, and records no progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub(crate) feed: u64,
    pub(super) after: Place,
}

/// Acknowledges one version of one key, for up to an hour after its delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    pub(super) feed: u64,
    pub(super) version: u64,
    /// The time of the delivery, in Unix milliseconds.
    pub(super) issued_ms: u64,
    pub(super) key: Bytes,
    pub(super) extension: ReceiptExtension,
}

/// What a receipt needs to defer its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ReceiptExtension {
    /// The round of the mark's last deferral.
    pub(super) round: u32,
    pub(super) attempts: u32,
    /// When the delivered value expires, in Unix milliseconds; 0 unless the consumer must learn of that.
    pub(super) expiry_ms: u64,
}

impl Receipt {
    /// Returns the number of failed attempts before the delivery that this receipt is for.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.extension.attempts
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&encode(CURSOR_TAG, &[self.feed], self.after.as_bytes()))
    }
}

impl FromStr for Cursor {
    type Err = FeedError;

    fn from_str(text: &str) -> Result<Self, FeedError> {
        let cursor = decode(CURSOR_TAG, text)
            .and_then(|([feed], rest)| Some(Self { feed, after: Place::from_bytes(rest)? }));
        cursor.ok_or_else(|| {
            FeedError::Invalid("the cursor is malformed: pass that of a page unchanged".into())
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { feed, version, issued_ms, extension, .. } = *self;
        if extension == ReceiptExtension::default() {
            return out.write_str(&encode(RECEIPT_TAG, &[feed, version, issued_ms], &self.key));
        }

        let ReceiptExtension { round, attempts, expiry_ms } = extension;
        let numbers = [feed, version, issued_ms, round.into(), attempts.into(), expiry_ms];
        out.write_str(&encode(EXTENDED_RECEIPT_TAG, &numbers, &self.key))
    }
}

impl FromStr for Receipt {
    type Err = FeedError;

    fn from_str(text: &str) -> Result<Self, FeedError> {
        let malformed =
            || FeedError::Invalid("a receipt is malformed: pass that of a change unchanged".into());
        if let Some(([feed, version, issued_ms], key)) = decode(RECEIPT_TAG, text) {
            return Ok(Self { feed, version, issued_ms, key, extension: ReceiptExtension::default() });
        }

        let ([feed, version, issued_ms, round, attempts, expiry_ms], key) =
            decode(EXTENDED_RECEIPT_TAG, text).ok_or_else(malformed)?;
        let count = |number| u32::try_from(number).map_err(|_| malformed());
        let extension = ReceiptExtension { round: count(round)?, attempts: count(attempts)?, expiry_ms };
        Ok(Self { feed, version, issued_ms, key, extension })
    }
}

fn encode(tag: u8, numbers: &[u64], rest: &[u8]) -> String {
    let mut bytes = vec![tag];
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    bytes.extend(rest);
    bytes.extend(xxhash3_64::Hasher::oneshot(&bytes).to_le_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

fn decode<const N: usize>(tag: u8, text: &str) -> Option<([u64; N], Bytes)> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }

    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (mut fields, checksum) = bytes.split_last_chunk()?;
    if xxhash3_64::Hasher::oneshot(fields).to_le_bytes() != *checksum || fields.try_get_u8().ok()? != tag {
        return None;
    }

    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = fields.try_get_u64_le().ok()?;
    }
    Some((numbers, Bytes::copy_from_slice(fields)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_parses_only_whole_and_as_its_own_kind() {
        let key = Bytes::from_static(b"\xff key");
        let receipt = Receipt { feed: 1, version: 2, issued_ms: 3, key, extension: <_>::default() };
        let extension = ReceiptExtension { round: 4, attempts: 5, expiry_ms: 6 };
        let extended = Receipt { extension, ..receipt.clone() };
        assert_eq!(extended.to_string().parse(), Ok(extended));

        let cursor = Cursor { feed: 1, after: Place::START };
        let text = receipt.to_string();
        assert_eq!(text.parse(), Ok(receipt));
        assert_eq!(cursor.to_string().parse(), Ok(cursor));

        assert!(text.parse::<Cursor>().is_err());
        assert!((0..text.len()).all(|length| text[..length].parse::<Receipt>().is_err()));
    }

    #[test]
    fn random_fields_with_a_valid_checksum_parse_only_if_they_are_long_enough() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let fields: Vec<u8> = (0..rng.usize(..40)).map(|_| rng.u8(..)).collect();
            assert_eq!(encode(RECEIPT_TAG, &[], &fields).parse::<Receipt>().is_ok(), fields.len() >= 24);
            assert_eq!(encode(CURSOR_TAG, &[], &fields).parse::<Cursor>().is_ok(), fields.len() >= 16);
        }
    }
}
