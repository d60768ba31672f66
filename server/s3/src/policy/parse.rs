//! Parses the JSON of a bucket policy, and refuses every element that is not supported.

use super::{Condition, Effect, Policy, PolicyError, Statement, Test};
use crate::{
    gate::Action,
    wildcard::{self, Subject},
};
use ipnet::IpNet;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::{collections::BTreeSet, fmt, net::IpAddr};

/// S3's limit for the size of a policy.
const POLICY_BYTES_MAX: usize = 20 << 10;
/// The most bytes that follow the first `*` of a pattern, summed over a policy. This bounds the time of an evaluation.
const BACKTRACKED_BYTES_MAX: usize = 1_024;
const RESOURCE_PREFIX: &str = "arn:aws:s3:::";
const USER_PREFIX: &str = "arn:aws:iam:::user/";

type Parsed<T> = Result<T, PolicyError>;

macro_rules! refuse {
    ($($message:tt)*) => { return Err(PolicyError(format!($($message)*))) };
}

impl Policy {
    /// Parses the policy of the bucket with this name.
    pub(crate) fn parse(json: &str, bucket: &str) -> Parsed<Self> {
        if json.len() > POLICY_BYTES_MAX {
            refuse!("a policy has at most {POLICY_BYTES_MAX} bytes");
        }
        let document =
            serde_json::from_str::<UniqueKeys>(json).and_then(|_| serde_json::from_str::<Value>(json));
        let document =
            document.map_err(|error| PolicyError(format!("the policy is not valid JSON: {error}")))?;
        let document = object(&document, "a policy", &["Version", "Id", "Statement"])?;
        if document.get("Version").is_some_and(|version| version != "2012-10-17" && version != "2008-10-17") {
            refuse!("Version must be 2012-10-17 or 2008-10-17");
        }

        let names: Vec<String> = Action::ALL.iter().map(|it| it.name().to_ascii_lowercase()).collect();
        let names: Vec<Subject<'_>> = names.iter().map(|name| Subject::new(name)).collect();
        let statements =
            list(document.get("Statement"), "Statement")?.iter().map(|it| statement(it, bucket, &names));
        let statements: Vec<Statement> = statements.collect::<Parsed<_>>()?;
        if statements.iter().map(backtracked_bytes).sum::<usize>() > BACKTRACKED_BYTES_MAX {
            refuse!(
                "the patterns of a policy have at most {BACKTRACKED_BYTES_MAX} bytes after their first *"
            );
        }
        Ok(Self { statements })
    }
}

