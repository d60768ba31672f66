//! S3's additional checksums: of a body, and of an object that is made of parts.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rondel_s3::{Checksum, ObjectPart};
use s3s::{
    S3Result,
    checksum::ChecksumHasher,
    crypto::Checksum as _,
    dto::{ChecksumAlgorithm, ChecksumType},
    s3_error,
};

/// Returns the [`Fields`] of one of s3s's types.
macro_rules! fields {
    ($value:expr) => {
        [
            &$value.checksum_crc32,
            &$value.checksum_crc32c,
            &$value.checksum_crc64nvme,
            &$value.checksum_sha1,
            &$value.checksum_sha256,
        ]
    };
}

/// Returns one of s3s's types with an optional [`Checksum`] in the field of its algorithm.
macro_rules! with_checksum {
    ($value:expr, $checksum:expr) => {{
        let mut value = $value;
        [
            value.checksum_crc32,
            value.checksum_crc32c,
            value.checksum_crc64nvme,
            value.checksum_sha1,
            value.checksum_sha256,
        ] = $crate::operations::checksum::spread($checksum);
        value
    }};
}

pub(super) use {fields, with_checksum};

/// One optional value for each of [`Algorithm::ALL`].
pub(super) type Fields<'a> = [&'a Option<String>; 5];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub(super) const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    pub(super) fn parse(name: &str) -> S3Result<Self> {
        let found = Self::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            s3_error!(
                InvalidRequest,
                "the checksum algorithm must be CRC32, CRC32C, CRC64NVME, SHA1 or SHA256"
            )
        })
    }

    pub(super) fn requested(name: Option<&ChecksumAlgorithm>) -> S3Result<Option<Self>> {
        name.map(|name| Self::parse(name.as_str())).transpose()
    }

    pub(super) fn of(checksum: Option<&Checksum>) -> S3Result<Option<Self>> {
        checksum.map(|checksum| Self::parse(&checksum.algorithm)).transpose()
    }

    /// Returns a CRC's reflected polynomial, and its width in bytes.
    fn crc(self) -> Option<(u64, usize)> {
        match self {
            Self::Crc32 => Some((0xedb8_8320, 4)),
            Self::Crc32c => Some((0x82f6_3b78, 4)),
            Self::Crc64Nvme => Some((0x9a6c_9329_ac4b_c9b5, 8)),
            Self::Sha1 | Self::Sha256 => None,
        }
    }
}

/// Computes the checksum of a stream.
pub(super) struct Hasher(Algorithm, ChecksumHasher);

impl Hasher {
    pub(super) fn new(algorithm: Algorithm) -> Self {
        let mut state = ChecksumHasher::default();
        match algorithm {
            Algorithm::Crc32 => state.crc32 = Some(s3s::crypto::Crc32::new()),
            Algorithm::Crc32c => state.crc32c = Some(s3s::crypto::Crc32c::new()),
            Algorithm::Crc64Nvme => state.crc64nvme = Some(s3s::crypto::Crc64Nvme::new()),
            Algorithm::Sha1 => state.sha1 = Some(s3s::crypto::Sha1::new()),
            Algorithm::Sha256 => state.sha256 = Some(s3s::crypto::Sha256::new()),
        }
        Self(algorithm, state)
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.1.update(bytes);
    }

    pub(super) fn finish(self) -> Checksum {
        let sums = self.1.finalize();
        let value = fields!(sums).into_iter().flatten().next().cloned().unwrap_or_default();
        Checksum { algorithm: self.0.name().to_owned(), value, is_composite: false }
    }
}

/// Returns the checksum that a request has, if any.
pub(super) fn given(fields: Fields<'_>) -> S3Result<Option<(Algorithm, &str)>> {
    let values = Algorithm::ALL
        .into_iter()
        .zip(fields)
        .filter_map(|(algorithm, value)| Some((algorithm, value.as_deref()?)));
    let mut values = values.filter(|(_, value)| !value.is_empty());
    match (values.next(), values.next()) {
        (only, None) => Ok(only),
        _ => Err(s3_error!(InvalidRequest, "a request can have only one x-amz-checksum- value")),
    }
}

/// Returns a checksum's value at the place of its algorithm.
pub(super) fn spread(checksum: Option<&Checksum>) -> [Option<String>; 5] {
    Algorithm::ALL.map(|algorithm| {
        checksum.filter(|sum| sum.algorithm == algorithm.name()).map(|sum| sum.value.clone())
    })
}

/// Returns `x-amz-checksum-type`.
pub(super) fn kind(checksum: &Checksum) -> ChecksumType {
    ChecksumType::from_static(if checksum.is_composite {
        ChecksumType::COMPOSITE
    } else {
        ChecksumType::FULL_OBJECT
    })
}

/// Returns the checksum of a part, given that of its upload or object.
pub(super) fn of_part(whole: Option<&Checksum>, part: &ObjectPart) -> Option<Checksum> {
    Some(Checksum { value: part.checksum.clone()?, ..whole?.clone() })
}

