//! Change feeds: creating them, and reading their changes with acknowledgements (docs/using/feeds.md).
//!
//! A poll may wait for long, so it takes an exclusive connection. Every request may be repeated on any node.

use crate::{Bucket, Client, Error, Map, Object, attempts::Attempts, routing};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{
    Code,
    feed::{
        self, FeedAction, FeedMessage, RondelChange, RondelDeferral, RondelFeedDefinition, RondelFeedReq,
        RondelFeedResp, RondelFeedUpdate, RondelPollReq, RondelPollResp,
    },
    messages::DataType,
};
use std::time::Duration;

/// A feed's definition, state and backlog.
pub type FeedStatus = feed::RondelFeedStatus;

/// The longest wait of one poll. A node that hangs is noticed after this time plus the client's timeout.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The most receipts in a request, and the most bytes of them. A receipt contains its key.
const RECEIPTS_MAX: usize = 1_024;
const RECEIPT_BYTES_MAX: usize = 1 << 20;
/// No node keeps more of an error.
const ERROR_CHARS_MAX: usize = 4_096;

/// A handle to a change feed, which keeps one consumer's cursor and unsent acknowledgements.
///
/// A change is delivered until it is acknowledged. Use one consumer per feed or [shard](Self::shard) at a time.
///
/// ```no_run
/// use rondel_client::{Client, Error, FeedOptions};
///
/// async fn follow(client: &Client) -> Result<(), Error> {
///     let mut feed = client.feed("mail");
///     feed.create(&client.bucket("orders"), FeedOptions::default()).await?;
///     loop {
///         for change in feed.next().await? {
///             println!("{:?} is now {:?}", change.key(), change.object());
///             feed.ack(&change);
///         }
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Feed {
    client: Client,
    /// The next poll, without its receipts.
    poll: RondelPollReq,
    receipts: Vec<String>,
    is_caught_up: bool,
}

/// The options of a new feed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedOptions {
    /// The feed covers the keys that start with these bytes.
    pub prefix: Bytes,
    /// Whether to leave out the existing keys. Creating such a feed needs all nodes to be up.
    pub from_now: bool,
    /// The feed expires once a change has been unacknowledged for this long, in whole seconds. Default: 3 days.
    pub retention: Option<Duration>,
    /// The name of a webhook in the nodes' configuration, to which they push the changes.
    pub webhook: Option<String>,
    /// The name of a post-commit script, which the nodes run for each change.
    pub hook: Option<String>,
    /// Whether a key whose value expires is delivered again, as deleted.
    pub expiries: bool,
    /// The bucket of the default type for the changes that keep failing or are [rejected](Feed::reject).
    pub dead_letters: Option<Bytes>,
    /// The number of failed attempts after which a change becomes a dead letter: 1 to 1,000. Default: 10.
    pub attempts_max: Option<u32>,
}

/// New settings of a feed. Absent ones stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedUpdate {
    /// See [`FeedOptions::retention`].
    pub retention: Option<Duration>,
    /// The user who gets the feed. Only an administrator may name another user.
    pub owner: Option<String>,
    /// See [`FeedOptions::webhook`]. It replaces the feed's webhook or hook.
    pub webhook: Option<String>,
    /// See [`FeedOptions::hook`]. It replaces the feed's webhook or hook.
    pub hook: Option<String>,
    /// See [`FeedOptions::dead_letters`]. An empty name turns them off.
    pub dead_letters: Option<Bytes>,
    /// See [`FeedOptions::attempts_max`].
    pub attempts_max: Option<u32>,
}

/// The result of [`Feed::retry_dead_letters`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryCounts {
    /// The keys that are delivered again.
    pub retried: u64,
    /// The deleted keys of which the cluster has no trace. Their letters stay.
    pub gone: u64,
}

/// The state of a key that has changed.
#[derive(Debug, Clone)]
pub struct Change(RondelChange);

