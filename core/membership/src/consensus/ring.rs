//! Changes of the ring as a whole: splits, and the bound on fallbacks (docs/internals/membership.md).
//!
//! An operator stages them like membership changes, and they take effect when a plan is committed. A split replaces
//! each partition by children with the same owners in the same slots, so it moves no data. The moves of the same plan
//! refer to the children.
//!
//! No position changes its replicas, so quorums still intersect, and only state that is keyed by partition needs rules.
//! Every child gets a version that no partition has had. Otherwise a delayed step for partition 5 of 64 could match
//! partition 5 of 1,024, an unrelated range, and switch its slot to a node that has fetched nothing. Scans resume by
//! position, a key keeps its lane, and a hint counts for every partition that overlaps its own.
//! `xtask/core-scenarios/tests/splits.rs` has the counterexamples.

use super::{
    change::{FORMAT_OF_SCALE, refuse},
    entry::Refusal,
    fallbacks::FALLBACKS_MAX,
    plan::RING,
    registers::RaiseVersions,
    state::DecidedState,
    validation::InvalidChangeError,
};
use crate::ring::{Bits, Partition, PartitionSlots, Placement};
use rondel_proto::{id::Ver, wire};
use std::fmt;

/// A staged change of the ring as a whole. It takes effect when a plan is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingChange {
    /// Splits the ring into this many partitions.
    Partitions(u32),
    /// Bounds the number of fallbacks per partition. With `None`, every member is a fallback of every partition.
    Fallbacks(Option<u8>),
}

impl fmt::Display for RingChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partitions(count) => write!(out, "the ring is split into {count} partitions"),
            Self::Fallbacks(Some(count)) => write!(out, "each partition has at most {count} fallbacks"),
            Self::Fallbacks(None) => write!(out, "every member is a fallback of every partition"),
        }
    }
}

/// The staged ring changes, as they are stored and proposed.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct StagedRing {
    partitions: Option<u32>,
    /// 0 stands for all members.
    fallbacks: Option<u8>,
}

impl From<RingChange> for StagedRing {
    fn from(change: RingChange) -> Self {
        match change {
            RingChange::Partitions(count) => Self { partitions: Some(count), fallbacks: None },
            RingChange::Fallbacks(count) => Self { partitions: None, fallbacks: Some(count.unwrap_or(0)) },
        }
    }
}

/// A [`RaiseVersions`] with the size of the ring that its indexes refer to.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct RaiseVersionsInRing {
    pub(crate) bits: Bits,
    pub(crate) raise: RaiseVersions,
}

impl DecidedState {
    pub(super) fn staged_ring(&self) -> Option<StagedRing> {
        self.record(RING)
    }

    /// Returns the staged ring changes.
    #[doc(hidden)]
    pub fn ring_changes(&self) -> Vec<RingChange> {
        let StagedRing { partitions, fallbacks } = self.staged_ring().unwrap_or_default();
        let fallbacks = fallbacks.map(|count| RingChange::Fallbacks((count > 0).then_some(count)));
        partitions.map(RingChange::Partitions).into_iter().chain(fallbacks).collect()
    }

    /// Validates a ring change before it is staged. A change that is in effect already is valid only if it withdraws a
    /// staged one.
    #[doc(hidden)]
    pub fn judge_ring(&self, change: RingChange) -> Result<(), InvalidChangeError> {
        let (staged, have) = (self.staged_ring().unwrap_or_default(), self.topology.bits.count());
        let invalid = |why: String| Err(InvalidChangeError(why));
        match change {
            _ if !self.is_formed() => invalid("the cluster has not been formed yet".to_owned()),
            RingChange::Partitions(count) => {
                match self.grown_to(count).map_err(InvalidChangeError)? == self.topology.bits {
                    true if staged.partitions.is_none() => {
                        invalid(format!("the ring has {have} partitions already"))
                    }
                    _ => Ok(()),
                }
            }
            RingChange::Fallbacks(Some(count)) if !(1..=FALLBACKS_MAX).contains(&count) => invalid(format!(
                "a partition has 1 to {FALLBACKS_MAX} fallbacks, or all members; not {count}"
            )),
            RingChange::Fallbacks(count) if count == self.fallback_count() && staged.fallbacks.is_none() => {
                invalid(format!("{change} already"))
            }
            RingChange::Fallbacks(_) => Ok(()),
        }
    }

