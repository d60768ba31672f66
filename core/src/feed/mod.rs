//! Change feeds: durable subscriptions to the keys of a table or register type (docs/internals/consensus.md).
//!
//! **After an acknowledged write or delete, the consumer gets that state of the key or a later one, or
//! [`FeedError::Expired`].** A change is delivered until it is acknowledged. A consumer that sends one request at a time
//! never sees a key go back. A feed carries states rather than every write, and has no order across keys.
//!
//! ```
//! use rondel_core::{feed::Change, node::Builder, prelude::*};
//!
//! #[wire]
//! #[derive(Default, Mergeable)]
//! struct Order {
//!     items: Counter,
//! }
//!
//! #[table("orders")]
//! impl Order {
//!     #[update(1)]
//!     fn add(&mut self, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
//!         self.items.add(1, ctx)
//!     }
//! }
//!
//! async fn mail(_node: Cluster, change: Change<Order>) -> Result<(), BoxError> {
//!     println!("{:?} is now {:?}", change.key, change.value);
//!     Ok(())
//! }
//!
//! fn services(node: Builder) -> Builder {
//!     node.table::<Order>(Durable).on_change::<Order>("mail", mail)
//! }
//! ```
//!
//! | to | use |
//! |---|---|
//! | have the cluster call a function for each change | [`Builder::on_change`](crate::node::Builder::on_change) |
//! | read the changes in a loop of your own | [`Cluster::feed`], [`Cluster::register_feed`] |
//! | manage feeds, or serve them to clients | [`Cluster::feeds`] |

mod call_log;
mod consumer;
mod definition;
mod handle;
mod handler;
pub(crate) mod mark_upkeep;
mod reader;
pub(crate) mod request;

pub(crate) use call_log::CallLog;
#[expect(deprecated, reason = "a released name")]
pub use consumer::Consumer;
pub use consumer::{ChangeConsumer, DeliveryCause, DeliveryError};
pub use definition::{FeedDefinition, FeedState, RETENTION_DEFAULT, Start};
pub use handle::Feed;
pub use handler::ChangeHandler;
pub use reader::{Change, FeedBuilder, FeedReader};
pub use request::{
    CHANGES_MAX, Cursor, DEFERRAL_MAX, Deferral, FAILING_KEYS_MAX, FailingKey, FeedError, FeedStatus, Page,
    Poll, RECEIPTS_MAX, RawChange, Receipt, WAIT_MAX,
};

use crate::{
    Cluster,
    consensus::{FEEDS, FeedPhase, FeedRecord, PropertySet},
    env::wake_in_order,
    topology::Topology,
};
use rondel_proto::boxed;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The most feeds of a cluster, including expired ones.
pub const FEEDS_MAX: usize = 256;
/// The most feeds that cover one key. Each adds a small row to every write of the key.
pub const FEEDS_PER_KEY_MAX: usize = 8;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the feeds of a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Feeds {
    cluster: Cluster,
    topology: watch::Receiver<Option<Arc<Topology>>>,
}

impl Cluster {
    /// Returns a handle to the cluster's change feeds.
    #[must_use]
    pub fn feeds(&self) -> Feeds {
        Feeds { cluster: self.clone(), topology: self.shared().topologies() }
    }
}

