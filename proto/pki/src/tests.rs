//! PEM files as editors and tools write them, and the certificates of common recipes.

use super::*;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, DnValue, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::{
    crypto::CryptoProvider,
    pki_types::{ServerName, UnixTime},
};
use std::{io, sync::Arc, time::Duration};

const BOM: &str = "\u{feff}";
/// A time in 2030, in seconds since 1970.
const NOW_S: u64 = 1_900_000_000;

#[expect(deprecated, reason = "the provider with post-quantum algorithms needs more than a C compiler")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn block(label: &str, der: &[u8]) -> String {
    let base64 = BASE64_STANDARD.encode(der);
    let lines: Vec<_> = base64.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn parse(text: &str) -> Result<PemFile, PkiError> {
    PemFile::parse(text.as_bytes())
}

/// The parameters of `openssl req -x509`, which marks its certificate as an authority.
fn self_signed(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn verify(trusted: &str, leaf: &rcgen::Certificate, name: &'static str) -> Result<(), rustls::Error> {
    let verifier = server_verifier(&parse(trusted).unwrap(), provider()).unwrap();
    let (name, now) =
        (ServerName::try_from(name).unwrap(), UnixTime::since_unix_epoch(Duration::from_secs(NOW_S)));
    verifier.verify_server_cert(leaf.der(), &[], &name, &[], now).map(drop)
}

#[test]
fn every_block_is_read_however_the_file_was_saved_or_joined() {
    let (one, two) = (block("CERTIFICATE", &[1; 100]), block("CERTIFICATE", &[2; 100]));
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let windows = format!("{BOM}{one}{two}").replace('\n', "\r\n");
    for bytes in [
        windows.clone().into_bytes(),
        utf16(&windows, u16::to_le_bytes),
        utf16(&windows, u16::to_be_bytes),
        [one.as_bytes(), &utf16(&format!("{BOM}{two}"), u16::to_le_bytes)].concat(),
        format!("{one}# {}\n{two}", one.replace('\n', "\n# ")).into_bytes(),
        format!("{BOM}{one}{BOM}{two}").into_bytes(),
        format!("{}{two}", one.trim_end()).into_bytes(),
        format!("{one}{two}").replace('\n', "\r").into_bytes(),
        format!("  {one}{two}").replace('\n', " \n\t").into_bytes(),
        format!("Subject: Jürgen\n# ------\n{}\n{one}{}{two}", "ab".repeat(32), block("EC PARAMETERS", &[3]))
            .into_bytes(),
    ] {
        let file = PemFile::parse(&bytes).unwrap();
        let read: Vec<&[u8]> = file.certificates().unwrap().iter().map(|der| &**der).collect();
        assert_eq!(read, [[1; 100], [2; 100]], "{}", bytes.escape_ascii());
    }
}

#[test]
fn a_damaged_block_is_refused_with_its_line() {
    let (good, list) = (block("CERTIFICATE", &[1; 30]), block("X509 CRL", &[0xfb; 100]));
    for (damaged, line) in [
        (list.replacen("-----BEGIN", "----BEGIN", 1), 4),
        (format!("#{list}"), 5),
        (list.replace("-----", "–––"), 5),
        (list.replace("-----END X509 CRL-----", ""), 4),
        (list.replace("END X509 CRL", "END CERTIFICATE"), 8),
        (list.replacen("+/v7", "+/v", 1), 4),
        (format!("-----BEGIN X509 CRL-----\n{list}"), 5),
    ] {
        let error = parse(&format!("{good}{damaged}")).unwrap_err();
        assert!(matches!(error, PkiError::Syntax { line: found, .. } if found == line), "{error}\n{damaged}");
    }
    let unsupported = parse(&format!("{good}{}", block("TRUSTED CERTIFICATE", &[1]))).unwrap_err();
    assert_eq!(unsupported, PkiError::UnsupportedBlock { line: 4, label: "TRUSTED CERTIFICATE".into() });
    assert_eq!(parse(&format!("{good}\0\0\0\0")).unwrap_err(), PkiError::Binary);
    assert_eq!(PemFile::parse(&[0x30, 0x82, 1, 2]).unwrap_err(), PkiError::Binary);
}

#[test]
fn an_unusable_key_is_refused_with_its_cause() {
    let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let certificate = self_signed("node").self_signed(&key).unwrap().pem();
    let load = |key: &str| {
        let file = parse(&format!("{certificate}{key}"))?;
        certified_key(file.certificates()?, file.private_key()?, &provider()).map(drop)
    };
    let headers = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n";
    assert_eq!(load(&key.serialize_pem()), Ok(()));
    for (key, error) in [
        (String::new(), PkiError::Missing("private key")),
        (other.serialize_pem(), PkiError::KeyMismatch),
        (key.serialize_pem() + &other.serialize_pem(), PkiError::SeveralKeys),
        (block("ENCRYPTED PRIVATE KEY", &[1]), PkiError::EncryptedKey),
        (block("RSA PRIVATE KEY", &[1]).replacen("KEY-----\n", headers, 1), PkiError::EncryptedKey),
        (block("EC PRIVATE KEY", &[1]), PkiError::UnsupportedKey),
    ] {
        assert_eq!(load(&key), Err(error));
    }
}

#[test]
fn a_version_1_certificate_is_refused_with_its_cause() {
    let key = KeyPair::generate().unwrap();
    let mut der = self_signed("node").self_signed(&key).unwrap().der().to_vec();
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    der[version + 4] = 0;
    let file = parse(&(block("CERTIFICATE", &der) + &key.serialize_pem())).unwrap();
    let error = certified_key(file.certificates().unwrap(), file.private_key().unwrap(), &provider());
    assert_eq!(error.unwrap_err(), PkiError::OldCertificateVersion);
}

#[test]
fn the_last_common_name_counts_in_any_string_type() {
    for name in [DnValue::Utf8String("jürgen".into()), DnValue::BmpString("jürgen".try_into().unwrap())] {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Users");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), name);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(CertificateInfo::parse(certificate.der()).unwrap().common_name.unwrap(), "jürgen");
    }
}

#[test]
fn a_self_signed_server_is_accepted_only_if_it_is_pinned_valid_and_named() {
    let issue = |params: CertificateParams| params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let (own, other) = (issue(self_signed("node")), issue(self_signed("node")));
    let mut expired = self_signed("node");
    expired.not_after = date_time_ymd(2020, 1, 1);
    let expired = issue(expired);
    assert_eq!(verify(&own.pem(), &own, "node"), Ok(()));
    for (trusted, leaf, name, advice) in [
        (&own, &other, "node", "self-signed"),
        (&own, &own, "elsewhere", "subjectAltName"),
        (&expired, &expired, "node", "renew"),
    ] {
        let error = io::Error::other(verify(&trusted.pem(), leaf, name).unwrap_err());
        assert!(handshake_advice(&error).unwrap().contains(advice), "{error}");
    }
}

#[test]
fn the_newest_revocation_list_of_an_issuer_counts_wherever_it_stands() {
    let key = KeyPair::generate().unwrap();
    let authority = self_signed("authority").self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(self_signed("authority"), key);
    let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
    params.serial_number = Some(7.into());
    let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
    let list = |number: u64, serials: &[u64]| {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2025, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2025, 1, 1),
            next_update: date_time_ymd(2040, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&issuer).unwrap().pem().unwrap()
    };
    let (old, new) = (list(1, &[]), list(2, &[7]));
    assert_eq!(verify(&format!("{authority}{old}"), &leaf, "node"), Ok(()));
    for lists in [format!("{old}{new}"), format!("{new}{old}")] {
        let revoked = rustls::CertificateError::Revoked.into();
        assert_eq!(verify(&format!("{authority}{lists}"), &leaf, "node"), Err(revoked));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(46),
        ..ProptestConfig::default()
    })]

    #[test]
    fn one_edit_never_hides_a_block(at in 0_usize..400, removed in 0_usize..30, inserted in any::<Vec<u8>>()) {
        let mut bytes = (block("X509 CRL", &[0xfb; 100]) + &block("X509 CRL", &[0xfc; 100])).into_bytes();
        let at = at.min(bytes.len());
        bytes.splice(at..(at + removed).min(bytes.len()), inserted);
        if let Ok(file) = PemFile::parse(&bytes) {
            prop_assert_eq!(file.revocation_lists().len(), 2);
        }
    }

    #[test]
    fn arbitrary_blocks_are_refused_as_certificates_and_lists(der in prop::collection::vec(any::<u8>(), 1..200)) {
        let file = parse(&(block("CERTIFICATE", &der) + &block("X509 CRL", &der))).unwrap();
        prop_assert!(CertificateInfo::parse(&der).is_err() && revocation_lists([&file]).is_err());
        prop_assert!(server_verifier(&file, provider()).is_err());
    }
}
