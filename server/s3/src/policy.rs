//! Bucket policies: the subset of AWS's policy language that docs/using/s3-access.md lists, and its evaluation.
//!
//! A policy with any other element is refused when it is set, so that none is obeyed in part.

mod check;
mod parse;
pub(crate) mod principals;
#[cfg(test)]
mod tests;

use crate::{gate::Action, wildcard::Subject};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use s3s::{S3Result, s3_error};
use std::{collections::BTreeMap, net::IpAddr};

/// Checks a new policy for a bucket, and returns the ids of the users that it names.
///
/// Fails with `MalformedPolicy` if the policy is not supported, or a statement can't do what it says.
pub(crate) fn validate(
    json: &str,
    bucket: &str,
    user_id: impl Fn(&str) -> Option<u64>,
) -> S3Result<BTreeMap<String, u64>> {
    let policy = Policy::parse(json, bucket).map_err(|error| s3_error!(MalformedPolicy, "{error}"))?;

    let mut users = BTreeMap::new();
    for (number, statement) in (1..).zip(&policy.statements) {
        let refuse = |reason: String| s3_error!(MalformedPolicy, "statement {number}: {reason}");
        statement.check(bucket).map_err(refuse)?;
        for name in statement.users.iter().flatten() {
            let id = user_id(name).ok_or_else(|| refuse(format!("the principal {name:?} is not a user")))?;
            users.insert(name.clone(), id);
        }
    }
    Ok(users)
}

/// Returns whether a policy allows anything to anonymous clients in a network larger than one organization's.
pub(crate) fn is_public(json: &str, bucket: &str) -> bool {
    let Ok(policy) = Policy::parse(json, bucket) else { return false };
    let anonymous = policy.statements.iter().filter(|it| it.effect == Effect::Allow && it.users.is_none());
    let networks = anonymous.flat_map(Statement::source_networks).collect();

    IpNet::aggregate(&networks).iter().any(|network| match network {
        IpNet::V4(network) => network.prefix_len() < 8,
        IpNet::V6(network) => network.prefix_len() < 32 && !network.addr().is_unique_local(),
    })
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
    /// Whether the policy was written for an earlier user of this name. Its denies still apply, but not its allows.
    pub(crate) is_name_reused: bool,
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
    /// Each pattern of the element `Action`, with the actions that it matches.
    action_patterns: Vec<(String, u64)>,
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
        let path = Subject::new(request.path);
        let prefix = Subject::new(request.prefix.unwrap_or_default());
        self.statements.iter().filter(|it| it.matches(request, &path, &prefix)).map(|it| it.effect).max()
    }
}

impl Statement {
    fn matches(&self, request: &Request<'_>, path: &Subject<'_>, prefix: &Subject<'_>) -> bool {
        let name = request.user.filter(|_| self.effect == Effect::Deny || !request.is_name_reused);
        self.actions & request.action.bit() != 0
            && self.users.as_ref().is_none_or(|users| users.iter().any(|user| name == Some(user)))
            && self.paths.iter().any(|pattern| path.matches(pattern))
            && self.conditions.iter().all(|it| it.test.passes(request, prefix) != it.is_negated)
    }

    /// Returns the networks that the conditions admit, wholly or in part.
    fn source_networks(&self) -> Vec<IpNet> {
        let mut admitted = vec![IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())];
        let mut excluded = Vec::new();
        for condition in &self.conditions {
            match &condition.test {
                Test::Address(networks) if condition.is_negated => excluded.extend(networks),
                Test::Address(networks) => admitted.clone_from(networks),
                _ => {}
            }
        }

        let excluded = IpNet::aggregate(&excluded);
        admitted.retain(|network| !excluded.iter().any(|it| it.contains(network)));
        admitted
    }
}

impl Test {
    fn passes(&self, request: &Request<'_>, prefix: &Subject<'_>) -> bool {
        match self {
            Self::Address(networks) => {
                request.address.is_some_and(|ip| networks.iter().any(|it| it.contains(&ip)))
            }
            Self::Secure(values) => values.contains(&request.is_secure),
            Self::PrefixEquals(values) => values.iter().any(|value| request.prefix == Some(value)),
            Self::PrefixLike(patterns) => {
                request.prefix.is_some() && patterns.iter().any(|it| prefix.matches(it))
            }
        }
    }
}
