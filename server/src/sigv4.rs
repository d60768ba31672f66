//! AWS Signature Version 4, for the requests to S3 remotes and those of DynamoDB clients.

use crate::s3_delivery::utc_seconds;
use ring::{digest, hmac};

/// The first word of the `Authorization` header.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far the time of a signature may be from that of the node.
pub const CLOCK_SKEW_MAX_S: u64 = 15 * 60;

/// The signature of one request.
pub struct RequestSignature {
    key: hmac::Key,
    string_to_sign: String,
}

impl RequestSignature {
    /// `time` is a [`timestamp`], and `scope` is `DATE/REGION/SERVICE/aws4_request`.
    #[must_use]
    pub fn new(secret: &str, time: &str, scope: &str, canonical_request: &[u8]) -> Self {
        let key_of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derive = |key, part: &str| key_of(hmac::sign(&key, part.as_bytes()).as_ref());
        Self {
            key: scope.split('/').fold(key_of(format!("AWS4{secret}").as_bytes()), derive),
            string_to_sign: format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256_hex(canonical_request)),
        }
    }

    /// Returns the signature as the `Authorization` header has it.
    #[must_use]
    pub fn to_hex(&self) -> String {
        hex::encode(hmac::sign(&self.key, self.string_to_sign.as_bytes()))
    }

    /// Compares the signature with a client's, in constant time.
    #[must_use]
    pub fn matches(&self, claimed_hex: &str) -> bool {
        hex::decode(claimed_hex)
            .is_ok_and(|tag| hmac::verify(&self.key, self.string_to_sign.as_bytes(), &tag).is_ok())
    }
}

/// Formats a time for `X-Amz-Date`. These texts sort as their times do.
#[must_use]
pub fn timestamp(unix_ms: u64) -> String {
    utc_seconds(unix_ms).replace(['-', ':'], "") + "Z"
}

/// Returns the hash of a payload, as a canonical request has it.
#[must_use]
pub fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}
