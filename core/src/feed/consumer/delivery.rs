//! One node's deliveries of one feed: it polls its shards, logs and starts calls, and acknowledges or retries them.
//!
//! A node has at most one delivery of a key in flight. Slow calls give up their turn, and retries have turns of
//! their own, so keys that fail or hang do not hold up the others.

use super::{
    ChangeConsumer, DeliveryCause,
    batches::{BatchHistory, FailedBatches},
    call::{CallFailure, CallOutcome, CallPurpose, Calls},
    keys::FailedKeys,
    logs::CallLogs,
};
use crate::{
    consensus::FORMAT_OF_DELIVERY,
    dispatch::Shared,
    feed::{
        DEFERRAL_MAX, Deferral, Feed, FeedError, Poll, RECEIPTS_MAX, RawChange,
        call_log::SHARDS,
        request::{self, Selection, Wanted, shard_range},
    },
    handler::backoff,
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The most first attempts, and the most retries, that have a turn on one node.
const TURNS: usize = 16;
/// The most unfinished retries on one node.
const RETRIES_MAX: usize = 48;
/// The most keys that a node reads for repairs at once.
const REPAIRS_MAX: usize = 100;
/// A node stops polling while this many changes are in unfinished calls.
const IN_FLIGHT_MAX: usize = 1_024;
/// A node stops polling while its unfinished deliveries have this many bytes.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// The longest poll, after which the node checks its shards and backoffs again.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// How long the node waits for a page's deliveries before it polls for more.
const PAGE_WAIT: Duration = Duration::from_millis(100);
/// The most keys in failed batches that a node remembers. Further batches come again with the next pass.
const BATCH_KEYS_MAX: usize = 4_096;
/// After this many failed calls in a row the consumer is probably down, and the node pauses between pages.
const OUTAGE_FAILURES: usize = 16;
/// The shortest pause between two warnings about one feed.
const WARNING_PAUSE: Duration = Duration::from_mins(10);

pub(super) struct Turns {
    first: Semaphore,
    retries: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { first: Semaphore::new(TURNS), retries: Semaphore::new(TURNS) }
    }
}

