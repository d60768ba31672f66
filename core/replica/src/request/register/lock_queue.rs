//! The operations that wait for a key's locks, at the key's coordinator.
//!
//! They join every round of their key. One task for each queue answers those that have waited too long, and frees the
//! key from holders that are dead, or younger than a waiter. All of this is in memory, and safety depends on none of it.
//!
//! A waiter *wounds* each younger holder, even a compatible one, by aborting its pending record. That rules out
//! deadlock. The oldest waiter is served first, and checks do not overtake a waiting writer, so neither starves.
//! Younger writers also wait for a *turn*, or quick ones would starve a slow function. Clock skew affects only
//! fairness. `xtask/models/src/queues.rs` checks these rules.

use super::{Target, coordinator};
use crate::{
    caspaxos::{Holder, Prepare, Release, message},
    dispatch::{Caller, Operation, QueuedOperation, Shared},
    reply::{FailureCode, Outcome, ReplyTo},
    store::RowKey,
};
use parking_lot::Mutex;
use rondel_proto::{Msg, Wire};
use rustc_hash::FxHashMap;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The most operations that wait for one key's locks.
const WAITERS_MAX: usize = 1_024;
/// How long an operation waits before its sender gets a reply, and asks again.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// The same in the released protocol, whose senders take a slower coordinator for silent.
const RELEASED_PATIENCE: Duration = Duration::from_millis(100);
const TICK: Duration = Duration::from_millis(10);
/// A younger holder gets the time of this many writes before it is wounded. Unless it waits itself, it has finished by then.
const GRACE_WRITES: u32 = 6;
/// The pause between two reads of a holder's record.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The lock queues of a node.
#[derive(Default)]
pub(crate) struct LockQueues {
    /// A key has an entry as long as its task runs.
    queues: Mutex<FxHashMap<RowKey, LockQueue>>,
    /// The moving average of the duration of Paxos phase 2.
    write_micros: AtomicU64,
}

/// What a round has left on its key.
#[derive(Clone, Default)]
pub(super) struct LockState {
    pub(super) holders: Vec<Holder>,
    pub(super) turn: Option<GrantedTurn>,
}

/// A function's turn, for which younger writers wait.
#[derive(Clone, Copy)]
pub(super) struct GrantedTurn {
    pub(super) holder: Holder,
    pub(super) since: Instant,
    pub(super) until: Instant,
}

#[derive(Default)]
struct LockQueue {
    /// The operations, each with its reply if it stops waiting.
    waiters: Vec<(QueuedOperation, Outcome)>,
    /// When the last waiter stops waiting. This includes those that are in a round.
    needed_until: Option<Instant>,
    oldest_waiter: Option<Holder>,
    holders: Vec<WatchedHolder>,
    turn: Option<GrantedTurn>,
}

#[derive(Clone, Copy)]
struct WatchedHolder {
    holder: Holder,
    /// When the holder first blocked a waiter, or was last checked.
    since: Instant,
    is_wounded: bool,
}

impl LockQueues {
    pub(super) fn has_queue(&self, at: &RowKey) -> bool {
        self.queues.lock().contains_key(at)
    }

    /// Moves a key's waiters into a round, in the order of their precedence, and returns the key's turn.
    pub(super) fn join(&self, at: &RowKey, round: &mut Vec<QueuedOperation>) -> Option<GrantedTurn> {
        let n = round.first()?.n;
        let turn = self.queues.lock().get_mut(at).and_then(|queue| {
            let waiters = queue.waiters.extract_if(.., |(waiter, _)| waiter.n == n);
            round.splice(..0, waiters.map(|(waiter, _)| waiter));
            queue.turn
        });

        // Releases come first, then single-key operations, and then transactions from the oldest. So nobody starves.
        round.sort_by_cached_key(|QueuedOperation { operation, .. }| {
            (operation.message != message::RELEASE, transaction_of(operation).map(|holder| holder.rank()))
        });
        turn
    }

    pub(super) fn observe_write(&self, duration: Duration) {
        let micros = u64::try_from(duration.min(CHECK_EVERY).as_micros()).unwrap_or_default();
        self.write_micros.store((self.write_micros.load(Relaxed) * 3 + micros) / 4, Relaxed);
    }
}

impl LockQueue {
    fn follow(&mut self, locks: LockState, now: Instant) {
        let watch = |holder: Holder| {
            let known = self.holders.iter().find(|watched| watched.holder == holder).copied();
            known.unwrap_or(WatchedHolder { holder, since: now, is_wounded: false })
        };
        self.holders = locks.holders.into_iter().filter(|_| !self.waiters.is_empty()).map(watch).collect();
        self.turn = locks.turn;
        self.oldest_waiter = self.waiters.iter().find_map(|(waiter, _)| transaction_of(&waiter.operation));
        self.needed_until = self.waiters.iter().filter_map(|(waiter, _)| waiter.parked_until).max();
    }

