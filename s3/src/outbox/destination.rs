//! The destinations of buckets. Heads know only a bucket's id, so this finds its name, also after its deletion.

use super::State;
use crate::{
    Bucket, Error, Owner, Store,
    bucket::IDS,
    head::{Head, decode_outbox_term, outbox_prefix},
};
use rondel_core::{
    message,
    proto::{Msg, boxed},
    register::{Alter, Draft},
    request::IndexQuery,
    vnode::Refusal,
    wire,
};
use std::{sync::Arc, time::Duration};

/// The cache of names is cleared when it has this many.
const NAMES_MAX: usize = 65_536;
/// A scan meets buckets in the order of their ids, so a lookup also fetches the next ones.
const NAMES_PER_QUERY: usize = 256;

/// One receiver of one bucket's changes.
#[wire(released = none)]
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub(super) bucket: u64,
    /// `None` stands for the bucket's replication.
    pub(super) webhook: Option<String>,
}

/// What the events of a deleted bucket need to know of it.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct BucketOrigin {
    pub(super) name: String,
    pub(super) owner: Owner,
}

impl BucketOrigin {
    /// Longer than the events of a deleted bucket are retried.
    pub(crate) const TTL: Duration = Duration::from_hours(3 * 24);

    pub(super) fn of(bucket: &Bucket) -> Self {
        Self { name: bucket.name.clone(), owner: bucket.owner.clone() }
    }
}

impl Destination {
    /// Returns the destination of an entry in the outbox index, and the time of the key's oldest change.
    pub(super) fn of_term(term: &[u8]) -> Option<(Self, u64)> {
        let (bucket, webhook, since_ms) = decode_outbox_term(term)?;
        Some((Self { bucket, webhook: webhook.map(str::to_owned) }, since_ms))
    }

    pub(super) fn all_of(bucket: &Bucket) -> Vec<Self> {
        let settings = bucket.settings();
        let webhooks = settings.webhooks().into_iter().map(|name| Some(name.to_owned()));
        let all = webhooks.chain([None]).map(|webhook| Self { bucket: bucket.id, webhook });
        all.filter(|destination| destination.target(Some(bucket)).is_some()).collect()
    }

    pub(super) fn term_prefix(&self) -> Vec<u8> {
        outbox_prefix(self.bucket, self.webhook.as_deref())
    }

    /// Returns the name of the webhook or remote, or `None` if the bucket has no enabled replication rule.
    pub(super) fn target(&self, bucket: Option<&Bucket>) -> Option<String> {
        let remote = || bucket?.settings().replication.filter(|to| !to.rules.is_empty()).map(|to| to.target);
        self.webhook.clone().or_else(remote)
    }
}

impl State {
    pub(crate) fn remember_name(&self, bucket: u64, name: &str) {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.entry(bucket).or_insert_with(|| name.to_owned());
    }

    pub(super) fn name_of(&self, bucket: u64) -> Option<String> {
        self.names.lock().get(&bucket).cloned()
    }
}

impl Store {
    /// Returns the bucket with this id, unless it has been deleted.
    #[boxed]
    pub(super) async fn bucket_by_id(&self, id: u64) -> Result<Option<Arc<Bucket>>, Error> {
        let name = match self.0.outbox.name_of(id) {
            None => self.look_up_name(id).await?,
            known => known,
        };
        let Some(name) = name else { return Ok(None) };

        match self.bucket(&name).await {
            Err(Error::NoSuchBucket) => Ok(None),
            bucket => Ok(Some(bucket?).filter(|bucket| bucket.id == id)),
        }
    }

    /// Returns what is still known of a deleted bucket that had notifications.
    #[boxed]
    pub(super) async fn origin_of_deleted(&self, id: u64) -> Result<Option<BucketOrigin>, Error> {
        // A feed is deleted only after its origin has been stored.
        let origin = match self.origin_in_feeds(id) {
            None => self.heads()?.get(id.to_be_bytes()).await?.and_then(|row| row.value.deleted_bucket),
            found => found,
        };
        Ok(origin.inspect(|origin| self.0.outbox.remember_name(id, &origin.name)))
    }

    /// Keeps what the events of a bucket need after its deletion.
    pub(crate) async fn record_origin(&self, bucket: &Bucket) -> Result<(), Error> {
        if bucket.settings().notifications.is_empty() || !self.keeps_records() {
            return Ok(());
        }
        self.store_origin(bucket.id, BucketOrigin::of(bucket)).await
    }

    #[boxed]
    pub(super) async fn store_origin(&self, id: u64, origin: BucketOrigin) -> Result<(), Error> {
        // Unlike a plain write, an operation can be admitted on a full disk.
        let heads = self.heads()?.frees_room();
        Ok(heads.alter(id.to_be_bytes(), &KeepOrigin { origin }).await?)
    }

    async fn look_up_name(&self, id: u64) -> Result<Option<String>, Error> {
        let from = id.to_be_bytes().to_vec().into();
        let query = IndexQuery { field: IDS.into(), from, limit: NAMES_PER_QUERY, ..IndexQuery::default() };

        let mut found = None;
        for entry in self.bucket_registers()?.query(&query).await?.entries {
            let Some(other) = entry.term.first_chunk().copied().map(u64::from_be_bytes) else { continue };
            let name = String::from_utf8_lossy(&entry.key);
            self.0.outbox.remember_name(other, &name);
            found = found.or((other == id).then(|| name.into_owned()));
        }
        Ok(found)
    }
}

/// Stores the origin of a bucket that is being deleted, in the row under its id.
#[message(id = 5, reply = (), released = none)]
pub(crate) struct KeepOrigin {
    origin: BucketOrigin,
}

impl Alter<Head> for KeepOrigin {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Head>) -> Result<(), Refusal> {
        draft.set(&Head { deleted_bucket: Some(message.to_owned().origin), ..Head::default() });
        Ok(())
    }
}
