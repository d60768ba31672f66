//! Pages of index entries that no quorum read has verified.

use super::{IndexEntry, IndexPage};

/// A page of [`Service::query_candidates`](super::Service::query_candidates).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CandidatePage {
    /// The entries, sorted by term and then by key.
    pub candidates: Vec<Candidate>,
    /// Whether there may be more.
    pub more: bool,
}

impl CandidatePage {
    /// Converts a page without disputed entries.
    pub(super) fn into_verified(self) -> IndexPage {
        IndexPage {
            entries: self.candidates.into_iter().map(|candidate| candidate.entry).collect(),
            more: self.more,
        }
    }
}

/// An index entry that at least one owner has.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidate {
    /// The entry.
    pub entry: IndexEntry,
    /// Whether another owner lacks the entry. Only a read of its key then shows whether it is current.
    pub is_disputed: bool,
}