/// The value of a CRDT.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Crdt {
    /// A counter's value.
    Counter(i64),
    /// The elements of a set or a grow-only set.
    Set(Vec<Bytes>),
    /// A map's fields.
    Map(Map),
    /// A HyperLogLog's estimate.
    HyperLogLog(u64),
}

impl Client {
    /// Returns a handle to a change feed.
    pub fn feed(&self, name: impl Into<String>) -> Feed {
        let mut poll = RondelPollReq::default();
        poll.name = name.into();
        Feed { client: self.clone(), poll, receipts: Vec::new(), is_caught_up: false }
    }

    /// Returns the user's feeds, or all feeds for an administrator, sorted by name.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn feeds(&self) -> Result<Vec<FeedStatus>, Error> {
        Ok(self.manage_feed(&RondelFeedReq::new(FeedAction::List, "")).await?.feeds)
    }

    async fn manage_feed(&self, request: &RondelFeedReq) -> Result<RondelFeedResp, Error> {
        exchange(self.attempts(), request, Duration::ZERO, Some).await
    }
}

impl Feed {
    /// Reads only part `index` of `count` equal parts of the ring, so that several consumers share the work.
    #[must_use]
    pub fn shard(mut self, index: u32, count: u32) -> Self {
        self.poll.shard = index;
        self.poll.shards = Some(count);
        self
    }

    /// Sets the most changes in a page: 1 to 256. Default: 100.
    #[must_use]
    pub fn limit(mut self, changes: u32) -> Self {
        self.poll.limit = Some(changes.max(1));
        self
    }

    /// Creates the feed unless it exists, and returns whether it is new.
    ///
    /// # Errors
    /// [`Error`], also if the feed has another definition or has [expired](Error::is_feed_expired).
    pub async fn create(&self, bucket: &Bucket, options: FeedOptions) -> Result<bool, Error> {
        let mut definition = RondelFeedDefinition::default();
        definition.r#type.clone_from(&bucket.kind);
        definition.bucket = bucket.name.clone();
        definition.prefix = options.prefix;
        definition.from_now = options.from_now;
        definition.retention_s = options.retention.map(|retention| retention.as_secs());
        definition.webhook = options.webhook;
        definition.hook = options.hook;
        definition.expiries = options.expiries;
        definition.dead_letters = options.dead_letters;
        definition.attempts_max = options.attempts_max;

        // A node of an earlier release would ignore these options, but refuses the action that came with them.
        let has_options =
            definition.expiries || definition.dead_letters.is_some() || definition.attempts_max.is_some();
        let mut request =
            self.request(if has_options { FeedAction::CreateWithOptions } else { FeedAction::Create });
        request.definition = Some(definition);
        Ok(self.client.manage_feed(&request).await?.created)
    }

    /// Sends the acknowledgements, and waits until there are changes. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error`] of the last attempt. Unless the feed has [expired](Error::is_feed_expired), no change is lost, and the
    /// call may be repeated.
    pub async fn next(&mut self) -> Result<Vec<Change>, Error> {
        loop {
            let changes = self.poll(WAIT_MAX).await?;
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// As [`next`](Self::next), but returns no changes after `wait` or ten seconds, whichever is less.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<Change>, Error> {
        while self.sendable_receipts() < self.receipts.len() {
            self.send(Some(0), Duration::ZERO).await?;
        }

        let page = self.send(self.poll.limit, wait.min(WAIT_MAX)).await?;
        self.poll.cursor = Some(page.cursor);
        self.is_caught_up = page.caught_up;
        Ok(page.changes.into_iter().map(Change).collect())
    }

    /// Whether the last poll has found nothing pending. A page can also be empty while nodes are down or scanning.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Acknowledges a change with the next poll, [`flush`](Self::flush) or [`close`](Self::close).
    pub fn ack(&mut self, change: &Change) {
        self.receipts.push(change.0.receipt.clone());
    }

    /// Puts a change back after a failed attempt, so that it comes again after `delay` and holds up no other. By default
    /// the delay doubles from a second to ten minutes. A write of the key makes it due at once.
    ///
    /// # Errors
    /// [`Error`] of the last attempt, also for a delay of over 7 days. The change then comes early.
    pub async fn defer(&self, change: &Change, delay: Option<Duration>, error: &str) -> Result<(), Error> {
        let mut deferral = change.failed_with(error);
        deferral.ms = delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));

