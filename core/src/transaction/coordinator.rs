//! The coordinator of a transaction: two-phase locking with wound-wait, and two-phase commit with presumed abort.
//!
//! It keeps no state that others need. If it dies, its record decides what becomes of its intents.
//!
//! `xtask/core-scenarios/tests/transactions/rules.rs` and `xtask/models/src/commit.rs` have the counterexamples of
//! these rules:
//!
//! * Every step compares the attempt, or an aborted attempt could take effect.
//! * After a begin or a prepare with an unknown outcome, a new attempt starts. A late begin would otherwise revive an
//!   expired record, and a late prepare would be applied twice.
//! * A commit with an unknown outcome is repeated, and stays unknown if the record is gone, since the sweeper may have
//!   finished it.
//! * A committed record stays until all keys are applied, or the remaining intents would be discarded.
//! * A request with an idempotency key is cancelled only if its record is still pending. The commit of a duplicate may
//!   be what has failed its condition, and the client would run the transaction anew.

mod availability;
mod begin;
mod crashes;
mod prepare;

use super::{
    Cancellation, Committed, IdempotencyToken, Participant, Transaction, TransactionError, UnavailablePart,
    markers::{self, MarkerState},
    record::{self, Expected, LockedKey, Record, State, Transition, Transitioned, UNORDERED},
    requests::{self, Stage, TRY_TIMEOUT, is_transient},
    resolution, snapshot,
};
use crate::{
    Cluster,
    caspaxos::{AttemptId, Holder, Release},
    dispatch::Shared,
    env::{Backoff, BoxFuture},
    node::ChangeError,
    origin::Sender,
    register::RegisterError,
    request::{
        meter,
        register::{LOCK_WAIT, Target},
    },
};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use prepare::PrepareProgress;
use rondel_proto::boxed;
use std::{
    convert::Infallible,
    future::pending,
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

    let is_measured = meter::is_measured();
    let node = shared.clone();
    let work = async move {
        let started = shared.env.now();
        let mut touched = 0;
        let run = std::pin::pin!(async { Coordinator::new(transaction).await?.run().await });
        let outcome = match is_measured {
            true => meter::measure_rows(run, |bytes| touched += bytes).await,
            false => run.await,
        };
        count(&shared, &outcome, started);
        _ = sender.send((outcome, touched));
    };
    node.env.spawn("transaction", node.lifecycle.coordination.track(work));

    let (outcome, touched) = receiver.await.unwrap_or((Err(TransactionError::Unknown), 0));
    meter::count_touched(touched);
    outcome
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

/// A transaction that has taken effect, and may not be applied yet.
struct CommittedRecord {
    target: Target,
    record: Record,
    /// `None` if an earlier request has committed it.
    replies: Option<Vec<Bytes>>,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Coordinator {
    cluster: Cluster,
    shared: Arc<Shared>,
    participants: Vec<Participant>,
    /// The current attempt.
    holder: Holder,
    token: Option<IdempotencyToken>,
    record: Target,
    /// The attempt follows the current protocol, not the released one.
    is_upgraded: bool,
    has_turn: bool,
    names_unavailable: bool,
    /// The register that the attempt has failed on, if it lacked a majority.
    failed_part: UnavailablePart,
    /// When the caller gets an answer at the latest.
    deadline: Instant,
    /// After this, the coordinator neither waits for a lock nor begins an attempt.
    give_up_at: Instant,
    step_timeout: Duration,
    /// The keys that may have an intent of the current attempt.
    locked: Vec<Target>,
    /// An operation may have ended a node's process, and must not run again.
    suspects_crash: bool,
    sender: Sender,
}

impl Coordinator {
    #[boxed]
    async fn new(transaction: Transaction) -> Result<Self, TransactionError> {
        let deadline = transaction.deadline();
        let Transaction { cluster, participants, token, ticket, names_unavailable, sender, .. } = transaction;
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

        let settings = settings.ok_or(RegisterError::Unavailable)?;
        let request = env.random_u128();
        let attempt = AttemptId { request, number: (!settings.is_upgraded()).into() };
        let mut holder = Holder { attempt, record: request, n: settings.n, started_ms: env.unix_ms() };
        if let Some(ticket) = ticket {
            ticket.stamp(&mut holder);
        }

        Ok(Self {
            cluster,
            participants,
            holder,
            token,
            is_upgraded: settings.is_upgraded(),
            has_turn: ticket.is_some(),
            names_unavailable,
            failed_part: UnavailablePart::Record,
            record: Record::target(&shared, holder.record, holder.n, deadline)?,
            deadline,
            give_up_at: deadline.min(env.now() + LOCK_WAIT),
            step_timeout: STEP_TIMEOUT,
            locked: Vec::new(),
            suspects_crash: false,
            sender,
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
            // This node may be the one that can't reach the record's replicas, so every other retry leaves it to an owner.
            let was_unavailable = matches!(last_error, Some((TransactionError::Register(_), _)));
            self.place_record(!was_unavailable || self.record.own_rounds.is_none())?;

            let (error, part) = match self.attempt().await {
                Ok(committed) => return self.complete(committed).await,
                Err(error @ (TransactionError::Unknown | TransactionError::Unavailable(_))) => {
                    return Err(error);
                }
                // The deadline has cut this attempt short, so the previous one names the cause.
                Err(error) if may_retry(&error) && env.now() >= self.deadline => {
                    last_error.unwrap_or((error, self.failed_part))
                }
                Err(error) => (error, self.failed_part),
            };

            // Large values may need more time than a step had. Only the deadline limits such retries.
            if error == TransactionError::Register(RegisterError::Unknown) {
                self.give_up_at = self.deadline.min(env.now() + self.step_timeout + LOCK_WAIT);
            }

            let pause_max = backoff.next_pause();
            let is_futile = !may_retry(&error) || self.suspects_crash || self.has_lost_key();
            let is_last = is_futile || env.now() + pause_max >= self.give_up_at;
            // A retry does not wait for a record that has just been unavailable. Any other is deleted, or a late prepare
            // would lock its key until the record expires.
            let lacks_record =
                matches!(error, TransactionError::Register(_)) && part == UnavailablePart::Record;
            self.abort(is_last || !lacks_record).await;
            if is_last {
                return Err(self.report(error, part));
            }

            // With its old age, a wounded transaction would overtake and wound others, and they in turn. So it goes to the end of
            // the queues once. From then on it keeps its age, and can't starve.
            if error == TransactionError::Conflict && self.holder.is_early() && !self.has_turn {
                self.holder.started_ms = env.unix_ms();
            }

            if env.now() - began >= self.step_timeout {
                self.step_timeout *= 2;
            }
            let micros = u64::try_from(pause_max.as_micros()).unwrap_or(u64::MAX);
            env.sleep(Duration::from_micros(self.shared.random_below(micros))).await;
            last_error = Some((error, part));

            // A retry is a new attempt. Under the old number, a late begin could revive an expired record.
            self.holder.attempt.number += 1;
            self.shared.metrics.transactions.retries.increment(1);
        }
    }

    /// After any error but [`TransactionError::Unknown`], the attempt will never commit.
    #[boxed]
    async fn attempt(&mut self) -> Result<CommittedRecord, TransactionError> {
        let progress = PrepareProgress::new(self.give_up_at);
        let (begun, has_begun) = oneshot::channel();
        let shared = self.shared.clone();
        let target = self.record.clone();
        let record = self.pending();

        // Without renewals, the pending record of a slow attempt would expire, which aborts the attempt.
        let heartbeat = async {
            if has_begun.await.is_ok() {
                record.heartbeat(&shared, &target).await;
                progress.fail();
            }
            pending::<Infallible>().await
        };
        tokio::select! {
        biased;
        decided = self.decide(&progress, begun) => decided,
        never = heartbeat => match never {},
        }
    }

    async fn decide(
        &mut self,
        progress: &PrepareProgress,
        begun: oneshot::Sender<()>,
    ) -> Result<CommittedRecord, TransactionError> {
        self.check_majorities().await?;
        self.failed_part = UnavailablePart::Record;
        let hosts = self.ping_hosts();
        let begin = async {
            let earlier = self.begin().await;
            match earlier {
                Ok(None) => _ = begun.send(()),
                _ => progress.fail(),
            }
            earlier
        };

        // A retry may replace a tombstone, so no fence can stop its begin. Its record must therefore precede its intents.
        let (earlier, votes) = match self.holder.is_early() {
            true => join(begin, self.collect_votes(progress)).await,
            false => (begin.await, self.collect_votes(progress).await),
        };
        self.give_up_at = self.deadline.min(progress.give_up_at());
        self.note_locks(&votes, hosts).await;
        if let Some(earlier) = earlier? {
            self.abort(earlier.target.at != self.record.at).await;
            return Ok(earlier);
        }

        let replies = self.tally(votes).await?;

        // A client that has given up may have gone on, and the commit would undo its later writes.
        if let Err(cause) = self.sender.check(&self.shared.env, self.shared.env.now()) {
            self.shared.metrics.retries.count_abandoned(cause);
            return Err(RegisterError::abandoned(cause).into());
        }
        let record = self.order_and_commit().await?;
        Ok(CommittedRecord { target: self.record.clone(), record, replies: Some(replies) })
    }

    /// Commits, and learns whether a snapshot is running. It reads while it holds all locks, so a snapshot that begins later
    /// waits for them.
    async fn order_and_commit(&mut self) -> Result<Record, TransactionError> {
        let shared = &self.shared;
        if !self.is_upgraded {
            let read = snapshot::current(shared, self.deadline).await;
            let snapshot = read.inspect_err(|_| self.failed_part = UnavailablePart::Snapshots)?;
            return self.commit(snapshot).await;
        }

        // Without a marker nobody could apply the commit, and its keys would stay locked.
        if shared.topology().is_none_or(|topology| markers::available(shared, &topology).next().is_none()) {
            self.failed_part = UnavailablePart::Snapshots;
            return Err(RegisterError::Unavailable.into());
        }

        let (committed, marker) = join(self.commit(UNORDERED), markers::read(shared, self.deadline)).await;
        let mut record = committed?;
        if let (State::Committed { snapshot, .. }, Ok(MarkerState::Settled(settled))) =
            (&mut record.state, marker)
            && *snapshot == UNORDERED
        {
            *snapshot = settled;
        }
        Ok(record)
    }

    /// Reports a cancellation only if the attempt has held its token throughout. Otherwise another request with the token
    /// may have committed, and its writes may be what has failed the conditions.
    async fn confirm(&self, cancellation: Cancellation) -> TransactionError {
        if self.token.is_none() {
            return TransactionError::Cancelled(cancellation);
        }
        match resolution::record_of(&self.shared, self.holder, self.deadline).await {
            Ok(Some(_)) => TransactionError::Cancelled(cancellation),
            Ok(None) => TransactionError::Conflict,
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
        // The comparison fails if the pending record has expired or was wounded, which has aborted the attempt.
        let from = Expected::Pending(attempt);

        let operation = record::operation(&Transition { from, to: Some(record.clone()) });
        let target = self.record.until(self.deadline.min(shared.env.now() + LOCK_WAIT));
        // A commit with an unknown outcome may have taken effect, so the coordinator repeats it and must not abort.
        let answered = requests::send_until_answered(shared, Stage::Commit, &target, operation).await;

        match Transitioned::parse(answered.reply) {
            Ok(Transitioned::Done) => Ok(record),
            Ok(Transitioned::Found(Some(found))) if found.attempt == attempt => Ok(found),
            // Another node may have finished the transaction, and removed its record.
            _ if answered.was_unknown => Err(TransactionError::Unknown),
            Ok(Transitioned::Found(_)) => Err(TransactionError::Conflict),
            Err(RegisterError::Unknown) => Err(TransactionError::Unknown),
            Err(error) => Err(error.into()),
        }
    }

    /// Applies the intents before it reports success, and finishes the record afterwards. A repeated request waits too,
    /// or an index query could miss an acknowledged write.
    async fn complete(
        &self,
        CommittedRecord { target, record, replies }: CommittedRecord,
    ) -> TransactionResult {
        let shared = self.shared.clone();
        let is_applied = self.outlive_deadline(|applied| {
            Box::pin(async move {
                if resolution::apply_all(&shared, &target, &record).await.is_ok() {
                    _ = applied.send(());
                    resolution::finish(&shared, &target, record).await;
                }
            })
        });
        if is_applied.await { Ok(Committed { replies }) } else { Err(TransactionError::Unknown) }
    }

    /// Discards the attempt's intents. Expiry and resolution make up for a failure.
    async fn abort(&mut self, deletes_record: bool) {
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
                let delete = deletes_record.then(|| delete.send(&shared, Stage::End, &record));

                join(join_all(discards), join_all(delete)).await;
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
            fingerprint: self.token.map(|token| token.fingerprint),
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
