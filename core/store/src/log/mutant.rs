//! Mutation testing: deliberate bugs that can be enabled to show that the tests catch them.

use super::LogConfig;

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A deliberate violation of one of the log's rules.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $name,)*
        }

        #[cfg(test)]
        impl Mutant {
            /// Every mutant, so that tests can't miss a new one.
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

mutants! {
    /// All segments use the same checksum seed.
    UnseededChecksum,
    /// Recovery applies the changes of a group that has no seal.
    UnsealedGroup,
    /// Segments are reused before the flush that frees them is durable.
    EarlyTrim,
    /// Batches are reported durable before the fsync.
    EarlyReply,
    /// Groups are reported durable without an fsync.
    SkippedSync,
    /// The log appends to the last segment that recovery replayed.
    AppendToCut,
    /// Recovery assumes that the newest group is durable because it is readable.
    UnprovenTail,
    /// Recovery defers its rows to a flush, but does not record where the log continues.
    ForgottenJoint,
    /// Recovery defers its rows to a flush, but records only its new segment as needed.
    HastyOpening,
    /// A flush does not record its last batch.
    UnmarkedFlush,
    /// A flush does not persist its additions to the Bloom filter.
    ForgottenFilter,
    /// A segment is reused while it still holds live values.
    ForgottenValues,
    /// Log garbage collection rewrites rows that have changed since it checked them.
    BlindCollector,
    /// A flush does not update the rows that a running compaction has copied.
    DeafCompaction,
}

impl LogConfig {
    /// Returns whether the mutant `rule` is enabled.
    pub(crate) fn breaks(&self, rule: Mutant) -> bool {
        #[cfg(feature = "testing")]
        return self.mutant == Some(rule);
        #[cfg(not(feature = "testing"))]
        {
            let _ = rule;
            false
        }
    }
}
