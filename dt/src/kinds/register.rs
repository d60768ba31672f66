//! Last-write-wins registers: the string fields of a map. They are unrelated to core's registers, the consistent keys.
//!
//! An assignment replaces every value that its client or coordinator has seen. Concurrent values are all kept until the
//! next assignment. Readers on every replica see the latest, ordered by hybrid logical clock and then by dot.
//!
//! Source: the LWW-register \[CRDT §3.2.1\].

use crate::facts::{ArchivedHolds, At, Draft, Holds};
use bytes::Bytes;
use rondel_core::proto::id::Hlc;

/// Assigns a value. `later_than` returns a timestamp later than its argument.
pub(crate) fn assign(draft: &mut Draft, place: Vec<u8>, value: Vec<u8>, later_than: impl FnOnce(Hlc) -> Hlc) {
    let latest = draft.known(&place).filter_map(|(_, holds)| match holds {
        Holds::Assigned { at, .. } => Some(*at),
        _ => None,
    });
    let at = later_than(latest.max().unwrap_or_default());
    draft.remove(&place);
    draft.state(place, Some(Holds::Assigned { at, value }));
}

/// Returns the register's value.
pub(super) fn read(at: At<'_>) -> Bytes {
    let texts = at.own().filter_map(|fact| match fact.holds() {
        Some(ArchivedHolds::Assigned { at, value }) => Some((Hlc::from(at), fact.dot(), value)),
        _ => None,
    });
    let latest = texts.max_by_key(|(at, dot, _)| (*at, *dot));
    latest.map_or_else(Bytes::new, |(_, _, value)| Bytes::copy_from_slice(value))
}
