//! The catalog of the cluster state: named property sets, with compare-and-swap updates.
//!
//! A set is replaced by [`Delta::PutProperties`](super::Delta), which every release knows. The proposer checks the
//! precondition against the state that the entry follows, so the entry need not contain it.
//!
//! Riak gossips bucket properties. Here they need a majority, so that nodes never disagree for long on a replication
//! factor or a CRDT type. A change's author enforces the size limit, and the voters allow a reserve beyond it: a full
//! state must still take revocations and the garbage collection horizon.

use super::{
    change::refuse,
    entry::{AnyDelta, Refusal},
    refusal_texts,
    state::{DecidedState, KeyRouting, PropertySet},
};
use rondel_proto::{Wire, wire};

/// The most bytes in the sets of all services together. The state is sent, hashed and written as a whole.
pub const CATALOG_BYTES_MAX: usize = 1 << 20;
/// Further room for revocations, the markers of removals, and core's own sets.
const RESERVE_BYTES: usize = 128 << 10;
/// The most bytes in one set, including its name.
pub const PROPERTY_SET_BYTES_MAX: usize = 64 << 10;
/// Requests may ask for this many replicas without any property set.
const REPLICAS_IN_USE_MIN: u8 = 3;
/// The approximate overhead of a set, beyond its name and properties.
const SET_BYTES: usize = 32;

/// The compare-and-swap precondition: the set as the change's author saw it. It is part of a proposal, but of no entry.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct ObservedSet {
    /// The name of the set.
    pub name: String,
    /// The hash of the set, or `None` if it did not exist.
    pub hash: Option<[u8; 32]>,
}

impl PropertySet {
    /// Returns an unnamed set, which gets its name when it is stored. `n_val` is the replication factor of the keys
    /// that use the set, and is raised to at least 1.
    #[must_use]
    pub fn new(n_val: u8, properties: Vec<u8>) -> Self {
        let n_val = n_val.max(1);
        Self { name: String::new(), n_val, routing: KeyRouting::Whole, routing_bytes: 0, properties }
    }

    /// Returns the placeholder for a removed set, for clusters with a release that can't remove one.
    #[doc(hidden)]
    pub fn removed(name: String) -> Self {
        Self { name, n_val: 0, routing: KeyRouting::Whole, routing_bytes: 0, properties: Vec::new() }
    }

    /// Whether this is the placeholder for a removed set.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.n_val == 0
    }

    /// The content of a set that holds one number.
    #[doc(hidden)]
    pub fn number(&self) -> Option<u64> {
        Some(u64::from_le_bytes(*self.properties.first_chunk()?))
    }

    #[doc(hidden)]
    pub fn hash(&self) -> [u8; 32] {
        blake3::hash(&self.encode()).into()
    }

    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        SET_BYTES + self.name.len() + self.properties.len()
    }
}

/// Returns the text of the refusal of a catalog with this many bytes.
pub fn catalog_is_full(bytes: usize) -> String {
    format!(
        "{} {bytes} bytes; at most {CATALOG_BYTES_MAX} are allowed: remove some that are not needed",
        refusal_texts::CATALOG_FULL
    )
}

impl DecidedState {
    /// Returns the highest replication factor that a property set or a register declares, and at least the default.
    /// The cluster may have more slots, since their number never falls.
    #[doc(hidden)]
    pub fn replicas_in_use(&self) -> u8 {
        let declared =
            self.catalog.iter().map(|set| set.n_val).chain(self.registers().unwrap_or_default().n_vals());
        declared.fold(REPLICAS_IN_USE_MIN, u8::max).min(self.topology.replicas)
    }

    fn catalog_bytes(&self) -> usize {
        self.catalog.iter().map(PropertySet::bytes).sum()
    }

    /// Refuses a change if the set differs from what its author saw.
    pub(super) fn is_as_seen(&self, seen: &ObservedSet) -> Result<(), Refusal> {
        let held = self.properties(&seen.name).filter(|set| !set.is_removed());
        match held.map(PropertySet::hash) == seen.hash {
            true => Ok(()),
            false => refuse(refusal_texts::PROPERTIES_CHANGED),
        }
    }

