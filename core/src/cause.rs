//! The causes of failures that the released protocols between nodes carry only as text.
//!
//! These texts are wire formats: nodes of earlier releases send and compare them. They are frozen, and only this module
//! parses them. A new cause needs a field of its own instead.

use crate::{
    consensus::refusal_texts,
    node::ChangeError,
    request::{RequestError, register::LOST_MAJORITY},
};
use std::fmt;

/// The cause of a refused change, a failed request, or a node that is out of service. It displays as the text that marks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Another change of a property set was committed first.
    PropertiesChanged,
    /// Another change of the cluster was committed while a plan was made.
    PlanOutdated,
    /// A plan would remove most replicas of some registers.
    PlanLosesRegisters,
    /// A partition has lost most replicas of its registers.
    LostMajority,
    /// The node's store has failed.
    StoreStopped,
    /// The node can't write to its data directory.
    DirectoryUnwritable,
    /// The node can't write its consensus log.
    ConsensusLogUnwritable,
    /// The node was removed from its cluster.
    Removed,
    /// The catalog of property sets is full.
    CatalogFull,
}

impl Cause {
    const ALL: [Self; 9] = [
        Self::PropertiesChanged,
        Self::PlanOutdated,
        Self::PlanLosesRegisters,
        Self::LostMajority,
        Self::StoreStopped,
        Self::DirectoryUnwritable,
        Self::ConsensusLogUnwritable,
        Self::Removed,
        Self::CatalogFull,
    ];

    /// Returns the cause of a message from any node.
    #[must_use]
    pub fn of(message: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| match cause {
            Self::PlanLosesRegisters => message.ends_with(cause.text()),
            _ => message.starts_with(cause.text()),
        })
    }

    /// Returns the cause of a refused change of the cluster state.
    #[must_use]
    pub fn of_change(error: &ChangeError) -> Option<Self> {
        let ChangeError::Refused(message) = error else { return None };
        Self::of(message)
    }

    /// Returns why a partition was unavailable to a request.
    #[must_use]
    pub fn of_request(error: &RequestError) -> Option<Self> {
        let RequestError::Uncovered { failure, .. } = error else { return None };
        Self::of(str::from_utf8(&failure.detail).ok()?)
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::PropertiesChanged => refusal_texts::PROPERTIES_CHANGED,
            Self::PlanOutdated => refusal_texts::PLAN_OUTDATED,
            Self::PlanLosesRegisters => "accept the loss with --give-up-consistent",
            Self::LostMajority => LOST_MAJORITY,
            Self::StoreStopped => "the store has stopped",
            Self::DirectoryUnwritable => "the data directory can't be written",
            Self::ConsensusLogUnwritable => "the decided sequence can't be persisted",
            Self::CatalogFull => refusal_texts::CATALOG_FULL,
            Self::Removed => "this node is no longer a member",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.text())
    }
}

/// Ends the message of a [`ChangeError::Undecided`] whose change can no longer be committed.
pub(crate) const NOTHING_CHANGED: &str = ": nothing was changed";

/// Returns the message of a [`ChangeError::Undecided`] without the assurance that nothing was changed.
pub(crate) fn without_assurance(message: &str) -> &str {
    message.trim_end_matches(NOTHING_CHANGED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_texts_are_unchanged() {
        let released = [
            "the properties have been changed by somebody else meanwhile",
            "the cluster has changed while the plan was made: plan again",
            "accept the loss with --give-up-consistent",
            "lost_majority",
            "the store has stopped",
            "the data directory can't be written",
            "the decided sequence can't be persisted",
            "this node is no longer a member",
            "all properties of the cluster together would have",
        ];
        assert_eq!(Cause::ALL.map(Cause::text), released);
        assert_eq!(released.map(Cause::of), Cause::ALL.map(Some));
        assert_eq!(Cause::of("the store has stopped: I/O error"), Some(Cause::StoreStopped));
        assert_eq!(Cause::of("there is no member `lost_majority`"), None);
    }
}
