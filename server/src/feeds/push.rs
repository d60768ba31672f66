//! Pushed feeds: every node passes its share of their changes to a webhook or a durable hook.
//!
//! Core shards, batches and retries the deliveries. This module authorizes and bills each as a request of the owner.

use super::{BucketFeed, Change, ChangedValue, FeedSpec, FeedTarget, LetterBox, bill};
use crate::{
    DeliveryTargets, Guard, NodeServices,
    admission::RequestContext,
    delegation::ACCESS_AGE_MAX,
    interfaces::Node,
    rates::Limits,
    webhooks::{PostError, TargetHealth, Webhook},
};
use futures_util::future::BoxFuture;
use rondel_access::Denied;
use rondel_core::{
    Cluster,
    env::TaskGuard,
    feed::{ChangeConsumer, DeliveryCause, DeliveryError, FeedState, Poll, RawChange},
    vnode::BoxError,
};
use rondel_kv::{Bucket, Client, Content};
use rondel_mapreduce::{DurableHook, HookError, Scripts};
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The most stored bytes in a page with several changes. Many web servers refuse a body of over 1 MiB by default.
const WEBHOOK_PAGE_BYTES_MAX: usize = 512 << 10;
/// A request takes at most this part of its owner's limits per second, which all nodes share.
const RATE_LIMIT_DIVISOR: u64 = 32;

/// Runs the pushed feeds on one node.
#[derive(Clone)]
pub struct Pusher {
    cluster: Cluster,
    client: Client,
    guard: Guard,
    targets: DeliveryTargets,
    scripts: Scripts,
}

impl Pusher {
    /// Returns a pusher that posts to the node's webhooks, and runs durable hooks on `scripts`.
    #[must_use]
    pub fn from_services(node: &NodeServices, scripts: Scripts) -> Self {
        Self {
            cluster: node.cluster.clone(),
            client: node.client.clone(),
            guard: node.guard.clone(),
            targets: node.targets.clone(),
            scripts,
        }
    }

    /// Returns a pusher that posts to the webhooks that are attached to the node's guard.
    #[deprecated(since = "0.1.5", note = "use `Pusher::from_services`")]
    #[must_use]
    pub fn new(node: &Node<'_>, scripts: Scripts) -> Self {
        Self {
            cluster: node.cluster.clone(),
            client: node.client.clone(),
            guard: node.guard.clone(),
            targets: node.guard.attached().targets.clone(),
            scripts,
        }
    }

    /// Keeps a task running for each active feed with a target, until `stop` turns true or its sender is dropped.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut feeds = self.cluster.feeds();
        let mut tasks = BTreeMap::<u64, (FeedSpec, TaskGuard)>::new();
        loop {
            let mut ended = std::mem::take(&mut tasks);
            for feed in self.pushed_feeds() {
                let id = feed.feed.id();
                // A new retention concerns only the feed's expiry, and must not interrupt a delivery.
                let is_current = |(spec, _): &(FeedSpec, TaskGuard)| {
                    FeedSpec { retention: feed.spec.retention, ..spec.clone() } == feed.spec
                };
                let running = if ended.get(&id).is_some_and(is_current) { ended.remove(&id) } else { None };
                tasks.insert(id, running.unwrap_or_else(|| (feed.spec.clone(), self.spawn(feed))));
            }
            drop(ended);

            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                () = feeds.changed() => {}
            }
        }
    }

    fn pushed_feeds(&self) -> impl Iterator<Item = BucketFeed> {
        let feeds = BucketFeed::list(&self.cluster).into_iter();
        feeds.filter(|feed| feed.spec.target.is_some() && feed.feed.state() == FeedState::Active)
    }

    fn spawn(&self, feed: BucketFeed) -> TaskGuard {
        let worker = self.cluster.env().worker("feed-delivery");
        let task = worker.spawn((self.clone(), Arc::new(feed)), |(node, feed)| async move {
            let sink = match &feed.spec.target {
                Some(FeedTarget::Webhook(name)) => Sink::Webhook(name.clone()),
                Some(FeedTarget::Hook(name)) => {
                    let hook = DurableHook::new(&node.scripts, node.client.clone(), name);
                    Sink::Hook(Box::new(hook.owned_by(feed.spec.owner.is_some().then(|| feed.principal()))))
                }
                None => return,
            };
            feed.feed.deliver_to(&PushConsumer { node, feed: &feed, sink }).await;
        });
        task.abort_on_drop()
    }

    fn has_hook(&self, bucket: &Bucket, key: &[u8]) -> bool {
        let mut specs = self.pushed_feeds().map(|feed| feed.spec);
        specs.any(|spec| spec.hook().is_some() && spec.bucket == *bucket && key.starts_with(&spec.prefix))
    }
}

