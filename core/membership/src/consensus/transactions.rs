//! The settings of transactions in the cluster state.
//!
//! Transactions are permitted only once every member has the settings on disk, so a node always knows whether its
//! snapshot needs the snapshot register. Below format 11, nodes follow the *released protocol*: attempts begin first,
//! all locks are exclusive, a younger transaction aborts instead of waiting, and each commit first reads the snapshot
//! register.

use super::{DecidedState, PropertySet};

/// The service of transaction records, which also owns the settings.
pub const TRANSACTIONS: &str = "rondel-transactions";

/// Once the settings exist, snapshots use the snapshot register.
///
/// The records and markers of one replication factor are a *generation*. A generation is first announced, and becomes current
/// once every member has the announcement on disk. The first announcement also ends the released protocol.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransactionSettings {
    /// The replication factor of the snapshot register, and of the released protocol's records. It never changes.
    pub n: u8,
    /// Every member has the settings on disk, so transactions may run.
    pub is_enabled: bool,
    pub announced_n: Option<u8>,
    pub current_n: Option<u8>,
    /// The previous generation, while its records may remember idempotency keys.
    pub retiring_n: Option<u8>,
}

impl TransactionSettings {
    /// The name of the property set.
    pub const NAME: &str = "settings";

    pub fn of_set(set: &PropertySet) -> Option<Self> {
        let (&[n, is_enabled], rest) = set.properties.split_first_chunk()?;
        let factor = |index: usize| rest.get(index).copied().filter(|n| *n != 0);
        Some(Self {
            n,
            is_enabled: is_enabled != 0,
            announced_n: factor(0),
            current_n: factor(1),
            retiring_n: factor(2),
        })
    }

    pub fn to_set(self) -> PropertySet {
        let generations = [self.announced_n, self.current_n, self.retiring_n].map(Option::unwrap_or_default);
        PropertySet::new(1, [&[self.n, self.is_enabled.into()][..], &generations].concat())
    }

    /// Whether transactions begin beside their prepares, share locks, wait in age order and read markers.
    pub fn is_upgraded(self) -> bool {
        self.current_n.is_some()
    }

    /// Returns the replication factor of new records.
    pub fn record_n(self) -> u8 {
        self.current_n.unwrap_or(self.n)
    }

    /// Returns the other generation in which an idempotency key may have a record.
    pub fn other_n(self) -> Option<u8> {
        self.announced_n.filter(|n| *n != self.record_n()).or(self.retiring_n)
    }

    /// Returns the generations whose markers some member may read.
    pub fn marked(self) -> impl Iterator<Item = u8> {
        // A member that knows only the first announcement may resolve new commits, with the markers of the released factor.
        let has_markers = self.announced_n.is_some() || self.is_upgraded();
        [self.record_n()].into_iter().chain(self.other_n()).filter(move |_| has_markers)
    }

    /// Returns the key of a record in the generation `n`. A key has only one replication factor, so generations share none.
    pub fn record_key(self, name: u128, n: u8) -> u128 {
        name ^ (u128::from(n ^ self.n) << 120)
    }

    /// Returns the settings that may follow once every member has these on disk.
    pub fn activated(self) -> Self {
        let Some(next) = self.announced_n else { return Self { is_enabled: true, ..self } };
        let retiring_n = Some(self.record_n()).filter(|n| *n != next);
        Self { n: self.n, is_enabled: true, announced_n: None, current_n: Some(next), retiring_n }
    }
}

impl DecidedState {
    #[doc(hidden)]
    pub fn transactions(&self) -> Option<TransactionSettings> {
        TransactionSettings::of_set(
            self.properties(&format!("{TRANSACTIONS}/{}", TransactionSettings::NAME))?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_marks_the_generations_before_and_after_it() {
        let released = TransactionSettings::of_set(&PropertySet::new(1, vec![3, 1])).unwrap();
        let announced = TransactionSettings { announced_n: Some(5), ..released };
        let current = TransactionSettings::of_set(&announced.activated().to_set()).unwrap();

        let marked = [released, announced, current].map(|settings| Vec::from_iter(settings.marked()));
        assert_eq!(marked, [vec![], vec![3, 5], vec![5, 3]]);
    }
}
