//! Bucket policies: the subset of AWS's policy language that docs/s3-access.md lists, and its evaluation.
//!
//! A policy with any other element is refused when it is set, so that none is obeyed in part.

mod parse;
#[cfg(test)]
mod tests;

use crate::{gate::Action, wildcard};
use ipnet::IpNet;
use s3s::{S3Result, s3_error};
use std::net::IpAddr;

/// Fails with `MalformedPolicy` unless `json` is a supported policy for the bucket.
pub(crate) fn validate(json: &str, bucket: &str) -> S3Result<()> {
    Policy::parse(json, bucket).map(drop).map_err(|error| s3_error!(MalformedPolicy, "{error}"))
}

/// Returns whether a policy allows anything to anonymous clients at any address.
pub(crate) fn is_public(json: &str, bucket: &str) -> bool {
    let limits_address = |condition: &Condition| match &condition.test {
        Test::Address(networks) => !condition.is_negated && networks.iter().all(|it| it.prefix_len() > 0),
        _ => false,
    };
    let is_public = |statement: &Statement| {
        statement.effect == Effect::Allow
            && statement.users.is_none()
            && !statement.conditions.iter().any(limits_address)
    };
    Policy::parse(json, bucket).is_ok_and(|policy| policy.statements.iter().any(is_public))
}

/// Why a policy is refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PolicyError(String);

/// A parsed bucket policy.
#[derive(Debug)]
pub(crate) struct Policy {
    statements: Vec<Statement>,
}

/// What a statement does to the requests that it matches. The greater effect wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    Allow,
    Deny,
}

/// The facts of a request that a policy can test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    /// `None` for an anonymous client.
    pub(crate) user: Option<&'a str>,
    pub(crate) action: Action,
    /// `BUCKET` or `BUCKET/KEY`.
    pub(crate) path: &'a str,
    /// `None` unless the request is a listing.
    pub(crate) prefix: Option<&'a str>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) is_secure: bool,
}

#[derive(Debug)]
struct Statement {
    effect: Effect,
    /// `None` for all clients, including anonymous ones.
    users: Option<Vec<String>>,
    /// The union of [`Action::bit`]s.
    actions: u64,
    /// Patterns for [`Request::path`].
    paths: Vec<String>,
    /// All of them must hold.
    conditions: Vec<Condition>,
}

#[derive(Debug)]
struct Condition {
    test: Test,
    is_negated: bool,
}

/// A test passes if the request has the fact, and any of the values matches it.
#[derive(Debug)]
enum Test {
    Address(Vec<IpNet>),
    Secure(Vec<bool>),
    PrefixEquals(Vec<String>),
    PrefixLike(Vec<String>),
}

impl Policy {
    /// Returns the policy's effect on a request, or `None` if no statement matches.
    pub(crate) fn evaluate(&self, request: &Request<'_>) -> Option<Effect> {
        self.statements.iter().filter(|statement| statement.matches(request)).map(|it| it.effect).max()
    }
}

impl Statement {
    fn matches(&self, request: &Request<'_>) -> bool {
        self.actions & request.action.bit() != 0
            && self.users.as_ref().is_none_or(|users| users.iter().any(|user| request.user == Some(user)))
            && self.paths.iter().any(|pattern| wildcard::matches(pattern, request.path))
            && self.conditions.iter().all(|condition| condition.test.passes(request) != condition.is_negated)
    }
}

impl Test {
    fn passes(&self, request: &Request<'_>) -> bool {
        match self {
            Self::Address(networks) => {
                request.address.is_some_and(|ip| networks.iter().any(|it| it.contains(&ip)))
            }
            Self::Secure(values) => values.contains(&request.is_secure),
            Self::PrefixEquals(values) => values.iter().any(|value| request.prefix == Some(value)),
            Self::PrefixLike(patterns) => {
                request.prefix.is_some_and(|prefix| patterns.iter().any(|it| wildcard::matches(it, prefix)))
            }
        }
    }
}