struct PushConsumer<'a> {
    node: Pusher,
    feed: &'a BucketFeed,
    sink: Sink,
}

enum Sink {
    Webhook(String),
    Hook(Box<DurableHook>),
}

/// Why a node has not pushed a change. A `subject` names the key at fault, or is empty.
#[derive(Debug, thiserror::Error)]
enum PushError {
    #[error("paused on {node}: {why}")]
    Paused { node: String, why: String },
    #[error(transparent)]
    Denied(Denied),
    #[error("{subject}the webhook `{name}` {source}")]
    Webhook { subject: String, name: String, source: PostError },
    #[error("{subject}the hook has failed: {source}")]
    Hook { subject: String, source: HookError },
}

impl ChangeConsumer for PushConsumer<'_> {
    fn batch_max(&self) -> usize {
        match &self.sink {
            Sink::Webhook(name) => {
                let batch_max = self.node.targets.webhook(name).map_or(1, Webhook::batch_max);
                within(self.rate_limits().requests, batch_max)
            }
            Sink::Hook(_) => 1,
        }
    }

    fn has_confidential_errors(&self) -> bool {
        matches!(self.sink, Sink::Hook(_))
    }

    fn prepare(&self, poll: &mut Poll) -> Result<(), BoxError> {
        self.authorize()?;
        if let Sink::Webhook(name) = &self.sink {
            self.node.cluster.check_outbound()?;
            let webhook = self.node.targets.webhook(name)?;
            webhook.check_paused(self.node.cluster.env()).map_err(|source| PushError::Webhook {
                subject: String::new(),
                name: name.clone(),
                source,
            })?;
            poll.bytes_max = within(self.rate_limits().bytes, WEBHOOK_PAGE_BYTES_MAX);
        }
        Ok(self.feed.prepare(self.node.client.buckets(), poll)?)
    }

    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            let request =
                self.admit().await.map_err(|why| DeliveryError::new(DeliveryCause::Unavailable, why))?;
            let now_ms = self.node.cluster.env().unix_ms();
            let changes = self
                .feed
                .decode(&self.node.cluster, self.node.client.buckets(), changes, now_ms)
                .map_err(DeliveryError::unknown)?;
            bill(&request, &changes);
            request.settle();

            match &self.sink {
                Sink::Webhook(name) => self.post(name, changes).await,
                Sink::Hook(hook) => self.call(hook, changes).await.map_err(DeliveryError::unknown),
            }
        })
    }

    fn give_up<'a>(&'a self, change: &'a RawChange, error: &'a str) -> BoxFuture<'a, Result<bool, BoxError>> {
        Box::pin(async move {
            let who = self.feed.principal();
            let is_due = self.feed.spec.dead_letters.as_ref().is_some_and(|to| to.is_due(change.attempts));
            match LetterBox::of(self.feed, &self.node.cluster, &self.node.client, &self.node.guard, &who) {
                Some(letters) if is_due => Ok(letters.store(change, error).await.map(|()| true)?),
                _ => Ok(false),
            }
        })
    }
}

