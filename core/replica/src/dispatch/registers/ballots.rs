//! The ballots of a node's proposals, and a cache of those whose promises it still holds.

use crate::{caspaxos::Ballot, store::RowKey};
use rustc_hash::FxBuildHasher;
use std::{
    hash::BuildHasher as _,
    sync::{
        OnceLock,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

/// The number of entries of the ballot cache: 4 MiB, allocated on first use.
const CACHED_BALLOTS: usize = 1 << 18;

pub(crate) struct Ballots {
    /// This run's id in its ballots.
    proposer: u64,
    /// The highest round that this node has used or seen.
    round: AtomicU64,
    attempts: AtomicU64,
    cache: OnceLock<Box<[CachedBallot]>>,
}

/// An entry of a direct-mapped cache of the ballots whose promises this node still holds.
#[derive(Default)]
struct CachedBallot {
    /// The digest of the last chosen ballot, or 0 once its next step has been used.
    digest: AtomicU64,
    /// The highest round that an acceptor has demanded to exceed.
    preempted: AtomicU64,
}

impl Ballots {
    pub(super) fn new(proposer: u64) -> Self {
        Self { proposer, round: AtomicU64::default(), attempts: AtomicU64::default(), cache: OnceLock::new() }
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

    /// Drops all kept ballots.
    pub(super) fn forget(&self) {
        let ballots = self.cache.get().into_iter().flatten();
        ballots.for_each(|cached| cached.digest.store(0, Relaxed));
    }

    fn cached(&self, at: &RowKey) -> &CachedBallot {
        let ballots =
            self.cache.get_or_init(|| (0..CACHED_BALLOTS).map(|_| CachedBallot::default()).collect());
        &ballots[usize::try_from(FxBuildHasher.hash_one(at) % CACHED_BALLOTS as u64).unwrap_or_default()]
    }
}
