//! The stored form of a bucket.

use crate::{LifecycleRule, Settings};
use rondel_core::{
    message,
    proto::{Msg, Wire as _},
    register::{Alter, Draft, Operations, Register},
    vnode::{Index, Refusal},
    wire,
};
use std::collections::BTreeMap;

/// The index field of all buckets. With an owner's id appended, it is the field of that owner's buckets.
const FIELD: u8 = b'b';
/// The index field whose terms are the ids of all buckets. Unlike a summary, an id never changes.
pub(crate) const IDS: &[u8] = b"i";
/// The index field of the buckets that have notifications or replication.
pub(crate) const WITH_DESTINATIONS: &[u8] = b"d";

/// The user who owns a bucket.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Owner {
    /// The user's name.
    pub name: String,
    /// The user's id, which a later user of the same name does not share.
    pub id: u64,
}

/// Whether a bucket keeps the versions that writes replace.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum Versioning {
    /// Versioning was never enabled. A key has only the null version.
    Off,
    /// Every write adds a version.
    Enabled,
    /// Writes replace the null version, and keep the others.
    Suspended,
}

/// A bucket and its settings.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Bucket {
    /// The name.
    pub name: String,
    /// The random prefix of the bucket's rows. A later bucket of the same name has another.
    pub id: u64,
    /// The owner.
    pub owner: Owner,
    /// The time of creation, in Unix milliseconds.
    pub created_ms: u64,
    /// The versioning state.
    pub versioning: Versioning,
    /// The lifecycle rules that are in force.
    pub lifecycle: Vec<LifecycleRule>,
    /// Further settings by name, such as the policy. This crate interprets only [`Settings::DOCUMENT`].
    pub documents: BTreeMap<String, String>,
    /// Whether a deletion is checking that the bucket is empty. A write that sees this cancels the deletion.
    pub(crate) is_closing: bool,
}

/// A bucket in a listing.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct BucketSummary {
    /// The name.
    pub name: String,
    /// See [`Bucket::id`].
    pub id: u64,
    /// The owner.
    pub owner: Owner,
    /// The time of creation, in Unix milliseconds.
    pub created_ms: u64,
}

impl Register for Bucket {
    const NAME: &'static str = "s3-buckets";
    const IS_BUILT_IN: bool = true;
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Replace>();
    }

    fn index(_: &[u8], bucket: &Msg<Self>, out: &mut Index) {
        let Self { name, id, owner, created_ms, documents, .. } = bucket.to_owned();
        let settings = Settings::of(&documents);
        if settings.replication.is_some() || !settings.notifications.is_empty() {
            out.add(WITH_DESTINATIONS, &id.to_be_bytes());
        }

        let owner_id = owner.id;
        let term = BucketSummary { name, id, owner, created_ms }.encode();
        out.add(IDS, &id.to_be_bytes());
        out.add(&index_field(None), &term);
        out.add(&index_field(Some(owner_id)), &term);
    }
}

/// Replaces the bucket that has `token`, and replies with the new token. Unlike core's own compare-and-set, it can be
/// admitted on a full disk, which the deletion of a bucket needs.
#[message(id = 1, reply = Option<u64>, released = none)]
pub(crate) struct Replace {
    pub(crate) token: u64,
    pub(crate) bucket: Bucket,
}

impl Alter<Bucket> for Replace {
    fn alter(replace: &Msg<Self>, draft: &mut Draft<'_, Bucket>) -> Result<Option<u64>, Refusal> {
        let Self { token, bucket } = replace.to_owned();
        if draft.token() != Some(token) {
            return Ok(None);
        }
        draft.set(&bucket);
        Ok(Some(draft.next_token()))
    }
}

/// Returns the index field of an owner's buckets, or of all. Its terms are encoded [`BucketSummary`]s.
pub(crate) fn index_field(owner: Option<u64>) -> Vec<u8> {
    std::iter::once(FIELD).chain(owner.into_iter().flat_map(u64::to_be_bytes)).collect()
}
