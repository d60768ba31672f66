//! Forks of the consensus log: two states of one cluster, neither of which descends from the other.
//!
//! A voter that was restored from an older disk can cause one, and so can an unsafe recovery. This module compares the
//! branches, and builds the state that ends a fork.
//!
//! That state continues the kept branch in a new lineage. If a dropped branch has other members or another placement,
//! every partition version is raised above its value on either branch. That branch's members then rebuild their stores,
//! and nodes that had joined only there hand off their data. A branch that has changed a schema version can't be
//! dropped.

use super::{
    recovery::Recovery,
    ring::highest_version,
    state::{DecidedState, PropertySet},
    validation::InvalidChangeError,
};
use rondel_proto::id::{Epoch, Ver};
use std::collections::{BTreeMap, BTreeSet};

/// The property set with the ids of the changes that resolutions have dropped, oldest first.
const DROPPED: &str = "rondel-forks/dropped";
/// A node whose last change is older than this many dropped changes needs a resolution of its own.
const DROPPED_MAX: usize = 1_024;

/// One difference between a dropped branch and the kept one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// `SERVICE/NAME` for a property set, `member/NAME` for a member, `ring`, or `staged`.
    pub name: String,
    /// The content in the kept branch, or `None` if it is absent there. Empty for anything but a property set.
    pub kept: Option<Vec<u8>>,
    /// The content in the dropped branch.
    pub dropped: Option<Vec<u8>>,
}

impl DecidedState {
    /// Whether `earlier` is this state or one of its predecessors, in this lineage or in an ancestor.
    #[doc(hidden)]
    pub fn descends_from(&self, earlier: &Self) -> bool {
        if self.epoch <= earlier.epoch {
            return self.epoch == earlier.epoch && self.root() == earlier.root();
        }
        if self.change_at(earlier.epoch).is_some() {
            return self.last_shared_epoch(earlier) == earlier.epoch;
        }
        // The remembered changes do not reach back far enough to compare them.
        let ancestor = self.ancestor.as_ref().filter(|ancestor| ancestor.lineage == earlier.lineage);
        self.lineage == earlier.lineage || ancestor.is_some_and(|ancestor| earlier.epoch <= ancestor.epoch)
    }