    fn grown_to(&self, count: u32) -> Result<Bits, String> {
        let (bits, have) = (Bits::of_count(count).map_err(|error| error.to_string())?, self.topology.bits);
        if bits < have {
            return Err(format!(
                "the ring has {} partitions, and can only grow: {count} are fewer",
                have.count()
            ));
        }
        Ok(bits)
    }

    /// Stages ring changes. A value that is in effect already withdraws the staged one.
    pub(super) fn stage_ring(&mut self, change: StagedRing) -> Result<(), Refusal> {
        self.must_know_scale()?;
        let mut staged = self.staged_ring().unwrap_or_default();
        if let Some(count) = change.partitions {
            let bits = self.grown_to(count).or_else(refuse)?;
            staged.partitions = (bits != self.topology.bits).then_some(count);
        }
        if let Some(count) = change.fallbacks {
            let is_change = count != self.fallback_count().unwrap_or(0);
            staged.fallbacks = is_change.then_some(count.min(FALLBACKS_MAX));
        }
        self.set_record(RING, (staged != StagedRing::default()).then_some(&staged));
        Ok(())
    }

    /// Returns the bound on fallbacks once the staged changes are committed.
    pub(super) fn planned_fallback_count(&self) -> Option<u8> {
        let staged = self.staged_ring().and_then(|staged| staged.fallbacks);
        staged.map_or_else(|| self.fallback_count(), |count| (count > 0).then_some(count))
    }

    /// Applies the staged split, if there is one.
    ///
    /// # Errors
    /// A refusal while slots are moving, or if a forced removal is staged too.
    #[doc(hidden)]
    pub fn split_as_staged(&mut self) -> Result<(), Refusal> {
        let Some(count) = self.staged_ring().and_then(|staged| staged.partitions) else { return Ok(()) };
        let bits = self.grown_to(count).or_else(refuse)?;
        let Some(placement) = &self.topology.placement else { return Ok(()) };
        let withdraw =
            format!("withdraw the split with `rondel cluster partitions {}`", placement.bits.count());
        let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
        let moving = slots.filter(|slot| !slot.is_stable()).count() + self.target().len();
        if moving > 0 {
            return refuse(format!(
                "the ring can't be split while {moving} slots have yet to move: wait until they have, or {withdraw}"
            ));
        }
        // The check for lost registers compares the partitions before and after a forced removal.
        if self.wishes().iter().any(|stage| stage.wish.is_forced()) {
            return refuse(format!("a forced removal can't be committed together with a split: {withdraw}"));
        }
        self.topology.placement = Some(split(placement, bits));
        self.topology.bits = bits;
        Ok(())
    }

    /// Raises the versions of all partitions that overlap the listed ones, which may predate a split.
    pub(super) fn raise_versions_in_ring(&mut self, change: &RaiseVersionsInRing) -> Result<(), Refusal> {
        self.must_know_scale()?;
        let Some(placement) = &mut self.topology.placement else { return Ok(()) };
        for listed in change.raise.partitions.iter().filter_map(|index| Partition::at(*index, change.bits)) {
            let [first, last] = [listed.first(), listed.last()]
                .map(|at| usize::from(Partition::of(at, placement.bits).index()));
            for partition in &mut placement.partitions[first..=last] {
                partition.ver.0 += change.raise.by;
            }
        }
        Ok(())
    }

    pub(super) fn must_know_scale(&self) -> Result<(), Refusal> {
        match self.format >= FORMAT_OF_SCALE {
            true => Ok(()),
            false => refuse("the cluster still writes the format of a release with a fixed ring"),
        }
    }
}

/// Returns the placement with `bits`, in which each partition has the slots of its parent.
///
/// Every child gets the ring's highest `ver` plus one. Messages name a partition by index and `ver`, and an index means
/// another range after the split, so no earlier `ver` of any partition may occur again.
fn split(placement: &Placement, bits: Bits) -> Placement {
    let highest = highest_version(placement);
    let child = |child: Partition| {
        let (_, parent) = placement.at(child.first());
        PartitionSlots { ver: Ver(highest.0 + 1), slots: parent.slots.clone() }
    };
    Placement { bits, partitions: bits.partitions().map(child).collect() }
}

pub(super) fn highest_version(placement: &Placement) -> Ver {
    placement.partitions.iter().map(|partition| partition.ver).max().unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests;
