//! Tests of parsing and evaluating bucket policies.

use super::*;
use rondel_core::env::Rng;

const POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": "*", "Action": "s3:get*", "Resource": "arn:aws:s3:::docs/public/*"},
    {"Effect": "Allow", "Principal": {"AWS": ["arn:aws:iam:::user/bob"]}, "Action": ["s3:ListBucket"],
     "Resource": "arn:aws:s3:::docs", "Condition": {"StringLike": {"s3:prefix": ["bob/*"]}}},
    {"Effect": "Deny", "Principal": {"AWS": "*"}, "Action": "s3:*", "Resource": "arn:aws:s3:::docs/*.key",
     "Condition": {"Bool": {"aws:SecureTransport": "false"}, "NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}
]}"#;

fn get(path: &str) -> Request<'_> {
    let address = "192.0.2.1".parse().ok();
    Request { user: None, action: Action::GetObject, path, prefix: None, address, is_secure: false }
}

#[test]
fn statement_applies_only_to_its_principals_actions_resources_and_prefixes() {
    let policy = Policy::parse(POLICY, "docs").unwrap();
    assert_eq!(policy.evaluate(&get("docs/public/a/b")), Some(Effect::Allow));
    assert_eq!(policy.evaluate(&get("docs/private")), None);
    assert_eq!(policy.evaluate(&Request { action: Action::PutObject, ..get("docs/public/a") }), None);
    let list =
        |user, prefix| policy.evaluate(&Request { user, prefix, action: Action::ListBucket, ..get("docs") });
    assert_eq!(list(Some("bob"), Some("bob/a")), Some(Effect::Allow));
    assert_eq!([list(Some("bob"), Some("")), list(Some("bob"), None)], [None, None]);
    assert_eq!([list(Some("ann"), Some("bob/")), list(None, Some("bob/"))], [None, None]);
}

#[test]
fn deny_wins_if_all_of_its_conditions_hold() {
    let (policy, key) = (Policy::parse(POLICY, "docs").unwrap(), get("docs/public/a.key"));
    assert_eq!(policy.evaluate(&key), Some(Effect::Deny));
    assert_eq!(policy.evaluate(&Request { is_secure: true, ..key }), Some(Effect::Allow));
    assert_eq!(policy.evaluate(&Request { address: "10.1.2.3".parse().ok(), ..key }), Some(Effect::Allow));
}

#[test]
fn unsupported_elements_are_refused_by_name() {
    for (from, to, named) in [
        (r#""Action": "s3:get*""#, r#""NotAction": "s3:get*""#, "NotAction"),
        ("s3:get*", "s3:Fly", "s3:Fly"),
        ("docs/public/*", "other/*", "other/*"),
        ("docs/public/*", "docs/${aws:username}/*", "variables"),
        ("iam:::user/bob", "iam::123:root", "123:root"),
        ("StringLike", "StringLikeIfExists", "StringLikeIfExists"),
        ("s3:prefix", "aws:Referer", "aws:Referer"),
        ("10.0.0.0/8", "10.0.0.0/33", "/33"),
        ("NotIpAddress", "Bool", "repeated"),
        (r#"["bob/*"]"#, "[]", "empty"),
        (r#""Deny""#, r#""deny""#, "Effect"),
        ("2012-10-17", "2030-01-01", "Version"),
        ("*.key", &"*a".repeat(600), "1024 bytes"),
        ("public/", &"a".repeat(30_000), "20480 bytes"),
    ] {
        let error = Policy::parse(&POLICY.replace(from, to), "docs").unwrap_err().to_string();
        assert!(error.contains(named), "{error}");
    }
    assert!(Policy::parse(&"[".repeat(10_000), "docs").is_err());
}

#[test]
fn policy_is_public_only_if_it_allows_anonymous_clients() {
    assert!(is_public(POLICY, "docs"));
    let private = POLICY.replace(r#""Principal": "*""#, r#""Principal": {"AWS": "arn:aws:iam:::user/ann"}"#);
    assert!(validate(&private, "docs").is_ok() && !is_public(&private, "docs"));
}

#[test]
fn mutated_policies_are_refused_or_evaluated_without_panic() {
    let (mut rng, mut accepted) = (Rng::from_seed(1), 0);
    let tokens: Vec<&str> =
        POLICY.split_inclusive(['"', ':', '/', ' ']).chain(["ü", "*", "?", "1"]).collect();
    for _ in 0..3_000 {
        let mut mutated = tokens[..tokens.len() - 4].to_vec();
        for _ in 0..=rng.below(3) {
            let at = rng.index(mutated.len());
            mutated[at] = rng.choose(&tokens).unwrap();
        }
        if let Ok(policy) = Policy::parse(&mutated.concat(), "docs") {
            accepted += 1;
            policy.evaluate(&get("docs/public/ü.key"));
        }
    }
    assert!((1..3_000).contains(&accepted), "{accepted} were accepted");
}
