//! Revalidation of client certificates on open connections, when they expire or the trusted CAs change.
//!
//! A handshake checks a certificate once, but a pooled connection can stay open for months.

use super::{Current, authority::issuer_of, logins::Sighting};
use parking_lot::Mutex;
use rondel_access::{ClientCertificate, Fingerprint, Issuer};
use rondel_pki::CertificateInfo;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// One entry for each distinct certificate chain in use, by the chain's hash.
#[derive(Default)]
pub(super) struct ClientCertificates(Mutex<BTreeMap<[u8; 32], Arc<Entry>>>);

struct Entry {
    /// Each open connection holds a further reference.
    certificate: Arc<ClientCertificate>,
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
        let (key, mut entries) = (*hasher.finalize().as_bytes(), self.0.lock());
        if let Some(entry) =
            entries.get(&key).filter(|entry| entry.is_connected() || entry.certificate.is_trusted())
        {
            return Some(entry.certificate.clone());
        }
        let (current, leaf) = (current()?, CertificateInfo::parse(chain.first()?).ok()?);
        let issuer = issuer_of(&leaf, &current.authority_key_ids);
        let certificate =
            ClientCertificate::new(leaf.common_name.as_deref()?, Fingerprint::of(&leaf.signed_bytes), issuer);
        let entry = Entry {
            certificate: certificate.clone(),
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

    /// Returns the certificates that users have logged in with, and forgets those whose connections are closed.
    pub(super) fn sample(&self) -> Vec<Sighting> {
        let mut sample = Vec::new();
        self.0.lock().retain(|_, entry| {
            let is_connected = entry.is_connected();
            if entry.certificate.has_logged_in() && entry.certificate.is_trusted() {
                sample.push(entry.sighting(is_connected));
            }
            is_connected
        });
        sample
    }

    /// Verifies the chains that have expired, or all if `trust_changed`.
    pub(super) fn refresh(&self, current: &Current, trust_changed: bool, now: Duration) {
        let mut due = Vec::new();
        self.0.lock().retain(|_, entry| {
            // A connection that was opened before the node knew the cluster's CA would evade its revocations.
            if entry.issuer != issuer_of(&entry.leaf, &current.authority_key_ids) {
                entry.certificate.set_trusted(false);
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
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.certificate) > 1
    }

    fn sighting(&self, is_connected: bool) -> Sighting {
        let fingerprint = Fingerprint::of(&self.leaf.signed_bytes);
        Sighting {
            certificate: ClientCertificate::new(self.certificate.user(), fingerprint.clone(), self.issuer),
            fingerprint,
            cluster_ca: self.leaf.issuer_key_id.clone().filter(|_| self.issuer != Issuer::External),
            not_before_s: self.leaf.not_before_s,
            not_after_s: self.leaf.not_after_s.min(self.verify_after_s.load(Ordering::Relaxed)),
            is_connected,
        }
    }

    fn verify(&self, current: &Current, now: Duration) {
        let Some((leaf, intermediates)) = self.chain.split_first() else { return };
        let (verifier, time) = (&current.trust.verifier, UnixTime::since_unix_epoch(now));
        self.certificate.set_trusted(
            verifier.offer_client_auth() && verifier.verify_client_cert(leaf, intermediates, time).is_ok(),
        );
        let expiries =
            self.chain.iter().filter_map(|der| Some(CertificateInfo::parse(der).ok()?.not_after_s));
        let next_s = expiries.filter(|expiry_s| *expiry_s >= now.as_secs()).min();
        self.verify_after_s.store(next_s.unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}
