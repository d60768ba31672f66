//! What a node reports about its CAs and its users' certificates: to metrics, to `doctor` and to a rotation.

use super::{CertificateLogin, Tls, authority::parse};
use metrics::{Gauge, Recorder, Unit, describe_gauge, gauge};
use rondel_access::{Access, MemberTrust};
use rondel_pki::CertificateInfo;
use serde::{Deserialize, Serialize};

/// The certificates that one node depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CertificateReport {
    /// The step of the CA's rotation that is in effect.
    pub trust: MemberTrust,
    /// When the CA that issues the cluster's certificates expires, in seconds since 1970.
    pub ca_not_after_s: Option<u64>,
    /// When the first CA in `tls.client_ca` expires, in seconds since 1970.
    pub client_ca_not_after_s: Option<u64>,
    /// The users' certificates that are in use.
    pub logins: Vec<CertificateLogin>,
}

impl Tls {
    /// Returns the node's report. It first forgets the certificates that are revoked, or that their users have replaced
    /// at this node or `elsewhere`.
    pub fn report(&self, access: &Access, elsewhere: Vec<CertificateLogin>) -> CertificateReport {
        let Some(current) = self.current() else { return CertificateReport::default() };
        let authorities = current.authorities.as_ref();
        let issuer = authorities.and_then(|all| parse(&all.issuer().certificate));
        let previous_ca = authorities.and_then(|all| parse(all.previous()?)?.key_id);

        let mut trust = MemberTrust::default();
        trust.digest = authorities.map(|all| all.digest()).unwrap_or_default();
        if let Some((issuer, next)) = issuer.as_ref().zip(authorities.and_then(|all| parse(all.next()?))) {
            trust.lacks_next = current.trust.roots.contains(issuer) && !current.trust.roots.contains(&next);
            trust.is_next_invalid = !next.is_valid_at(self.0.env.unix_time().as_secs());
        }

        let mut logins = self.0.logins.lock();
        let now = self.0.env.now();
        logins.record(self.0.clients.sample(), now);
        logins.retain(|seen| {
            access.accepts_certificate(&seen.certificate)
                && seen.cluster_ca.as_ref().is_none_or(|id| current.authority_key_ids.contains(id))
        });

        CertificateReport {
            trust,
            ca_not_after_s: issuer.map(|issuer| issuer.not_after_s),
            client_ca_not_after_s: self
                .0
                .files
                .client_ca
                .as_ref()
                .and_then(|_| first_expiry_s(&current.trust.roots)),
            logins: logins.in_use(elsewhere, previous_ca.as_deref(), now),
        }
    }
}

/// Ignores a CA's certificate if there is a later one for the same key.
fn first_expiry_s(roots: &[CertificateInfo]) -> Option<u64> {
    let is_renewed = |old: &CertificateInfo| {
        old.key_id.is_some()
            && roots.iter().any(|new| new.key_id == old.key_id && new.not_after_s > old.not_after_s)
    };
    roots.iter().filter(|root| !is_renewed(root)).map(|root| root.not_after_s).min()
}

pub(super) struct ExpiryMetrics {
    cluster_ca: Gauge,
    client_ca: Gauge,
    expiring: Gauge,
}

impl ExpiryMetrics {
    pub(super) fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            let ca = "rondel_cli_ca_expires_seconds";
            describe_gauge!(
                ca,
                Unit::Seconds,
                "Remaining validity of a CA; negative once it has expired, 0 without one"
            );
            let expiring = "rondel_cli_user_certificates_expiring";
            describe_gauge!(expiring, "Users' certificates in use that expire soon, or have expired");

            Self {
                cluster_ca: gauge!(ca, "ca" => "cluster"),
                client_ca: gauge!(ca, "ca" => "client_ca"),
                expiring: gauge!(expiring),
            }
        })
    }

    pub(super) fn set(&self, report: &CertificateReport, now_s: u64) {
        let left_s = |not_after_s: Option<u64>| not_after_s.map_or(0.0, |end_s| end_s as f64 - now_s as f64);
        self.cluster_ca.set(left_s(report.ca_not_after_s));
        self.client_ca.set(left_s(report.client_ca_not_after_s));
        self.expiring.set(report.logins.iter().filter(|login| login.is_expiring(now_s)).count() as f64);
    }
}
