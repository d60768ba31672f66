//! Rotation of the cluster's certificate authority (CA), as a pure state machine.
//!
//! ```text
//! stable ── begin ──► begun ── switch ──► switched ── finish ──► stable
//!    ▲──── abort ───────┘
//! ```
//!
//! Members in adjacent phases accept each other's certificates, so `switch` and `finish` wait until all members have
//! applied the step before. No step depends on elapsed time.
//!
//! The whole state is one property set. A restore adds only the sets that a cluster lacks, so it can't undo a step.

use crate::{Access, Authority, directory::AUTHORITY};
use rondel_core::{
    consensus::{FORMAT_OF_DELIVERY, PropertySet},
    node::ChangeError,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most retired CAs that the cluster remembers.
const RETIRED_MAX: usize = 32;

/// The cluster's CAs: one, or two during a rotation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorities {
    /// Releases without rotation read only these fields.
    #[serde(flatten)]
    issuer: Authority,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rotation: Option<Rotation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    retired: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Rotation {
    Begun { next: Authority },
    Switched { previous: String },
}

/// A step of a rotation. Repeating the latest step changes nothing.
#[derive(Clone)]
#[non_exhaustive]
pub enum RotationStep {
    /// Trusts this new CA beside the old one.
    Begin(Authority),
    /// Issues certificates from the new CA, and discards the old one's key.
    Switch,
    /// Stops trusting the old CA.
    Finish,
    /// Discards a new CA that has issued nothing.
    Abort,
}

/// What a member reports about the CAs that it has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberTrust {
    /// The [`Authorities::digest`] in effect, or empty without a CA.
    pub digest: String,
    /// Whether its `tls.client_ca` has the issuing CA, but not the next one.
    pub lacks_next: bool,
    /// Whether the next CA is outside its validity period by the member's clock.
    pub is_next_invalid: bool,
}

/// The evidence that decides whether a step would make requests fail.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RotationReadiness {
    /// All members by name, with `None` for one that has not reported.
    pub members: BTreeMap<String, Option<MemberTrust>>,
    /// The users who still log in with a certificate of the previous CA.
    pub users_of_previous: BTreeSet<String>,
}

/// Why a step was not taken.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RotationError {
    /// The step does not follow the current phase.
    #[error("{0}")]
    OutOfOrder(&'static str),
    /// The state has changed since it was read.
    #[error("another command has changed the cluster's CA meanwhile")]
    Conflict,
    /// A member runs a release without rotation, or the cluster has not confirmed the change.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl From<Authority> for Authorities {
    fn from(issuer: Authority) -> Self {
        Self { issuer, rotation: None, retired: Vec::new() }
    }
}

impl Authorities {
    /// Returns the CA that issues certificates.
    #[must_use]
    pub fn issuer(&self) -> &Authority {
        &self.issuer
    }

    /// Returns the certificate of the new CA, between `begin` and `switch`.
    #[must_use]
    pub fn next(&self) -> Option<&str> {
        let Some(Rotation::Begun { next }) = &self.rotation else { return None };
        Some(&next.certificate)
    }

    /// Returns the certificate of the old CA, between `switch` and `finish`.
    #[must_use]
    pub fn previous(&self) -> Option<&str> {
        let Some(Rotation::Switched { previous }) = &self.rotation else { return None };
        Some(previous)
    }

    /// Returns the certificates that nodes and clients must trust, the issuer's first.
    pub fn trusted(&self) -> impl Iterator<Item = &str> {
        [&*self.issuer.certificate].into_iter().chain(self.next()).chain(self.previous())
    }

    /// Returns the certificates of former CAs, which a node refuses even if its `tls.client_ca` has them.
    #[must_use]
    pub fn retired(&self) -> &[String] {
        &self.retired
    }

    /// Returns a hash that each step changes.
    #[must_use]
    pub fn digest(&self) -> String {
        blake3::hash(self.trusted().collect::<String>().as_bytes()).to_string()
    }

