//! A node's deliveries: one task for each destination that has keys, within the limits of its target.
//!
//! Buckets that share a webhook or a remote wait in one line for it, each with one key, and so take turns.

use super::{OutboxTransport, destination::Destination};
use crate::{Error, Store, head::HeadKey};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use rondel_core::courier::{self, Deliveries, DeliveryOutcome, QueueStep};
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const WORKER: &str = "s3-courier";
/// The most requests with events or small versions that a node has in flight to one target.
const SMALL_REQUESTS_MAX: usize = 16;
/// The most large versions that a node sends to one target at once.
const LARGE_REQUESTS_MAX: usize = 4;
/// The most keys whose heads a node holds for one target.
const OPEN_KEYS_MAX: usize = 512;
/// The pause between the probes of a target's buckets, while they fail.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The length of an error in a report.
const ERROR_CHARS_MAX: usize = 1_000;

/// The keys that a node has been given, with the names of their buckets. The vnodes add them, and [`Store::run_courier`]
/// delivers them.
pub(super) type Inbox = courier::Inbox<Destination, String, Option<String>>;

/// One node's limits for one webhook or remote.
pub(super) struct TargetLimits {
    pub(super) small_requests: Semaphore,
    pub(super) large_requests: Semaphore,
    open_keys: Arc<Semaphore>,
    probes: tokio::sync::Mutex<()>,
    has_probe_failed: AtomicBool,
}

/// The limits of the targets that are in use, by whether the target is a remote, and by its name.
type Targets = Mutex<BTreeMap<(bool, String), Weak<TargetLimits>>>;

/// Delivers one key to one destination.
pub(super) struct Courier<'a> {
    pub(super) store: &'a Store,
    pub(super) transport: &'a dyn OutboxTransport,
    pub(super) destination: &'a Destination,
    pub(super) limits: Arc<TargetLimits>,
}

/// The task of one destination.
struct Worker {
    store: Store,
    transport: Arc<dyn OutboxTransport>,
    targets: Arc<Targets>,
    queue: Arc<Deliveries<Destination, String, Option<String>>>,
}

impl Store {
    pub(super) async fn run_courier(&self, transport: Arc<dyn OutboxTransport>) {
        let store = self.clone();
        let targets = Arc::new(Targets::default());
        let deliver = move |queue| {
            Worker { store: store.clone(), transport: transport.clone(), targets: targets.clone(), queue }
                .run()
        };
        self.0.outbox.couriers.config().inbox.run(self.env(), WORKER, deliver).await;
    }
}

impl Worker {
    async fn run(self) {
        let env = self.store.env();
        if let Some(name) = self.queue.with_note(Option::take).flatten() {
            self.store.0.outbox.remember_name(self.queue.destination().bucket, &name);
        }

        let mut deliveries = FuturesUnordered::new();
        // While the destination backs off, this keeps what its target has learnt.
        let mut last_limits = None;

        loop {
            match self.queue.step(env.now()) {
                QueueStep::Empty => return,
                QueueStep::Wait(until) => tokio::select! { biased;
                    Some(()) = deliveries.next() => {}
                    () = self.queue.arrived() => {}
                    () = env.sleep_until(until.unwrap_or_else(|| env.now())), if until.is_some() => {}
                },
                QueueStep::Deliver { key, is_probe } => {
                    let mut admission = pin!(self.admit(is_probe));
                    let turn = loop {
                        tokio::select! { biased;
                            Some(()) = deliveries.next() => {}
                            turn = &mut admission => break turn,
                        }
                    };
                    last_limits = turn.as_ref().map(|(limits, _)| limits.clone()).ok().or(last_limits);
                    deliveries.push(self.deliver(key, is_probe, turn));
                }
            }
        }
    }

    /// Waits until the destination's target has room for another key.
    async fn admit(
        &self,
        is_probe: bool,
    ) -> Result<(Arc<TargetLimits>, Option<OwnedSemaphorePermit>), Error> {
        let bucket = self.store.bucket_by_id(self.queue.destination().bucket).await?;
        let limits = self.limits_of(self.queue.destination().target(bucket.as_deref()).unwrap_or_default());

        if is_probe {
            let _turn = limits.probes.lock().await;
            if limits.has_probe_failed.load(Ordering::Relaxed) {
                self.store.env().sleep(PROBE_PAUSE).await;
            }
        }
        let permit = limits.open_keys.clone().acquire_owned().await.ok();
        Ok((limits, permit))
    }

    fn limits_of(&self, target: String) -> Arc<TargetLimits> {
        let mut targets = self.targets.lock();
        let name = (self.queue.destination().webhook.is_none(), target);
        if let Some(limits) = targets.get(&name).and_then(Weak::upgrade) {
            return limits;
        }

        let limits = Arc::new(TargetLimits {
            small_requests: Semaphore::new(SMALL_REQUESTS_MAX),
            large_requests: Semaphore::new(LARGE_REQUESTS_MAX),
            open_keys: Arc::new(Semaphore::new(OPEN_KEYS_MAX)),
            probes: tokio::sync::Mutex::default(),
            has_probe_failed: AtomicBool::new(false),
        });
        targets.retain(|_, limits| limits.strong_count() > 0);
        targets.insert(name, Arc::downgrade(&limits));
        limits
    }

    async fn deliver(
        &self,
        key: String,
        is_probe: bool,
        turn: Result<(Arc<TargetLimits>, Option<OwnedSemaphorePermit>), Error>,
    ) {
        let drained = async {
            let (limits, _permit) = turn?;
            let courier = Courier {
                store: &self.store,
                transport: &*self.transport,
                destination: self.queue.destination(),
                limits,
            };
            let drained = courier.drain(&HeadKey::new(self.queue.destination().bucket, &key)?).await;
            if is_probe {
                courier.limits.has_probe_failed.store(drained.is_err(), Ordering::Relaxed);
            }
            drained
        };

        let outcome = drained.await.unwrap_or_else(|error| {
            let text = format!("key {:.200}: {error}", format!("{key:?}"));
            DeliveryOutcome::Failed(text.chars().take(ERROR_CHARS_MAX).collect())
        });
        if matches!(outcome, DeliveryOutcome::Failed(_)) {
            self.store.0.metrics.delivery_failures.increment(1);
        }
        self.queue.finish(key, outcome, self.store.env().now());
    }
}

impl Courier<'_> {
    async fn drain(&self, key: &HeadKey) -> Result<DeliveryOutcome, Error> {
        let head = {
            let _request = self.limits.small_requests.acquire().await;
            self.store.read_head(key).await?
        };
        match &self.destination.webhook {
            Some(webhook) => self.drain_events(key, &head, webhook).await.map(|()| DeliveryOutcome::Drained),
            None => self.drain_ranges(key, &head).await,
        }
    }
}
