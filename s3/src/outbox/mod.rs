//! Delivery of events and replicated versions from the outboxes of heads (docs/internals/s3-internals.md).
//!
//! Each destination of a bucket has a change feed of the bucket's heads, so one that is down delays no other. The feed only
//! says which heads to look at. A new feed starts with all of them, so the loss of a feed loses no delivery.

mod event;
mod feeds;
mod notify;
mod replicate;

pub use event::{Event, EventBatch, EventKind};
pub use feeds::Backlog;
pub use replicate::ReplicationStatus;

use crate::{
    Bucket, Error, Replication, Store, Version,
    head::{Command, Context, Head, HeadKey, OutboxChange},
    mutant::Mutant,
};
use feeds::Destination;
use futures_util::future::{BoxFuture, join};
use rondel_core::{
    env::TaskHandle,
    feed::{Consumer, Feed, FeedState, Poll, RawChange},
    proto::boxed,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// The most requests with events or small versions that a node has in flight to one destination.
const SMALL_REQUESTS_MAX: usize = 16;
/// The most large versions that a node sends to one destination at once.
const LARGE_REQUESTS_MAX: usize = 4;
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// Long enough for the largest object on a slow link.
const CALL_TIMEOUT: Duration = Duration::from_hours(30 * 24);

/// Carries events and versions out of the cluster.
///
/// Delivery is at least once: after an error it is repeated without limit. A call **must** fail when it makes no progress.
pub trait Transport: Send + Sync {
    /// Sends events to their webhook.
    fn notify<'a>(&'a self, batch: &'a EventBatch) -> BoxFuture<'a, Result<(), String>>;

    /// Gives a version to [`Store::update_replica`] or [`Store::put_replica`] in the remote cluster.
    fn replicate<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: &'a Version,
    ) -> BoxFuture<'a, Result<(), String>>;
}

impl Store {
    /// Delivers this node's share of all events and replicated versions until the future is dropped. Every node must run it.
    #[boxed]
    pub async fn run_outbox(self, transport: Arc<dyn Transport>) {
        let mut feeds = self.0.cluster.feeds();
        while !self.has_excluded_earlier_releases() {
            feeds.changed().await;
        }

        let consume = async {
            let mut tasks = BTreeMap::new();
            loop {
                let mut ended = std::mem::take(&mut tasks);
                for (feed, destination) in self.outbox_feeds() {
                    let id = feed.id();
                    if feed.state() == FeedState::Active {
                        tasks.insert(
                            id,
                            ended
                                .remove(&id)
                                .unwrap_or_else(|| self.spawn_courier(feed, destination, &transport)),
                        );
                    }
                }
                drop(ended);
                feeds.changed().await;
            }
        };
        join(consume, self.maintain_feeds()).await;
    }

    pub(crate) async fn change_outbox(&self, key: &HeadKey, change: OutboxChange) -> Result<(), Error> {
        self.execute(key, Command::Outbox(change), Context::default()).await.map(drop)
    }

    fn spawn_courier(
        &self,
        feed: Feed,
        destination: Destination,
        transport: &Arc<dyn Transport>,
    ) -> AbortOnDrop {
        let courier = Courier {
            store: self.clone(),
            transport: transport.clone(),
            destination,
            small_requests: Semaphore::new(SMALL_REQUESTS_MAX),
            large_requests: Semaphore::new(LARGE_REQUESTS_MAX),
        };
        AbortOnDrop(self.env().spawn("s3-outbox", async move {
            feed.consume(&courier).await;
        }))
    }
}

struct AbortOnDrop(TaskHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// One node's consumer of one destination's feed.
struct Courier {
    store: Store,
    transport: Arc<dyn Transport>,
    destination: Destination,
    small_requests: Semaphore,
    large_requests: Semaphore,
}

impl Consumer for Courier {
    fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT
    }

    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    fn prepare(&self, poll: &mut Poll) -> Result<(), String> {
        let replicas = self.store.replicas().map_err(|error| error.to_string())?;
        poll.n_vals = Some(replicas..=replicas);
        Ok(())
    }

    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            for change in changes {
                let head = change.register::<Head>().map_err(|error| error.to_string())?;
                let Some((key, head)) = HeadKey::decode(&change.key).zip(head) else { continue };

                let drained = match &self.destination.webhook {
                    Some(webhook) => self.drain_events(&key, &head.value, webhook).await,
                    None => self.drain_ranges(&key, &head.value).await,
                };
                drained.map_err(|error| format!("key {:.200}: {error}", format!("{:?}", key.key())))?;
            }
            Ok(())
        })
    }
}

impl Courier {
    /// Converts the result of a call of the transport.
    fn checked(&self, sent: Result<(), String>) -> Result<(), Error> {
        if self.store.breaks(Mutant::AcknowledgeFailedDelivery) {
            Ok(())
        } else {
            sent.map_err(Error::Unavailable)
        }
    }
}
