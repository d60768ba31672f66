//! The cluster's own certificate authority (CA). Its one certificate lets a client verify all present and future nodes.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rondel_access::{Authorities, Authority, CertificateStamp, Issuer as Origin};
use rondel_pki::{CertificateInfo, PemFile};
use std::time::Duration;
use time::OffsetDateTime;

/// The validity of the CA's certificate.
const AUTHORITY_LASTS: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// The validity of a node's or user's certificate. Some clients reject longer ones.
const CERTIFICATE_LASTS: Duration = Duration::from_secs(397 * 24 * 3600);
/// New certificates are backdated by this much, to allow for clock skew.
const BEFORE: Duration = Duration::from_secs(24 * 3600);

/// A certificate with its key, as PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// The subject of a certificate.
pub(super) enum For<'a> {
    /// A node with these names and addresses.
    Node(&'a [String]),
    /// A user, with the stamp by which the certificate can be revoked.
    User(&'a str, Option<CertificateStamp>),
}

/// Creates a CA for a cluster. `now` is the time since 1970.
///
/// # Errors
/// The operating system gives no randomness.
pub fn found(cluster: &str, now: Duration) -> Result<Authority, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = named(&format!("Rondel cluster {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = lasting(now, AUTHORITY_LASTS);
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?.pem();
    Ok(Authority { certificate, key: key.serialize_pem() })
}

/// Issues a certificate with which a user logs in until it expires or is revoked.
///
/// # Errors
/// The CA is corrupt, or the operating system gives no randomness.
pub fn issue_stamped(
    authority: &Authority,
    user: &str,
    stamp: CertificateStamp,
    now: Duration,
) -> Result<Issued, rcgen::Error> {
    issue(Some(authority), &For::User(user, Some(stamp)), now)
}

/// As [`issue_stamped`], without a stamp. Nodes refuse such a certificate for a user whose certificates have ever been
/// revoked all at once.
///
/// # Errors
/// The CA is corrupt, or the operating system gives no randomness.
pub fn issue_for_user(authority: &Authority, user: &str, now: Duration) -> Result<Issued, rcgen::Error> {
    issue(Some(authority), &For::User(user, None), now)
}

/// Parses the first certificate of a text in PEM.
pub(super) fn parse(pem: &str) -> Option<CertificateInfo> {
    let file = PemFile::parse(pem.as_bytes()).ok()?;
    CertificateInfo::parse(file.certificates().ok()?.first()?).ok()
}

/// Returns the identifiers of the trusted CAs' keys. Every certificate repeats that of its issuer.
pub(super) fn key_ids(authorities: &Authorities) -> Vec<Vec<u8>> {
    authorities.trusted().filter_map(|pem| parse(pem)?.key_id).collect()
}

/// Returns whether one of the cluster's CAs has issued a certificate, and with which stamp. It verifies no signature.
#[must_use]
pub fn claimed_issuer(leaf: &CertificateInfo, authorities: Option<&Authorities>) -> Origin {
    issuer_of(leaf, &authorities.map(key_ids).unwrap_or_default())
}

/// Classifies a verified certificate by whether a CA with one of the `key_ids` has issued it.
pub(super) fn issuer_of(leaf: &CertificateInfo, key_ids: &[Vec<u8>]) -> Origin {
    if !leaf.issuer_key_id.as_ref().is_some_and(|id| key_ids.contains(id)) {
        return Origin::External;
    }
    match leaf.user_id.as_deref().and_then(CertificateStamp::parse) {
        Some(stamp) => Origin::Cluster(stamp),
        None => Origin::ClusterUnstamped { issued_s: leaf.not_before_s + BEFORE.as_secs() },
    }
}

/// Issues a certificate, self-signed if there is no CA.
pub(super) fn issue(
    authority: Option<&Authority>,
    to: &For<'_>,
    now: Duration,
) -> Result<Issued, rcgen::Error> {
    let (mut params, purpose, name) = match to {
        For::Node(names) => {
            (CertificateParams::new(names.to_vec())?, ExtendedKeyUsagePurpose::ServerAuth, "rondel")
        }
        For::User(name, _) => {
            (CertificateParams::new(Vec::new())?, ExtendedKeyUsagePurpose::ClientAuth, *name)
        }
    };
    params.distinguished_name = named(name);
    if let For::User(_, Some(stamp)) = to {
        params.distinguished_name.push(DnType::from_oid(CertificateInfo::USER_ID_OID), stamp.to_string());
    }
    params.extended_key_usages = vec![purpose];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    (params.not_before, params.not_after) = lasting(now, CERTIFICATE_LASTS);
    let key = KeyPair::generate()?;
    let certificate = match authority {
        Some(authority) => {
            params.use_authority_key_identifier_extension = true;
            let issuer =
                Issuer::from_ca_cert_pem(&authority.certificate, KeyPair::from_pem(&authority.key)?)?;
            params.signed_by(&key, &issuer)?
        }
        None => params.self_signed(&key)?,
    };
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
}

fn named(name: &str) -> DistinguishedName {
    let mut whole = DistinguishedName::new();
    whole.push(DnType::CommonName, name);
    whole
}

fn lasting(now: Duration, how_long: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let at = |unix: Duration| {
        let seconds = i64::try_from(unix.as_secs()).unwrap_or(i64::MAX);
        OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
    };
    (at(now.saturating_sub(BEFORE)), at(now + how_long))
}