        let mut request = self.request(FeedAction::PutBack);
        request.defer.push(deferral);
        self.client.manage_feed(&request).await.map(drop)
    }

    /// Makes a dead letter of a change that can never be handled.
    ///
    /// # Errors
    /// [`Error`] of the last attempt, also if the feed has no [dead letters](FeedOptions::dead_letters).
    pub async fn reject(&self, change: &Change, error: &str) -> Result<(), Error> {
        let mut request = self.request(FeedAction::PutBack);
        request.reject.push(change.failed_with(error));
        self.client.manage_feed(&request).await.map(drop)
    }

    /// Delivers a key's current state now, and removes its dead letter. Returns false if the cluster has no trace of the key.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn retry(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let mut request = self.request(FeedAction::Retry);
        request.key = Bytes::copy_from_slice(key.as_ref());
        Ok(self.client.manage_feed(&request).await?.retried > 0)
    }

    /// [Retries](Self::retry) every key that has a dead letter.
    ///
    /// # Errors
    /// [`Error`] of the last attempt, also if the feed has no dead letters. The call may be repeated.
    pub async fn retry_dead_letters(&self) -> Result<RetryCounts, Error> {
        let mut request = self.request(FeedAction::RetryDeadLetters);
        let mut counts = RetryCounts::default();
        loop {
            let response = self.client.manage_feed(&request).await?;
            counts.retried += response.retried;
            counts.gone += response.gone;

            request.after = response.next;
            if request.after.is_none() {
                return Ok(counts);
            }
        }
    }

    /// Sends the acknowledgements.
    ///
    /// # Errors
    /// [`Error`] of the last attempt. The handle keeps the acknowledgements that it could not send.
    pub async fn flush(&mut self) -> Result<(), Error> {
        while !self.receipts.is_empty() {
            self.send(Some(0), Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Sends the last acknowledgements. If the handle is dropped instead, their changes are delivered again.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn close(mut self) -> Result<(), Error> {
        self.flush().await
    }

    /// Returns the feed's definition, state and backlog.
    ///
    /// # Errors
    /// [`Error`], also if there is no such feed.
    pub async fn status(&self) -> Result<FeedStatus, Error> {
        let only = |mut response: RondelFeedResp| response.feeds.pop();
        exchange(self.client.attempts(), &self.request(FeedAction::Status), Duration::ZERO, only).await
    }

    /// Changes the feed's settings, keeps its backlog, and returns its status.
    ///
    /// # Errors
    /// [`Error`], also if there is no such feed, or it has [expired](Error::is_feed_expired).
    pub async fn update(&self, settings: FeedUpdate) -> Result<FeedStatus, Error> {
        let mut update = RondelFeedUpdate::default();
        update.retention_s = settings.retention.map(|retention| retention.as_secs());
        update.owner = settings.owner;
        update.webhook = settings.webhook;
        update.hook = settings.hook;
        update.dead_letters = settings.dead_letters;
        update.attempts_max = settings.attempts_max;

        let mut request = self.request(FeedAction::Update);
        request.update = Some(update);
        let only = |mut response: RondelFeedResp| response.feeds.pop();
        exchange(self.client.attempts(), &request, Duration::ZERO, only).await
    }

    /// Acknowledges a key's current state without delivering it, and returns whether it was pending.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn skip(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let mut request = self.request(FeedAction::Skip);
        request.key = Bytes::copy_from_slice(key.as_ref());
        Ok(self.client.manage_feed(&request).await?.skipped)
    }

    /// Deletes the feed.
    ///
    /// # Errors
    /// [`Error`], also if there is no such feed.
    pub async fn delete(self) -> Result<(), Error> {
        // As with a key, a retry that finds nothing must not hide that an earlier attempt may have succeeded.
        let attempts = self.client.attempts().of_message(Code::RpbDelReq);
        exchange(attempts, &self.request(FeedAction::Delete), Duration::ZERO, |_: RondelFeedResp| Some(()))
            .await
    }

    fn request(&self, action: FeedAction) -> RondelFeedReq {
        RondelFeedReq::new(action, &self.poll.name)
    }

    /// Polls with the receipts that fit into a request, and forgets them once a node has answered.
    async fn send(&mut self, limit: Option<u32>, wait: Duration) -> Result<RondelPollResp, Error> {
        let mut request = self.poll.clone();
        request.ack = self.receipts[..self.sendable_receipts()].to_vec();
        request.limit = limit;
        request.wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);

        let page = exchange(self.client.attempts(), &request, wait, Some).await?;
        self.receipts.drain(..request.ack.len());
        Ok(page)
    }

    fn sendable_receipts(&self) -> usize {
        let mut bytes = 0;
        let fits = |receipt: &&String| {
            let has_room = bytes < RECEIPT_BYTES_MAX;
            bytes += receipt.len();
            has_room
        };
        self.receipts.iter().take(RECEIPTS_MAX).take_while(fits).count()
    }
}