pub(super) struct Delivery<'a> {
    feed: &'a Feed,
    shared: &'a Arc<Shared>,
    consumer: &'a dyn ChangeConsumer,
    turns: &'a Turns,
    poll: Poll,
    calls: Calls<'a>,
    logs: CallLogs<'a>,
    /// The keys of the running and finished calls, with their sizes.
    in_flight: BTreeMap<Bytes, usize>,
    failed: FailedKeys,
    failed_batches: FailedBatches,
    /// The number of running and finished calls that retry a failed batch.
    batch_retries: usize,
    /// The most changes in a new batch, after timeouts.
    batch_limit: usize,
    failures_in_a_row: usize,
    /// The error of the latest failed call, as long as a retry waits that no mark reports.
    last_error: Option<String>,
    warned_at: Option<Instant>,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(feed: &'a Feed, consumer: &'a dyn ChangeConsumer, turns: &'a Turns) -> Self {
        Self {
            feed,
            shared: feed.cluster.shared(),
            consumer,
            turns,
            poll: Poll { wait: POLL_WAIT, ..Poll::default() },
            calls: Calls::default(),
            logs: CallLogs::new(feed),
            in_flight: BTreeMap::new(),
            failed: FailedKeys::default(),
            failed_batches: FailedBatches::default(),
            batch_retries: 0,
            batch_limit: usize::MAX,
            failures_in_a_row: 0,
            last_error: None,
            warned_at: None,
        }
    }

    pub(super) async fn run(mut self) -> FeedError {
        loop {
            match self.step().await {
                Ok(()) => self.report(self.logs.error().or(self.last_error.as_deref())),
                Err(error @ (FeedError::Expired { .. } | FeedError::NotFound(_))) => return error,
                Err(error) => self.pause(&error.to_string()).await,
            }
        }
    }

    /// Acknowledges the finished calls, polls once, and starts the calls for that page.
    async fn step(&mut self) -> Result<(), FeedError> {
        // This also fails once the feed has expired or is deleted.
        self.acknowledge().await?;
        let own_shards = self.own_shards();
        self.calls.beside(self.logs.tend(&own_shards)).await;

        let env = &self.shared.env;
        if let Err(reason) = self.consumer.prepare(&mut self.poll) {
            return Err(FeedError::Invalid(reason.to_string()));
        }
        if self.in_flight.len() >= IN_FLIGHT_MAX
            || self.in_flight.values().sum::<usize>() >= IN_FLIGHT_BYTES_MAX
        {
            self.calls.await_all(env, PAGE_WAIT).await;
            return Ok(());
        }

        self.retry_batches().await;
        let has_hurried = self.retry_hurried_keys().await?;
        let has_repaired = self.repair().await?;
        let now = env.now();
        self.poll.wait = if has_hurried || has_repaired { Duration::ZERO } else { self.poll_wait(now) };

        let may_retry = self.room_for_retries() > 0;
        let is_deferred = |key: &[u8]| {
            self.in_flight.contains_key(key)
                || self.failed_batches.contains(key)
                || self.failed.holds_back(key, now)
                || !may_retry && self.failed.contains(key)
        };
        let selection = Selection { ranges: self.ready_ranges(), is_deferred: &is_deferred };
        let page =
            self.calls.beside(request::read(self.shared, &self.feed.record, &self.poll, &selection)).await?;
        if !self.is_poll_still_valid() {
            return Ok(());
        }

        self.poll.cursor = Some(page.cursor);
        self.failed.prune(page.is_caught_up, now);
        let has_retries = self.failed.has_unrecorded()
            || self.failed_batches.key_count() + self.batch_retries > 0
            || self.logs.awaits_repair();
        self.last_error.take_if(|_| !has_retries);

        self.start_calls(page.changes).await;
        self.calls.await_all(env, PAGE_WAIT).await;
        if self.is_outage() && self.calls.finished.iter().any(|call| call.result.is_err()) {
            self.calls.beside(env.sleep(POLL_WAIT)).await;
        }
        Ok(())
    }

    fn is_outage(&self) -> bool {
        self.failures_in_a_row >= OUTAGE_FAILURES
    }

    /// If `n_val` has changed during a poll, its page may rest on too few replicas. The changes then stay pending.
    fn is_poll_still_valid(&mut self) -> bool {
        let n_vals = self.poll.n_vals.clone();
        self.consumer.prepare(&mut self.poll).is_ok() && self.poll.n_vals == n_vals
    }

    /// Returns how long the next poll may wait without delaying a bisection.
    fn poll_wait(&self, now: Instant) -> Duration {
        if self.is_outage() {
            return POLL_WAIT;
        }
        if self.batch_retries > 0 {
            return Duration::ZERO;
        }
        self.failed_batches
            .next_due()
            .map_or(POLL_WAIT, |due| due.saturating_duration_since(now).min(POLL_WAIT))
    }

    /// Reads the failed batches that are due again, and starts their calls. Keys that the read does not return are left
    /// to the ordinary polls. During an outage, one batch at a time probes the consumer.
    async fn retry_batches(&mut self) {
        let retries_max = if self.is_outage() { 1 } else { TURNS };
        while self.batch_retries < retries_max
            && let Some(batch) = self.failed_batches.take_due(self.shared.env.now())
        {
            let ranges = self.ready_ranges();
            let changes =
                request::read_keys(self.shared, &self.feed.record, &self.poll, &batch.keys, &ranges);

            match self.calls.beside(changes).await {
                Ok(changes) if self.is_poll_still_valid() => {
                    let logged = self.calls.beside(self.logs.begin(changes)).await;
                    self.start_call(logged, CallPurpose::BatchRetry(batch.history));
                }
                _ => {
                    let now = self.shared.env.now();
                    let cause = DeliveryCause::Unavailable;
                    self.failed_batches.record(batch.keys, batch.history, cause, now, now + POLL_WAIT);
                    return;
                }
            }
        }
    }

    /// Retries some of the keys whose marks have a backoff that was cut short. Returns whether there were any.
    async fn retry_hurried_keys(&mut self) -> Result<bool, FeedError> {
        let mut keys = self.failed.take_hurried(self.room_for_retries());
        let has_keys = !keys.is_empty();
        let shards = self.logs.ready(self.own_shards());
        keys.retain(|key| self.is_idle(key) && shards.contains(&self.feed.shard_of(key)));

        let changes = self.read_states(&keys, Wanted::Pending).await?;
        self.start_calls(changes).await;
        Ok(has_keys)
    }

    /// Delivers the current states of some keys whose calls were overtaken. Returns whether there were any.
    async fn repair(&mut self) -> Result<bool, FeedError> {
        let now = self.shared.env.now();
        // The retry of a key that backs off is its repair.
        let due = self
            .logs
            .due_repairs(now)
            .filter(|(key, _)| self.is_idle(key) && !self.failed.backs_off(key, now));
        let failures: BTreeMap<Bytes, u32> =
            due.take(if self.is_outage() { 1 } else { REPAIRS_MAX }).collect();

        let keys: Vec<Bytes> = failures.keys().cloned().collect();
        let changes = self.read_states(&keys, Wanted::Current).await?;
        let logged = self.calls.beside(self.logs.begin(changes)).await;
        let has_repairs = !logged.is_empty();
        self.shared.metrics.feeds.repairs.increment(logged.len() as u64);

        // A repair that has failed goes alone, so that it holds up no other.
        let mut batch = Vec::new();
        for mut change in logged {
            change.attempts = failures.get(&change.key).map_or(0, |failures| change.attempts.max(*failures));
            if change.attempts > 0 {
                self.start_call(vec![change], CallPurpose::Repair);
                continue;
            }

            let bytes = change.bytes() + batch.iter().map(RawChange::bytes).sum::<usize>();
            if batch.len() >= self.batch_max() || bytes > self.poll.bytes_max {
                self.start_call(std::mem::take(&mut batch), CallPurpose::Repair);
            }
            batch.push(change);
        }
        self.start_call(batch, CallPurpose::Repair);
        Ok(has_repairs)
    }

    async fn read_states(&mut self, keys: &[Bytes], wanted: Wanted) -> Result<Vec<RawChange>, FeedError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let coordinator = self.feed.coordinator()?;
        let changes = self.calls.beside(coordinator.read_states(keys, &self.poll, wanted)).await;
        Ok(if self.is_poll_still_valid() { changes } else { Vec::new() })
    }

    fn is_idle(&self, key: &[u8]) -> bool {
        !self.in_flight.contains_key(key) && !self.failed_batches.contains(key)
    }

    fn is_retry(&self, change: &RawChange) -> bool {
        change.attempts > 0 || self.failed.contains(&change.key)
    }

    fn room_for_retries(&self) -> usize {
        RETRIES_MAX.saturating_sub(self.in_flight.keys().filter(|key| self.failed.contains(key)).count())
    }

    fn batch_max(&self) -> usize {
        if self.failed.is_full() { 1 } else { self.consumer.batch_max().min(self.batch_limit).max(1) }
    }

    async fn start_calls(&mut self, changes: Vec<RawChange>) {
        let (retries, mut changes): (Vec<_>, Vec<_>) = changes.into_iter().partition(|it| self.is_retry(it));
        changes.extend(retries.into_iter().take(self.room_for_retries()));

        let logged = self.calls.beside(self.logs.begin(changes)).await;
        let (retries, fresh): (Vec<_>, Vec<_>) = logged.into_iter().partition(|it| self.is_retry(it));
        for batch in fresh.chunks(self.batch_max()) {
            self.start_call(batch.to_vec(), CallPurpose::Delivery);
        }
        for change in retries {
            self.start_call(vec![change], CallPurpose::Delivery);
        }
    }

    fn start_call(&mut self, mut changes: Vec<RawChange>, purpose: CallPurpose) {
        if changes.is_empty() {
            return;
        }

        // A retry has its changes in the same order, wherever its read began.
        changes.sort_by(|one, other| one.key.cmp(&other.key));
        self.in_flight.extend(changes.iter().map(|change| (change.key.clone(), change.bytes())));
        self.batch_retries += usize::from(matches!(purpose, CallPurpose::BatchRetry(_)));

        let is_first =
            purpose == CallPurpose::Delivery && !changes.iter().any(|change| self.is_retry(change));
        let turns = if is_first { &self.turns.first } else { &self.turns.retries };
        self.calls.start(&self.shared.env, self.consumer, turns, changes, purpose);
    }

    /// Acknowledges the calls that have succeeded, and schedules the retries of the others.
    async fn acknowledge(&mut self) -> Result<(), FeedError> {
        let mut receipts = Vec::new();
        let mut deferrals = Vec::new();
        for call in std::mem::take(&mut self.calls.finished) {
            let end = call.end();
            self.batch_retries -= usize::from(matches!(call.purpose, CallPurpose::BatchRetry(_)));
            self.adapt_batch_limit(&call);
            self.shared.metrics.feeds.dead_letters.increment(call.is_given_up.into());
            for change in &call.changes {
                self.in_flight.remove(&change.key);
                self.logs.finish(&change.key, end);
            }

            match &call.result {
                Err(error) if !end.is_delivered => deferrals.extend(self.schedule_retry(&call, error)),
                _ => {
                    call.changes.iter().for_each(|change| self.failed.remove(&change.key));
                    receipts.extend(call.changes.into_iter().map(|change| change.receipt));
                }
            }
            self.record(call.result);
        }

        self.record_backoffs(deferrals).await;
        let mut rest = &receipts[..];
        loop {
            let (some, others) = rest.split_at(rest.len().min(RECEIPTS_MAX));
            self.calls.beside(self.feed.acknowledge(some)).await?;
            rest = others;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    /// Stores backoffs in the marks of their keys, if the cluster's format allows that.
    async fn record_backoffs(&mut self, backoffs: Vec<(Bytes, Deferral)>) {
        if !self.feed.cluster.has_format(FORMAT_OF_DELIVERY) {
            return;
        }
        for backoffs in backoffs.chunks(RECEIPTS_MAX) {
            let deferrals: Vec<Deferral> = backoffs.iter().map(|(_, deferral)| deferral.clone()).collect();
            if self.calls.beside(self.feed.defer(&deferrals)).await.is_ok() {
                backoffs.iter().for_each(|(key, _)| self.failed.set_recorded(key));
            }
        }
    }

    /// Halves new batches after a timeout, and lets them grow by a quarter with each full one that succeeds.
    fn adapt_batch_limit(&mut self, call: &CallOutcome) {
        let len = call.changes.len();
        match &call.result {
            // A retry says nothing of the right size: the receiver may have recognized it.
            _ if call.purpose != CallPurpose::Delivery => {}
            Err(error) if error.cause == DeliveryCause::TimedOut && len > 1 => {
                self.batch_limit = self.batch_limit.min(len / 2);
            }
            Ok(()) if len == self.batch_limit => self.batch_limit += len.div_ceil(4),
            _ => {}
        }
    }

    /// Plans the retry of a failed call. Returns the deferral for a key that is at fault.
    fn schedule_retry(&mut self, call: &CallOutcome, error: &CallFailure) -> Option<(Bytes, Deferral)> {
        let env = &self.shared.env;
        let now = env.now();
        let backoff_max = self.consumer.backoff_max().min(DEFERRAL_MAX);
        let history = match call.purpose {
            CallPurpose::Delivery => BatchHistory::default(),
            CallPurpose::BatchRetry(history) => history,
            // The call log has the duty, and its own backoff.
            CallPurpose::Repair => return None,
        };

        if let [change] = &call.changes[..] {
            let failures = self.failed.failures(&change.key, change.attempts);
            if error.cause != DeliveryCause::Unavailable {
                let failures = failures.saturating_add(1);
                let delay = backoff(env, failures, backoff_max);
                self.failed.back_off(&change.key, failures, now + delay);

                let receipt = change.receipt.clone();
                return Some((
                    change.key.clone(),
                    Deferral { receipt, delay: Some(delay), error: error.message.clone() },
                ));
            }
            if self.is_retry(change) {
                self.failed.back_off(&change.key, failures, now + POLL_WAIT);
                return None;
            }
        }

        if self.failed_batches.key_count() < BATCH_KEYS_MAX {
            // A change's key may be a slice of a reply, which it would keep alive.
            let keys = call.changes.iter().map(|change| Bytes::copy_from_slice(&change.key)).collect();
            let retry_at = now + backoff(env, history.failures + 1, backoff_max);
            self.failed_batches.record(keys, history, error.cause, now, retry_at);
        }
        None
    }

    fn record(&mut self, result: Result<(), CallFailure>) {
        let now = self.shared.env.now();
        let Err(CallFailure { cause, message: error }) = result else {
            if std::mem::take(&mut self.failures_in_a_row) >= OUTAGE_FAILURES {
                // The outage is over, and was probably not the fault of these keys.
                self.failed.cut_short(now);
            }
            return;
        };

        // A consumer that rejects changes is up, and one that is unavailable sets its own pace.
        self.failures_in_a_row +=
            usize::from(matches!(cause, DeliveryCause::TimedOut | DeliveryCause::Unknown));
        self.shared.metrics.feeds.delivery_failures.increment(1);
        if self.warned_at.is_none_or(|warned_at| now >= warned_at + WARNING_PAUSE) {
            let error =
                if self.consumer.has_confidential_errors() { "see the feed's status" } else { &error };
            tracing::warn!(feed = self.feed.name(), error, "a change could not be delivered; retrying");
            self.warned_at = Some(now);
        }
        self.report(Some(&error));
        self.last_error = Some(error);
    }

    async fn pause(&mut self, reason: &str) {
        self.report(Some(reason));
        self.calls.beside(self.shared.env.sleep(POLL_WAIT)).await;
    }

    fn report(&self, error: Option<&str>) {
        if let Some(local) = self.shared.master.marks().get(self.feed.id()) {
            local.set_last_error(error.map(str::to_owned));
        }
    }

    fn own_shards(&self) -> Vec<u32> {
        let Some(topology) = self.shared.topology() else { return Vec::new() };
        let reach = self.shared.reach(self.feed.record.code);

        let is_own = |shard: &u32| {
            let (first, _) = shard_range(*shard, SHARDS);
            let slots = &topology.slots(topology.partition(Position(first))).slots;
            let owners = slots.iter().map(|slot| slot.owner.node);
            // Other partitions of the shard may be available while all these owners are down.
            let mut candidates = owners.chain(topology.members.keys().copied());
            candidates.find(|node| reach.up(*node)) == Some(self.shared.me)
        };
        (0..SHARDS).filter(is_own).collect()
    }

    /// Returns the positions of this node's shards whose calls can be logged.
    fn ready_ranges(&self) -> Vec<(u64, u64)> {
        self.logs.ready(self.own_shards()).into_iter().map(|shard| shard_range(shard, SHARDS)).collect()
    }
}
