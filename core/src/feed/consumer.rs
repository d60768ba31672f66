//! Push delivery: every node polls its share of a feed, and passes the changes to a [`ChangeConsumer`].
//!
//! The first live owner of a shard's first position polls that shard, without a lease. Two nodes can therefore deliver
//! one key around a failover, which the call logs repair.

mod batches;
mod call;
mod delivery;
mod deprecated;
mod error;
mod keys;
mod logs;
mod shard_log;

#[expect(deprecated, reason = "a released name")]
pub use deprecated::Consumer;
pub use error::{DeliveryCause, DeliveryError};

use super::{Feed, FeedError, Poll, RawChange};
use crate::vnode::BoxError;
use delivery::{Delivery, Turns};
use futures_util::future::BoxFuture;
use rondel_proto::boxed;
use std::{future::ready, time::Duration};

const CALL_TIMEOUT: Duration = Duration::from_mins(10);
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// The receiver of a feed's changes: see [`Feed::deliver_to`].
///
/// The feed's status shows only the `Display` text of an error, so that text **must** include the cause.
pub trait ChangeConsumer: Send + Sync {
    /// Returns the most changes per call. A batch that keeps failing is bisected, until the keys at fault are alone.
    fn batch_max(&self) -> usize {
        1
    }

    /// Returns how long a call may take. Default: ten minutes.
    fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT
    }

    /// Returns the longest pause before a key whose delivery has failed is tried again. Default: ten minutes.
    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    /// Whether the errors of deliveries may quote stored values. The node then keeps them out of its log.
    fn has_confidential_errors(&self) -> bool {
        false
    }

    /// Adjusts the limits and replication factors of the next poll.
    ///
    /// # Errors
    /// A reason to pause the feed. It becomes the [last error](super::FeedStatus::last_error).
    fn prepare(&self, poll: &mut Poll) -> Result<(), BoxError> {
        let _ = poll;
        Ok(())
    }

    /// Handles changes. `Ok` acknowledges them. After an error, a panic or a timeout they come again. A key that
    /// fails alone backs off from a second to [`ChangeConsumer::backoff_max`].
    ///
    /// **Must** be idempotent. Around a failover, two nodes may deliver the same key in any order. With
    /// [call logs](crate::Cluster::enable_call_logs), the current state then comes again, and [`RawChange::sequence`]
    /// tells the order.
    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), DeliveryError>>;

    /// Decides on a change that has failed alone with this error. `true` acknowledges it, for example once the consumer
    /// has stored it as a dead letter. By default it is retried.
    ///
    /// # Errors
    /// The change is retried, and the error is reported with the first.
    fn give_up<'a>(&'a self, change: &'a RawChange, error: &'a str) -> BoxFuture<'a, Result<bool, BoxError>> {
        let _ = (change, error);
        Box::pin(ready(Ok(false)))
    }
}

impl Feed {
    /// Delivers this node's share of the changes until the feed has expired or is deleted, and returns that error.
    /// Every node **must** run it, and only once at a time.
    #[boxed]
    pub async fn deliver_to(&self, consumer: &dyn ChangeConsumer) -> FeedError {
        Delivery::new(self, consumer, &Turns::default()).run().await
    }
}