    /// Returns the holders whose records are due to be read, or to be aborted.
    fn due_holders(&mut self, grace: Duration, now: Instant) -> Vec<WatchedHolder> {
        let mut due = Vec::new();
        for watched in &mut self.holders {
            // A repeated request must not abort the one that it repeats.
            let is_younger = self.oldest_waiter.is_some_and(|waiter| {
                waiter.rank() < watched.holder.rank() && waiter.record != watched.holder.record
            });
            let pause = if is_younger && !watched.is_wounded { grace } else { grace + CHECK_EVERY };

            if now >= watched.since + pause {
                watched.since = now;
                watched.is_wounded = is_younger;
                due.push(*watched);
            }
        }
        due
    }
}

/// Returns the transaction of a prepare.
pub(super) fn transaction_of(operation: &Operation) -> Option<Holder> {
    let body = (operation.message == message::PREPARE).then(|| operation.body.clone())?;
    Some(Holder::decode(&Msg::<Prepare>::from_bytes(body).ok()?.holder))
}

/// Keeps the blocked operations of a round, which are in order, for the key's next one.
pub(super) fn park(
    shared: &Arc<Shared>,
    key: &Target,
    locks: LockState,
    blocked: Vec<(QueuedOperation, Outcome)>,
) {
    let now = shared.env.now();
    let mut waiters = Vec::new();
    for (mut queued, outcome) in blocked {
        let until = *queued.parked_until.get_or_insert_with(|| {
            let patience = if is_upgraded(shared) { PATIENCE } else { RELEASED_PATIENCE };
            now + patience.min(queued.deadline.saturating_duration_since(now + TICK) / 2)
        });
        match waiters.len() {
            _ if until <= now => queued.reply.send(outcome),
            WAITERS_MAX.. => queued.reply.fail(FailureCode::Overloaded),
            _ => waiters.push((queued, outcome)),
        }
    }

    let mut queues = shared.registers.locks.queues.lock();
    let is_new = !queues.contains_key(&key.at);
    if is_new && waiters.is_empty() && locks.turn.is_none() {
        return;
    }
    let queue = queues.entry(key.at.clone()).or_default();
    queue.waiters.append(&mut waiters);
    queue.follow(locks, now);
    drop(queues);

    if is_new {
        shared.env.spawn("lock-queue", supervise(shared.clone(), key.clone()));
    }
}

async fn supervise(shared: Arc<Shared>, key: Target) {
    loop {
        shared.env.sleep(TICK).await;
        if !tick(&shared, &key) {
            return;
        }
    }
}

/// Does a queue's due work, and returns whether the queue still exists.
fn tick(shared: &Arc<Shared>, key: &Target) -> bool {
    let now = shared.env.now();
    let locks = &shared.registers.locks;
    let grace = TICK + GRACE_WRITES * Duration::from_micros(locks.write_micros.load(Relaxed));

    let mut queues = locks.queues.lock();
    let Some(queue) = queues.get_mut(&key.at) else { return false };
    let impatient: Vec<_> =
        queue.waiters.extract_if(.., |(waiter, _)| waiter.parked_until <= Some(now)).collect();
    let expired_turn = queue.turn.take_if(|turn| turn.until <= now);
    let due = queue.due_holders(grace.min(PATIENCE / 2), now);

    // The queue outlasts its waiters for a moment, since their senders ask again.
    let is_needed = queue.turn.is_some() || queue.needed_until.is_some_and(|until| now < until + CHECK_EVERY);
    if !is_needed {
        queues.remove(&key.at);
    }
    drop(queues);

    for (waiter, outcome) in impatient {
        waiter.reply.send(outcome);
    }
    if let Some(turn) = expired_turn {
        release_here(shared, key, Release::Discard(turn.holder.attempt));
    }
    for watched in due.into_iter().filter(|_| is_upgraded(shared)) {
        shared.env.spawn("lock-holder", evict(shared.clone(), key.clone(), watched));
    }
    is_needed
}

/// Frees the key from a holder that is decided, or that this call wounds. After a failure, a later tick tries again.
async fn evict(shared: Arc<Shared>, key: Target, watched: WatchedHolder) {
    let deadline = shared.env.now() + CHECK_TIMEOUT;
    if watched.is_wounded {
        _ = shared.registers.intents.wound(&shared, watched.holder, deadline).await;
    }
    if let Ok(Some(release)) = shared.registers.intents.decision(&shared, watched.holder, deadline).await {
        release_here(&shared, &key, release);
    }
}

/// Runs a release on this node. On another coordinator it would not wake this node's waiters.
fn release_here(shared: &Arc<Shared>, key: &Target, release: Release) {
    let queued = QueuedOperation {
        wants_row_size: false,
        operation: Operation::release(release),
        caller: Caller::default(),
        n: key.n,
        deadline: shared.env.now() + CHECK_TIMEOUT,
        parked_until: None,
        reply: ReplyTo::channel().0,
    };
    coordinator::submit(shared, key.service, key.at.clone(), queued);
}

pub(super) fn is_upgraded(shared: &Shared) -> bool {
    shared.topology().is_some_and(|topology| topology.has_upgraded_transactions())
}
