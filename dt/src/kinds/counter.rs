//! Counters: a fact for each actor that has counted, with all that it has counted, up and down.
//!
//! Laws: the value is the sum of all parts. An actor states its part anew with each step, in place of its last one and of
//! no other, so steps on different replicas are all counted, and a copy that arrives twice counts once.
//!
//! A removal takes away the parts that it has seen. Who counts at the same time states his whole part anew, and all of
//! it stays, as in Riak.
//!
//! Source: the PN-counter \[CRDT §3.1.3\].

use crate::facts::{ArchivedHolds, At, Draft, Holds};

/// An actor's part would not fit into its 64 bits. Nothing was counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// Counts on.
pub(crate) fn count(draft: &mut Draft, place: Vec<u8>, by: i64) -> Result<(), Full> {
    let actor = draft.actor();
    let (up, down) = match draft.known(&place).filter(|(dot, _)| dot.actor == actor).last() {
        Some((_, Holds::Counted { up, down })) => (*up, *down),
        _ => (0, 0),
    };
    let (more_up, more_down) = if by < 0 { (0, by.unsigned_abs()) } else { (by.unsigned_abs(), 0) };
    let up = up.checked_add(more_up).ok_or(Full)?;
    let down = down.checked_add(more_down).ok_or(Full)?;
    draft.state_own(place, Holds::Counted { up, down });
    Ok(())
}

/// Returns the counter's value.
pub(super) fn read(at: At<'_>) -> i128 {
    let parts = at.own().filter_map(|fact| match fact.holds() {
        Some(ArchivedHolds::Counted { up, down }) => {
            Some(i128::from(up.to_native()) - i128::from(down.to_native()))
        }
        _ => None,
    });
    parts.sum()
}
