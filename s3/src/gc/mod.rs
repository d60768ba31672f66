//! Garbage collection, and the schedule of background work.
//!
//! Each node collects the garbage of the heads whose first live owner it is. The leader, the first live owner of a fixed
//! key, collects what they leave and does the other work. Every step is decided by a linearizable read of the head and
//! is safe to repeat, so it does no harm if two nodes work on one key.
//!
//! A node finds its heads in its own replica, which may be outdated. Exact answers would cost each node a coverage
//! query every five seconds, so only the leader asks for them. All tasks need some coverage query, and so wait while
//! any partition lacks a majority.
//!
//! Replaced and deleted objects stay for `s3.keep_replaced_s`, so that downloads can end. A node with a full disk
//! collects for the whole cluster without that delay.

mod collector;
mod expiry;
mod lost_found;
mod pause;
mod sweep;

pub use collector::Collected;
pub use lost_found::LostFound;
pub use sweep::SweepReport;

use crate::{Error, Store, chunk::ChunkVnode, head::HeadKey};
use collector::Heads;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{node::Properties, store::Admission};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

const WORKER: &str = "s3-gc";

/// The key whose first live owner is the leader.
const LEADER_KEY: &[u8] = b"gc";
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between the leader's searches for overdue garbage.
const OVERDUE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between passes of the lifecycle rules and the sweep.
const PASS_INTERVAL: Duration = Duration::from_secs(12 * 3_600);
/// How soon a pass begins after a start, a change of the leader or a failed pass.
const PASS_RETRY: Duration = Duration::from_secs(600);

/// What this node knows of the health of S3 data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether this node runs the lifecycle rules and the sweep, and collects the garbage that other nodes leave.
    pub is_leader: bool,
    /// How long this node has been trying to collect garbage without completing a pass.
    pub gc_lag: Duration,
    /// The error of its last attempt, if that has failed.
    pub gc_error: Option<String>,
    /// The result of the last sweep on this node.
    pub last_sweep: Option<SweepReport>,
    /// The number of reads on this node, since its start, that found a chunk missing.
    pub missing_chunks: u64,
}

#[derive(Default)]
pub(crate) struct State(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    status: Status,
    /// The kinds of pass that are running or have failed.
    unfinished: BTreeMap<Heads, UnfinishedPass>,
    /// The buckets whose garbage the next pass collects without delay.
    urgent: BTreeSet<u64>,
    /// When a write has last named a retention whose date had passed, and the name of its bucket.
    ended_retention: Option<(Instant, String)>,
}

struct UnfinishedPass {
    /// When the first attempt began.
    since: Instant,
    error: Option<String>,
}

impl Store {
    /// Returns the state of this node's background work.
    #[must_use]
    pub fn status(&self) -> Status {
        let progress = self.progress();
        let now = self.env().now();
        let gc_lag = progress.unfinished.values().map(|pass| now.saturating_duration_since(pass.since)).max();
        let gc_error = progress.unfinished.values().find_map(|pass| pass.error.clone());
        Status { gc_lag: gc_lag.unwrap_or_default(), gc_error, ..progress.status.clone() }
    }

    /// Makes this node collect a bucket's replaced and deleted objects within seconds, because a quota is full. Running
    /// downloads of these objects may fail.
    pub fn expedite(&self, bucket: u64) {
        self.progress().urgent.insert(bucket);
    }

    /// Records that a write has named a retention whose date had passed.
    #[doc(hidden)]
    pub fn note_ended_retention(&self, bucket: &crate::Bucket) {
        self.progress().ended_retention = Some((self.env().now(), bucket.name.clone()));
    }

    /// Returns the bucket of the latest such write, if that was within `period`.
    #[doc(hidden)]
    #[must_use]
    pub fn ended_retention_within(&self, period: Duration) -> Option<String> {
        let (at, bucket) = self.progress().ended_retention.clone()?;
        (self.env().now() < at + period).then_some(bucket)
    }

    pub(crate) fn note_missing_chunk(&self, head: &HeadKey) {
        tracing::error!(key = head.key(), "a chunk of an S3 object is missing: run `rondel s3 check`");
        self.progress().status.missing_chunks += 1;
        self.0.metrics.chunks_missing.increment(1);
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.gc.0.lock()
    }

