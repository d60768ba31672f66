//! The checks that the configurations of event notifications and of replication share.

use super::Operations;
use rondel_core::env::Env;
use rondel_s3::{Bucket, KEY_BYTES_MAX, Owner};
use rondel_server::{Guard, s3_delivery::TargetError};
use s3s::{S3Request, S3Result, s3_error};
use std::collections::BTreeSet;

/// Every write evaluates all rules of its bucket.
const RULES_MAX: usize = 100;
/// Every queued event has the id of its rule.
const ID_BYTES_MAX: usize = 255;
/// No section of a node's configuration has a longer name.
const TARGET_BYTES_MAX: usize = 64;

impl Operations {
    /// Checks that the caller may use a target, and so may the bucket's owner, for whom the nodes will deliver.
    pub(super) fn check_target<T>(
        &self,
        request: &S3Request<T>,
        bucket: &Bucket,
        check: impl Fn(&Guard, &Owner) -> Result<(), TargetError>,
    ) -> S3Result<()> {
        let caller = self.gate.caller(request)?.owner();
        let caller =
            caller.ok_or_else(|| s3_error!(AccessDenied, "anonymous clients may not choose a target"))?;

        let checked =
            [&caller, &bucket.owner].into_iter().try_for_each(|user| check(self.gate.guard(), user));
        checked.map_err(|error| match error {
            TargetError::Unknown(_) => s3_error!(InvalidArgument, "{error}"),
            _ => s3_error!(AccessDenied, "{error}"),
        })
    }
}

/// The ids of a configuration's rules.
#[derive(Default)]
pub(super) struct RuleIds(BTreeSet<String>);

impl RuleIds {
    /// Validates and returns the id of the next rule. A rule without an id gets a random one.
    pub(super) fn assign(&mut self, env: &Env, id: &mut Option<String>) -> S3Result<String> {
        if self.0.len() == RULES_MAX {
            return Err(s3_error!(InvalidArgument, "a configuration has at most {RULES_MAX} rules"));
        }

        let id = id.get_or_insert_default();
        if id.is_empty() {
            *id = format!("{:016x}", env.random_u64());
        }
        if id.len() > ID_BYTES_MAX || !self.0.insert(id.clone()) {
            return Err(s3_error!(
                InvalidArgument,
                "a rule's ID must be unique, and have at most {ID_BYTES_MAX} bytes"
            ));
        }
        Ok(id.clone())
    }
}

/// Returns a target's name in lower case. Returns `None` for other text, such as a URL, which no error may quote.
pub(super) fn target_name(text: &str) -> Option<String> {
    let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (is_name && (1..=TARGET_BYTES_MAX).contains(&text.len())).then(|| text.to_ascii_lowercase())
}

/// Validates a prefix or suffix of keys.
pub(super) fn key_filter(text: Option<&str>) -> S3Result<String> {
    match text.unwrap_or_default() {
        text if text.len() <= KEY_BYTES_MAX => Ok(text.to_owned()),
        _ => Err(s3_error!(InvalidArgument, "a prefix or suffix has at most {KEY_BYTES_MAX} bytes")),
    }
}