    /// Returns the state after a step.
    ///
    /// # Errors
    /// [`RotationError::OutOfOrder`].
    pub fn after(&self, step: &RotationStep) -> Result<Self, RotationError> {
        use RotationStep::{Abort, Begin, Finish, Switch};

        let mut after = self.clone();
        match (step, &self.rotation) {
            (Begin(next), None) => after.rotation = Some(Rotation::Begun { next: next.clone() }),
            (Switch, Some(Rotation::Begun { next })) => {
                after.issuer = next.clone();
                after.rotation = Some(Rotation::Switched { previous: self.issuer.certificate.clone() });
            }
            (Finish, Some(Rotation::Switched { previous })) => {
                after.rotation = None;
                after.retired.insert(0, previous.clone());
                after.retired.truncate(RETIRED_MAX);
            }
            (Abort, Some(Rotation::Begun { .. })) => after.rotation = None,

            (Begin(_), Some(Rotation::Begun { .. }))
            | (Switch, Some(Rotation::Switched { .. }))
            | (Finish | Abort, None) => {}

            (Switch, None) => return Err(RotationError::OutOfOrder("no rotation of the CA has begun")),
            (Finish, Some(Rotation::Begun { .. })) => {
                return Err(RotationError::OutOfOrder("the cluster has not switched to the new CA yet"));
            }
            (Begin(_) | Abort, Some(Rotation::Switched { .. })) => {
                return Err(RotationError::OutOfOrder(
                    "the cluster has switched to a new CA, and must finish that rotation",
                ));
            }
        }
        Ok(after)
    }

    /// Returns the reasons why requests could fail after a step, one sentence each.
    #[must_use]
    pub fn obstacles(&self, step: &RotationStep, readiness: &RotationReadiness) -> Vec<String> {
        let mut obstacles = self.lagging_members(readiness);

        match (step, &self.rotation) {
            (RotationStep::Switch, Some(Rotation::Begun { .. })) => {
                for (name, trust) in &readiness.members {
                    if trust.as_ref().is_some_and(|trust| trust.lacks_next) {
                        obstacles.push(format!("the tls.client_ca of {name} lacks the new CA"));
                    }
                    if trust.as_ref().is_some_and(|trust| trust.is_next_invalid) {
                        obstacles.push(format!("the new CA is not valid by the clock of {name}"));
                    }
                }
            }
            (RotationStep::Finish, Some(Rotation::Switched { .. })) => {
                let users = Vec::from_iter(readiness.users_of_previous.iter().map(String::as_str)).join(", ");
                if !users.is_empty() {
                    obstacles.push(format!("these users log in with certificates of the old CA: {users}"));
                }
            }
            _ => obstacles.clear(),
        }
        obstacles
    }

    /// Returns a sentence for each member that is not known to have applied this state.
    #[must_use]
    pub fn lagging_members(&self, readiness: &RotationReadiness) -> Vec<String> {
        let digest = self.digest();
        let lagging = readiness.members.iter().filter_map(|(name, trust)| match trust {
            Some(trust) if trust.digest == digest => None,
            Some(_) => Some(format!("{name} is at another step of the rotation")),
            None => Some(format!("{name} has not reported which CAs it uses")),
        });
        lagging.collect()
    }

    pub(crate) fn decode(set: &PropertySet) -> Option<Self> {
        serde_json::from_slice(&set.properties).ok()
    }

    fn encode(&self) -> PropertySet {
        PropertySet::new(1, serde_json::to_vec(self).expect("text becomes JSON"))
    }
}

impl Access {
    /// Returns the cluster's own CAs, if it has any.
    #[must_use]
    pub fn authorities(&self) -> Option<Authorities> {
        Authorities::decode(self.0.properties.current().get(AUTHORITY)?)
    }

    /// Commits a step if the state is still `from`, and returns the new state. The first step rules out a downgrade.
    ///
    /// # Errors
    /// [`RotationError`].
    pub async fn rotate_authority(
        &self,
        from: &Authorities,
        step: &RotationStep,
    ) -> Result<Authorities, RotationError> {
        let after = from.after(step)?;
        if after != *from {
            // Earlier releases trust only the issuer.
            self.0.cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;
        }

        let swap = |held: Option<&PropertySet>| match held.and_then(Authorities::decode) {
            Some(held) if held == *from || held == after => Ok(Some(after.encode())),
            _ => Err(RotationError::Conflict),
        };
        self.0.properties.with_reserve().change(AUTHORITY, swap).await?;
        Ok(after)
    }
}

#[cfg(test)]
mod tests;
