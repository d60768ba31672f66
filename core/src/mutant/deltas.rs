//! Mutants of delta replication (docs/internals/protocols.md §2), and the audit that detects them.

use super::{Family, Mutants, Rule};

/// A rule of delta replication that a test can break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeltaMutant {
    /// A replica applies deltas although it contains none of the versions that they start from.
    ApplyToAnyVersion,
    /// A replica takes the coordinator's digest although its own row has further writes.
    TrustAnyDigest,
    /// A coordinator sends only the write's own delta, so that concurrent writes need whole items.
    SendLastStepOnly,
}

/// Breaks no rule. Items of any size use deltas, and a replica panics if the whole item would give another row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaAudit;

impl Rule for DeltaAudit {
    fn position(self) -> (usize, u32) {
        (Family::DeltaMutant as usize, 1 << 31)
    }
}

impl Mutants {
    pub(crate) fn audits_deltas(self) -> bool {
        self.breaks(DeltaAudit)
    }
}
