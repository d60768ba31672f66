//! Dead letters: the changes that a feed has given up on, as JSON objects under the keys `FEED/KEY` of another bucket.
//!
//! A letter is stored before its change is acknowledged, and removed after its key is requeued. So a change that the
//! consumer has not handled is always pending, or has a letter. Other objects in the bucket are never changed.

use super::{BucketFeed, FeedSpec};
use crate::{Guard, operations::Error};
use bytes::Bytes;
use rondel_access::{Denied, On, Permission, Principal};
use rondel_core::{Cluster, feed::RawChange};
use rondel_kv::{
    Bucket, Client, Condition, Content, Context, GetOptions, PutError, PutOptions, QueryOptions,
};
use serde_json::Value;

/// A change of a larger item has a letter without values, so that the letter fits into any bucket.
const ITEM_BYTES_MAX: usize = 512 << 10;
/// The name of the user metadata that distinguishes a letter from the application's own objects.
const LETTER_METADATA: &[u8] = b"rondel-dead-letter";

/// What the key of a letter holds.
enum LetterSlot {
    Empty,
    Letter(Context),
    OtherObject,
}

/// A feed's dead letters, as one user may change them.
pub(crate) struct LetterBox<'a> {
    feed: &'a BucketFeed,
    bucket: &'a Bucket,
    cluster: &'a Cluster,
    client: &'a Client,
    guard: &'a Guard,
    who: &'a Principal,
}