impl Change {
    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// Returns the identifier of this state of the key, for deduplication. Versions have no order.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.0.version
    }

    /// Returns the number of failed attempts at this state of the key.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// Whether the key was deleted, or has expired.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.0.object.is_none() && self.0.crdt.is_none()
    }

    /// Returns the object, or `None` if it was deleted or the bucket holds CRDTs.
    #[must_use]
    pub fn object(&self) -> Option<Object> {
        Object::of(self.0.object.clone()?)
    }

    /// Returns the CRDT's value, or `None` if it was deleted or the bucket holds objects.
    #[must_use]
    pub fn crdt(&self) -> Option<Crdt> {
        let fetched = self.0.crdt.as_ref()?;
        let value = fetched.value.clone()?;
        Some(match DataType::try_from(fetched.r#type).ok()? {
            DataType::Counter => Crdt::Counter(value.counter_value()),
            DataType::Set => Crdt::Set(value.set_value),
            DataType::Gset => Crdt::Set(value.gset_value),
            DataType::Map => Crdt::Map(Map::of(value.map_value)),
            DataType::Hll => Crdt::HyperLogLog(value.hll_value()),
        })
    }

    /// Returns the change as the server has sent it, with all metadata.
    #[must_use]
    pub fn message(&self) -> &RondelChange {
        &self.0
    }

    fn failed_with(&self, error: &str) -> RondelDeferral {
        let mut deferral = RondelDeferral::default();
        deferral.receipt.clone_from(&self.0.receipt);
        deferral.error = error.chars().take(ERROR_CHARS_MAX).collect();
        deferral
    }
}

/// Sends a request that may take `wait` longer than the timeout. `read` returns `None` for an incomplete response.
async fn exchange<A: FeedMessage, T>(
    mut attempts: Attempts,
    request: &impl FeedMessage,
    wait: Duration,
    read: fn(A) -> Option<T>,
) -> Result<T, Error> {
    let mut frame = BytesMut::new();
    request.put(&mut frame);

    loop {
        let attempt = async {
            let mut connection = attempts.host().connection().await?;
            let payload = connection.extension(&frame, A::CODE, wait, u32::MAX as usize).await;
            attempts.host().put_back(connection);

            let response = A::read(payload?).map_err(routing::invalid)?;
            read(response).ok_or_else(|| routing::invalid("the response is incomplete"))
        };
        match attempt.await {
            Ok(response) => return Ok(response),
            Err(error) => attempts.failed(error).await?,
        }
    }
}
