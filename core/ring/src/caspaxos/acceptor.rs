//! The Paxos acceptor of one partition: its promises, and the bounds that replace them after a restart.
//!
//! Promises are kept in memory. The disk holds only a ceiling that no promised round exceeds, and a restarted acceptor
//! refuses every round up to it. So phase 1 needs a sync only when it raises the ceiling.
//!
//! Suppose that a restart forgot promises. B and C promise, and B accepts y. C restarts, and accepts x under a lower
//! ballot, as does A. Then x is acknowledged, but a read of B and C finds y newer.

use super::Ballot;
use bytes::Bytes;
use rustc_hash::FxHashMap;

/// How far the ceiling is raised above a round that has passed it.
const CEILING_STEP: u64 = 1 << 20;
/// The memory limit of a partition's promises. Beyond it they are replaced by a floor for all keys.
const PROMISE_BYTES_MAX: usize = 64 << 10;
/// The memory cost of a promise, excluding its key.
const PROMISE_BYTES: usize = 64;

/// The durable part of an acceptor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bounds {
    /// No promise and no removed tombstone has a higher round.
    pub ceiling: u64,
    /// The highest token of a removed tombstone.
    pub token_floor: u64,
}

#[derive(Debug, Default)]
pub struct Acceptor {
    bounds: Bounds,
    /// Rounds up to this are refused for all keys.
    floor: u64,
    /// Rounds up to this are refused for keys without a row, so that a late message can't resurrect a value.
    absent_floor: u64,
    /// The promises that are above the ballots of their rows.
    promises: FxHashMap<Bytes, Ballot>,
    promise_bytes: usize,
    /// The number of tombstones removed in this run.
    collected: u64,
}

impl Acceptor {
    pub fn resume(bounds: Bounds) -> Self {
        Self { bounds, floor: bounds.ceiling, ..Self::default() }
    }

    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    pub fn collected(&self) -> u64 {
        self.collected
    }

    /// Promises to accept no ballot below `ballot`. `held` is the ballot of the key's row. If the bounds change, they
    /// must be durable before the reply.
    ///
    /// # Errors
    /// The round that a ballot must exceed.
    pub fn prepare(&mut self, key: &Bytes, held: Option<Ballot>, ballot: Ballot) -> Result<(), u64> {
        self.admit(key, held, ballot)?;
        self.forget_promise(key);
        if self.promise_bytes + key.len() + PROMISE_BYTES > PROMISE_BYTES_MAX {
            self.floor = self.promises.drain().map(|(_, promise)| promise.round).fold(self.floor, u64::max);
            self.promise_bytes = 0;
        }
        self.promises.insert(key.clone(), ballot);
        self.promise_bytes += key.len() + PROMISE_BYTES;
        self.cover(ballot.round);
        Ok(())
    }

    /// Permits the row to take a proposal. Its ballot then stands in for the promise.
    ///
    /// # Errors
    /// As [`Acceptor::prepare`].
    pub fn accept(&mut self, key: &Bytes, held: Option<Ballot>, ballot: Ballot) -> Result<(), u64> {
        self.admit(key, held, ballot)?;
        self.forget_promise(key);
        Ok(())
    }

    /// Records the removal of a tombstone. The bounds must be written in the same batch.
    pub fn collect(&mut self, ballot: Ballot, token: u64) {
        self.absent_floor = self.absent_floor.max(ballot.round);
        self.bounds.token_floor = self.bounds.token_floor.max(token);
        self.cover(ballot.round);
        self.collected += 1;
    }

    fn admit(&self, key: &Bytes, held: Option<Ballot>, ballot: Ballot) -> Result<(), u64> {
        let floor = if held.is_some() { self.floor } else { self.floor.max(self.absent_floor) };
        let promised = self.promises.get(key).copied();
        if ballot.round > floor && Some(ballot) >= promised.max(held) {
            return Ok(());
        }
        Err([promised, held].into_iter().flatten().map(|ballot| ballot.round).fold(floor, u64::max))
    }

    fn forget_promise(&mut self, key: &Bytes) {
        if self.promises.remove(key).is_some() {
            self.promise_bytes -= key.len() + PROMISE_BYTES;
        }
    }

    fn cover(&mut self, round: u64) {
        if round > self.bounds.ceiling {
            self.bounds.ceiling = round.saturating_add(CEILING_STEP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static KEY: Bytes = Bytes::from_static(b"key");

    fn ballot(round: u64) -> Ballot {
        Ballot { round, ..Ballot::default() }
    }

    #[test]
    fn a_promise_refuses_lower_ballots_of_its_key_only() {
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.prepare(&KEY, None, ballot(5)), Ok(()));
        assert_eq!(acceptor.accept(&KEY, None, ballot(4)), Err(5));
        assert_eq!(acceptor.accept(&Bytes::from_static(b"other"), None, ballot(4)), Ok(()));
        assert_eq!(acceptor.accept(&KEY, None, ballot(5)), Ok(()));
        assert_eq!(acceptor.prepare(&KEY, Some(ballot(5)), ballot(4)), Err(5));
    }

    #[test]
    fn a_promise_survives_a_restart_through_the_ceiling() {
        let mut acceptor = Acceptor::default();
        acceptor.prepare(&KEY, None, ballot(5)).unwrap();
        let bounds = acceptor.bounds();
        acceptor.prepare(&KEY, None, ballot(9)).unwrap();
        assert_eq!(acceptor.bounds(), bounds, "a promise below the ceiling needs no write");
        assert_eq!(Acceptor::resume(bounds).accept(&KEY, None, ballot(8)), Err(bounds.ceiling));
    }

    #[test]
    fn an_evicted_promise_still_holds() {
        let mut acceptor = Acceptor::default();
        acceptor.prepare(&KEY, None, ballot(5)).unwrap();
        for round in 6..5_000_u64 {
            acceptor.prepare(&round.to_le_bytes().to_vec().into(), None, ballot(round)).unwrap();
        }
        assert!(acceptor.promise_bytes <= PROMISE_BYTES_MAX && !acceptor.promises.contains_key(&KEY));
        assert!(acceptor.accept(&KEY, None, ballot(4)).is_err());
    }

    #[test]
    fn a_late_proposal_does_not_resurrect_a_collected_key() {
        let mut acceptor = Acceptor::default();
        acceptor.prepare(&KEY, None, ballot(3)).unwrap();
        acceptor.collect(ballot(7), 42);
        assert_eq!(acceptor.accept(&KEY, None, ballot(3)), Err(7));
        assert!(Acceptor::resume(acceptor.bounds()).accept(&KEY, None, ballot(7)).is_err());
        assert_eq!(acceptor.bounds().token_floor, 42);
    }
}