impl Feeds {
    /// Returns the feeds that this node knows, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<Feed> {
        let topology = self.topology.borrow().clone();
        let records = topology.iter().flat_map(|topology| topology.feeds());
        records.map(|record| Feed::new(&self.cluster, record)).collect()
    }

    /// Returns the feed that this node knows by this name.
    ///
    /// # Errors
    /// [`FeedError::NotFound`], or [`FeedError::Unavailable`] if this node is not ready.
    pub fn get(&self, name: &str) -> Result<Feed, FeedError> {
        let topology = self
            .cluster
            .shared()
            .topology_for_requests()
            .map_err(|why| FeedError::Unavailable(why.to_string()))?;
        let record = topology.feeds().iter().find(|record| record.name == name);
        Ok(Feed::new(&self.cluster, record.ok_or_else(|| FeedError::NotFound(name.to_owned()))?))
    }

    /// Returns the feed with this name, for a consumer that may have come from another node with `cursor`.
    ///
    /// A node that is behind must neither report a healthy feed as missing or expired, nor issue a cursor of a deleted
    /// one. So unless the cursor is that of an active feed, the node first catches up with a majority of the voters.
    ///
    /// # Errors
    /// [`FeedError::NotFound`], or [`FeedError::Unavailable`] if this node can't tell.
    #[boxed]
    pub async fn find(&self, name: &str, cursor: Option<&Cursor>) -> Result<Feed, FeedError> {
        self.find_expected(name, &|feed| cursor.is_some_and(|cursor| cursor.feed == feed.id())).await
    }

    /// Waits until the feeds may have changed since the last call, or since this handle was created.
    pub async fn changed(&mut self) {
        // The handle keeps the node, and so the sender, alive.
        let _ = wake_in_order(self.topology.changed()).await;
    }

    /// Creates a feed unless it exists, and returns whether it is new. On return the feed is active.
    ///
    /// The first feed permanently excludes earlier releases from the cluster. [`Start::Now`] needs all members to be up.
    ///
    /// # Errors
    /// [`FeedError::Conflict`] if the name has another definition, and [`FeedError::Expired`] if its feed has expired.
    /// [`FeedError::Invalid`] names an exceeded limit. After [`FeedError::Unavailable`] the call may be repeated.
    #[boxed]
    pub async fn create(&self, name: &str, definition: &FeedDefinition) -> Result<bool, FeedError> {
        let phase = match definition.start {
            Start::Beginning => FeedPhase::Active,
            Start::Now => FeedPhase::Creating,
        };
        let (feed, is_new) = self.insert(name, definition, phase).await?;

        match feed.state() {
            _ if feed.definition() != &definition.rounded() => Err(FeedError::Conflict(name.to_owned())),
            FeedState::Active => Ok(is_new),
            FeedState::Creating => feed.activate().await.map(|()| true),
            FeedState::Expired { reason } => Err(FeedError::Expired { name: name.to_owned(), reason }),
        }
    }

    /// Records an expired feed unless the name is taken, and returns whether it did. A restore uses this to tell
    /// consumers that their progress is lost.
    ///
    /// # Errors
    /// [`FeedError::Invalid`] or [`FeedError::Unavailable`].
    #[boxed]
    pub async fn create_expired(
        &self,
        name: &str,
        definition: &FeedDefinition,
        reason: &str,
    ) -> Result<bool, FeedError> {
        let (_, is_new) = self.insert(name, definition, FeedPhase::Expired(reason.to_owned())).await?;
        Ok(is_new)
    }

    /// Expires the feeds that `is_affected` selects.
    pub(crate) async fn expire(
        &self,
        is_affected: impl Fn(&Feed) -> bool,
        reason: &str,
    ) -> Result<(), FeedError> {
        for feed in self.list() {
            if is_affected(&feed) {
                feed.expire(reason).await?;
            }
        }
        Ok(())
    }

    async fn find_expected(
        &self,
        name: &str,
        is_expected: &(dyn Fn(&Feed) -> bool + Sync),
    ) -> Result<Feed, FeedError> {
        match self.get(name) {
            Ok(feed) if feed.state() == FeedState::Active && is_expected(&feed) => return Ok(feed),
            Err(error @ FeedError::Unavailable(_)) => return Err(error),
            _ => {}
        }

        if !self.cluster.env().timeout(CATCH_UP_TIMEOUT, self.cluster.catch_up()).await.unwrap_or(false) {
            let why = "this node can't look up the feed, because it reaches no majority of the voters";
            return Err(FeedError::Unavailable(why.into()));
        }
        self.get(name)
    }

    /// Returns the feed with this name, and whether this call has committed it.
    async fn insert(
        &self,
        name: &str,
        definition: &FeedDefinition,
        phase: FeedPhase,
    ) -> Result<(Feed, bool), FeedError> {
        match self.find_expected(name, &|feed| feed.definition() == &definition.rounded()).await {
            Err(FeedError::NotFound(_)) => {}
            found => return Ok((found?, false)),
        }

        let shared = self.cluster.shared();
        let topology =
            shared.topology_for_requests().map_err(|why| FeedError::Unavailable(why.to_string()))?;
        let record = definition.to_record(shared, name, topology.lineage, phase)?;
        check_room(topology.feeds(), &record)?;
        self.cluster.exclude_releases_without_feeds().await?;

        let insert = |held: Option<&PropertySet>| {
            Ok::<_, FeedError>(Some(held.cloned().unwrap_or_else(|| record.to_set())))
        };
        self.cluster.properties_of(FEEDS).without_reserve().change(name, insert).await?;

        let not_learnt = |_| FeedError::Unavailable("the new feed has not reached this node".into());
        let feed = self.get(name).map_err(not_learnt)?;
        let is_new = feed.id() == record.id;
        Ok((feed, is_new))
    }
}

/// Refuses a feed that would exceed [`FEEDS_MAX`] or [`FEEDS_PER_KEY_MAX`].
fn check_room(feeds: &[Arc<FeedRecord>], new: &FeedRecord) -> Result<(), FeedError> {
    if feeds.len() >= FEEDS_MAX {
        return Err(FeedError::Invalid(format!("a cluster has at most {FEEDS_MAX} feeds: delete one")));
    }

    // The key with the most feeds is the prefix of one of them.
    let narrower = feeds.iter().filter(|feed| new.covers(feed.code, &feed.prefix));
    let mut keys = narrower.map(|feed| &feed.prefix).chain([&new.prefix]);
    let count = |key: &[u8]| feeds.iter().filter(|feed| feed.covers(new.code, key)).count();
    if new.is_live() && keys.any(|key| count(key) >= FEEDS_PER_KEY_MAX) {
        return Err(FeedError::Invalid(format!(
            "at most {FEEDS_PER_KEY_MAX} feeds may cover a key: delete one"
        )));
    }
    Ok(())
}
