//! Change handlers: functions that the cluster calls for every change of a table or register type.

use super::{
    Change, ChangeConsumer, DeliveryError, FeedDefinition, FeedError, RawChange, definition::check_name,
    reader::Decode,
};
use crate::{
    Cluster,
    entity::Entity,
    env::{Backoff, BoxFuture, Callback},
    handler::run_handler,
    node::{Builder, Role},
    register::{Register, Versioned},
    table::Entry,
    vnode::BoxError,
};
use std::{sync::Arc, time::Duration};

/// The longest pause between attempts to create a handler's feed.
const CREATE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// An `async fn(Cluster, Change<T>) -> Result<(), BoxError>`, or a closure that returns such a future.
pub trait ChangeHandler<T>: Fn(Cluster, Change<T>) -> Self::Future + Send + Sync + 'static {
    /// The future of one call.
    type Future: Future<Output = Result<(), BoxError>> + Send + 'static;
}

impl<T, F, Fut> ChangeHandler<T> for F
where
    F: Fn(Cluster, Change<T>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    type Future = Fut;
}

impl Builder {
    /// Calls `handler` on some node for every existing entry of a durable table, and after every change, until it
    /// returns `Ok`. A key that fails backs off from a second to ten minutes, and delays no other. A call fails after
    /// ten minutes.
    ///
    /// The handler **must** be idempotent: around a failover, calls for one key can repeat and overlap. After a call that
    /// may have come late, the cluster calls the handler again with the current state. So a handler that overwrites a
    /// copy converges. That needs [call logs](Cluster::enable_call_logs), which the creation of the feed enables.
    ///
    /// The cluster creates the feed `name` unless it exists. If that feed [expires](FeedError::Expired), the nodes log
    /// an error and call the handler no more. Once it is [deleted](super::Feed::delete), they start again with all
    /// existing entries.
    ///
    /// # Panics
    /// If `name` is not a valid feed name. [`Builder::start`] panics if two handlers have one name, or the node has no
    /// such durable service.
    #[must_use]
    pub fn on_change<E: Entry>(self, name: &'static str, handler: impl ChangeHandler<E>) -> Self {
        self.handle_changes(name, E::NAME, erased(RawChange::entry, handler))
    }

    /// As [`Builder::on_change`], for a register type. A value's token orders the calls for its key.
    ///
    /// # Panics
    /// If `name` is not a valid feed name. [`Builder::start`] panics if two handlers have one name, or the node has no
    /// such durable service.
    #[must_use]
    pub fn on_register_change<R: Register>(
        self,
        name: &'static str,
        handler: impl ChangeHandler<Versioned<R>>,
    ) -> Self {
        self.handle_changes(name, R::NAME, erased(RawChange::register, handler))
    }

    /// As [`Builder::on_register_change`], for the states of a type of entity. A change of an entity's timer or sends repeats
    /// the call with the same state, which is `None` for an entity that has never had one.
    ///
    /// # Panics
    /// As [`Builder::on_change`].
    #[must_use]
    pub fn on_entity_change<E: Entity>(
        self,
        name: &'static str,
        handler: impl ChangeHandler<Versioned<E>>,
    ) -> Self {
        self.handle_changes(name, E::NAME, erased(RawChange::entity, handler))
    }

    fn handle_changes(self, name: &'static str, service: &'static str, call: HandlerFn) -> Self {
        if let Err(error) = check_name(name) {
            panic!("`{name}` can't name a change handler: {error}");
        }
        self.call_logs().worker_as(Role::ChangeHandler { service }, name, move |node| {
            let callback = node.env().callback(name, "on_change");
            Handler { node, name, service, call: call.clone(), callback }.run()
        })
    }
}

type HandlerFn = Arc<dyn Fn(Cluster, &RawChange) -> BoxFuture<Result<(), BoxError>> + Send + Sync>;

fn erased<T: 'static>(decode: Decode<T>, handler: impl ChangeHandler<T>) -> HandlerFn {
    Arc::new(move |node, raw| {
        let call = raw.decoded(decode).map(|change| handler(node, change));
        Box::pin(async move { call?.await })
    })
}

struct Handler {
    node: Cluster,
    name: &'static str,
    service: &'static str,
    call: HandlerFn,
    callback: Callback,
}

impl Handler {
    async fn run(self) {
        let mut backoff = Backoff::new(Duration::from_secs(1), CREATE_PAUSE_MAX);
        loop {
            let mut feeds = self.node.feeds();
            let error = match feeds.get(self.name) {
                Ok(feed) if feed.definition().service == self.service => {
                    let error = feed.deliver_to(&self).await;
                    if feeds.get(self.name).is_ok_and(|current| current.id() != feed.id()) {
                        continue;
                    }
                    error
                }
                _ => match self.create_feed().await {
                    Ok(_) => continue,
                    Err(error) => error,
                },
            };

            match error {
                FeedError::NotFound(_) => continue,
                FeedError::Unavailable(_) => {
                    tracing::warn!(feed = self.name, %error, "cannot create a feed yet")
                }
                _ => tracing::error!(feed = self.name, %error, "a change handler is not running"),
            }

            let _ = self.node.env().timeout(backoff.next_pause(), feeds.changed()).await;
        }
    }

    async fn handle(&self, change: RawChange) -> Result<(), String> {
        // A change stays pending until it is handled, so one that ends the process would end every later process too.
        let key = change.key.escape_ascii().to_string();
        self.callback.check_quarantine(self.node.env(), &key).map_err(|error| error.to_string())?;

        let node = self.node.clone();
        let call = self.call.clone();
        run_handler(&self.callback, key, async move { call(node, &change).await }).await
    }

    async fn create_feed(&self) -> Result<bool, FeedError> {
        // A feed without call logs still delivers every change.
        if let Err(error) = self.node.enable_call_logs().await {
            tracing::debug!(feed = self.name, %error, "cannot enable call logs yet");
        }
        self.node.feeds().create(self.name, &FeedDefinition::new(self.service)).await
    }
}

impl ChangeConsumer for Handler {
    fn deliver<'a>(
        &'a self,
        changes: &'a [RawChange],
    ) -> futures_util::future::BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            for change in changes {
                self.handle(change.clone()).await.map_err(|error| {
                    DeliveryError::unknown(format!("key `{}`: {error}", change.key.escape_ascii()))
                })?;
            }
            Ok(())
        })
    }
}
