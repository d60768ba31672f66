//! PN-counters: one fact per actor, with its totals of increments and decrements.
//!
//! The value is the sum over all actors. An update replaces only its own actor's fact, so concurrent updates all count,
//! and a fact that arrives twice counts once.
//!
//! A removal drops the facts that its context covers. If an actor updates concurrently, its fact survives, and the
//! removal's [reset](crate::facts::resets) is subtracted from it.
//!
//! [Folding](crate::facts::folding) bounds the number of facts.
//!
//! Source: the PN-counter \[CRDT §3.1.3\].

use crate::facts::{At, Draft, Holds};

/// An actor's total would exceed 64 bits. Nothing was counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// Adds `by` to the totals of the draft's actor.
pub(crate) fn count(draft: &mut Draft, place: Vec<u8>, by: i64) -> Result<(), Full> {
    let (up, down) = draft.own_totals(&place).unwrap_or_default();
    let (more_up, more_down) = if by < 0 { (0, by.unsigned_abs()) } else { (by.unsigned_abs(), 0) };
    let up = up.checked_add(more_up).ok_or(Full)?;
    let down = down.checked_add(more_down).ok_or(Full)?;
    draft.state_own(place, Holds::Counted { up, down });
    Ok(())
}

/// Returns the counter's value.
pub(super) fn read(at: At<'_>) -> i128 {
    at.sum()
}
