//! Binds the user names in a policy to user ids, so that a later user of the same name inherits no access.
//!
//! Each id is one of the bucket's documents, since the policy's own text is returned as it was sent. A name without
//! an id, as earlier releases store it, matches any user of that name.

use rondel_s3::Bucket;
use std::collections::BTreeMap;

const DOCUMENT_PREFIX: &str = "policy-user/";

/// Replaces the ids that are stored for the bucket's policy.
pub(crate) fn bind(bucket: &mut Bucket, users: &BTreeMap<String, u64>) {
    bucket.documents.retain(|name, _| !name.starts_with(DOCUMENT_PREFIX));
    bucket
        .documents
        .extend(users.iter().map(|(name, id)| (format!("{DOCUMENT_PREFIX}{name}"), id.to_string())));
}

/// Returns whether the bucket's policy means another user by this name.
pub(crate) fn is_name_reused(bucket: &Bucket, name: &str, id: u64) -> bool {
    bucket.documents.get(&format!("{DOCUMENT_PREFIX}{name}")).is_some_and(|bound| bound.parse() != Ok(id))
}
