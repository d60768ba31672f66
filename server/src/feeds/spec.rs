//! The definition of a feed on a bucket, and its encoding as one of core's.

use crate::{operations::Error, riak};
use bytes::Bytes;
use rondel_buckets::{Bucket, Buckets, NameError, parts};
use rondel_core::{
    feed::{FeedDefinition, FeedError, RETENTION_DEFAULT, Start},
    register::Register as _,
    vnode::Vnode as _,
};
use rondel_dt::DtVnode;
use rondel_kv::{ConsistentObject, KvVnode};
use serde::{Deserialize, Serialize};
use std::{ops::RangeInclusive, time::Duration};

/// The values that [`DeadLetters::attempts_max`] may have.
pub(crate) const ATTEMPTS_MAX_RANGE: RangeInclusive<u32> = 1..=1_000;
/// With the default backoff, a change fails for about ten minutes before it becomes a dead letter.
const ATTEMPTS_MAX_DEFAULT: u32 = 10;

/// The keys that a feed covers, and who receives their changes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedSpec {
    /// The bucket, with its type.
    pub bucket: Bucket,
    /// The feed covers the keys that start with these bytes.
    pub prefix: Bytes,
    /// Whether existing keys are delivered.
    pub start: Start,
    /// The feed expires once a change has been unacknowledged for this long.
    pub retention: Duration,
    /// Where the nodes push the changes; `None` if a client polls them.
    pub target: Option<FeedTarget>,
    /// `None` if the feed's creator was not logged in.
    pub owner: Option<FeedOwner>,
    /// Whether a key whose value expires is delivered again, as deleted.
    pub expiries: bool,
    /// Where the changes go that keep failing; `None` if they are retried until the feed expires.
    pub dead_letters: Option<DeadLetters>,
}

/// The bucket for the changes that a feed gives up on.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetters {
    /// A bucket of the default type.
    pub bucket: Bucket,
    /// A change becomes a dead letter once this many attempts at it have failed.
    pub attempts_max: u32,
}

/// The receiver of a feed's pushed changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum FeedTarget {
    /// The webhook with this name in the nodes' configuration.
    Webhook(String),
    /// The post-commit script with this name.
    Hook(String),
}

/// The user who has created a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedOwner {
    /// The user's name.
    pub name: String,
    /// Distinguishes the user from a later user of the same name.
    pub id: u64,
}

/// The JSON in [`FeedDefinition::metadata`]. Unused options are left out, so that the feeds of earlier releases keep their
/// definitions.
#[derive(Serialize, Deserialize)]
struct Metadata {
    owner_id: Option<u64>,
    target: Option<FeedTarget>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    expiries: bool,
    /// The name of the bucket, and the most attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dead_letters: Option<(Vec<u8>, u32)>,
}

impl FeedSpec {
    /// Returns the default definition for a bucket.
    #[must_use]
    pub fn new(bucket: Bucket) -> Self {
        Self {
            bucket,
            prefix: Bytes::new(),
            start: Start::Beginning,
            retention: RETENTION_DEFAULT,
            target: None,
            owner: None,
            expiries: false,
            dead_letters: None,
        }
    }

    /// Reverses [`to_definition`](Self::to_definition). Returns `None` for any other definition.
    #[must_use]
    pub fn from_definition(definition: &FeedDefinition) -> Option<Self> {
        if ![KvVnode::NAME, DtVnode::NAME, ConsistentObject::NAME].contains(&definition.service.as_str()) {
            return None;
        }

        let [kind, name, prefix] = parts(&definition.prefix)?.map(Bytes::copy_from_slice);
        let Metadata { owner_id, target, expiries, dead_letters } =
            serde_json::from_slice(&definition.metadata).ok()?;
        let dead_letters =
            dead_letters.map_or(Ok(None), |(name, max)| DeadLetters::of(Some(name.into()), Some(max)));
        Some(Self {
            bucket: Bucket::typed(kind, name).ok()?,
            prefix,
            start: definition.start,
            retention: definition.retention,
            target,
            owner: owner_id.map(|id| FeedOwner { name: definition.owner.clone(), id }),
            expiries,
            dead_letters: dead_letters.ok()?,
        })
    }

