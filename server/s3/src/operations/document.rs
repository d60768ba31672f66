//! Verifies the digests of XML and JSON bodies, which `s3s` consumes before an operation runs.

use super::checksum::{Algorithm, Hasher};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::{HeaderValue, request::Parts};
use s3s::{
    S3Result,
    crypto::{Checksum as _, Md5},
    s3_error,
};

/// The digests that a request declares for its body, each with the state of its computation.
#[derive(Default)]
pub(crate) struct DocumentDigests {
    md5: Option<(Md5, HeaderValue)>,
    checksums: Vec<(Hasher, HeaderValue)>,
}

impl DocumentDigests {
    pub(crate) fn of(request: &Parts) -> Self {
        let header = |name: &str| request.headers.get(name).filter(|value| !value.is_empty()).cloned();
        // The checksum of a completion is that of the object.
        let names_upload = request
            .uri
            .query()
            .is_some_and(|query| query.split('&').any(|pair| pair.starts_with("uploadId=")));
        let checksums = Algorithm::ALL.into_iter().filter(|_| !names_upload).filter_map(|algorithm| {
            let declared = header(&format!("x-amz-checksum-{}", algorithm.name()))?;
            Some((Hasher::new(algorithm), declared))
        });
        Self {
            md5: header("content-md5").map(|declared| (Md5::new(), declared)),
            checksums: checksums.collect(),
        }
    }

    /// Returns the digests that verify a payload hash in hexadecimal. They accept any body if it is a placeholder.
    pub(crate) fn of_payload_hash(hash: &str) -> Self {
        let declared =
            hex::decode(hash).ok().filter(|digest| !digest.is_empty()).map(|digest| BASE64.encode(digest));
        // Some SDKs presign a URL with the hash of an empty body.
        let declared = declared.filter(|declared| *declared != Hasher::new(Algorithm::Sha256).finish().value);
        let declared = declared.and_then(|declared| HeaderValue::try_from(declared).ok());
        Self { md5: None, checksums: Vec::from_iter(declared.map(|it| (Hasher::new(Algorithm::Sha256), it))) }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.md5.iter_mut().for_each(|(md5, _)| md5.update(bytes));
        self.checksums.iter_mut().for_each(|checksum| checksum.0.update(bytes));
    }

    pub(crate) fn verify(self) -> S3Result<()> {
        if self.md5.is_some_and(|(md5, declared)| declared != BASE64.encode(md5.finalize())) {
            return Err(s3_error!(BadDigest, "the body does not match Content-MD5"));
        }
        if self.checksums.into_iter().any(|(hasher, declared)| declared != hasher.finish().value) {
            return Err(s3_error!(BadDigest, "the body does not match its checksum"));
        }
        Ok(())
    }
}

/// Whether `value` is the checksum of an empty body by the named algorithm.
pub(crate) fn is_checksum_of_nothing(algorithm: &str, value: &str) -> bool {
    Algorithm::parse(algorithm).is_ok_and(|algorithm| Hasher::new(algorithm).finish().value == value)
}
