//! Revalidation of client certificates on open connections, when they expire or the trusted CAs change.
//!
//! A handshake checks a certificate once, but a pooled connection can stay open for months.

use super::{Current, authority::issuer_of, lock};
use rondel_access::{ClientCertificate, Fingerprint, Issuer};
use rondel_pki::CertificateInfo;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// One entry for each distinct certificate chain in use, by the chain's hash.
#[derive(Default)]
pub(super) struct ClientCertificates(Mutex<BTreeMap<[u8; 32], Arc<Entry>>>);

struct Entry {
    certificate: Weak<ClientCertificate>,
    chain: Vec<CertificateDer<'static>>,
    leaf: CertificateInfo,
    issuer: Issuer,
    /// The earliest future expiry in the chain, in seconds since 1970.
    verify_after_s: AtomicU64,
}

impl ClientCertificates {
    /// Returns the certificate for a chain from a handshake, or `None` if its leaf names no user.
    ///
    /// `current` is called under the lock, so a concurrent reload either precedes that or sees the new entry.
    pub(super) fn register(
        &self,
        chain: &[CertificateDer<'_>],
        current: impl FnOnce() -> Option<Arc<Current>>,
        now: Duration,
    ) -> Option<Arc<ClientCertificate>> {
        let mut hasher = blake3::Hasher::new();
        for der in chain {
            hasher.update(blake3::hash(der).as_bytes());
        }
        let (key, mut entries) = (*hasher.finalize().as_bytes(), lock(&self.0));
        if let Some(certificate) = entries.get(&key).and_then(|entry| entry.certificate.upgrade()) {
            return Some(certificate);
        }
        let (current, leaf) = (current()?, CertificateInfo::parse(chain.first()?).ok()?);
        let issuer = issuer_of(&leaf, current.authority_key_id.as_deref());
        let certificate =
            ClientCertificate::new(leaf.common_name.as_deref()?, Fingerprint::of(&leaf.signed_bytes), issuer);
        let entry = Entry {
            certificate: Arc::downgrade(&certificate),
            chain: chain.iter().map(|der| der.clone().into_owned()).collect(),
            leaf,
            issuer,
            verify_after_s: AtomicU64::new(0),
        };
        // The handshake may have resumed a session, or used a configuration that has been replaced since.
        entry.verify(&current, now);
        entries.insert(key, Arc::new(entry));
        Some(certificate)
    }

    /// Forgets the chains of closed connections, and verifies those that have expired, or all if `trust_changed`.
    pub(super) fn refresh(&self, current: &Current, trust_changed: bool, now: Duration) {
        let mut due = Vec::new();
        lock(&self.0).retain(|_, entry| {
            let Some(certificate) = entry.certificate.upgrade() else { return false };
            // A connection that was opened before the node knew the cluster's CA would evade its revocations.
            if entry.issuer != issuer_of(&entry.leaf, current.authority_key_id.as_deref()) {
                certificate.set_trusted(false);
                return false;
            }
            if trust_changed || now.as_secs() > entry.verify_after_s.load(Ordering::Relaxed) {
                due.push(entry.clone());
            }
            true
        });
        // Outside the lock, which handshakes take: a long revocation list makes verification slow.
        due.iter().for_each(|entry| entry.verify(current, now));
    }
}

impl Entry {
    fn verify(&self, current: &Current, now: Duration) {
        let (Some(certificate), Some((leaf, intermediates))) =
            (self.certificate.upgrade(), self.chain.split_first())
        else {
            return;
        };
        let (verifier, time) = (&current.trust.verifier, UnixTime::since_unix_epoch(now));
        certificate.set_trusted(
            verifier.offer_client_auth() && verifier.verify_client_cert(leaf, intermediates, time).is_ok(),
        );
        let expiries =
            self.chain.iter().filter_map(|der| Some(CertificateInfo::parse(der).ok()?.not_after_s));
        let next_s = expiries.filter(|expiry_s| *expiry_s >= now.as_secs()).min();
        self.verify_after_s.store(next_s.unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}