    /// Returns core's definition, with the service and the placement that the bucket's type has in this cluster.
    ///
    /// # Errors
    /// [`NameError::UnknownType`], also for an inactive type.
    pub fn to_definition(&self, buckets: &Buckets) -> Result<FeedDefinition, NameError> {
        let props = buckets.props(&self.bucket)?;
        let service = match props.datatype {
            Some(_) => DtVnode::NAME,
            None if props.is_consistent() => ConsistentObject::NAME,
            None => KvVnode::NAME,
        };
        let metadata = Metadata {
            owner_id: self.owner.as_ref().map(|owner| owner.id),
            target: self.target.clone(),
            expiries: self.expiries,
            dead_letters: self.dead_letters.as_ref().map(|to| (to.bucket.name().to_vec(), to.attempts_max)),
        };

        let mut definition = FeedDefinition::new(service);
        definition.prefix = [&buckets.place(&self.bucket.prefix())[..], &self.prefix[..]].concat();
        definition.start = self.start;
        definition.retention = self.retention;
        definition.owner = self.owner.as_ref().map(|owner| owner.name.clone()).unwrap_or_default();
        definition.metadata = serde_json::json!(metadata).to_string().into_bytes();
        Ok(definition)
    }

    pub(crate) fn webhook(&self) -> Option<&str> {
        if let Some(FeedTarget::Webhook(name)) = &self.target { Some(name) } else { None }
    }

    pub(crate) fn hook(&self) -> Option<&str> {
        if let Some(FeedTarget::Hook(script)) = &self.target { Some(script) } else { None }
    }
}

impl DeadLetters {
    /// Returns the settings that a request names, if any. An empty name stands for no bucket.
    pub(crate) fn of(bucket: Option<Bytes>, attempts_max: Option<u32>) -> Result<Option<Self>, Error> {
        let Some(name) = bucket.filter(|name| !name.is_empty()) else {
            let needs_bucket = || Error::Bad("`attempts_max` needs a bucket for `dead_letters`".into());
            return attempts_max.map_or(Ok(None), |_| Err(needs_bucket()));
        };

        let attempts_max = attempts_max.unwrap_or(ATTEMPTS_MAX_DEFAULT);
        if !ATTEMPTS_MAX_RANGE.contains(&attempts_max) {
            return Err(Error::Bad(format!("`attempts_max` must be from 1 to {}", ATTEMPTS_MAX_RANGE.end())));
        }
        Ok(Some(Self { bucket: riak::bucket(None, name)?, attempts_max }))
    }

    /// Whether a change that has just failed again has used up its attempts.
    pub(crate) fn is_due(&self, earlier_attempts: u32) -> bool {
        earlier_attempts.saturating_add(1) >= self.attempts_max
    }
}

impl FeedTarget {
    /// Returns the target that a request names, if any.
    pub(crate) fn of(webhook: Option<String>, hook: Option<String>) -> Result<Option<Self>, FeedError> {
        if webhook.is_some() && hook.is_some() {
            return Err(FeedError::Invalid("a feed has a `webhook` or a `hook`, but not both".into()));
        }
        Ok(webhook.map(Self::Webhook).or(hook.map(Self::Hook)))
    }
}

/// New settings of a feed. Absent ones stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FeedUpdate {
    pub(crate) retention: Option<Duration>,
    /// The name of a user.
    pub(crate) owner: Option<String>,
    pub(crate) target: Option<FeedTarget>,
    /// The name of a bucket. An empty one turns dead letters off.
    pub(crate) dead_letters: Option<Bytes>,
    pub(crate) attempts_max: Option<u32>,
}

impl FeedUpdate {
    /// Returns the dead letter settings that follow `held`.
    pub(crate) fn dead_letters_after(
        &self,
        held: Option<&DeadLetters>,
    ) -> Result<Option<DeadLetters>, Error> {
        let kept = held.filter(|_| !self.dead_letters.as_ref().is_some_and(Bytes::is_empty));
        let bucket = self.dead_letters.clone().or(kept.map(|held| held.bucket.name().clone()));
        DeadLetters::of(bucket, self.attempts_max.or(kept.map(|held| held.attempts_max)))
    }
}
