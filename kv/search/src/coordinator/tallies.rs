//! Chooses the tallies of facets and statistics so that each partition counts once.
//!
//! A node sends one tally for all its partitions. If owners overlap only in part, as with a node down, no choice of
//! their tallies is right. The coordinator then asks again for one tally per group of partitions with the same owners.
//!
//! If the owners' checksums of their matches differ, one owner's tally is used and marked as inexact.

use rondel_fulltext::Tally;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Which partitions of a node share a tally.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) enum Grouping {
    #[default]
    Whole,
    /// The group of each partition.
    Listed(BTreeMap<u16, u16>),
    /// Fits any coverage plan, at the price of the largest replies.
    ByPartition,
}

/// Tallies that have each partition once.
pub(super) struct ExactCover {
    pub(super) tallies: Vec<Tally>,
    /// Whether the owners that answered for each partition, or a deciding majority of them, have the same matches.
    pub(super) is_exact: bool,
}

/// For each partition, the checksum on which a deciding majority of its owners agrees.
#[derive(Default)]
pub(super) struct Votes(BTreeMap<u16, u64>);

impl Votes {
    /// Finds the checksums that `majority` owners have. With `None`, no majority decides.
    pub(super) fn count<'a>(tallies: impl Iterator<Item = &'a Tally>, majority: Option<usize>) -> Self {
        let Some(majority) = majority else { return Self::default() };

        let mut votes = BTreeMap::<(u16, u64), usize>::new();
        tallies.flat_map(|tally| &tally.checksums).for_each(|vote| *votes.entry(*vote).or_default() += 1);
        Self(votes.into_iter().filter(|(_, count)| *count >= majority).map(|(vote, _)| vote).collect())
    }

    /// The partitions in which a tally differs from the majority.
    pub(super) fn outvoted(&self, tally: &Tally) -> impl Iterator<Item = u16> {
        tally.checksums.iter().filter(|vote| self.has_lost(**vote)).map(|(partition, _)| *partition)
    }

    fn has_lost(&self, (partition, checksum): (u16, u64)) -> bool {
        self.0.get(&partition).is_some_and(|winner| *winner != checksum)
    }
}

impl Grouping {
    pub(crate) fn group_of(&self, partition: u16) -> u16 {
        match self {
            Self::Whole => 0,
            Self::Listed(groups) => groups.get(&partition).copied().unwrap_or(partition),
            Self::ByPartition => partition,
        }
    }

    /// Chooses among tallies of one ring that were made with this grouping, or returns a finer grouping to ask with.
    pub(super) fn choose(&self, mut tallies: Vec<Tally>, votes: &Votes) -> Result<ExactCover, Self> {
        // As for the number of matches, the owner with the most counts.
        tallies.sort_by_key(|tally| Reverse(tally.matches));
        let mut owners = BTreeMap::<u16, Vec<(usize, bool)>>::new();
        let mut checksums = BTreeSet::new();
        for (index, tally) in tallies.iter().enumerate() {
            for &(partition, checksum) in &tally.checksums {
                let has_lost = votes.has_lost((partition, checksum));
                owners.entry(partition).or_default().push((index, has_lost));
                checksums.extend((!has_lost).then_some((partition, checksum)));
            }
        }
        tallies.retain(|tally| votes.outvoted(tally).next().is_none());

        let mut covered = BTreeSet::new();
        tallies.retain(|tally| {
            let is_disjoint = partitions(tally).all(|partition| !covered.contains(&partition));
            if is_disjoint {
                covered.extend(partitions(tally));
            }
            is_disjoint
        });

        // Among owners that differ, the best one for some partitions may be the worst for others.
        let is_exact = checksums.len() == owners.len();
        if covered.len() == owners.len() && (is_exact || !matches!(self, Self::Whole)) {
            return Ok(ExactCover { tallies, is_exact });
        }

        // A listed grouping fails only if the coverage plan has changed, and it may change again.
        let Self::Whole = self else { return Err(Self::ByPartition) };
        let mut first_partitions = BTreeMap::new();
        let groups = owners
            .into_iter()
            .map(|(partition, owners)| (partition, *first_partitions.entry(owners).or_insert(partition)));
        Err(Self::Listed(groups.collect()))
    }
}

fn partitions(tally: &Tally) -> impl Iterator<Item = u16> {
    tally.checksums.iter().map(|(partition, _)| *partition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn tally(partitions: &[u16], checksum: u64) -> Tally {
        let checksums: Vec<_> = partitions.iter().map(|partition| (partition, checksum)).collect();
        let tally = json!({ "checksums": checksums, "matches": 1, "fields": [], "ranges": [], "queries": [], "stats": [] });
        serde_json::from_value(tally).unwrap()
    }

    #[test]
    fn owners_that_overlap_in_part_are_asked_for_finer_tallies() {
        let overlapping = || vec![tally(&[0, 1, 2], 7), tally(&[1, 2, 3], 7)];
        let finer = Grouping::Whole.choose(overlapping(), &Votes::default()).err().unwrap();
        assert_eq!([0, 1, 2, 3].map(|partition| finer.group_of(partition)), [0, 1, 1, 3]);
        assert!(matches!(finer.choose(overlapping(), &Votes::default()), Err(Grouping::ByPartition)));

        for checksum in [7, 8] {
            let tallies = vec![tally(&[0], 7), tally(&[1, 2], 7), tally(&[1, 2], checksum), tally(&[3], 7)];
            let cover = finer.choose(tallies, &Votes::default()).ok().unwrap();
            assert_eq!(cover.tallies.iter().flat_map(partitions).collect::<Vec<_>>(), [0, 1, 2, 3]);
            assert_eq!(cover.is_exact, checksum == 7);
        }
    }

    #[test]
    fn a_majority_outvotes_an_owner_that_is_behind() {
        let tallies = || vec![tally(&[0, 1], 6), tally(&[0, 1], 7), tally(&[0, 1], 7)];

        let votes = Votes::count(tallies().iter(), Some(2));
        let cover = Grouping::Whole.choose(tallies(), &votes).ok().unwrap();
        assert!(cover.is_exact);
        assert_eq!(
            cover.tallies.iter().flat_map(|tally| tally.checksums.clone()).collect::<Vec<_>>(),
            [(0, 7), (1, 7)]
        );

        let undecided = Votes::count(tallies().iter(), Some(3));
        assert!(!Grouping::ByPartition.choose(tallies(), &undecided).ok().unwrap().is_exact);
    }
}
