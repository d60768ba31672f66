//! Typed changes, and the reader that keeps a consumer's cursor and receipts.

use super::{
    Deferral, Feed, FeedDefinition, FeedError, Poll, RECEIPTS_MAX, RawChange, Receipt, Start, WAIT_MAX,
};
use crate::{
    Cluster,
    caspaxos::Item,
    consensus::FORMAT_OF_DELIVERY,
    entity::{self, Entity},
    register::{self, Register, Versioned},
    table::Entry,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, boxed};
use std::time::Duration;

/// The pause before a reader repeats a request that found the feed unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The state of a key that has changed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Change<T> {
    /// The key.
    pub key: Bytes,
    /// The value, or `None` if it was deleted or has expired.
    pub value: Option<T>,
    /// Identifies this state of the key, for deduplication. Versions have no order.
    pub version: u64,
    /// See [`RawChange::attempts`].
    pub attempts: u32,
    /// See [`RawChange::sequence`].
    pub sequence: Option<u64>,
    receipt: Receipt,
}

pub(super) type Decode<T> = fn(&RawChange) -> Result<Option<T>, FeedError>;

/// Defines and opens a feed: see [`Cluster::feed`].
#[derive(Debug)]
#[must_use = "the feed is created by `open`"]
pub struct FeedBuilder<T> {
    cluster: Cluster,
    name: String,
    definition: FeedDefinition,
    poll: Poll,
    decode: Decode<T>,
}

/// Reads a feed in pages. Use one reader per feed or shard at a time, for example in a singleton.
#[derive(Debug)]
pub struct FeedReader<T> {
    raw: RawReader,
    decode: Decode<T>,
}

#[derive(Debug)]
struct RawReader {
    feed: Feed,
    poll: Poll,
    /// The last poll has returned changes, which come again unless they are acknowledged.
    has_page: bool,
}

impl Cluster {
    /// Returns a builder for a feed of a durable table's entries.
    ///
    /// To get each key's states in order, read the feed from one place, such as a singleton:
    ///
    /// ```
    /// use rondel_core::{prelude::*, table::Entry};
    ///
    /// async fn follow<E: Entry>(node: Cluster) -> Result<(), BoxError> {
    ///     let mut feed = node.feed::<E>("mirror").open().await?;
    ///     loop {
    ///         for change in feed.next().await? {
    ///             println!("{:?} has changed", change.key);
    ///             feed.ack(&change);
    ///         }
    ///     }
    /// }
    /// ```
    pub fn feed<E: Entry>(&self, name: &str) -> FeedBuilder<E> {
        FeedBuilder::new(self, name, E::NAME, RawChange::entry)
    }

    /// Returns a builder for a feed of a register type's values.
    pub fn register_feed<R: Register>(&self, name: &str) -> FeedBuilder<Versioned<R>> {
        FeedBuilder::new(self, name, R::NAME, RawChange::register)
    }
}

impl<T> FeedBuilder<T> {
    fn new(cluster: &Cluster, name: &str, service: &str, decode: Decode<T>) -> Self {
        let definition = FeedDefinition::new(service);
        let poll = Poll { wait: WAIT_MAX, ..Poll::default() };
        Self { cluster: cluster.clone(), name: name.to_owned(), definition, poll, decode }
    }

    /// Limits the feed to the keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.definition.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Sets whether existing keys are delivered. By default they are.
    pub fn start(mut self, start: Start) -> Self {
        self.definition.start = start;
        self
    }

    /// Sets how long a change may stay unacknowledged before the feed expires. Default: 3 days.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.definition.retention = retention;
        self
    }

    /// Reads only part `index` of `count` equal parts of the ring, so that several readers share the work.
    pub fn shard(mut self, index: u32, count: u32) -> Self {
        self.poll.shard = (index, count);
        self
    }

    /// Delivers a value again as a delete once it has expired. This permanently excludes earlier releases from the cluster.
    pub fn expiries(mut self) -> Self {
        self.poll.expiries = true;
        self
    }

    /// Creates the feed unless it exists, and returns a reader of its unacknowledged changes.
    ///
    /// # Errors
    /// As [`Feeds::create`](super::Feeds::create).
    pub async fn open(self) -> Result<FeedReader<T>, FeedError> {
        if self.poll.expiries {
            self.cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;
        }
        let feeds = self.cluster.feeds();
        feeds.create(&self.name, &self.definition).await?;

        let raw = RawReader { feed: feeds.get(&self.name)?, poll: self.poll, has_page: false };
        Ok(FeedReader { raw, decode: self.decode })
    }
}

