//! Certificate revocation for users.
//!
//! The cluster's CA stamps each certificate with the user's id and a generation. Removing the user, or raising the
//! generation, thus revokes all of them without a list. A single certificate of any CA is revoked by its fingerprint.
//!
//! Revocations have a property set apart from their user's, since earlier releases drop unknown fields when they change
//! a user.

use crate::{
    Access, AccessError,
    directory::{created_s, role_name},
};
use rondel_core::{consensus::PropertySet, node::PropertySets};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A client's certificate that has passed the TLS handshake.
#[derive(Debug)]
pub struct ClientCertificate {
    user: Arc<str>,
    fingerprint: Option<Fingerprint>,
    issuer: Issuer,
    is_trusted: AtomicBool,
    has_logged_in: AtomicBool,
}

/// The origin of a client's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Issuer {
    /// The cluster's CA.
    Cluster(CertificateStamp),
    /// The cluster's CA in an earlier release, which wrote no stamp.
    ClusterUnstamped {
        /// The time of issue, in seconds since 1970.
        issued_s: u64,
    },
    /// An external CA, which vouches for the name alone.
    External,
}

/// Binds a certificate of the cluster's CA to one user, and to the time between two revocations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateStamp {
    user_id: u64,
    generation: u64,
}

/// Identifies a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(String);

impl ClientCertificate {
    /// Returns a trusted certificate for `user`.
    #[must_use]
    pub fn new(user: &str, fingerprint: Fingerprint, issuer: Issuer) -> Arc<Self> {
        Arc::new(Self {
            user: user.into(),
            fingerprint: Some(fingerprint),
            issuer,
            is_trusted: true.into(),
            has_logged_in: false.into(),
        })
    }

    /// Returns a certificate of which only the name is known.
    #[must_use]
    pub fn named(user: &str) -> Arc<Self> {
        Arc::new(Self {
            user: user.into(),
            fingerprint: None,
            issuer: Issuer::External,
            is_trusted: true.into(),
            has_logged_in: false.into(),
        })
    }

    /// Returns the name of the user that the certificate identifies.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether the certificate would still pass the handshake.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.is_trusted.load(Ordering::Relaxed)
    }

    /// Records whether the certificate would still pass the handshake. No login with an untrusted one counts.
    pub fn set_trusted(&self, is_trusted: bool) {
        self.is_trusted.store(is_trusted, Ordering::Relaxed);
    }

    /// Whether a client has logged in with the certificate.
    #[must_use]
    pub fn has_logged_in(&self) -> bool {
        self.has_logged_in.load(Ordering::Relaxed)
    }

    pub(crate) fn note_login(&self) {
        self.has_logged_in.store(true, Ordering::Relaxed);
    }
}

impl CertificateStamp {
    /// Parses what [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (user_id, generation) = text.split_once('-')?;
        Some(Self { user_id: u64::from_str_radix(user_id, 16).ok()?, generation: generation.parse().ok()? })
    }
}

impl fmt::Display for CertificateStamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}-{}", self.user_id, self.generation)
    }
}

impl Fingerprint {
    /// Hashes the signed part of a certificate, its `tbsCertificate`.
    #[must_use]
    pub fn of(signed_bytes: &[u8]) -> Self {
        Self(blake3::hash(signed_bytes).to_hex().to_string())
    }
}

impl Access {
    /// Returns the stamp for a new certificate of a user, or `None` if there is no such user.
    #[must_use]
    pub fn certificate_stamp(&self, user: &str) -> Option<CertificateStamp> {
        Some(self.directory().person(user)?.certificates.revocations.stamp())
    }

    /// Whether a certificate is trusted, identifies an existing user, and has not been revoked.
    #[must_use]
    pub fn accepts_certificate(&self, certificate: &ClientCertificate) -> bool {
        self.directory()
            .person(certificate.user())
            .is_some_and(|person| person.certificates.accepts(certificate))
    }

    /// Revokes all certificates that the cluster's CA has issued to a user so far.
    ///
    /// # Errors
    /// [`AccessError::Unknown`] or [`AccessError::Change`].
    pub async fn revoke_certificates(&self, user: &str) -> Result<(), AccessError> {
        let stamp =
            self.certificate_stamp(user).ok_or_else(|| AccessError::Unknown("user", user.to_owned()))?;
        self.change_revocations(user, stamp.user_id, |revocations| revocations.generation += 1).await
    }

    /// Revokes one certificate for a user name, which need not be in use. The cluster remembers that until `not_after_s`,
    /// when the certificate expires.
    ///
    /// # Errors
    /// [`AccessError::Change`], also beyond some 800 revocations for one user.
    pub async fn revoke_certificate(
        &self,
        user: &str,
        fingerprint: &Fingerprint,
        not_after_s: u64,
    ) -> Result<(), AccessError> {
        self.revoke_certificate_of(Issuer::External, user, fingerprint, not_after_s).await
    }

    /// As [`Access::revoke_certificate`]. The revocation of a stamped certificate is removed with its user.
    ///
    /// # Errors
    /// As [`Access::revoke_certificate`].
    pub async fn revoke_certificate_of(
        &self,
        issuer: Issuer,
        user: &str,
        fingerprint: &Fingerprint,
        not_after_s: u64,
    ) -> Result<(), AccessError> {
        let passed_ms = self.0.cluster.env().passed_ms();
        let user_id = self.certificate_stamp(user).map_or(0, |stamp| stamp.user_id);
        self.change_revocations(user, user_id, |revocations| {
            revocations.drop_expired(passed_ms);
            let is_bound = matches!(issuer, Issuer::Cluster(stamp) if stamp.user_id == user_id);
            revocations.are_bound = is_bound && (revocations.are_bound || revocations.revoked.is_empty());
            revocations.revoked.insert(fingerprint.clone(), not_after_s);
        })
        .await
    }

