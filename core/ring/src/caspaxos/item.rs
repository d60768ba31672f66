//! What an acceptor stores for a register: the accepted ballot, the token and the value.

use super::annex::{self, FENCE_RETENTION_MS};
use rondel_proto::{Msg, SharedBytes, Wire, wire};
use twox_hash::xxhash3_64;

/// How long a tombstone is kept. It is far longer than any request, whose retry may look for its write there.
const TOMBSTONE_RETENTION_MS: u64 = 600_000;

/// The number of a proposal. Ballots are ordered by their fields, and no two proposals share one.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Ballot {
    /// The partition version. A ballot counts only at this version, so promises never move with a slot.
    pub ver: u32,
    pub round: u64,
    /// The incarnation of the proposer's store, which is new at every start.
    pub proposer: u64,
    /// Counts the proposer's consecutive writes under the same promises.
    pub step: u32,
}

impl Ballot {
    /// Returns the digest of a row with this ballot. The ballot identifies the value.
    #[doc(hidden)]
    pub fn digest(self, key: &[u8]) -> u64 {
        let mut bytes = [0; 24];
        bytes[..4].copy_from_slice(&self.ver.to_le_bytes());
        bytes[4..12].copy_from_slice(&self.round.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.proposer.to_le_bytes());
        bytes[20..].copy_from_slice(&self.step.to_le_bytes());
        xxhash3_64::Hasher::oneshot_with_seed(xxhash3_64::Hasher::oneshot(key), &bytes)
    }
}

/// An application's value.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct Payload {
    /// The shape hash of the value's type.
    pub schema: u64,
    pub ttl_ms: Option<u64>,
    pub bytes: SharedBytes,
}

/// One write in a register's history.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct Stamp {
    /// A unique id of the attempt that proposed the write.
    pub id: u64,
    pub token: u64,
}

/// A register's row, or a proposal for it.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Item {
    #[doc(hidden)]
    pub ballot: Ballot,
    /// The slots that are known to have accepted this ballot while they were not moving. A replica that merely copies
    /// the row adds none, since it may have promised a higher ballot. If they are a majority, the value is chosen.
    #[doc(hidden)]
    pub evidence: u16,
    #[doc(hidden)]
    pub token: u64,
    /// When the value expires, or the tombstone may be collected. In a row this is a reading of the store's uptime
    /// clock. In a message it is the time that remains.
    #[doc(hidden)]
    pub due_ms: Option<u64>,
    /// The latest writes, oldest first, including those before a delete. The entries of the [annex] precede them.
    #[doc(hidden)]
    pub recent: Vec<Stamp>,
    /// `None` in a tombstone.
    #[doc(hidden)]
    pub payload: Option<Payload>,
}

impl Item {
    #[doc(hidden)]
    pub fn tombstone(token: u64) -> Self {
        Self { token, due_ms: Some(TOMBSTONE_RETENTION_MS), ..Self::default() }
    }

    #[doc(hidden)]
    pub fn ballot_of(item: &Msg<Self>) -> Ballot {
        Ballot::decode(&item.ballot)
    }

    /// Returns how long the value lives, or the tombstone is kept.
    pub(crate) fn lifetime_ms(&self) -> Option<u64> {
        match &self.payload {
            Some(payload) => payload.ttl_ms,
            None if annex::has_fence(&self.recent) => Some(FENCE_RETENTION_MS),
            None => Some(TOMBSTONE_RETENTION_MS),
        }
    }

    /// Converts a row for a message.
    #[doc(hidden)]
    pub fn exported(mut self, uptime_ms: u64) -> Self {
        // The limit matters if the store has lost its uptime.
        let remaining = self.due_ms.zip(self.lifetime_ms());
        self.due_ms =
            remaining.map(|(due_ms, lifetime_ms)| due_ms.saturating_sub(uptime_ms).min(lifetime_ms));
        self
    }

    /// Converts an item from a message for the row that holds `held`. Time in transit only delays the expiry, as
    /// does the millisecond that makes up for the clock's resolution.
    #[doc(hidden)]
    pub fn imported(mut self, held: Option<&Msg<Self>>, uptime_ms: u64) -> Self {
        let last_write = |held: &Msg<Self>| held.recent.last().map(Stamp::decode);
        // Locks add stamps without changing the token. They prolong the life of a tombstone, but not that of a value.
        let is_continued = |last: Option<Stamp>| {
            last == self.recent.last().copied()
                || self.payload.is_some() && last.is_some_and(|last| self.recent.contains(&last))
        };
        let timer = annex::timer(self.recent.iter().copied(), self.token);
        let timer_of =
            |held: &Msg<Self>| annex::timer(held.recent.iter().map(Stamp::decode), held.token.to_native());
        let same_timer = held.filter(|held| timer_of(held) == timer && is_continued(last_write(held)));
        let earlier = same_timer.and_then(|held| held.due_ms.as_ref().map(|due_ms| due_ms.to_native()));
        self.due_ms = self.due_ms.map(|left_ms| {
            uptime_ms.saturating_add(left_ms).saturating_add(1).min(earlier.unwrap_or(u64::MAX))
        });
        if let Some(held) = held.filter(|held| Self::ballot_of(held) == self.ballot) {
            self.evidence |= held.evidence.to_native();
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: u64, due_ms: u64) -> Item {
        let payload = Some(Payload { schema: 0, ttl_ms: Some(1_000), bytes: SharedBytes::default() });
        Item {
            token: 7,
            due_ms: Some(due_ms),
            recent: vec![Stamp { id, token: 7 }],
            payload,
            ..Item::default()
        }
    }

    #[test]
    fn the_remaining_time_moves_between_unrelated_clocks() {
        let sent = lease(1, 5_400).exported(5_000);
        assert_eq!(sent.imported(None, 90_000).due_ms, Some(90_401));
        assert_eq!(lease(1, 5_400).exported(0).due_ms, Some(1_000));
    }

    #[test]
    fn only_the_same_write_keeps_its_earlier_expiry() {
        let held = Msg::new(&lease(1, 5_100));
        assert_eq!(lease(1, 1_000).imported(Some(&held), 5_000).due_ms, Some(5_100));
        assert_eq!(lease(2, 1_000).imported(Some(&held), 5_000).due_ms, Some(6_001));
    }
}