    /// Whether the two states are on different branches of a fork that this state has not resolved.
    #[doc(hidden)]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        !self.descends_from(other) && !other.descends_from(self) && !self.has_dropped(other)
    }

    /// The last epoch up to which both states have the same changes, as far as they remember them.
    #[doc(hidden)]
    pub fn last_shared_epoch(&self, other: &Self) -> Epoch {
        let newest = self.epoch.min(other.epoch);
        let differs = |epoch| Some((epoch, self.change_at(Epoch(epoch))? != other.change_at(Epoch(epoch))?));
        let first = (1..=newest.0).rev().map_while(differs).filter(|(_, differs)| *differs).last();
        first.map_or(newest, |(epoch, _)| Epoch(epoch - 1))
    }

    /// Whether a resolution in this state's history has dropped the branch of `other`.
    #[doc(hidden)]
    pub fn has_dropped(&self, other: &Self) -> bool {
        self.lineage != other.lineage && self.dropped_changes().contains(&other.change.0.to_le_bytes())
    }

    fn dropped_changes(&self) -> &[[u8; 16]] {
        self.properties(DROPPED).map_or(&[], |set| set.properties.as_chunks().0)
    }

    /// Whether both states route every key to the same nodes.
    #[doc(hidden)]
    pub fn has_ring_of(&self, other: &Self) -> bool {
        self.topology.members == other.topology.members && self.topology.placement == other.topology.placement
    }

    /// Returns the first state of a new lineage that continues this branch and drops the others.
    ///
    /// # Errors
    /// The reason why this branch cannot be kept.
    #[doc(hidden)]
    pub fn resolved(&self, dropped: &[&Self], recovery: &Recovery) -> Result<Self, InvalidChangeError> {
        let mut after = self.recovered(recovery).map_err(|why| InvalidChangeError(why.to_string()))?;
        let mut changes = self.dropped_changes().to_vec();
        for branch in dropped {
            for (service, layouts) in branch.catalog.iter().filter_map(PropertySet::layouts) {
                if !self.layouts_of(service).starts_with(&layouts) {
                    return Err(InvalidChangeError(format!(
                        "another branch has upgraded the stored items of `{service}`, which cannot be undone: keep that one"
                    )));
                }
            }
            let own_epochs = self.last_shared_epoch(branch).0 + 1..=branch.epoch.0;
            let own_changes = own_epochs.filter_map(|epoch| branch.change_at(Epoch(epoch)));
            changes.extend(own_changes.map(|change| change.0.to_le_bytes()));
            after.note_released(branch.released());
            if !self.has_ring_of(branch) {
                after.supersede_ring_of(branch);
            }
        }
        let changes = changes.split_off(changes.len().saturating_sub(DROPPED_MAX));
        after.put_properties(PropertySet {
            name: DROPPED.to_owned(),
            ..PropertySet::new(1, changes.concat())
        });
        Ok(after)
    }

    /// Gives every partition a `ver` that the dropped branch has never used, and lets the nodes that only that branch
    /// knows hand off their data.
    fn supersede_ring_of(&mut self, dropped: &Self) {
        if let (Some(ours), Some(theirs)) = (&mut self.topology.placement, &dropped.topology.placement) {
            // In rings of different sizes an index means different ranges, so the rule of a split applies.
            let highest =
                (ours.bits != theirs.bits).then(|| highest_version(ours).max(highest_version(theirs)));
            for (index, partition) in ours.partitions.iter_mut().enumerate() {
                let used = highest.unwrap_or_else(|| partition.ver.max(theirs.partitions[index].ver));
                partition.ver = Ver(used.0 + 1);
            }
        }
        for member in &dropped.topology.members {
            if self.member(member.node).is_none() && self.formers().all(|former| former.node != member.node) {
                self.add_former(member);
            }
        }
    }

    /// Lists how `dropped` differs from this state. Nodes keep no full history of entries, so a difference may come from
    /// a change on either branch.
    #[doc(hidden)]
    pub fn differences(&self, dropped: &Self) -> Vec<Difference> {
        let [kept_parts, dropped_parts] = [self, dropped].map(parts);
        let names: BTreeSet<&String> = kept_parts.keys().chain(dropped_parts.keys()).collect();
        let difference = |name: &String| {
            let [kept, dropped] = [&kept_parts, &dropped_parts].map(|parts| parts.get(name));
            let content = |part: Option<&Part>| part.map(|part| part.content.clone());
            (kept != dropped).then(|| Difference {
                name: name.clone(),
                kept: content(kept),
                dropped: content(dropped),
            })
        };
        names.into_iter().filter_map(difference).collect()
    }
}

/// A part of a state that an operator can change.
#[derive(PartialEq, Eq)]
struct Part {
    hash: [u8; 32],
    content: Vec<u8>,
}

