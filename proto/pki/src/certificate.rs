//! The fields of an X.509 certificate that Rondel uses [RFC 5280].

use crate::PkiError;
use x509_parser::{
    asn1_rs::Tag,
    prelude::{AttributeTypeAndValue, FromDer as _, ParsedExtension, X509Certificate, X509Version},
};

/// The object identifier of the attribute `UID` [RFC 4519 §2.39].
const USER_ID_OID: [u64; 7] = [0, 9, 2342, 19_200_300, 100, 1, 1];

/// Fields of a certificate. Parsing them verifies nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The subject's last common name, which is the most specific one: `ann` in `DC=example, CN=Users, CN=ann`.
    pub common_name: Option<String>,
    /// The subject's `UID` attribute.
    pub user_id: Option<String>,
    /// The start of the validity period, in seconds since 1970.
    pub not_before_s: u64,
    /// The end of the validity period, in seconds since 1970.
    pub not_after_s: u64,
    /// The identifier of the subject's key.
    pub key_id: Option<Vec<u8>>,
    /// The identifier of the issuer's key.
    pub issuer_key_id: Option<Vec<u8>>,
    /// The signed part of the certificate. Unlike the whole, its holder can't alter it: ECDSA signatures are malleable.
    pub signed_bytes: Vec<u8>,
    /// Whether the certificate is X.509 version 3, which TLS requires of all but root certificates.
    pub is_version_3: bool,
}

impl CertificateInfo {
    /// The object identifier of [`user_id`](Self::user_id), for issuers.
    pub const USER_ID_OID: &[u64] = &USER_ID_OID;

    /// Parses a certificate in DER.
    ///
    /// # Errors
    /// The bytes are not a certificate.
    pub fn parse(der: &[u8]) -> Result<Self, PkiError> {
        let (_, parsed) =
            X509Certificate::from_der(der).map_err(|error| PkiError::Certificate(error.to_string()))?;
        let is_user_id = |attribute: &&AttributeTypeAndValue<'_>| {
            attribute.attr_type().iter().is_some_and(|arcs| arcs.eq(USER_ID_OID))
        };
        let extensions = || parsed.extensions().iter().map(|extension| extension.parsed_extension());
        let seconds = |timestamp: i64| u64::try_from(timestamp).unwrap_or(0);
        Ok(Self {
            common_name: parsed.subject().iter_common_name().last().and_then(text),
            user_id: parsed.subject().iter_attributes().find(is_user_id).and_then(text),
            not_before_s: seconds(parsed.validity().not_before.timestamp()),
            not_after_s: seconds(parsed.validity().not_after.timestamp()),
            key_id: extensions().find_map(|extension| match extension {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                _ => None,
            }),
            issuer_key_id: extensions().find_map(|extension| match extension {
                ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
                _ => None,
            }),
            signed_bytes: parsed.tbs_certificate.as_ref().to_vec(),
            is_version_3: parsed.version() == X509Version::V3,
        })
    }

    /// Whether a time, in seconds since 1970, is within the validity period.
    #[must_use]
    pub fn is_valid_at(&self, now_s: u64) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&now_s)
    }
}

/// Decodes a directory string. Windows and older OpenSSL write names beyond ASCII as UTF-16 or Latin-1.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).collect::<Result<_, _>>().ok()
        }
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}