    /// Refuses entries that exceed the size limits. A catalog that is already too large may still shrink.
    pub(super) fn has_room_in_catalog(&self, deltas: &[AnyDelta], after: &Self) -> Result<(), Refusal> {
        let sets = deltas.iter().filter_map(|delta| match delta {
            AnyDelta::Delta(super::Delta::PutProperties(set)) => Some(set),
            _ => None,
        });
        if let Some(bytes) = sets.map(PropertySet::bytes).find(|bytes| *bytes > PROPERTY_SET_BYTES_MAX) {
            return refuse(format!(
                "the properties have {bytes} bytes; at most {PROPERTY_SET_BYTES_MAX} are allowed"
            ));
        }
        let (before, bytes) = (self.catalog_bytes(), after.catalog_bytes());
        if bytes > CATALOG_BYTES_MAX + RESERVE_BYTES && bytes > before {
            return refuse(catalog_is_full(bytes));
        }
        Ok(())
    }

    pub(super) fn put_properties(&mut self, set: PropertySet) {
        match self.catalog.binary_search_by(|known| known.name.cmp(&set.name)) {
            Ok(at) => self.catalog[at] = set,
            Err(at) => self.catalog.insert(at, set),
        }
    }

    /// Removes a set, and all placeholders for sets that were removed earlier.
    pub(super) fn drop_properties(&mut self, name: &str) {
        self.catalog.retain(|set| set.name != name && !set.is_removed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Change, ChangeId, Delta, fixtures::genesis};

    fn set(name: &str, properties: usize) -> PropertySet {
        PropertySet { n_val: 3, properties: vec![7; properties], ..PropertySet::removed(name.to_owned()) }
    }

    fn put(set: PropertySet) -> AnyDelta {
        Delta::PutProperties(set).into()
    }

    fn seen(name: &str, set: Option<&PropertySet>) -> AnyDelta {
        AnyDelta::Seen(ObservedSet { name: name.to_owned(), hash: set.map(PropertySet::hash) })
    }

    fn after(state: &DecidedState, deltas: &[AnyDelta]) -> Result<DecidedState, Refusal> {
        let (entry, after) = state.next_of_any(ChangeId(u128::from(state.epoch.0) + 100), deltas)?;
        assert_eq!(state.apply(&entry).as_ref(), Ok(&after), "whoever applies it gets the same");
        Ok(after)
    }

    #[test]
    fn a_set_is_only_changed_by_who_has_seen_it() {
        let (one, two) = (set("a", 1), set("a", 2));
        let state = after(&genesis(1), &[seen("a", None), put(one.clone())]).unwrap();
        let blind = after(&state, &[seen("a", None), put(two.clone())]).unwrap_err();
        assert_eq!(blind.to_string(), refusal_texts::PROPERTIES_CHANGED);
        let state = after(&state, &[seen("a", Some(&one)), put(two.clone())]).unwrap();
        assert_eq!(state.properties("a"), Some(&two));
    }

    #[test]
    fn a_condition_is_in_no_entry() {
        let (mut entry, _) =
            genesis(1).next_of_any(ChangeId(9), &[seen("a", None), put(set("a", 1))]).unwrap();
        assert_eq!(entry.deltas.len(), 1);
        entry.deltas.push(seen("a", None).record());
        assert!(matches!(genesis(1).apply(&entry), Err(Refusal::UnknownDelta { .. })));
    }

    #[test]
    fn a_removed_set_is_absent_and_goes_for_good_with_the_next_one() {
        let state = after(&genesis(1), &[put(set("a", 1)), put(set("b", 1))]).unwrap();
        let state = after(&state, &[put(PropertySet::removed("a".into()))]).unwrap();
        let mut state = after(&state, &[seen("a", None)]).unwrap();
        assert_eq!(state.catalog.len(), 2);
        state.drop_properties("b");
        assert_eq!(state.catalog, []);
        assert!(
            after(&state, &[Change::DropProperties("b".into()).into()]).is_err(),
            "only with the format that has it"
        );
    }

    #[test]
    fn the_catalog_has_a_bound_and_can_always_shrink() {
        let large = after(&genesis(1), &[put(set("a", PROPERTY_SET_BYTES_MAX))]).unwrap_err();
        assert!(large.to_string().starts_with("the properties have 65569 bytes"), "{large}");
        let mut state = genesis(1);
        let full = loop {
            let name = format!("{}", state.epoch.0);
            match after(&state, &[put(set(&name, PROPERTY_SET_BYTES_MAX / 2))]) {
                Ok(next) => state = next,
                Err(refusal) => break refusal,
            }
        };
        assert!(full.to_string().contains("at most 1048576 are allowed"), "{full}");
        assert!(state.catalog_bytes() <= CATALOG_BYTES_MAX + RESERVE_BYTES);
        state.catalog.push(set("z", CATALOG_BYTES_MAX));
        assert!(after(&state, &[put(set("1", 1))]).is_ok());
    }
}
