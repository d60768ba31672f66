//! Committed schema versions in the cluster state.
//!
//! Each service that has had a rolling schema upgrade has an internal property set that lists its committed versions,
//! oldest first. A node that was down learns from it in which order the versions were numbered.

use super::{
    change::{FORMAT_OF_LAYOUTS, UseLayout, refuse},
    entry::Refusal,
    state::{DecidedState, PropertySet},
};
use crate::ring::Occupant;

/// The service that owns these property sets.
const LAYOUTS: &str = "rondel-layouts";
/// The most schema versions of a service. Its rows can't refer to more.
const LAYOUTS_MAX: usize = 64;

impl PropertySet {
    /// Returns the set that lists a service's schema versions, oldest first.
    #[doc(hidden)]
    pub fn of_layouts(service: &str, shapes: &[u64]) -> Self {
        let properties = shapes.iter().flat_map(|shape| shape.to_le_bytes()).collect();
        Self { name: format!("{LAYOUTS}/{service}"), ..Self::new(1, properties) }
    }

    /// Returns the service and its schema versions, if this set lists them.
    pub(crate) fn layouts(&self) -> Option<(&str, Vec<u64>)> {
        let service = self.name.strip_prefix(LAYOUTS)?.strip_prefix('/')?;
        let (shapes, _) = self.properties.as_chunks();
        Some((service, shapes.iter().map(|shape| u64::from_le_bytes(*shape)).collect()))
    }
}

impl DecidedState {
    /// Returns the committed schema versions of a service, oldest first.
    #[doc(hidden)]
    pub fn layouts_of(&self, service: &str) -> Vec<u64> {
        let set = self.properties(&format!("{LAYOUTS}/{service}"));
        set.and_then(PropertySet::layouts).map(|(_, shapes)| shapes).unwrap_or_default()
    }

    /// Commits a schema version. Every partition's `ver` is raised, as in ownership handoff, so that a coordinator with
    /// an older state is refused and plans its request again.
    pub(super) fn use_layout(
        &mut self,
        UseLayout { service, shape, members }: &UseLayout,
    ) -> Result<(), Refusal> {
        if self.format < FORMAT_OF_LAYOUTS {
            return refuse("the cluster still writes the format of a release without schema version changes");
        }
        let now: Vec<Occupant> = self.topology.members.iter().map(|member| member.occupant()).collect();
        if now != *members {
            return refuse(
                "the members have changed: their support for the schema version must be checked again",
            );
        }
        let mut shapes = self.layouts_of(service);
        if shapes.last() == Some(shape) {
            return refuse(format!("the schema version of `{service}` is already in use"));
        }
        if shapes.len() == LAYOUTS_MAX {
            return refuse(format!("`{service}` has had too many schema versions"));
        }
        shapes.push(*shape);
        self.put_properties(PropertySet::of_layouts(service, &shapes));
        self.raise_all_versions();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{AnyDelta, Change, ChangeId, Delta, fixtures::genesis},
        ring::{PartitionSlots, Placement, SlotEntry},
    };
    use rondel_proto::id::{NodeId, Ver};

    fn formed() -> DecidedState {
        let mut state = genesis(1);
        let slots = vec![SlotEntry::stable(state.topology.members[0].occupant()); 3];
        let partitions = vec![PartitionSlots { ver: Ver(4), slots }; 8];
        state.topology.placement = Some(Placement { bits: state.topology.bits, partitions });
        state
    }

    fn used(state: &DecidedState, shape: u64, format: Option<u32>) -> Result<DecidedState, Refusal> {
        let members = state.topology.members.iter().map(|member| member.occupant()).collect();
        let to = UseLayout { service: "accounts".to_owned(), shape, members };
        let mut deltas: Vec<AnyDelta> = vec![Change::UseLayout(to).into()];
        if let Some(format) = format {
            deltas.insert(0, Delta::RaiseFormat(format).into());
        }
        let (entry, after) = state.next_of_any(ChangeId(u128::from(shape) + 100), &deltas)?;
        assert_eq!(state.apply(&entry).as_ref(), Ok(&after), "whoever applies it gets the same");
        Ok(after)
    }

    #[test]
    fn a_layout_raises_the_ver_of_every_partition_and_is_kept_behind_those_before() {
        let state = formed();
        assert!(used(&state, 7, None).is_err(), "earlier releases would pass over it");
        let after = used(&state, 7, Some(FORMAT_OF_LAYOUTS)).unwrap();
        let vers = |state: &DecidedState| -> Vec<u32> {
            state.topology.placement.iter().flat_map(|of| &of.partitions).map(|of| of.ver.0).collect()
        };
        assert_eq!((vers(&after), after.layouts_of("accounts")), (vec![5; 8], vec![7]));
        assert!(used(&after, 7, None).is_err(), "it is in use");
        let after = used(&after, 8, None).unwrap();
        assert_eq!((vers(&after), after.layouts_of("accounts")), (vec![6; 8], vec![7, 8]));
        assert!(after.layouts_of("others").is_empty());
    }

    #[test]
    fn members_that_nobody_has_seen_may_not_know_a_layout() {
        let mut state = formed();
        state.format = FORMAT_OF_LAYOUTS;
        let to = UseLayout { service: "accounts".to_owned(), shape: 7, members: Vec::new() };
        assert!(state.next_of_any(ChangeId(9), &[Change::UseLayout(to).into()]).is_err());
        state.topology.members[0].node = NodeId(77);
        assert!(used(&state, 7, None).is_ok());
    }
}
