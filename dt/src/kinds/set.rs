//! Add-wins observed-remove sets: one fact per element, with the dot of its latest addition.
//!
//! An element is present if it has an addition that no removal has observed, so an addition wins over a concurrent
//! removal. Adding an element again gives it a new dot, which a removal of the earlier addition does not cover. If one
//! change adds and removes an element, the addition applies first. As in Riak, the element then survives only if the
//! change has a context.
//!
//! Source: the set without tombstones \[ORSWOT\].

use crate::{
    command::Update,
    facts::{At, FactPlace, Step},
};
use bytes::Bytes;
use std::collections::BTreeSet;

pub(super) fn ask(add: &[Bytes], remove: &[Bytes], at: &FactPlace, update: &mut Update) {
    let [added, removed] = [add, remove].map(|elements| elements.iter().collect::<BTreeSet<&Bytes>>());
    for element in remove {
        // An element that the same change adds need not exist yet.
        update.remove(&at.element(element), !added.contains(element));
    }
    // No context covers this change's own additions, so only a removal without a context cancels them.
    let is_blind = update.seen.is_none();
    let mut stay = add.iter().filter(|element| !(is_blind && removed.contains(element))).peekable();
    if stay.peek().is_none() {
        update.state(at);
    }
    stay.for_each(|element| update.state(&at.element(element)));
}

/// Returns the set's elements.
pub(super) fn read(at: At<'_>) -> BTreeSet<Bytes> {
    let element = |(step, _)| match step {
        Step::Element(name) => Some(Bytes::copy_from_slice(name)),
        Step::Field(..) => None,
    };
    at.below().filter_map(element).collect()
}
