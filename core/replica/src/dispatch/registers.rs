//! The state of register coordinators: queued operations, rounds and reusable ballots. Also the registers that wait
//! for repair.

use crate::{
    caspaxos::{Ballot, CallAttempt, DroppedReceipts, Release, message},
    origin::Sender,
    reply::ReplyTo,
    request::register::{IntentResolver, LargePrepares, LockQueues},
    ring::{Bits, Partition},
    store::RowKey,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::{Wire as _, id::NodeId};
use rustc_hash::{FxBuildHasher, FxHashMap};
use std::{
    collections::{BTreeSet, VecDeque, hash_map::Entry},
    hash::BuildHasher as _,
    sync::{
        OnceLock,
        atomic::{AtomicU16, AtomicU64, Ordering::SeqCst},
    },
    time::Instant,
};

/// The most operations that wait for one register.
const QUEUED_MAX: usize = 1_024;
/// The most operations that share a round.
const BATCH_MAX: usize = 64;
/// The number of entries of the ballot cache: 4 MiB, allocated on first use.
const CACHED_BALLOTS: usize = 1 << 18;
/// The groups of keys whose lagging acceptors are noted together.
const LAGGING_GROUPS: usize = 256;
/// The most corrupt rows that wait for repair. The scrubber finds the others again.
const CORRUPT_MAX: usize = 4_096;

/// An operation for a register's coordinator.
#[derive(Clone)]
pub struct Operation {
    pub message: u16,
    pub body: Bytes,
    pub frees_room: bool,
}

impl Operation {
    /// Returns the operation that ends a transaction's intent.
    pub fn release(release: Release) -> Self {
        Self { message: message::RELEASE, body: release.encode(), frees_room: true }
    }
}

/// Who waits for an operation, and which attempt of a client's call it is.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub(crate) sender: Sender,
    pub(crate) attempt: Option<CallAttempt>,
}

/// An operation that waits for a round.
pub struct QueuedOperation {
    /// Whether a successful reply [has the size of the row](crate::request::meter::with_row_size).
    pub(crate) wants_row_size: bool,
    pub(crate) operation: Operation,
    pub(crate) caller: Caller,
    pub(crate) n: u8,
    pub(crate) deadline: Instant,
    /// When the operation stops waiting for a lock, once it has met one.
    pub(crate) parked_until: Option<Instant>,
    pub(crate) reply: ReplyTo,
}

pub struct RegisterState {
    /// This run's id in its ballots.
    proposer: u64,
    /// The highest round that this node has used or seen.
    round: AtomicU64,
    attempts: AtomicU64,
    /// A key has an entry as long as a task runs its rounds.
    queues: Mutex<FxHashMap<RowKey, VecDeque<QueuedOperation>>>,

    pub(crate) locks: LockQueues,
    pub(crate) large_prepares: LargePrepares,
    pub(crate) dropped_receipts: Mutex<DroppedReceipts>,
    pub intents: Box<dyn IntentResolver>,
    /// Held while this node runs a task that may have ended earlier processes.
    pub suspect_turn: tokio::sync::Mutex<()>,
    ballots: OnceLock<Box<[CachedBallot]>>,
    /// The slots that have refused a delta since the last proposal, by the hash of the key.
    lagging: [AtomicU16; LAGGING_GROUPS],
    /// The coordinators that are late with a reply, and until when new operations avoid them.
    silent: Mutex<FxHashMap<NodeId, Instant>>,
    repairs: Mutex<Repairs>,
}

/// An entry of a direct-mapped cache of the ballots whose promises this node still holds.
#[derive(Default)]
struct CachedBallot {
    /// The digest of the last chosen ballot, or 0 once its next step has been used.
    digest: AtomicU64,
    /// The highest round that an acceptor has demanded to exceed.
    preempted: AtomicU64,
}

#[derive(Default)]
struct Repairs {
    /// The size of the ring that the indexes below refer to.
    bits: Option<Bits>,
    corrupt: BTreeSet<RowKey>,
    /// The partitions with a corrupt row that has too few intact replicas.
    unrepairable: Vec<u16>,
    lost_majorities: Vec<u16>,
    /// The partitions that an operator permits to be rebuilt from a minority.
    accepted_losses: BTreeSet<u16>,
}

impl RegisterState {
    pub fn new(proposer: u64, intents: Box<dyn IntentResolver>) -> Self {
        Self {
            proposer,
            round: AtomicU64::default(),
            attempts: AtomicU64::default(),
            queues: Mutex::default(),
            locks: LockQueues::default(),
            large_prepares: LargePrepares::default(),
            dropped_receipts: Mutex::new(DroppedReceipts::new(proposer)),
            intents,
            suspect_turn: tokio::sync::Mutex::default(),
            ballots: OnceLock::new(),
            lagging: [const { AtomicU16::new(0) }; LAGGING_GROUPS],
            silent: Mutex::default(),
            repairs: Mutex::default(),
        }
    }

    /// Returns an unused ballot, above all rounds that this node has seen.
    pub(crate) fn new_ballot(&self, ver: u32) -> Ballot {
        Ballot { ver, round: self.round.fetch_add(1, SeqCst) + 1, proposer: self.proposer, step: 0 }
    }

    /// Returns an id for a proposal. Ids are counted from a random number, so those of different runs don't meet.
    pub(crate) fn new_attempt(&self) -> u64 {
        self.proposer.wrapping_add(self.attempts.fetch_add(1, SeqCst))
    }