fn statement(value: &Value, bucket: &str, names: &[Subject<'_>]) -> Parsed<Statement> {
    let known = ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"];
    let fields = object(value, "a statement", &known)?;
    let effect = match fields.get("Effect").and_then(Value::as_str) {
        Some("Allow") => Effect::Allow,
        Some("Deny") => Effect::Deny,
        _ => refuse!("Effect must be Allow or Deny"),
    };
    let action_patterns =
        strings(fields.get("Action"), "Action", |it| Ok((it.to_owned(), actions(it, names)?)))?;
    Ok(Statement {
        effect,
        users: users(fields.get("Principal"))?,
        actions: action_patterns.iter().fold(0, |all, (_, bits)| all | bits),
        action_patterns,
        paths: strings(fields.get("Resource"), "Resource", |resource| path(resource, bucket))?,
        conditions: fields.get("Condition").map_or(Ok(Vec::new()), conditions)?,
    })
}

fn users(principal: Option<&Value>) -> Parsed<Option<Vec<String>>> {
    let Some(principal) = principal else { refuse!("Principal is missing") };
    if principal == "*" {
        return Ok(None);
    }
    let user = |arn: &str| match arn.strip_prefix(USER_PREFIX) {
        Some(name) if !name.is_empty() && !name.contains('*') => Ok(Some(name.to_owned())),
        None if arn == "*" => Ok(None),
        _ => refuse!("the principal {arn:?} is not supported: use * or {USER_PREFIX}NAME"),
    };
    let users = strings(object(principal, "Principal", &["AWS"])?.get("AWS"), "Principal", user)?;
    Ok(users.into_iter().collect())
}

/// Returns the actions that a pattern matches. `names` are those of [`Action::ALL`], in lower case.
fn actions(pattern: &str, names: &[Subject<'_>]) -> Parsed<u64> {
    let lower = pattern.to_ascii_lowercase();
    let matching = Action::ALL.iter().zip(names).filter(|(_, name)| name.matches(&lower));
    match matching.fold(0, |all, (action, _)| all | action.bit()) {
        0 => refuse!("the action {pattern:?} is not supported"),
        bits => Ok(bits),
    }
}

fn path(resource: &str, bucket: &str) -> Parsed<String> {
    let path = if resource == "*" { Some(resource) } else { resource.strip_prefix(RESOURCE_PREFIX) };
    match path {
        Some(path) if wildcard::matches(path.split('/').next().unwrap_or(path), bucket) => literal(path),
        _ => refuse!("the resource {resource:?} is not {RESOURCE_PREFIX}{bucket} or below it"),
    }
}

fn conditions(value: &Value) -> Parsed<Vec<Condition>> {
    let Some(operators) = value.as_object() else { refuse!("Condition must be an object") };
    let mut conditions = Vec::new();
    for (operator, keys) in operators {
        let Some(keys) = keys.as_object().filter(|keys| !keys.is_empty()) else {
            refuse!("the condition {operator:?} must be an object with at least one key");
        };
        for (key, values) in keys {
            let values = Some(values);
            let test = match (operator.as_str(), key.to_ascii_lowercase().as_str()) {
                ("IpAddress" | "NotIpAddress", "aws:sourceip") => {
                    Test::Address(strings(values, key, network)?)
                }
                ("Bool", "aws:securetransport") => {
                    Test::Secure(list(values, key)?.iter().map(boolean).collect::<Parsed<_>>()?)
                }
                ("StringEquals" | "StringNotEquals", "s3:prefix") => {
                    Test::PrefixEquals(strings(values, key, literal)?)
                }
                ("StringLike" | "StringNotLike", "s3:prefix") => {
                    Test::PrefixLike(strings(values, key, literal)?)
                }
                _ => refuse!("the condition {operator:?} on {key:?} is not supported"),
            };
            conditions.push(Condition { test, is_negated: operator.contains("Not") });
        }
    }
    Ok(conditions)
}

fn network(text: &str) -> Parsed<IpNet> {
    let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| PolicyError(format!("{text:?} is not an IP address or network")))
}

fn boolean(value: &Value) -> Parsed<bool> {
    let parsed = value.as_bool().or_else(|| value.as_str()?.to_ascii_lowercase().parse().ok());
    parsed.ok_or_else(|| PolicyError("aws:SecureTransport must be true or false".to_owned()))
}

fn literal(text: &str) -> Parsed<String> {
    if text.contains("${") {
        refuse!("policy variables are not supported: {text:?}");
    }
    Ok(text.to_owned())
}

fn backtracked_bytes(statement: &Statement) -> usize {
    let prefixes = statement.conditions.iter().flat_map(|condition| match &condition.test {
        Test::PrefixLike(patterns) => patterns.as_slice(),
        _ => &[],
    });
    statement
        .paths
        .iter()
        .chain(prefixes)
        .filter_map(|it| it.split_once('*'))
        .map(|(_, rest)| rest.len())
        .sum()
}

fn object<'a>(value: &'a Value, what: &str, known: &[&str]) -> Parsed<&'a Map<String, Value>> {
    let Some(fields) = value.as_object() else { refuse!("{what} must be an object") };
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => refuse!("{name:?} is not supported in {what}"),
        None => Ok(fields),
    }
}

/// Returns the items of an element that is one value or a non-empty array.
fn list<'a>(value: Option<&'a Value>, what: &str) -> Parsed<&'a [Value]> {
    match value {
        None => refuse!("{what} is missing"),
        Some(Value::Array(items)) if items.is_empty() => refuse!("{what} is empty"),
        Some(Value::Array(items)) => Ok(items),
        Some(item) => Ok(std::slice::from_ref(item)),
    }
}

fn strings<T>(value: Option<&Value>, what: &str, parse: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    let item = |item: &Value| match item.as_str() {
        Some(text) => parse(text),
        None => refuse!("{what} must be a string or an array of strings"),
    };
    list(value, what)?.iter().map(item).collect()
}

/// JSON in which no object repeats a key. A [`Value`] would keep only the last, and so could drop a condition.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object, array, string or boolean")
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some((key, Self)) = entries.next_entry::<String, Self>()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format_args!("the key {key:?} is repeated")));
            }
        }
        Ok(self)
    }
}
