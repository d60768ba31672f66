//! The feeds that drain outboxes: their creation, repair and removal, and their backlogs.

use crate::{
    Bucket, Error, Replication, Store,
    bucket::WITH_DESTINATIONS,
    head::{Field, Head, outbox_prefix},
    listing::successor,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use rondel_core::{
    feed::{Feed, FeedDefinition, FeedError, FeedState},
    proto::boxed,
    register::Register as _,
    request::IndexQuery,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The most destinations of all buckets together. The cluster's remaining feeds are left to clients.
const DESTINATIONS_MAX: usize = 200;
const RETENTION: Duration = Duration::from_hours(365 * 24);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a feed outlives its destination. It covers writes that have read the earlier settings.
const UNUSED_AGE_MAX: Duration = Duration::from_secs(120);
const COUNTED_KEYS_MAX: usize = 1_000;
const QUERIES_AT_ONCE: usize = 8;

/// What one destination of a bucket has yet to receive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The bucket's name.
    pub bucket: String,
    /// The name of the webhook, or of the remote cluster.
    pub target: String,
    /// Whether the destination gets versions, as opposed to events.
    pub is_replication: bool,
    /// The number of keys with undelivered changes, counted up to 1,000.
    pub keys: u64,
    /// The age of the oldest undelivered change.
    pub lag: Duration,
    /// Why deliveries are failing.
    pub last_error: Option<String>,
}

/// The metadata of a feed. It has all that the events of a deleted bucket need.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Destination {
    pub(super) bucket: String,
    bucket_id: u64,
    pub(super) owner: String,
    pub(super) owner_id: u64,
    /// `None` stands for the bucket's replication.
    pub(super) webhook: Option<String>,
    /// Identifies the disabled replication rules, whose backlog this feed passes over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) disabled_rules: Option<String>,
}

pub(super) fn disabled_rules_digest(replication: &Replication) -> Option<String> {
    // An enabled rule can take over the backlog of a disabled one.
    let rules = serde_json::json!([replication.disabled_rules, replication.rules]).to_string();
    (!replication.disabled_rules.is_empty()).then(|| hex::encode(Md5::digest(rules)))
}

impl Destination {
    fn all_of(bucket: &Bucket) -> Vec<Self> {
        let settings = bucket.settings();
        let replication = settings.replication.as_ref().filter(|to| !to.rules.is_empty()).map(|_| None);
        let destination = |webhook: Option<&str>| Self {
            bucket: bucket.name.clone(),
            bucket_id: bucket.id,
            owner: bucket.owner.name.clone(),
            owner_id: bucket.owner.id,
            webhook: webhook.map(str::to_owned),
            disabled_rules: settings
                .replication
                .as_ref()
                .filter(|_| webhook.is_none())
                .and_then(disabled_rules_digest),
        };
        settings.webhooks().into_iter().map(Some).chain(replication).map(destination).collect()
    }

    fn feed_name(&self) -> String {
        match &self.webhook {
            Some(webhook) => {
                format!("s3.{:016x}.events.{}", self.bucket_id, hex::encode(Md5::digest(webhook)))
            }
            None => format!("s3.{:016x}.replication", self.bucket_id),
        }
    }

    fn feed_definition(&self) -> FeedDefinition {
        let mut definition = FeedDefinition::new(Head::NAME);
        definition.prefix = self.bucket_id.to_be_bytes().to_vec();
        definition.retention = RETENTION;
        definition.metadata = serde_json::json!(self).to_string().into_bytes();
        definition
    }
}

impl Store {
    /// Returns the backlog of each destination of each bucket, sorted by bucket.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a partition has no majority.
    #[boxed]
    pub async fn backlogs(&self) -> Result<Vec<Backlog>, Error> {
        let queries = stream::iter(self.outbox_feeds()).map(|(feed, destination)| async move {
            let mut backlog = self.backlog(&destination, COUNTED_KEYS_MAX).await?;
            if let Some(backlog) = backlog.as_mut().filter(|backlog| backlog.keys > 0) {
                backlog.last_error = feed.status().await.last_error;
            }
            Ok::<_, Error>(backlog)
        });
        let backlogs: Vec<_> = queries.buffered(QUERIES_AT_ONCE).boxed().try_collect().await?;

        let mut backlogs: Vec<Backlog> = backlogs.into_iter().flatten().collect();
        backlogs.sort_by(|a, b| (&a.bucket, &a.target).cmp(&(&b.bucket, &b.target)));
        Ok(backlogs)
    }

    /// Creates the feeds of a bucket's destinations that are missing.
    #[boxed]
    pub(crate) async fn create_feeds(&self, bucket: &Bucket) -> Result<(), Error> {
        for destination in Destination::all_of(bucket) {
            if self.0.cluster.feeds().get(&destination.feed_name()).is_ok() {
                continue;
            }
            if self.outbox_feeds().len() >= DESTINATIONS_MAX {
                return Err(Error::Invalid(format!(
                    "all buckets together have at most {DESTINATIONS_MAX} destinations for events and replication"
                )));
            }
            self.create_feed(&destination).await?;
        }
        Ok(())
    }

    pub(super) fn outbox_feeds(&self) -> Vec<(Feed, Destination)> {
        let feeds =
            self.0.cluster.feeds().list().into_iter().filter(|feed| feed.definition().service == Head::NAME);
        feeds
            .filter_map(|feed| {
                serde_json::from_slice(&feed.definition().metadata)
                    .ok()
                    .map(|destination| (feed, destination))
            })
            .collect()
    }

