//! Mutation testing: switches that each break one rule of restores, to show that the tests detect it.

use super::Backups;

/// A deliberate violation of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMutant {
    /// A CRDT keeps its dots although the cluster has removed some of its facts.
    MergeOverRemovals,
    /// The restore of a cluster's own backup raises fencing tokens as far as a restore into a new cluster does.
    FullMarginInPlace,
}

impl Backups {
    /// Breaks a rule. For tests only.
    #[doc(hidden)]
    #[must_use]
    pub fn with_mutant(self, mutant: RestoreMutant) -> Self {
        Self { mutant: Some(mutant), ..self }
    }
}