/// Returns the checksum of a new multipart upload, which has no value yet.
pub(super) fn of_upload(algorithm: Option<Algorithm>, kind: Option<&str>) -> S3Result<Option<Checksum>> {
    let (algorithm, is_composite) = match (algorithm, kind) {
        (None, None) => return Ok(None),
        (Some(algorithm), None | Some(ChecksumType::COMPOSITE)) if algorithm != Algorithm::Crc64Nvme => {
            (algorithm, true)
        }
        (Some(algorithm), None | Some(ChecksumType::FULL_OBJECT)) if algorithm.crc().is_some() => {
            (algorithm, false)
        }
        _ => return Err(s3_error!(InvalidRequest, "the checksum type needs an algorithm that supports it")),
    };
    Ok(Some(Checksum { algorithm: algorithm.name().to_owned(), value: String::new(), is_composite }))
}

/// Computes the checksum of an upload from those of its parts.
pub(super) fn combine(upload: &Checksum, parts: &[&ObjectPart]) -> S3Result<Checksum> {
    let algorithm = Algorithm::parse(&upload.algorithm)?;
    let digest = |part: &&ObjectPart| {
        let digest = part.checksum.as_ref().and_then(|value| BASE64.decode(value).ok());
        digest.ok_or_else(|| s3_error!(InvalidPart, "part {} has no checksum", part.number))
    };
    let digests = parts.iter().map(digest).collect::<S3Result<Vec<_>>>()?;
    let value = match algorithm.crc().filter(|_| !upload.is_composite) {
        Some((polynomial, width)) => {
            let field = CrcField { polynomial, one: 1 << (8 * width - 1) };
            let crc = parts.iter().zip(&digests).fold(0, |crc, (part, digest)| {
                field.shift(crc, part.size)
                    ^ digest.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
            });
            BASE64.encode(&crc.to_be_bytes()[8 - width..])
        }
        None => {
            let mut hasher = Hasher::new(algorithm);
            hasher.update(&digests.concat());
            format!("{}-{}", hasher.finish().value, parts.len())
        }
    };
    Ok(Checksum { value, ..upload.clone() })
}

/// Polynomials over GF(2) modulo that of a reflected CRC, as in zlib's `crc32_combine`. The CRC of two concatenated
/// strings is that of the first, shifted by the length of the second, plus that of the second.
struct CrcField {
    polynomial: u64,
    /// The constant term, which is the highest bit.
    one: u64,
}

impl CrcField {
    /// Multiplies by x to the power of `8 * bytes`.
    fn shift(&self, mut value: u64, mut bytes: u64) -> u64 {
        let mut power = self.one >> 8;
        while bytes > 0 {
            if bytes & 1 == 1 {
                value = self.multiply(value, power);
            }
            (power, bytes) = (self.multiply(power, power), bytes >> 1);
        }
        value
    }

    fn multiply(&self, left: u64, mut right: u64) -> u64 {
        let (mut product, mut term) = (0, self.one);
        while term > 0 {
            if left & term != 0 {
                product ^= right;
            }
            right = if right & 1 == 1 { (right >> 1) ^ self.polynomial } else { right >> 1 };
            term >>= 1;
        }
        product
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(algorithm: Algorithm, bytes: &[u8]) -> String {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish().value
    }

    fn combined(algorithm: Algorithm, kind: &str, pieces: &[&[u8]]) -> String {
        let part = |bytes: &&[u8]| ObjectPart {
            number: 1,
            size: bytes.len() as u64,
            checksum: Some(hash(algorithm, bytes)),
        };
        let parts: Vec<_> = pieces.iter().map(part).collect();
        let upload = of_upload(Some(algorithm), Some(kind)).unwrap().unwrap();
        combine(&upload, &parts.iter().collect::<Vec<_>>()).unwrap().value
    }

    #[test]
    fn combined_crcs_of_parts_equal_the_crc_of_the_whole() {
        let pieces: [&[u8]; 4] = [b"123456789", &[7; 1_000], b"", b"z"];
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
            assert_eq!(combined(algorithm, "FULL_OBJECT", &pieces), hash(algorithm, &pieces.concat()));
        }
    }

    #[test]
    fn composite_checksum_hashes_the_digests_and_counts_the_parts() {
        let value = combined(Algorithm::Sha256, "COMPOSITE", &[&[b'A'; 1_024]]);
        assert_eq!(value, "Ok6Cs5b96ux6+MWQkJO7UBT5sKPBeXBLwvj/hK89smg=-1");
    }

    #[test]
    fn checksum_type_must_suit_the_algorithm() {
        assert!(of_upload(Some(Algorithm::Sha1), Some("FULL_OBJECT")).is_err());
        assert!(of_upload(Some(Algorithm::Crc64Nvme), Some("COMPOSITE")).is_err());
        assert!(of_upload(None, Some("COMPOSITE")).is_err());
    }
}