    /// Returns a destination's bucket, unless that has been deleted.
    #[boxed]
    pub(super) async fn bucket_of(&self, destination: &Destination) -> Result<Option<Arc<Bucket>>, Error> {
        match self.bucket(&destination.bucket).await {
            Err(Error::NoSuchBucket) => Ok(None),
            bucket => Ok(Some(bucket?).filter(|bucket| bucket.id == destination.bucket_id)),
        }
    }

    /// While this node leads the background work, keeps one active feed per destination and publishes the lag.
    pub(super) async fn maintain_feeds(&self) {
        let mut unused_since = BTreeMap::new();
        loop {
            if self.is_enabled() && self.is_leader() {
                let repaired = self.repair_feeds().await;
                if let Err(error) = repaired.and(self.survey_feeds(&mut unused_since).await) {
                    tracing::debug!(%error, "cannot maintain the feeds of S3 buckets; retrying");
                }
            } else {
                unused_since.clear();
                self.publish_lag(&[]);
            }
            self.env().sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn repair_feeds(&self) -> Result<(), Error> {
        for (feed, destination) in self.outbox_feeds() {
            if matches!(feed.state(), FeedState::Expired { .. }) {
                feed.delete().await.map_err(of_feed)?;
                self.create_feed(&destination).await?;
            }
        }

        let mut outcome = Ok(());
        for entry in self.bucket_entries(WITH_DESTINATIONS.to_vec()).await? {
            let name = String::from_utf8_lossy(&entry.key);
            outcome = outcome.and(async { self.renew_feeds(&*self.bucket(&name).await?).await }.await);
        }
        outcome
    }

    /// Creates a bucket's missing feeds, and replaces one that may have passed over versions that are due now.
    async fn renew_feeds(&self, bucket: &Bucket) -> Result<(), Error> {
        for wanted in Destination::all_of(bucket) {
            let Ok(feed) = self.0.cluster.feeds().get(&wanted.feed_name()) else { continue };
            let existing = serde_json::from_slice::<Destination>(&feed.definition().metadata);
            if existing.is_ok_and(|existing| existing.disabled_rules != wanted.disabled_rules) {
                feed.delete().await.map_err(of_feed)?;
            }
        }
        self.create_feeds(bucket).await
    }

    /// Publishes the lag, and deletes the feeds that have been unused for long enough.
    async fn survey_feeds(&self, unused_since: &mut BTreeMap<u64, Instant>) -> Result<(), Error> {
        let earlier = std::mem::take(unused_since);
        let mut backlogs = Vec::new();
        for (feed, destination) in self.outbox_feeds() {
            let since = earlier.get(&feed.id()).copied().unwrap_or(self.env().now());
            match self.backlog(&destination, 1).await? {
                Some(backlog) => backlogs.push(backlog),
                None if self.env().now() > since + UNUSED_AGE_MAX => feed.delete().await.map_err(of_feed)?,
                None => _ = unused_since.insert(feed.id(), since),
            }
        }

        self.publish_lag(&backlogs);
        Ok(())
    }

    fn publish_lag(&self, backlogs: &[Backlog]) {
        let lag = |is_replication: bool| {
            let backlogs = backlogs.iter().filter(|backlog| backlog.is_replication == is_replication);
            backlogs.map(|backlog| backlog.lag).max().unwrap_or_default()
        };
        self.0.metrics.replication_lag_seconds.set(lag(true));
        self.0.metrics.event_lag_seconds.set(lag(false));
    }

    /// Counts up to `limit` keys. Returns `None` if the destination has been removed, and has nothing left to deliver.
    #[boxed]
    async fn backlog(&self, destination: &Destination, limit: usize) -> Result<Option<Backlog>, Error> {
        let settings = self.bucket_of(destination).await?.map(|bucket| bucket.settings()).unwrap_or_default();
        let (target, is_configured) = match (&destination.webhook, &settings.replication) {
            (Some(webhook), _) => (webhook.clone(), settings.webhooks().contains(webhook.as_str())),
            (None, Some(to)) if !to.rules.is_empty() => (to.target.clone(), true),
            (None, _) => return Ok(None),
        };

        let prefix = outbox_prefix(destination.bucket_id, destination.webhook.as_deref());
        let mut query = IndexQuery {
            field: Field::Outbox.name(),
            to: successor(&prefix),
            from: prefix.into(),
            limit,
            ..IndexQuery::default()
        };
        let mut entries = Vec::new();
        loop {
            let page = self.heads()?.query(&query).await?;
            entries.extend(page.entries);
            query.after = entries.last().cloned();
            if !page.more || entries.len() >= limit {
                break;
            }
        }

        let since_ms =
            entries.first().and_then(|entry| entry.term.last_chunk().copied()).map(u64::from_be_bytes);
        let lag_ms = since_ms.map_or(0, |since_ms| self.env().unix_ms().saturating_sub(since_ms));
        Ok((is_configured || !entries.is_empty()).then(|| Backlog {
            bucket: destination.bucket.clone(),
            target,
            is_replication: destination.webhook.is_none(),
            keys: entries.len().min(limit) as u64,
            lag: Duration::from_millis(lag_ms),
            last_error: None,
        }))
    }

    async fn create_feed(&self, destination: &Destination) -> Result<(), Error> {
        let feeds = self.0.cluster.feeds();
        feeds
            .create(&destination.feed_name(), &destination.feed_definition())
            .await
            .map(drop)
            .map_err(of_feed)
    }
}

fn of_feed(error: FeedError) -> Error {
    match error {
        FeedError::Invalid(why) => Error::Invalid(format!(
            "each destination needs a change feed, also for {UNUSED_AGE_MAX:?} after its removal, but {why}"
        )),
        other => Error::Unavailable(other.to_string()),
    }
}