    /// Frees the revocations of a removed user, except those that a later user of the name needs.
    pub(crate) async fn forget_revocations(&self, user: &str) {
        let change = |held: Option<&PropertySet>| {
            Ok::<_, AccessError>(held.filter(|set| self.needs_revocations(user, set)).cloned())
        };
        // A set that stays only takes space.
        if let Err(error) = self.0.properties.change(&set_name(user), change).await {
            tracing::warn!(user, %error, "cannot remove the certificate revocations of a removed user");
        }
    }

    /// Drops the revocations of certificates that have expired.
    ///
    /// # Errors
    /// [`AccessError::Change`].
    pub async fn drop_expired_revocations(&self) -> Result<(), AccessError> {
        let passed_ms = self.0.cluster.env().passed_ms();
        let without_expired = |set: &PropertySet| {
            let mut revocations = Revocations::decode(set);
            revocations.drop_expired(passed_ms).then(|| revocations.encode())
        };

        for (name, set) in self.0.properties.current().iter() {
            if name.starts_with(SET_PREFIX) && without_expired(set).is_some() {
                let to = |held: Option<&PropertySet>| {
                    Ok::<_, AccessError>(held.and_then(without_expired).or(held.cloned()))
                };
                self.0.properties.change(name, to).await?;
            }
        }
        Ok(())
    }

    /// Whether a set of revocations rejects any certificate that the present or a later user of its name could use.
    pub(crate) fn needs_revocations(&self, user: &str, set: &PropertySet) -> bool {
        let Revocations { generation, revoked, are_bound, .. } = Revocations::decode(set);
        match self.user_id(user) {
            Some(_) => generation > 0 || !revoked.is_empty(),
            None => !revoked.is_empty() && !are_bound,
        }
    }

    async fn change_revocations(
        &self,
        user: &str,
        user_id: u64,
        change: impl Fn(&mut Revocations),
    ) -> Result<(), AccessError> {
        let change = |held: Option<&PropertySet>| {
            let mut revocations = Revocations::of_user(held, user_id);
            change(&mut revocations);
            Ok(Some(revocations.encode()))
        };
        self.0.properties.with_reserve().change(&set_name(user), change).await
    }
}

/// Decides which certificates with a user's name identify that user.
#[derive(Debug)]
pub(crate) struct CertificatePolicy {
    /// When the user was created, in seconds since 1970; 0 if an earlier release did that.
    created_s: u64,
    revocations: Revocations,
}

impl CertificatePolicy {
    pub(crate) fn read(sets: &PropertySets, user: &str, user_id: u64) -> Self {
        Self {
            created_s: sets.get(&role_name(user)).and_then(created_s).unwrap_or(0),
            revocations: Revocations::of_user(sets.get(&set_name(user)), user_id),
        }
    }

    pub(crate) fn accepts(&self, certificate: &ClientCertificate) -> bool {
        let is_current = match certificate.issuer {
            Issuer::Cluster(stamp) => stamp == self.revocations.stamp(),
            Issuer::ClusterUnstamped { issued_s } => {
                self.revocations.generation == 0 && issued_s >= self.created_s
            }
            Issuer::External => true,
        };
        let is_listed = |fingerprint| self.revocations.revoked.contains_key(fingerprint);
        is_current && certificate.is_trusted() && !certificate.fingerprint.as_ref().is_some_and(is_listed)
    }
}

/// The stored revocations for one user name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Revocations {
    /// The user that `generation` belongs to.
    user_id: u64,
    /// How often all certificates of that user have been revoked.
    generation: u64,
    /// Single revoked certificates, with their expiry in seconds since 1970. They outlive the user, because a
    /// certificate of an external CA identifies any user of its name.
    revoked: BTreeMap<Fingerprint, u64>,
    /// All of them are stamped with their user's id, so they can go with the user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    are_bound: bool,
}

impl Revocations {
    fn decode(set: &PropertySet) -> Self {
        serde_json::from_slice(&set.properties).unwrap_or_default()
    }

    fn encode(&self) -> PropertySet {
        PropertySet::new(1, serde_json::to_vec(self).expect("text and numbers become JSON"))
    }

    /// Returns whether any revocation has expired.
    fn drop_expired(&mut self, passed_ms: u64) -> bool {
        let before = self.revoked.len();
        self.revoked
            .retain(|_, not_after_s| not_after_s.saturating_add(CLOCK_SKEW_MAX_S) > passed_ms / 1_000);
        self.revoked.len() < before
    }

    fn of_user(set: Option<&PropertySet>, user_id: u64) -> Self {
        let stored = set.map(Self::decode).unwrap_or_default();
        if stored.user_id == user_id { stored } else { Self { user_id, generation: 0, ..stored } }
    }

    fn stamp(&self) -> CertificateStamp {
        CertificateStamp { user_id: self.user_id, generation: self.generation }
    }
}

fn set_name(user: &str) -> String {
    format!("{SET_PREFIX}{user}")
}

const SET_PREFIX: &str = "certificates/";

/// A revocation is kept this long after its certificate expires, for nodes whose clocks are behind.
const CLOCK_SKEW_MAX_S: u64 = 24 * 3600;