impl<T> FeedReader<T> {
    /// Sends the acknowledgements, and waits for at least one change, also through outages. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// [`FeedError::Expired`] or [`FeedError::NotFound`], which are final. [`FeedError::Unavailable`] if this node does
    /// not serve, and [`FeedError::Undecodable`] if a page has only values of an unknown schema.
    pub async fn next(&mut self) -> Result<Vec<Change<T>>, FeedError> {
        let mut changes = Vec::new();
        let mut failure = None;
        for raw in self.raw.next().await? {
            match raw.decoded(self.decode) {
                Ok(change) => changes.push(change),
                Err(error) => failure = Some(error),
            }
        }

        failure.filter(|_| changes.is_empty()).map_or(Ok(changes), Err)
    }

    /// Acknowledges a change with the next call of [`next`](Self::next) or [`close`](Self::close).
    pub fn ack(&mut self, change: &Change<T>) {
        self.raw.poll.receipts.push(change.receipt.clone());
    }

    /// Puts a change back after a failed attempt. Without a `delay` it backs off from a second to ten minutes.
    ///
    /// # Errors
    /// As [`Feed::defer`].
    pub async fn defer(
        &self,
        change: &Change<T>,
        delay: Option<Duration>,
        error: &str,
    ) -> Result<(), FeedError> {
        let deferral = Deferral { receipt: change.receipt.clone(), delay, error: error.to_owned() };
        self.raw.feed.defer(&[deferral]).await
    }

    /// Sends the remaining acknowledgements. The feed continues to collect changes.
    ///
    /// # Errors
    /// As [`Feed::acknowledge`].
    pub async fn close(mut self) -> Result<(), FeedError> {
        self.raw.flush(0).await
    }
}

impl RawReader {
    #[boxed]
    async fn next(&mut self) -> Result<Vec<RawChange>, FeedError> {
        let shared = self.feed.cluster.shared().clone();
        if std::mem::take(&mut self.has_page) && self.poll.receipts.is_empty() {
            shared.env.sleep(RETRY_PAUSE).await;
        }

        loop {
            let page = async {
                self.flush(RECEIPTS_MAX).await?;
                self.feed.next(&self.poll).await
            };
            match page.await {
                Ok(page) => {
                    self.poll.receipts.clear();
                    self.poll.cursor = Some(page.cursor);
                    if !page.changes.is_empty() {
                        self.has_page = true;
                        return Ok(page.changes);
                    }
                }
                Err(FeedError::Unavailable(_)) if shared.topology_for_requests().is_ok() => {
                    shared.env.sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends receipts until at most `keep` are left.
    async fn flush(&mut self, keep: usize) -> Result<(), FeedError> {
        let receipts = &mut self.poll.receipts;
        while receipts.len() > keep {
            let rest = receipts.len().saturating_sub(RECEIPTS_MAX);
            self.feed.acknowledge(&receipts[rest..]).await?;
            receipts.truncate(rest);
        }
        Ok(())
    }
}

impl RawChange {
    /// Returns the key's item, as a quorum read of its service would. A tombstone is an item.
    ///
    /// # Errors
    /// [`FeedError::Undecodable`] if `I` is not the service's item type.
    pub fn item<I: Wire>(&self) -> Result<Option<Msg<I>>, FeedError> {
        self.item.clone().map(Msg::from_bytes).transpose().map_err(|bad| self.undecodable(&bad))
    }

    /// Returns the value of a register, or `None` if it was deleted.
    ///
    /// # Errors
    /// [`FeedError::Undecodable`] if the value has a schema that [`Register::migrate`] does not convert.
    pub fn register<R: Register>(&self) -> Result<Option<Versioned<R>>, FeedError> {
        let Some(item) = self.item::<Item>()? else { return Ok(None) };
        register::versioned(&item.to_owned()).map_err(|error| self.undecodable(&error))
    }

    pub(super) fn entity<E: Entity>(&self) -> Result<Option<Versioned<E>>, FeedError> {
        let Some(item) = self.item::<Item>()? else { return Ok(None) };
        entity::versioned(&item.to_owned()).map_err(|error| self.undecodable(&error))
    }

    pub(super) fn entry<E: Entry>(&self) -> Result<Option<E>, FeedError> {
        Ok(self.item::<E>()?.map(|item| item.to_owned()))
    }

    pub(super) fn decoded<T>(&self, decode: Decode<T>) -> Result<Change<T>, FeedError> {
        let value = decode(self)?;
        let Self { version, attempts, sequence, .. } = *self;
        Ok(Change {
            key: self.key.clone(),
            value,
            version,
            attempts,
            sequence,
            receipt: self.receipt.clone(),
        })
    }

    fn undecodable(&self, reason: &dyn std::error::Error) -> FeedError {
        FeedError::Undecodable { key: self.key.clone(), reason: reason.to_string() }
    }
}
