//! Operations on change feeds. A request names only its feed, so each looks up the bucket before its admission.

mod audit;
mod failures;

pub(crate) use failures::{FailedChanges, REJECTIONS_MAX, RetryScope};

use super::{Error, On, Permission, Principal, Server};
use crate::{
    admission::AdmissionError,
    feeds::{self, BucketFeed, Change, FeedOwner, FeedSpec, FeedUpdate},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_access::Security;
use rondel_core::{
    Cluster,
    consensus::FORMAT_OF_DELIVERY,
    feed::{Cursor, FailingKey, FeedError, FeedStatus, Poll, RETENTION_DEFAULT},
};
use rondel_kv::Bucket;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The most feeds of one user, including expired ones. While security is enabled, all guests count as one user.
pub(super) const FEEDS_PER_OWNER_MAX: usize = 16;
/// The most concurrent polls of one feed on a listener. One write wakes them all, and each then reads a page.
pub(super) const POLLS_MAX: usize = 64;
/// A poll's page has at most this many bytes, divided by the number of its feed's running polls.
const POLLS_BYTES: usize = 32 << 20;
/// No longer name is valid, so errors and the audit log need not repeat one.
const NAME_BYTES_MAX: usize = 64;

/// The response to a poll.
pub(crate) struct FeedPage {
    pub(crate) bucket: Bucket,
    pub(crate) changes: Vec<Change>,
    pub(crate) cursor: Cursor,
    pub(crate) is_caught_up: bool,
}

/// The running polls by feed id. Each holds a clone of its feed's `Arc`.
#[derive(Default)]
pub(super) struct RunningPolls(Mutex<BTreeMap<u64, Arc<()>>>);

impl Server {
    /// Returns the retention of a feed whose creator has asked for this many seconds, if any.
    pub(crate) fn feed_retention(&self, seconds: Option<u64>) -> Duration {
        seconds.map_or(RETENTION_DEFAULT.min(self.node.feed_retention_max), Duration::from_secs)
    }

    /// Creates a feed for the client unless it exists. Returns the feed, and whether it is new.
    pub(crate) async fn create_feed(
        &self,
        who: &Principal,
        name: &str,
        spec: FeedSpec,
    ) -> Result<(BucketFeed, bool), Error> {
        let bucket = spec.bucket.clone();
        let request = self.guard.admit(who, &[Permission::SetBucket], On::Bucket(&bucket))?;
        check_name(name)?;

        request.pace().await;
        let created = self.insert_feed(who, name, spec).await;
        self.audit_feed(who, "create", name, &bucket, &created);
        if let Ok((feed, true)) = &created {
            self.audit_feed_settings(who, feed);
        }
        created
    }

    /// Returns the feeds that belong to the client.
    pub(crate) async fn list_feeds(&self, who: &Principal) -> Result<Vec<(BucketFeed, FeedStatus)>, Error> {
        let request = self.guard.admit_unparsed(who)?;
        request.authorize(&[], On::Cluster)?;
        if let Some(why) = self.feed_cluster().state().borrow().reason() {
            return Err(FeedError::Unavailable(why.to_string()).into());
        }

        let mut feeds = BucketFeed::list(self.feed_cluster());
        feeds.retain(|feed| feed.belongs_to(&self.guard, who));
        let _turn = request.turn().await;
        let mut feeds = BucketFeed::with_statuses(feeds).await;
        for (feed, status) in &mut feeds {
            *status = feed.visible_status(&self.node, who, status.clone());
        }
        Ok(feeds)
    }

    /// Needs no grant, so that an owner can see that a lost one has paused the feed. Only the failing keys need one.
    pub(crate) async fn feed_status(
        &self,
        who: &Principal,
        name: &str,
    ) -> Result<(BucketFeed, FeedStatus, Vec<FailingKey>), Error> {
        let feed = self.own_feed(who, name, None).await?;
        let request = self.guard.admit(who, &[], On::Bucket(&feed.spec.bucket))?;

        let _turn = request.turn().await;
        let (feed, status) = feed.with_status().await;
        let status = feed.visible_status(&self.node, who, status);
        let may_list = status.pending > 0 && feed.may_receive(&self.guard, who);
        let failing = if may_list { feed.failing_keys().await } else { Vec::new() };
        Ok((feed, status, failing))
    }

    /// Changes a feed's settings, and keeps its backlog.
    pub(crate) async fn update_feed(
        &self,
        who: &Principal,
        name: &str,
        update: FeedUpdate,
    ) -> Result<BucketFeed, Error> {
        let feed = self.own_feed(who, name, None).await?;
        let request = self.guard.admit(who, &[Permission::SetBucket], On::Bucket(&feed.spec.bucket))?;

        request.pace().await;
        let verb = update.owner.as_ref().map_or("update".to_owned(), |owner| format!("give {owner:.64}"));
        let updated = self.change_feed(who, &feed, update).await;
        self.audit_feed(who, &verb, name, &feed.spec.bucket, &updated);
        if let Ok(feed) = &updated {
            self.audit_feed_settings(who, feed);
        }
        updated
    }

    pub(crate) async fn delete_feed(&self, who: &Principal, name: &str) -> Result<(), Error> {
        let BucketFeed { feed, spec } = self.own_feed(who, name, None).await?;
        let needs: &[_] = if self.guard.is_administrator(who) { &[] } else { &[Permission::SetBucket] };
        let request = self.guard.admit(who, needs, On::Bucket(&spec.bucket))?;

        request.pace().await;
        let deleted = feed.delete().await.map_err(Error::from);
        self.audit_feed(who, "delete", name, &spec.bucket, &deleted);
        deleted
    }

    /// Acknowledges a key's current state without delivering it, and returns whether it was pending.
    pub(crate) async fn skip_change(&self, who: &Principal, name: &str, key: &[u8]) -> Result<bool, Error> {
        let feed = self.own_feed(who, name, None).await?;
        let request = feed.admit(&self.guard, who)?.charged().map_err(AdmissionError::from)?;
        let row = self.row_in_feed(&feed, key)?;

        let _turn = request.turn().await;
        let skipped = feed.feed.skip(&row).await.map_err(Error::from);
        self.audit_feed(who, "skip a change of", name, &feed.spec.bucket, &skipped);
        if matches!(skipped, Ok(true)) {
            self.audit_skipped_key(who, &feed, key);
        }
        skipped
    }

    /// Acknowledges the poll's receipts and puts the failed changes back, also beyond a rate limit. Then waits for the
    /// next page.
    pub(crate) async fn poll_feed(
        &self,
        who: &Principal,
        name: &str,
        mut poll: Poll,
        failed: FailedChanges,
    ) -> Result<FeedPage, Error> {
        let feed = self.own_feed(who, name, poll.cursor.as_ref()).await?;
        let mut request = feed.admit(&self.guard, who)?;
        if feed.spec.target.is_some() {
            return Err(Error::Bad(format!(
                "the feed `{name}` is pushed to a webhook or hook, and can't be read"
            )));
        }

        // A poll that kept its turn while it waits would stall other requests.
        drop(request.turn().await);
        let _running = self.polls.enter(feed.feed.id(), &mut poll)?;
        Box::pin(self.put_back(who, &feed, failed)).await?;

        if poll.limit > 0 {
            request = match request.charged() {
                Ok(request) => request,
                Err(limit) => {
                    feed.feed.acknowledge(&poll.receipts).await?;
                    return Err(AdmissionError::from(limit).into());
                }
            };
        }

        let buckets = self.services.kv.buckets();
        feed.prepare(buckets, &mut poll)?;
        let mut page = request.while_permitted(feed.feed.next(&poll)).await??;
        request.reauthorize().await?;

        // If `n_val` has changed during the wait, the page may rest on too few replicas. Its changes stay pending.
        if poll.n_vals != Some(buckets.written_n_vals(&feed.spec.bucket)?) {
            page.changes.clear();
            page.is_caught_up = false;
        }

        let changes = feed.decode(
            self.services.registry.cluster(),
            buckets,
            &page.changes,
            self.guard.env().unix_ms(),
        )?;
        feeds::bill(&request, &changes);
        Ok(FeedPage {
            bucket: feed.spec.bucket,
            changes,
            cursor: page.cursor,
            is_caught_up: page.is_caught_up,
        })
    }

    async fn insert_feed(
        &self,
        who: &Principal,
        name: &str,
        mut spec: FeedSpec,
    ) -> Result<(BucketFeed, bool), Error> {
        let cluster = self.feed_cluster();
        match BucketFeed::find(cluster, name, None).await {
            Ok(held) if held.belongs_to(&self.guard, who) => {
                // A user who creates a feed again, in order to become its owner, must learn that this has no effect.
                if let Some(why) =
                    held.pause_reason(&self.guard, &self.node.targets).filter(|_| held.spec.owner.is_none())
                {
                    return Err(Error::Bad(format!("the feed `{name}` exists, and is paused: {why}")));
                }
                spec.owner = held.spec.owner;
            }
            Ok(_) => return Err(FeedError::Conflict(name.to_owned()).into()),
            Err(error @ FeedError::Unavailable(_)) => return Err(error.into()),
            Err(_) => {
                spec.owner = FeedOwner::of(&self.guard, who);
                self.check_feed_limits(name, &spec)?;
                spec.check_target(&self.guard, &self.node.targets, who)?;
                spec.check_dead_letters(&self.guard, who)?;
                spec.verify_hook(&self.services.kv).await?;
                self.prepare_cluster_for(&spec).await?;
            }
        }

        let definition = spec.to_definition(self.services.kv.buckets())?;
        let is_new = cluster.feeds().create(name, &definition).await?;
        let feed = BucketFeed::find(cluster, name, None).await?;

        // Concurrent requests may all have passed the first check.
        if is_new && let Err(exceeded) = self.check_feed_limits(name, &spec) {
            feed.feed.delete().await?;
            return Err(exceeded);
        }
        Ok((feed, is_new))
    }

    async fn change_feed(
        &self,
        who: &Principal,
        feed: &BucketFeed,
        update: FeedUpdate,
    ) -> Result<BucketFeed, Error> {
        if update == FeedUpdate::default() {
            return Err(Error::Bad(
                "name a setting to change: the retention, owner, webhook, hook or dead letters".into(),
            ));
        }

        let mut wanted = feed.clone();
        wanted.spec.retention = update.retention.unwrap_or(feed.spec.retention);
        wanted.spec.target = update.target.clone().or_else(|| feed.spec.target.clone());
        wanted.spec.dead_letters = update.dead_letters_after(feed.spec.dead_letters.as_ref())?;
        if let Some(owner) = &update.owner {
            wanted.spec.owner = Some(self.new_owner(who, owner)?);
        }

        if update.retention.is_some() || update.owner.is_some() {
            self.check_feed_limits(feed.feed.name(), &wanted.spec)?;
        }
        if update.target.is_some() || update.owner.is_some() {
            // The client must be allowed to create this feed, and its owner to receive it.
            wanted.spec.check_target(&self.guard, &self.node.targets, who)?;
            if let Some(why) = wanted.pause_reason(&self.guard, &self.node.targets) {
                return Err(Error::Bad(format!("the change would pause the feed: {why}")));
            }
        }
        if update.target.is_some() {
            wanted.spec.verify_hook(&self.services.kv).await?;
        }
        if update.dead_letters.is_some() || update.owner.is_some() {
            wanted.spec.check_dead_letters(&self.guard, who)?;
            if wanted.spec.owner.is_some() {
                wanted.spec.check_dead_letters(&self.guard, &wanted.principal())?;
            }
        }
        if wanted.spec.retention < feed.spec.retention {
            check_backlog_fits(feed, wanted.spec.retention).await?;
        }

        let definition = wanted.spec.to_definition(self.services.kv.buckets())?;
        wanted.feed = feed.feed.update(&definition).await?;
        self.prepare_cluster_for(&wanted.spec).await?;

        if wanted.spec.target != feed.spec.target {
            Box::pin(failures::end_backoffs(&wanted.feed)).await;
        }
        Ok(wanted)
    }

    /// Enables the features of the cluster that a feed uses.
    async fn prepare_cluster_for(&self, spec: &FeedSpec) -> Result<(), FeedError> {
        let cluster = self.feed_cluster();
        if spec.expiries || spec.dead_letters.is_some() {
            cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;
        }

        // Without call logs the feed still delivers every change, and `rondel doctor` reports it.
        if spec.target.is_some()
            && let Err(error) = cluster.enable_call_logs().await
        {
            tracing::warn!(%error, "cannot enable the call logs of pushed feeds yet");
        }
        Ok(())
    }

    /// Returns the row key of a key that a client has named.
    fn row_in_feed(&self, feed: &BucketFeed, key: &[u8]) -> Result<Bytes, Error> {
        let row = self.services.kv.buckets().row(&feed.spec.bucket, key)?;
        if !key.starts_with(&feed.spec.prefix) {
            return Err(Error::Bad("the key does not start with the feed's prefix".into()));
        }
        Ok(row)
    }

    /// Looks up the user to whom a client gives a feed. The nodes act in that user's name, so only an administrator may
    /// name another.
    fn new_owner(&self, who: &Principal, name: &str) -> Result<FeedOwner, Error> {
        if who.user() != Some(name) {
            self.guard.may(who, Permission::Administer)?;
        }

        let id = self.guard.access().and_then(|access| access.user_id(name));
        let id = id.ok_or_else(|| {
            Error::Bad(format!("there is no user `{:.64}`", name.escape_debug().to_string()))
        })?;
        Ok(FeedOwner { name: name.to_owned(), id })
    }

    fn check_feed_limits(&self, name: &str, spec: &FeedSpec) -> Result<(), Error> {
        let max_s = self.node.feed_retention_max.as_secs();
        if !(1..=max_s).contains(&spec.retention.as_secs()) {
            return Err(Error::Bad(format!(
                "`retention_s` must be from 1 to {max_s}, the node's `feeds.retention_max`"
            )));
        }

        let feeds = BucketFeed::list(self.feed_cluster());
        let others = feeds.iter().filter(|other| other.spec.owner == spec.owner && other.feed.name() != name);
        if self.guard.security() != Security::Off && others.count() >= FEEDS_PER_OWNER_MAX {
            self.guard.metrics().quota_exceeded.increment(1);
            return Err(Error::TooManyFeeds);
        }
        Ok(())
    }

    async fn own_feed(
        &self,
        who: &Principal,
        name: &str,
        cursor: Option<&Cursor>,
    ) -> Result<BucketFeed, Error> {
        self.guard.screen(who)?;
        check_name(name)?;

        let feed = BucketFeed::find(self.feed_cluster(), name, cursor).await?;
        feed.check_owner(&self.guard, who)?;
        Ok(feed)
    }

    fn feed_cluster(&self) -> &Cluster {
        self.services.registry.cluster()
    }
}

impl RunningPolls {
    /// Counts a poll until the result is dropped, and limits the size of its page.
    fn enter(&self, feed: u64, poll: &mut Poll) -> Result<Arc<()>, Error> {
        let mut feeds = self.0.lock();
        feeds.retain(|_, polls| Arc::strong_count(polls) > 1);

        // The map's own reference stands for the new poll.
        let polls = feeds.entry(feed).or_default();
        let count = Arc::strong_count(polls);
        if count > POLLS_MAX {
            return Err(Error::TooManyPolls);
        }

        poll.bytes_max = poll.bytes_max.min(POLLS_BYTES / count);
        Ok(Arc::clone(polls))
    }
}

/// Refuses a retention that would expire the feed at once.
async fn check_backlog_fits(feed: &BucketFeed, retention: Duration) -> Result<(), Error> {
    let oldest = feed.feed.status().await.oldest;
    if oldest < retention {
        return Ok(());
    }
    Err(Error::Bad(format!(
        "a retention of {} s would expire the feed, whose oldest pending change has waited for {} s",
        retention.as_secs(),
        oldest.as_secs()
    )))
}

fn check_name(name: &str) -> Result<(), Error> {
    crate::limits::check_length("a feed's name", name.as_bytes(), NAME_BYTES_MAX)
}
