//! The certificates of open connections, which are verified again when they expire or the trusted authorities change.
//!
//! A handshake checks a certificate once, but a pooled connection can stay open for months.

use super::{Current, authority::issuer_of};
use rondel_access::{ClientCertificate, Fingerprint, Issuer};
use rondel_pki::CertificateInfo;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

/// One entry for each distinct certificate chain in use.
#[derive(Default)]
pub(super) struct ClientCertificates(BTreeMap<Vec<Vec<u8>>, Entry>);

struct Entry {
    certificate: Weak<ClientCertificate>,
    leaf: CertificateInfo,
    issuer: Issuer,
    /// The earliest future expiry in the chain, in seconds since 1970.
    verify_after_s: u64,
}

impl ClientCertificates {
    /// Returns the certificate for a chain from a handshake, or `None` if its leaf names no user.
    pub(super) fn register(
        &mut self,
        chain: &[CertificateDer<'_>],
        current: &Current,
        now: Duration,
    ) -> Option<Arc<ClientCertificate>> {
        let chain: Vec<Vec<u8>> = chain.iter().map(|der| der.to_vec()).collect();
        if let Some(certificate) = self.0.get(&chain).and_then(|entry| entry.certificate.upgrade()) {
            return Some(certificate);
        }
        let leaf = CertificateInfo::parse(chain.first()?).ok()?;
        let issuer = issuer_of(&leaf, current.authority_key_id.as_deref());
        let certificate =
            ClientCertificate::new(leaf.common_name.as_deref()?, Fingerprint::of(&leaf.signed_bytes), issuer);
        let mut entry = Entry { certificate: Arc::downgrade(&certificate), leaf, issuer, verify_after_s: 0 };
        // The handshake may have resumed a session, or used a configuration that has been replaced since.
        entry.verify(&chain, current, now);
        self.0.insert(chain, entry);
        Some(certificate)
    }

    /// Forgets the chains of closed connections, and verifies those that have expired, or all if `trust_changed`.
    pub(super) fn refresh(&mut self, current: &Current, trust_changed: bool, now: Duration) {
        self.0.retain(|chain, entry| {
            let Some(certificate) = entry.certificate.upgrade() else { return false };
            // A connection that was opened before the node knew the cluster's authority would evade its revocations.
            if entry.issuer != issuer_of(&entry.leaf, current.authority_key_id.as_deref()) {
                certificate.set_trusted(false);
                return false;
            }
            if trust_changed || now.as_secs() > entry.verify_after_s {
                entry.verify(chain, current, now);
            }
            true
        });
    }
}

impl Entry {
    fn verify(&mut self, chain: &[Vec<u8>], current: &Current, now: Duration) {
        let chain: Vec<CertificateDer<'_>> = chain.iter().map(|der| der[..].into()).collect();
        let (Some(certificate), Some((leaf, intermediates))) =
            (self.certificate.upgrade(), chain.split_first())
        else {
            return;
        };
        let verifier = &current.trust.verifier;
        let time = UnixTime::since_unix_epoch(now);
        certificate.set_trusted(
            verifier.offer_client_auth() && verifier.verify_client_cert(leaf, intermediates, time).is_ok(),
        );
        let expiries = chain.iter().filter_map(|der| Some(CertificateInfo::parse(der).ok()?.not_after_s));
        self.verify_after_s =
            expiries.filter(|expiry_s| *expiry_s >= now.as_secs()).min().unwrap_or(u64::MAX);
    }
}
