//! The settings of transactions in the cluster state (docs/internals/transactions.md).

use super::{DecidedState, PropertySet};

/// The service of transaction records, which also owns the settings.
pub(crate) const TRANSACTIONS: &str = "rondel-transactions";

/// Once the settings exist, snapshots use the snapshot register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransactionSettings {
    /// The replication factor of records. It never changes.
    pub(crate) n: u8,
    /// Every member has the settings on disk, so transactions may run.
    pub(crate) is_enabled: bool,
}

impl TransactionSettings {
    /// The name of the property set.
    pub(crate) const NAME: &str = "settings";

    pub(crate) fn of_set(set: &PropertySet) -> Option<Self> {
        let [n, is_enabled] = *set.properties.first_chunk()?;
        Some(Self { n, is_enabled: is_enabled != 0 })
    }

    pub(crate) fn to_set(self) -> PropertySet {
        PropertySet::new(1, vec![self.n, self.is_enabled.into()])
    }
}

impl DecidedState {
    pub(crate) fn transactions(&self) -> Option<TransactionSettings> {
        TransactionSettings::of_set(
            self.properties(&format!("{TRANSACTIONS}/{}", TransactionSettings::NAME))?,
        )
    }
}