/// A change has no dead letter, and stays pending.
#[derive(Debug, thiserror::Error)]
#[error("its dead letter can't be stored: {0}")]
pub(crate) struct DeadLetterError(#[source] Error);

impl FeedSpec {
    /// Checks that a client may write and remove the feed's dead letters, if it has any.
    pub(crate) fn check_dead_letters(&self, guard: &Guard, who: &Principal) -> Result<(), Error> {
        let Some(letters) = &self.dead_letters else { return Ok(()) };
        if letters.bucket == self.bucket {
            return Err(Error::Bad("`dead_letters` must name another bucket than the feed's".into()));
        }
        Ok(self.may_keep_dead_letters(guard, who)?)
    }

    pub(crate) fn may_keep_dead_letters(&self, guard: &Guard, who: &Principal) -> Result<(), Denied> {
        let Some(letters) = &self.dead_letters else { return Ok(()) };
        guard.may_on(who, &[Permission::Put, Permission::Delete], On::Bucket(&letters.bucket))
    }
}

impl<'a> LetterBox<'a> {
    /// A letter keeps this much of a reader's error.
    pub(crate) const ERROR_BYTES_MAX: usize = 4_096;

    /// Returns `None` for a feed without dead letters.
    pub(crate) fn of(
        feed: &'a BucketFeed,
        cluster: &'a Cluster,
        client: &'a Client,
        guard: &'a Guard,
        who: &'a Principal,
    ) -> Option<Self> {
        Some(Self { feed, bucket: &feed.spec.dead_letters.as_ref()?.bucket, cluster, client, guard, who })
    }

    /// Stores a change that has just failed with `error`, in place of an earlier letter of its key.
    pub(crate) async fn store(&self, change: &RawChange, error: &str) -> Result<(), DeadLetterError> {
        Box::pin(self.try_store(change, error)).await.map_err(DeadLetterError)
    }

    /// Returns up to `count` keys that have letters, in order and beginning after `after`, and whether more may follow.
    pub(crate) async fn keys(&self, after: Option<&[u8]>, count: usize) -> Result<(Vec<Bytes>, bool), Error> {
        let prefix = self.letter_key(&self.feed.spec.prefix);
        let first =
            after.map_or(Vec::new(), |key| [&self.letter_key(key)[..], &[0]].concat()).max(prefix.clone());
        let options = QueryOptions { limit: Some(count), ..QueryOptions::default() };
        let page = self.client.keys_from(self.bucket, &first, options).await?;

        let own = page.matches.iter().take_while(|found| found.key.starts_with(&prefix));
        let keys: Vec<Bytes> = own.map(|found| found.key.slice(self.feed.feed.name().len() + 1..)).collect();
        let has_more = page.continuation.is_some() && keys.len() == page.matches.len();
        Ok((keys, has_more))
    }

    /// Requeues a key and removes its letter, if it has one. Returns false if the cluster has no trace of the key.
    pub(crate) async fn retry(&self, key: &[u8]) -> Result<bool, Error> {
        self.guard.admit_step(self.who, &[Permission::Delete], On::Bucket(self.bucket))?;
        let letter_key = self.letter_key(key);
        let slot = self.slot(&letter_key).await?;

        if !self.feed.feed.retry(&self.client.buckets().row(&self.feed.spec.bucket, key)?).await? {
            return Ok(false);
        }
        let LetterSlot::Letter(context) = slot else { return Ok(true) };

        // The change may have failed again by now, and its new letter must stay.
        let options = PutOptions { context, condition: Condition::Unchanged, ..PutOptions::default() };
        let tombstone = Content { tombstone: true, ..Content::default() };
        match self.client.put(self.bucket, Some(&letter_key), tombstone, options).await {
            Ok(_) | Err(PutError::Modified | PutError::NotFound) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    async fn try_store(&self, change: &RawChange, error: &str) -> Result<(), Error> {
        let request = self.guard.admit_step(self.who, &[Permission::Put], On::Bucket(self.bucket))?;
        self.guard.quotas().check_room(On::Bucket(self.bucket)).map_err(Error::Quota)?;

        let (key, letter) = self.compose(change, error)?;
        let value = letter.to_string().into_bytes();
        request.count_received(value.len() as u64);

        let letter_key = self.letter_key(&key);
        let context = match self.slot(&letter_key).await? {
            LetterSlot::Empty => Context::default(),
            LetterSlot::Letter(context) => context,
            LetterSlot::OtherObject => {
                return Err(Error::Bad(
                    "its key holds another object; choose a bucket that has only dead letters".into(),
                ));
            }
        };

        let content = Content {
            value,
            content_type: Some(b"application/json".to_vec()),
            user_metadata: vec![(LETTER_METADATA.to_vec(), Some(b"true".to_vec()))],
            ..Content::default()
        };
        self.client
            .put(self.bucket, Some(&letter_key), content, PutOptions { context, ..PutOptions::default() })
            .await?;
        Ok(())
    }

    /// Returns a change's key, and its letter.
    fn compose(&self, raw: &RawChange, error: &str) -> Result<(Bytes, Value), Error> {
        let now_ms = self.guard.env().unix_ms();
        let change = self
            .feed
            .decode(self.cluster, self.client.buckets(), std::slice::from_ref(raw), now_ms)?
            .remove(0);
        let key = change.key.clone();

        let mut letter = change.into_json(&self.feed.spec.bucket);
        if let Some(fields) = letter.as_object_mut() {
            let is_large = raw.bytes() > ITEM_BYTES_MAX;
            fields.retain(|name, _| match name.as_str() {
                "receipt" | "sequence" => false,
                "value" | "values" => !is_large,
                _ => true,
            });
        }
        letter["feed"] = self.feed.feed.name().into();
        letter["attempts"] = raw.attempts.saturating_add(1).into();
        letter["error"] = error.into();
        letter["failed_at_ms"] = now_ms.into();
        Ok((key, letter))
    }

    async fn slot(&self, letter_key: &[u8]) -> Result<LetterSlot, Error> {
        let options = GetOptions { head: true, ..GetOptions::default() };
        let found = self.client.get(self.bucket, letter_key, options).await?;
        let Some(object) = found.filter(|object| !object.is_deleted()) else { return Ok(LetterSlot::Empty) };

        let is_letter =
            |content: &Content| content.user_metadata.iter().any(|(name, _)| name == LETTER_METADATA);
        let has_only_letters =
            object.siblings.iter().all(|it| it.content.tombstone || is_letter(&it.content));
        Ok(if has_only_letters { LetterSlot::Letter(object.context) } else { LetterSlot::OtherObject })
    }

    fn letter_key(&self, key: &[u8]) -> Vec<u8> {
        [self.feed.feed.name().as_bytes(), b"/", key].concat()
    }
}
