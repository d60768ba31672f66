//! The coordinator of a transaction: two-phase locking with wait-die, and two-phase commit with presumed abort.
//!
//! It keeps no state that others need. If it dies, its record decides what becomes of its intents.

mod crashes;
mod prepare;

use super::{
    Cancellation, Committed, Participant, Transaction, TransactionError,
    record::{Expected, LockedKey, Record, State, Transition, Transitioned},
    requests::{self, Stage, TRY_TIMEOUT, is_transient, without_effect},
    resolution, snapshot,
};
use crate::{
    caspaxos::{AttemptId, Holder, Release},
    dispatch::Shared,
    env::{Backoff, BoxFuture},
    node::ChangeError,
    register::RegisterError,
    request::register::{LOCK_WAIT, Target},
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::boxed;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// How long a pending record outlives its last renewal, and thus how long a dead coordinator holds its locks.
const PENDING_TTL_MS: u64 = 3_000;
/// The timeout of a request that can't be repeated within its attempt. It doubles after an attempt that exceeded it.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The range of the limit on the random pause between attempts, which doubles with each.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(200));

type TransactionResult = Result<Committed, TransactionError>;

/// Runs a valid transaction in a task of its own, so that a caller that goes away leaves no key locked.
pub(super) async fn run(transaction: Transaction) -> TransactionResult {
    let shared = transaction.cluster.shared().clone();
    let (sender, receiver) = oneshot::channel();

    let node = shared.clone();
    let work = async move {
        let started = shared.env.now();
        let outcome = async { Coordinator::new(transaction).await?.run().await }.await;
        count(&shared, &outcome, started);
        _ = sender.send(outcome);
    };
    node.env.spawn("transaction", node.lifecycle.coordination.track(work));
    receiver.await.unwrap_or(Err(TransactionError::Unknown))
}

fn count(shared: &Shared, outcome: &TransactionResult, started: Instant) {
    let metrics = &shared.metrics.transactions;
    let counter = match outcome {
        Ok(committed) if committed.is_repeated() => &metrics.repeated,
        Ok(_) => &metrics.committed,
        Err(TransactionError::Cancelled(_) | TransactionError::TokenMismatch) => &metrics.cancelled,
        Err(TransactionError::Conflict | TransactionError::InProgress) => &metrics.conflict,
        Err(TransactionError::Unknown) => &metrics.unknown,
        Err(_) => &metrics.failed,
    };
    counter.increment(1);
    metrics.duration_seconds.record(shared.env.now() - started);
}

struct Coordinator {
    shared: Arc<Shared>,
    participants: Vec<Participant>,
    /// The current attempt.
    holder: Holder,
    fingerprint: Option<u128>,
    record: Target,
    /// When the caller gets an answer at the latest.
    deadline: Instant,
    /// After this, the coordinator neither waits for a lock nor begins an attempt.
    give_up_at: Instant,
    step_timeout: Duration,
    /// The keys that may have an intent of the current attempt.
    locked: Vec<Target>,
    /// An operation may have ended a node's process, and must not run again.
    suspects_crash: bool,
}

impl Coordinator {
    #[boxed]
    async fn new(transaction: Transaction) -> Result<Self, TransactionError> {
        let deadline = transaction.deadline();
        let Transaction { cluster, participants, token, .. } = transaction;
        let shared = cluster.shared().clone();
        let env = &shared.env;

        let enable = async {
            cluster.enable_transactions().await?;
            for participant in &participants {
                cluster.enable_registers(participant.target.n).await?;
            }
            Ok::<_, ChangeError>(())
        };
        let late = |_| {
            RegisterError::NotEnabled(
                "the cluster's first transaction needs all members, and has timed out".into(),
            )
        };
        let enabled = env.timeout_at(deadline, enable).await.map_err(late)?;
        enabled.map_err(|error| RegisterError::NotEnabled(error.to_string()))?;
        let settings = shared.topology().and_then(|topology| topology.transactions());

        let request = env.random_u128();
        let holder = Holder {
            attempt: AttemptId { request, number: 0 },
            record: token.map_or(request, |token| token.record),
            n: settings.ok_or(RegisterError::Unavailable)?.n,
            started_ms: env.unix_ms(),
        };
        Ok(Self {
            participants,
            holder,
            fingerprint: token.map(|token| token.fingerprint),
            record: Record::target(&shared, holder.record, holder.n, deadline)?,
            deadline,
            give_up_at: deadline.min(env.now() + LOCK_WAIT),
            step_timeout: STEP_TIMEOUT,
            locked: Vec::new(),
            suspects_crash: false,
            shared,
        })
    }

    /// Repeats attempts until one is decided.
    async fn run(mut self) -> TransactionResult {
        let env = self.shared.env.clone();
        let mut backoff = BACKOFF;
        let mut last_error = None;

        loop {
            let began = env.now();
            let error = match self.attempt().await {
                Ok((record, replies)) => return self.complete(record, replies).await,
                Err(TransactionError::Unknown) => return Err(TransactionError::Unknown),
                // The deadline has cut this attempt short, so the previous one names the cause.
                Err(error) if may_retry(&error) && env.now() >= self.deadline => last_error.unwrap_or(error),
                Err(error) => error,
            };

            // Large values may need more time than a step had. Only the deadline limits such retries.
            if error == TransactionError::Register(RegisterError::Unknown) {
                self.give_up_at = self.deadline.min(env.now() + self.step_timeout + LOCK_WAIT);
            }

            let pause_max = backoff.next_pause();
            let is_last =
                !may_retry(&error) || self.suspects_crash || env.now() + pause_max >= self.give_up_at;
            self.abort(is_last).await;
            if is_last {
                return Err(match error {
                    TransactionError::Register(error) => without_effect(error).into(),
                    error => error,
                });
            }

            if env.now() - began >= self.step_timeout {
                self.step_timeout *= 2;
            }
            let micros = u64::try_from(pause_max.as_micros()).unwrap_or(u64::MAX);
            env.sleep(Duration::from_micros(self.shared.random_below(micros))).await;
            last_error = Some(error);

            // A retry is a new attempt. Under the old number, a late begin could revive an expired record.
            self.holder.attempt.number += 1;
            self.shared.metrics.transactions.retries.increment(1);
        }
    }

    /// Returns the committed record, with the replies unless an earlier request has committed it. After any error but
    /// [`TransactionError::Unknown`], the attempt will never commit.
    #[boxed]
    async fn attempt(&mut self) -> Result<(Record, Option<Vec<Bytes>>), TransactionError> {
        let hosts = self.ping_hosts();

        // The record comes before any intent, because a read discards an intent that has no record.
        if let Some(earlier) = self.begin().await? {
            return Ok((earlier, None));
        }

        let shared = self.shared.clone();
        let target = self.record.clone();
        // Without renewals, the pending record of a slow attempt would expire, which aborts the attempt.
        let heartbeat = self.pending().heartbeat(&shared, &target);

        let decide = async {
            let replies = self.prepare_all(hosts).await?;
            // Read the snapshot register while holding all locks. A snapshot that begins later then waits for them.
            let snapshot = snapshot::current(&shared, self.holder.n, self.deadline).await?;
            Ok((self.commit(snapshot).await?, Some(replies)))
        };
        tokio::select! {
            biased;
            decided = decide => decided,
            never = heartbeat => match never {},
        }
    }

    /// Creates the pending record, which aborts the previous attempt. Returns the record of an earlier commit.
    async fn begin(&self) -> Result<Option<Record>, TransactionError> {
        let begin = Transition { from: Expected::Vacant(self.holder.attempt), to: Some(self.pending()) };

        match begin.send(&self.shared, Stage::Begin, &self.for_step(&self.record)).await? {
            Transitioned::Done => Ok(None),
            Transitioned::Found(Some(found)) if found.fingerprint != self.fingerprint => {
                Err(TransactionError::TokenMismatch)
            }
            Transitioned::Found(Some(Record { state: State::Pending, .. }) | None) => {
                Err(TransactionError::InProgress)
            }
            Transitioned::Found(decided) => Ok(decided),
        }
    }

    /// Reports a cancellation only if the attempt has held its token throughout. Otherwise another request with the token
    /// may have committed, and its writes may be what has failed the conditions.
    async fn confirm(&self, cancellation: Cancellation) -> TransactionError {
        if self.fingerprint.is_none() {
            return TransactionError::Cancelled(cancellation);
        }
        match resolution::record_of(&self.shared, self.holder, self.deadline).await {
            Ok(Some(_)) => TransactionError::Cancelled(cancellation),
            Ok(None) => RegisterError::Unavailable.into(),
            Err(error) => error.into(),
        }
    }

    /// Changes the record from pending to committed, which is when the transaction takes effect.
    async fn commit(&self, snapshot: Option<AttemptId>) -> Result<Record, TransactionError> {
        let shared = &self.shared;
        let attempt = self.holder.attempt;

        let keys =
            self.participants.iter().map(|participant| LockedKey::of(shared, &participant.target)).collect();
        // A committed record must not expire: the remaining intents would be discarded.
        let record = Record { state: State::Committed { keys, snapshot }, ttl_ms: None, ..self.pending() };
        // The comparison fails if the pending record has expired, which has aborted the attempt.
        let from = Expected::Pending(attempt);

        let operation = Transition { from, to: Some(record.clone()) }.operation();
        let target = self.record.until(self.deadline.min(shared.env.now() + LOCK_WAIT));
        // A commit with an unknown outcome may have taken effect, so the coordinator repeats it and must not abort.
        let answered = requests::send_until_answered(shared, Stage::Commit, &target, operation).await;

        match Transitioned::parse(answered.reply) {
            Ok(Transitioned::Done) => Ok(record),
            Ok(Transitioned::Found(Some(found))) if found.attempt == attempt => Ok(found),
            // Another node may have finished the transaction, and removed its record.
            _ if answered.was_unknown => Err(TransactionError::Unknown),
            Ok(Transitioned::Found(_)) => Err(RegisterError::Unavailable.into()),
            Err(RegisterError::Unknown) => Err(TransactionError::Unknown),
            Err(error) => Err(error.into()),
        }
    }

    /// Applies the intents before it reports success, and finishes the record afterwards. A repeated request waits too,
    /// or an index query could miss an acknowledged write.
    async fn complete(&self, record: Record, replies: Option<Vec<Bytes>>) -> TransactionResult {
        let shared = self.shared.clone();
        let target = self.record.clone();
        let is_applied = self.outlive_deadline(|applied| {
            Box::pin(async move {
                if resolution::apply_all(&shared, &record).await.is_ok() {
                    _ = applied.send(());
                    resolution::finish(&shared, &target, record).await;
                }
            })
        });
        if is_applied.await { Ok(Committed { replies }) } else { Err(TransactionError::Unknown) }
    }

    /// Discards the attempt's intents, and after the last attempt deletes the record. Expiry and resolution make up
    /// for a failure.
    async fn abort(&mut self, is_last: bool) {
        let locked = std::mem::take(&mut self.locked);
        let shared = self.shared.clone();
        let attempt = self.holder.attempt;
        let record = self.record.until(shared.env.now() + TRY_TIMEOUT);

        let aborted = self.outlive_deadline(|aborted| {
            Box::pin(async move {
                let keys: Vec<Target> = locked.iter().map(|key| key.until(record.deadline)).collect();
                let discards =
                    keys.iter().map(|key| resolution::release(&shared, key, Release::Discard(attempt)));
                let delete = Transition { from: Expected::Vacant(attempt), to: None };
                let delete = is_last.then(|| delete.send(&shared, Stage::End, &record));

                futures_util::future::join(join_all(discards), join_all(delete)).await;
                _ = aborted.send(());
            })
        });
        aborted.await;
    }

    /// Spawns work that goes on after the caller's deadline, and returns whether it has signalled before that.
    async fn outlive_deadline(&self, work: impl FnOnce(oneshot::Sender<()>) -> BoxFuture<()>) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.shared.env.spawn("transaction-release", self.shared.lifecycle.coordination.track(work(sender)));
        matches!(self.shared.env.timeout_at(self.deadline, receiver).await, Ok(Ok(())))
    }

    fn pending(&self) -> Record {
        Record {
            attempt: self.holder.attempt,
            fingerprint: self.fingerprint,
            ttl_ms: Some(PENDING_TTL_MS),
            state: State::Pending,
        }
    }

    fn for_step(&self, target: &Target) -> Target {
        target.until(self.deadline.min(self.shared.env.now() + self.step_timeout))
    }
}

fn may_retry(error: &TransactionError) -> bool {
    match error {
        TransactionError::Conflict | TransactionError::InProgress => true,
        TransactionError::Register(error) => is_transient(error),
        _ => false,
    }
}
