//! The quorums of a bucket whose replicas are following a change of `n_val`.
//!
//! Reads use the former N, so they never count an owner that has yet to get the key. Writes go to the greatest N since the
//! move began, and meet their quorum for each N in between. Each N has the first slots of every greater one, so one count
//! suffices: 3 of 3 between 1 and 3, and 4 of 5 between 3 and 5.
//!
//! While a key may have replicas beyond the slots that reads use, a read needs an owner. A former owner could otherwise serve
//! as a fallback, and return its old value.

use super::Props;
use rondel_core::request::Need;

/// The entry of [`Props::others`] that carries the move.
const MOVE_ENTRY: &str = "\0n_val move";
/// The entry that is present while keys may have replicas beyond the slots that reads use.
const SURPLUS_ENTRY: &str = "\0surplus replicas";
/// These entries are no properties, and are never shown.
pub(crate) const HIDDEN_ENTRIES: [&str; 2] = [MOVE_ENTRY, SURPLUS_ENTRY];

/// The replication factors that requests must respect during a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NValMove {
    /// The factor that reads use. Every acknowledged write has met its quorum for it.
    pub(crate) from: u8,
    /// A mask of the factors that some member may use, now or when the move ends.
    pub(crate) n_vals: u32,
}

impl Props {
    /// Whether the replicas are following a change of `n_val`. An owner may then lack all of a key's history, so an update that
    /// depends on it should be coordinated [by the first owner](rondel_core::request::Request::by_first_owner).
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.others.contains_key(MOVE_ENTRY)
    }

    /// Returns the number of replicas that a write goes to: `n_val`, or more while the replicas follow a change of it.
    #[must_use]
    pub fn stored_n_val(&self) -> u8 {
        self.n_val_move().map_or(self.n_val, NValMove::greatest)
    }

    pub(crate) fn has_surplus_replicas(&self) -> bool {
        self.others.contains_key(SURPLUS_ENTRY)
    }

    pub(crate) fn set_surplus_replicas(&mut self, has_any: bool) {
        match has_any {
            true => self.others.insert(SURPLUS_ENTRY.to_owned(), true.into()),
            false => self.others.remove(SURPLUS_ENTRY),
        };
    }

    pub(crate) fn n_val_move(&self) -> Option<NValMove> {
        let packed = self.others.get(MOVE_ENTRY)?.as_u64()?;
        Some(NValMove {
            from: u8::try_from(packed >> 32).ok()?,
            n_vals: u32::try_from(packed << 32 >> 32).ok()?,
        })
    }

    pub(crate) fn set_n_val_move(&mut self, n_val_move: Option<NValMove>) {
        match n_val_move.map(|it| u64::from(it.from) << 32 | u64::from(it.n_vals)) {
            Some(packed) => self.others.insert(MOVE_ENTRY.to_owned(), packed.into()),
            None => self.others.remove(MOVE_ENTRY),
        };
    }
}

impl NValMove {
    pub(crate) fn starting_at(from: u8) -> Self {
        Self { from, n_vals: 0 }.with(from)
    }

    pub(crate) fn with(self, n_val: u8) -> Self {
        Self { n_vals: self.n_vals | 1_u32.checked_shl(n_val.into()).unwrap_or(0), ..self }
    }

    /// Lowers all factors to the cluster's replica count.
    pub(crate) fn fitted(self, replicas: u8) -> Self {
        self.factors().map(|n| n.min(replicas)).fold(Self::starting_at(self.from.min(replicas)), Self::with)
    }

    pub(crate) fn greatest(self) -> u8 {
        self.factors().max().unwrap_or(self.from)
    }

    /// Returns how many of all slots must respond so that, for each factor `n`, `count(n)` of the first `n` are among them.
    pub(crate) fn joint(self, count: impl Fn(u8) -> u8) -> u8 {
        let of_all =
            |n: u8| Some(count(n)).filter(|count| *count > 0).map(|count| self.greatest() - n + count);
        self.factors().filter_map(of_all).max().unwrap_or(0)
    }

    fn factors(self) -> impl Iterator<Item = u8> {
        (1..32).filter(move |n| self.n_vals >> n & 1 == 1)
    }
}

/// Returns the count for `other` replicas that corresponds to `need` for `n`: a majority stays one, and so does all.
pub(crate) fn rescaled(need: Need, n: u8, other: u8) -> u8 {
    match need {
        Need::Count(count) if count == n && n > 2 => other,
        Need::Count(count) if count > n / 2 => count.clamp(Need::Quorum.of(other), other),
        Need::Count(count) => count.min(other),
        symbol => symbol.of(other),
    }
}
