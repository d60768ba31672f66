//! An external CA that issues certificates for tests.

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};
use time::{Duration, OffsetDateTime};

/// Issues certificates.
pub(crate) struct Authority {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    /// The CA certificate in PEM format.
    pub(crate) fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// Writes a certificate and its key into files of this name.
    pub(crate) fn issue(&self, name: &str, file: &str) {
        self.issue_with(CertificateParams::new(vec![name.to_owned()]).unwrap(), name, file);
    }

    /// The same, of a certificate that ends in so many days.
    #[expect(clippy::disallowed_methods, reason = "certificates end by the machine's clock")]
    pub(crate) fn issue_until(&self, name: &str, file: &str, days: i64) {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let now = OffsetDateTime::from_unix_timestamp(i64::try_from(now).unwrap()).unwrap();
        params.not_after = now + Duration::days(days);
        self.issue_with(params, name, file);
    }

    fn issue_with(&self, mut params: CertificateParams, name: &str, file: &str) {
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        fs::write(format!("{file}.crt"), params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(format!("{file}.key"), key.serialize_pem()).unwrap();
    }
}
