//! Public access blocks: settings of a bucket that overrule public ACLs and policies.

use rondel_s3::Bucket;
use serde::{Deserialize, Serialize};

/// The four settings of a public access block. A bucket without one has them all off.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct PublicAccessBlock {
    /// Requests that set a public ACL fail.
    pub(crate) blocks_acls: bool,
    /// Public ACLs allow nothing.
    pub(crate) ignores_acls: bool,
    /// Requests that store a public policy fail.
    pub(crate) blocks_policy: bool,
    /// A public policy allows nothing. Its denies still apply.
    pub(crate) restricts_policy: bool,
}

impl PublicAccessBlock {
    /// The name of the block's JSON in [`Bucket::documents`].
    pub(crate) const DOCUMENT: &str = "public-access-block";
    const ALL: Self =
        Self { blocks_acls: true, ignores_acls: true, blocks_policy: true, restricts_policy: true };

    /// Returns a bucket's settings. An unreadable document blocks everything.
    pub(crate) fn of(bucket: &Bucket) -> Self {
        let document = bucket.documents.get(Self::DOCUMENT);
        document.map_or_else(Self::default, |json| serde_json::from_str(json).unwrap_or(Self::ALL))
    }
}
