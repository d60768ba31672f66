//! Change feeds on buckets of objects, CRDTs and consistent keys (docs/using/feeds.md).
//!
//! Core's feeds know only services and row keys. This module maps them to buckets, decodes their changes, and decides
//! who may receive them. Polled and pushed pages take the same steps: admit, prepare, decode and bill.

mod change;
mod dead_letters;
mod permissions;
mod push;
mod spec;
mod target;

pub(crate) use change::{Change, ChangedValue};
pub(crate) use dead_letters::LetterBox;
pub(crate) use permissions::bill;
pub use push::Pusher;
pub(crate) use spec::{ATTEMPTS_MAX_RANGE, FeedUpdate};
pub use spec::{DeadLetters, FeedOwner, FeedSpec, FeedTarget};

use crate::{operations::Error, riak_json::batch::text};
use futures_util::{StreamExt as _, stream};
use rondel_buckets::{Buckets, bucket_bytes};
use rondel_core::{
    Cluster,
    feed::{Cursor, FailingKey, Feed, FeedError, FeedState, FeedStatus, Poll, Start},
};
use serde_json::{Value, json};
use std::time::Duration;

/// The longest retention that a user may choose, unless the node's configuration sets another.
pub const RETENTION_MAX_DEFAULT: Duration = Duration::from_hours(7 * 24);
/// The most feeds whose status a listing requests at once.
const STATUS_REQUESTS_MAX: usize = 16;

/// A feed on a bucket.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BucketFeed {
    /// Core's handle.
    pub feed: Feed,
    /// The definition.
    pub spec: FeedSpec,
}

impl BucketFeed {
    /// Returns the cluster's feeds on buckets, sorted by name.
    #[must_use]
    pub fn list(cluster: &Cluster) -> Vec<Self> {
        cluster.feeds().list().into_iter().filter_map(Self::of).collect()
    }

    /// Returns `None` for a feed of another service, or one whose settings this release does not understand.
    #[must_use]
    pub fn of(feed: Feed) -> Option<Self> {
        Some(Self { spec: FeedSpec::from_definition(feed.definition())?, feed })
    }

    /// Asks the members for the backlog of each feed.
    pub async fn with_statuses(feeds: Vec<Self>) -> Vec<(Self, FeedStatus)> {
        stream::iter(feeds).map(Self::with_status).buffered(STATUS_REQUESTS_MAX).collect().await
    }

    /// Returns the feed as the HTTP and admin APIs describe it.
    #[must_use]
    pub fn to_json(&self, status: &FeedStatus) -> Value {
        let spec = &self.spec;
        let mut json = json!({
            "name": self.feed.name(),
            "type": text(spec.bucket.kind()),
            "bucket": text(spec.bucket.name()),
            "prefix": text(&spec.prefix),
            "from": if spec.start == Start::Now { "now" } else { "start" },
            "retention_s": spec.retention.as_secs(),
            "state": self.state_name(),
            "pending": status.pending,
            "oldest_s": status.oldest.as_secs(),
        });

        for (name, value) in [
            ("owner", spec.owner.as_ref().map(|owner| owner.name.as_str())),
            ("webhook", spec.webhook()),
            ("hook", spec.hook()),
            ("last_error", status.last_error.as_deref()),
        ] {
            if let Some(value) = value {
                json[name] = value.into();
            }
        }
        if spec.expiries {
            json["expiries"] = true.into();
        }
        if let Some(letters) = &spec.dead_letters {
            json["dead_letters"] = text(letters.bucket.name());
            json["attempts_max"] = letters.attempts_max.into();
        }
        json
    }

    /// Returns the keys whose changes have been deferred, without their bucket and sorted.
    pub(crate) async fn failing_keys(&self) -> Vec<FailingKey> {
        let mut keys = self.feed.failing_keys().await;
        keys.iter_mut().for_each(|failing| failing.key = failing.key.slice(bucket_bytes(&failing.key)..));
        keys.sort_by(|one, other| one.key.cmp(&other.key));
        keys
    }

    pub(crate) async fn find(
        cluster: &Cluster,
        name: &str,
        cursor: Option<&Cursor>,
    ) -> Result<Self, FeedError> {
        Self::of(cluster.feeds().find(name, cursor).await?)
            .ok_or_else(|| FeedError::NotFound(name.to_owned()))
    }

    pub(crate) async fn with_status(self) -> (Self, FeedStatus) {
        let status = self.feed.status().await;
        (self, status)
    }

    pub(crate) fn state_name(&self) -> &'static str {
        match self.feed.state() {
            FeedState::Creating => "creating",
            FeedState::Active => "active",
            _ => "expired",
        }
    }

    /// Tells a poll whether it reports expiries, and the replication factors that the bucket's keys may have now.
    pub(crate) fn prepare(&self, buckets: &Buckets, poll: &mut Poll) -> Result<(), Error> {
        poll.expiries = self.spec.expiries;
        poll.n_vals = Some(buckets.written_n_vals(&self.spec.bucket)?);
        Ok(())
    }
}