    /// Records an acceptor's demand for a round above `round`.
    pub(crate) fn preempted(&self, at: &RowKey, round: u64) {
        self.round.fetch_max(round, SeqCst);
        self.cached(at).preempted.fetch_max(round, SeqCst);
    }

    /// Remembers this node's chosen ballot, so that its next write can skip phase 1.
    pub(crate) fn keep_ballot(&self, at: &RowKey, ballot: Ballot) {
        self.cached(at).digest.store(ballot.digest(&at.key), SeqCst);
    }

    /// Returns the step after `ballot`, if that is the key's kept ballot. It is handed out once.
    pub(crate) fn next_step(&self, at: &RowKey, ballot: Ballot) -> Option<Ballot> {
        let cached = self.cached(at);
        let is_kept =
            ballot.proposer == self.proposer && cached.digest.swap(0, SeqCst) == ballot.digest(&at.key);
        let step =
            ballot.step.checked_add(1).filter(|_| is_kept && ballot.round > cached.preempted.load(SeqCst))?;
        Some(Ballot { step, ..ballot })
    }

    pub(crate) fn note_lagging(&self, at: &RowKey, slots: u16) {
        self.lagging_of(at).fetch_or(slots, SeqCst);
    }

    /// Returns the slots that should get a key's next proposal whole.
    pub(crate) fn take_lagging(&self, at: &RowKey) -> u16 {
        self.lagging_of(at).swap(0, SeqCst)
    }

    fn lagging_of(&self, at: &RowKey) -> &AtomicU16 {
        &self.lagging[usize::try_from(FxBuildHasher.hash_one(at) % LAGGING_GROUPS as u64).unwrap_or_default()]
    }

    fn cached(&self, at: &RowKey) -> &CachedBallot {
        let ballots =
            self.ballots.get_or_init(|| (0..CACHED_BALLOTS).map(|_| CachedBallot::default()).collect());
        &ballots[usize::try_from(FxBuildHasher.hash_one(at) % CACHED_BALLOTS as u64).unwrap_or_default()]
    }

    /// Queues an operation. Returns whether the caller must start a task for the key's rounds.
    ///
    /// # Errors
    /// The operation's responder, if the queue is full.
    pub(crate) fn enqueue(&self, at: RowKey, queued: QueuedOperation) -> Result<bool, ReplyTo> {
        match self.queues.lock().entry(at) {
            Entry::Occupied(queue) if queue.get().len() >= QUEUED_MAX => return Err(queued.reply),
            Entry::Occupied(mut queue) => queue.get_mut().push_back(queued),
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::from([queued]));
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes the operations for a key's next round. If there are none, the key's task must end.
    pub(crate) fn next_batch(&self, at: &RowKey) -> Vec<QueuedOperation> {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(at).filter(|queue| !queue.is_empty()) else {
            queues.remove(at);
            return Vec::new();
        };
        let count = queue.iter().take(BATCH_MAX).take_while(|queued| queued.n == queue[0].n).count();
        queue.drain(..count).collect()
    }

    pub(crate) fn is_silent(&self, node: NodeId, now: Instant) -> bool {
        self.silent.lock().get(&node).is_some_and(|until| now < *until)
    }

    /// Avoids a coordinator until the given time, or with `None` no longer.
    pub(crate) fn set_silent(&self, node: NodeId, until: Option<Instant>) {
        match until {
            Some(until) => self.silent.lock().insert(node, until),
            None => self.silent.lock().remove(&node),
        };
    }

    pub(crate) fn note_corrupt(&self, at: RowKey) {
        let corrupt = &mut self.repairs.lock().corrupt;
        if corrupt.len() < CORRUPT_MAX {
            corrupt.insert(at);
        }
    }

    pub fn note_repaired(&self, at: &RowKey) {
        self.repairs.lock().corrupt.remove(at);
    }

    pub fn corrupt(&self) -> BTreeSet<RowKey> {
        self.repairs.lock().corrupt.clone()
    }

    pub fn unrepairable(&self) -> Vec<u16> {
        self.repairs.lock().unrepairable.clone()
    }

    pub fn set_unrepairable(&self, partitions: Vec<u16>) {
        self.repairs.lock().unrepairable = partitions;
    }

    pub fn lost_majorities(&self) -> Vec<u16> {
        self.repairs.lock().lost_majorities.clone()
    }

    pub fn set_lost_majorities(&self, partitions: Vec<u16>) {
        self.repairs.lock().lost_majorities = partitions;
    }

    pub fn accept_loss(&self, partitions: &[u16]) {
        self.repairs.lock().accepted_losses.extend(partitions);
    }

    pub fn is_loss_accepted(&self, partition: Partition) -> bool {
        let repairs = self.repairs.lock();
        repairs.bits == Some(partition.bits()) && repairs.accepted_losses.contains(&partition.index())
    }

    /// Forgets all partition indexes if the ring's size has changed. An operator must then accept a loss again.
    pub fn follow_ring(&self, bits: Bits) {
        let mut repairs = self.repairs.lock();
        if repairs.bits.replace(bits).is_some_and(|known| known != bits) {
            *repairs = Repairs {
                bits: Some(bits),
                corrupt: std::mem::take(&mut repairs.corrupt),
                ..Repairs::default()
            };
        }
    }

    /// Ends the permission for partitions that need no rebuild, so that it does not cover a later loss.
    pub fn retain_accepted_losses(&self, needs_rebuild: &BTreeSet<u16>) {
        self.repairs.lock().accepted_losses.retain(|partition| needs_rebuild.contains(partition));
    }
}