impl PushConsumer<'_> {
    /// Returns the reason to pause the feed, if there is one.
    fn authorize(&self) -> Result<(), PushError> {
        match self.feed.pause_reason(&self.node.guard, &self.node.targets) {
            Some(why) => Err(PushError::Paused { node: self.node.cluster.name().to_owned(), why }),
            None => Ok(()),
        }
    }

    fn rate_limits(&self) -> Limits {
        self.node.guard.quotas().rate_limits(&self.feed.principal())
    }

    /// Waits for the owner's turn, and for room in its rate limits.
    async fn admit(&self) -> Result<RequestContext, PushError> {
        let guard = &self.node.guard;
        let who = self.feed.principal();
        drop(guard.turn(&who).await);

        // A node that returns from a partition may have read writes that followed the owner's removal.
        self.node.cluster.refresh_state(ACCESS_AGE_MAX).await;

        let admit = || {
            self.authorize()?;
            self.feed.admit(guard, &who).map_err(PushError::Denied)
        };
        guard.admit_background(admit).await
    }

    async fn post(&self, name: &str, changes: Vec<Change>) -> Result<(), DeliveryError> {
        self.node
            .cluster
            .check_outbound()
            .map_err(|held| DeliveryError::new(DeliveryCause::Unavailable, held))?;
        let webhook = self.node.targets.webhook(name).map_err(DeliveryError::unknown)?;
        let subject = match &changes[..] {
            [change] => about(&change.key),
            _ => String::new(),
        };
        let id = self.message_id(&changes);
        let is_batch = changes.len() > 1;

        let to_json = |change: Change| {
            let change_id = self.message_id(std::slice::from_ref(&change));
            let mut json = change.into_json(&self.feed.spec.bucket);
            json["id"] = change_id.into();
            json.as_object_mut().and_then(|fields| fields.shift_remove("receipt"));
            json
        };
        let changes: Value = changes.into_iter().map(to_json).collect();
        let body = json!({ "feed": self.feed.feed.name(), "changes": changes }).to_string();
        drop(changes);

        let posted = webhook.post(self.node.cluster.env(), &id, body.into(), is_batch).await;
        posted.map_err(|source| {
            let cause = cause_of(&source);
            let subject = if cause == DeliveryCause::Unavailable { String::new() } else { subject };
            DeliveryError::new(cause, PushError::Webhook { subject, name: name.to_owned(), source })
        })
    }

    /// Returns an id that is the same whenever this feed sends these versions of these keys.
    fn message_id(&self, changes: &[Change]) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.feed.feed.id().to_le_bytes());
        for change in changes {
            hasher.update(blake3::hash(&change.key).as_bytes()).update(change.version.as_bytes());
        }
        format!("msg_{:.32}", hasher.finalize().to_hex())
    }

    async fn call(&self, hook: &DurableHook, changes: Vec<Change>) -> Result<(), PushError> {
        let has_hook = |bucket: &Bucket, key: &[u8]| self.node.has_hook(bucket, key);
        for Change { key, value, .. } in changes {
            let outcome = hook.call(&self.feed.spec.bucket, &key, &hook_values(value), &has_hook).await;
            outcome.map_err(|source| PushError::Hook { subject: about(&key), source })?;
        }
        Ok(())
    }
}

fn cause_of(error: &PostError) -> DeliveryCause {
    match error.target_health() {
        TargetHealth::Up => DeliveryCause::Rejected,
        TargetHealth::Down(_) => DeliveryCause::Unavailable,
        TargetHealth::Suspect if matches!(error, PostError::Timeout(_)) => DeliveryCause::TimedOut,
        TargetHealth::Suspect => DeliveryCause::Unknown,
    }
}

/// Lowers the maximum size of a request to suit a rate limit.
fn within(limit: Option<u64>, max: usize) -> usize {
    limit
        .and_then(|limit| usize::try_from(limit / RATE_LIMIT_DIVISOR).ok())
        .map_or(max, |part| part.clamp(1, max))
}

/// Returns an object's live siblings, newest first, or else one tombstone.
fn hook_values(value: ChangedValue) -> Vec<Content> {
    let mut siblings = match value {
        ChangedValue::Object(Some(object)) if !object.is_deleted() => object.siblings,
        _ => return vec![Content { tombstone: true, ..Content::default() }],
    };

    siblings.retain(|sibling| !sibling.content.tombstone);
    siblings.sort_by_key(|sibling| Reverse(sibling.last_modified_us()));
    siblings.into_iter().map(|sibling| sibling.content).collect()
}

/// Returns the beginning of an error about a key. A long key is cut off, to leave room for the cause.
fn about(key: &[u8]) -> String {
    format!("key {:.200}: ", crate::riak_json::batch::text(key).to_string())
}