fn parts(state: &DecidedState) -> BTreeMap<String, Part> {
    fn opaque(part: &impl rondel_proto::Wire) -> Part {
        Part { hash: blake3::hash(&part.encode()).into(), content: Vec::new() }
    }
    let sets = state.catalog.iter().filter(|set| !set.is_removed() && set.name != DROPPED);
    let sets = sets.map(|set| (set.name.clone(), Part { hash: set.hash(), content: set.properties.clone() }));
    let members =
        state.topology.members.iter().map(|member| (format!("member/{}", member.name), opaque(member)));
    let rest = [("ring", opaque(&state.topology.placement)), ("staged", opaque(&state.staged))];
    sets.chain(members).chain(rest.map(|(name, part)| (name.to_owned(), part))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{
            ChangeId, Delta,
            fixtures::{genesis, member},
        },
        ring::{PartitionSlots, Placement, SlotEntry},
    };
    use rondel_proto::id::{Lineage, NodeId};

    fn formed() -> DecidedState {
        let slots = vec![SlotEntry::stable(member(1).occupant()); 3];
        let partitions = vec![PartitionSlots { ver: Ver(1), slots }; 8];
        let form = Delta::Form(Placement { bits: genesis(1).topology.bits, partitions });
        genesis(1).next(ChangeId(2), &[form]).unwrap().1
    }

    fn with_set(state: &DecidedState, change: u128, name: &str) -> DecidedState {
        let set = PropertySet { name: name.to_owned(), ..PropertySet::new(1, vec![7]) };
        state.next(ChangeId(change), &[Delta::PutProperties(set)]).unwrap().1
    }

    fn recovery(of: &DecidedState, id: u128) -> Recovery {
        let (epoch, root) = (of.epoch, of.root());
        Recovery { lineage: Lineage(id), change: ChangeId(id), epoch, root, survivors: vec![NodeId(1)] }
    }

    #[test]
    fn a_recovered_state_descends_only_from_what_the_survivors_knew() {
        let known = with_set(&formed(), 10, "a");
        let ahead = with_set(&known, 11, "b");
        let once = known.recovered(&recovery(&known, 70)).unwrap();
        let twice = once.recovered(&recovery(&once, 71)).unwrap();
        for recovered in [&once, &twice] {
            assert!(recovered.descends_from(&formed()) && recovered.descends_from(&known));
            assert!(recovered.conflicts_with(&ahead) && ahead.conflicts_with(recovered));
        }
    }

    #[test]
    fn a_change_that_both_branches_have_does_not_hide_their_fork() {
        let [one, other] = [10, 20].map(|change| with_set(&with_set(&formed(), change, "a"), 30, "b"));
        assert!(with_set(&one, 31, "c").conflicts_with(&other));
        assert_eq!(one.last_shared_epoch(&other), formed().epoch);
    }

    #[test]
    fn a_resolution_drops_exactly_the_changes_that_it_lists() {
        let (kept, early) = (with_set(&formed(), 10, "kept"), with_set(&formed(), 20, "early"));
        let listed = with_set(&early, 21, "listed");
        let resolved = kept.resolved(&[&listed], &recovery(&kept, 70)).unwrap();
        assert!(resolved.descends_from(&kept) && resolved.has_ring_of(&listed));
        assert!(resolved.has_dropped(&early) && resolved.has_dropped(&listed));
        assert!(resolved.conflicts_with(&with_set(&listed, 22, "unlisted")));
        let differences = kept.differences(&listed);
        let listed: Vec<_> =
            differences.iter().map(|it| (&*it.name, it.kept.is_some(), it.dropped.is_some())).collect();
        assert_eq!(listed, [("early", false, true), ("kept", true, false), ("listed", false, true)]);
    }

    #[test]
    fn a_dropped_ring_is_fenced_and_its_new_members_may_hand_over() {
        let kept = with_set(&formed(), 10, "kept");
        let mut dropped = formed().next(ChangeId(20), &[Delta::AddMember(member(2))]).unwrap().1;
        dropped.topology.placement.as_mut().unwrap().partitions[3].ver = Ver(9);
        let resolved = kept.resolved(&[&dropped], &recovery(&kept, 70)).unwrap();
        let partitions = &resolved.topology.placement.as_ref().unwrap().partitions;
        assert_eq!((partitions[0].ver, partitions[3].ver), (Ver(2), Ver(10)));
        assert_eq!(resolved.formers().collect::<Vec<_>>(), [member(2)]);
    }

    #[test]
    fn branches_with_different_ring_sizes_resolve_above_every_version_of_both() {
        let small = with_set(&formed(), 10, "small");
        let mut large = with_set(&formed(), 20, "large");
        let placement = large.topology.placement.as_mut().unwrap();
        placement.partitions.extend(placement.partitions.clone());
        placement.bits = placement.bits.split().unwrap();
        placement.partitions[13].ver = Ver(9);
        large.topology.bits = placement.bits;
        for (kept, dropped, count) in [(&small, &large, 8), (&large, &small, 16)] {
            let resolved = kept.resolved(&[dropped], &recovery(kept, 70)).unwrap();
            let partitions = resolved.topology.placement.unwrap().partitions;
            assert_eq!(partitions.iter().map(|it| it.ver).collect::<Vec<_>>(), vec![Ver(10); count]);
        }
    }

    #[test]
    fn a_branch_that_has_upgraded_its_items_cannot_be_dropped() {
        let kept = with_set(&formed(), 10, "kept");
        let upgrade = Delta::PutProperties(PropertySet::of_layouts("notes", &[5]));
        let upgraded = formed().next(ChangeId(20), &[upgrade]).unwrap().1;
        assert!(
            kept.resolved(&[&upgraded], &recovery(&kept, 70)).unwrap_err().to_string().contains("`notes`")
        );
        assert!(upgraded.resolved(&[&kept], &recovery(&upgraded, 70)).is_ok());
    }
}