    pub(crate) fn is_leader(&self) -> bool {
        let slots = self.0.cluster.serves_key::<ChunkVnode>(LEADER_KEY, self.replicas().unwrap_or(0));
        slots.iter().find(|slot| slot.is_owner).is_some_and(|slot| slot.node == self.0.cluster.node())
    }

    /// Collects this node's share of what is due, and without delay what a full disk or quota calls for.
    async fn collect_once(&self) -> Result<(), Error> {
        let is_leader = self.is_leader();
        self.progress().status.is_leader = is_leader;
        let urgent = std::mem::take(&mut self.progress().urgent);

        let outcome = match self.0.cluster.status().store.admission {
            Admission::DiskFull => self.collect_garbage(true).await.map(drop),
            // A node that is not ready has no share.
            _ if self.replicas().is_err() => Ok(()),
            _ => self.collect_first_owned().await,
        };
        if urgent.is_empty() { outcome } else { outcome.and(self.collect_buckets(&urgent).await) }
    }

    /// Runs a pass of the collector, records it for [`Store::status`], and returns whether it has succeeded.
    async fn track(&self, heads: Heads, pass: impl Future<Output = Result<(), Error>>) -> bool {
        let begun = UnfinishedPass { since: self.env().now(), error: None };
        let since = self.progress().unfinished.entry(heads).or_insert(begun).since;

        let outcome = pass.await;
        match &outcome {
            Ok(()) => self.progress().unfinished.remove(&heads),
            Err(error) => self
                .progress()
                .unfinished
                .insert(heads, UnfinishedPass { since, error: Some(error.to_string()) }),
        };
        outcome.is_ok()
    }

    /// Applies the lifecycle rules and sweeps if this node is the leader, and returns whether both have succeeded.
    async fn pass(&self) -> bool {
        if !self.is_leader() {
            // The leader's sweeps supersede this node's last one.
            self.progress().status.last_sweep = None;
            return false;
        }
        let worker = self.env().worker(WORKER);
        let expired = worker.watch(self.apply_lifecycle()).await.map(drop);
        let swept = worker.watch(self.sweep(false)).await.map(drop);
        let outcome = expired.and(swept);

        worker.report(&outcome);
        outcome.is_ok()
    }
}

/// Starts the background tasks once S3 is enabled. They end when the last handle to the store is dropped.
pub(crate) fn start(store: &Store, properties: Properties) {
    let context = (store.env().clone(), Arc::downgrade(&store.0), properties);
    store.env().worker(WORKER).spawn(context, |(env, shared, mut properties)| async move {
        let alive = |shared: &Weak<_>| shared.upgrade().map(|shared| Store(shared, None));
        while !alive(&shared).is_some_and(|store| store.is_enabled()) {
            if shared.strong_count() == 0 || !properties.changed().await {
                return;
            }
        }
        let collect = async {
            while let Some(store) = alive(&shared) {
                store.track(Heads::FirstOwned, Box::pin(store.collect_once())).await;
                drop(store);
                env.sleep(COLLECT_INTERVAL).await;
            }
        };
        // A loop of its own, so that the backlog of other nodes does not hold up the leader's share.
        let collect_overdue = async {
            while let Some(store) = alive(&shared) {
                let pass = async { if store.is_leader() { store.collect_overdue().await } else { Ok(()) } };
                let has_succeeded = store.track(Heads::All, Box::pin(pass)).await;
                drop(store);
                env.sleep(if has_succeeded { OVERDUE_INTERVAL } else { COLLECT_INTERVAL }).await;
            }
        };
        let passes = async {
            let mut pause = PASS_RETRY;
            loop {
                env.sleep(pause).await;
                let Some(store) = alive(&shared) else { return };
                pause = if store.pass().await { PASS_INTERVAL } else { PASS_RETRY };
            }
        };
        let publish = async {
            while let Some(store) = alive(&shared) {
                let status = store.status();
                let is_stopped =
                    store.is_gc_paused() || status.last_sweep.is_some_and(|sweep| sweep.is_stopped);
                store.0.metrics.gc_lag_seconds.set(status.gc_lag);
                store.0.metrics.sweep_stopped.set(u8::from(is_stopped));

                let keys = store.key_status();
                let missing = keys.in_use.iter().filter(|key| !keys.held.contains(key));
                store.0.metrics.master_keys_missing.set(missing.count() as f64);
                drop(store);
                env.sleep(COLLECT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = collect => {}
            () = collect_overdue => {}
            () = passes => {}
            () = publish => {}
        }
    });
}
