//! Dot generation: choosing the actor so that dots stay unique even after a store loses data.
//!
//! A row carries `mine`, the actor under which this store issues dots for it. `mine` is local: it is never sent, is not part
//! of the digest, and is deleted with its row. A store that has lost a row therefore issues under a new birth, and a reopened
//! store under a new incarnation. In neither case does the new dot cover the lost writes.
//!
//! Without the birth, a fallback that has handed off a write and deleted its row would cover that write with its next one,
//! and all owners would drop it. Without the incarnation, so would a coordinator that lost power before its own disk had an
//! acknowledged write. The incarnation is random and exists only in memory, since a restored or cloned disk would repeat a
//! stored one. The model in `model.rs` loses writes if any of these rules is disabled.

use super::Entries;
use rondel_proto::id::{Actor, Dot, Incarnation};

/// The state of a key's row, as far as dot generation needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState<V> {
    /// The store has no row for the key.
    Absent,
    /// A lost row: it is corrupt or missing, so its content is unknown.
    Hole,
    /// A verified row.
    Present {
        /// The actor under which this store has issued dots for the row, if any.
        mine: Option<Actor>,
        /// The row's version vector.
        vector: V,
    },
}

/// The error for a lost row. The node coordinates no writes to it until an owner repairs it, or all owners report it
/// absent.
#[doc(alias = "lost row")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the row is corrupt here: another replica must coordinate until it is repaired")]
pub struct IsHole;

/// A new dot, and the actor to store in the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Issued {
    /// The dot, never issued before.
    pub dot: Dot,
    /// The row's new `mine`, to be stored in the same commit.
    pub mine: Actor,
}

/// Issues the dot for a write that this store coordinates, with the client's causal `context`.
///
/// `draw` returns the next value (1, 2, 3 …) of the store's in-memory counter, which all keys of the incarnation share.
/// It is called once, or twice for a new actor. `mine` is reused only in the same incarnation, and only if the context
/// is not ahead of the row for that actor, which would prove that the row was rolled back.
///
/// # Errors
/// [`IsHole`] for a lost row. `draw` was not called.
pub fn next_dot(
    row: &RowState<&impl Entries>,
    context: &impl Entries,
    incarnation: Incarnation,
    mut draw: impl FnMut() -> u64,
) -> Result<Issued, IsHole> {
    let known = match row {
        RowState::Hole => return Err(IsHole),
        RowState::Absent => None,
        RowState::Present { mine, vector } => {
            mine.filter(|mine| mine.incarnation == incarnation && context.get(*mine) <= vector.get(*mine))
        }
    };
    let mine = known.unwrap_or_else(|| Actor { incarnation, birth: draw() });
    Ok(Issued { dot: Dot { actor: mine, counter: draw() }, mine })
}

/// The state of `mine` after merging an incoming replica into a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Absorbed {
    /// The row's new `mine`. It is never the sender's.
    pub mine: Option<Actor>,
    /// The incoming replica has dots of `mine` that the row lacks: the row was rolled back, or two stores share an
    /// identity. The caller should report it. `mine` has been cleared, so no write is lost.
    pub alarm: bool,
}

/// Returns `mine` after merging a replica with the vector `incoming`. It is kept only if the row was present.
#[doc(alias = "merge")]
#[must_use]
pub fn mine_after_absorb(row: &RowState<&impl Entries>, incoming: &impl Entries) -> Absorbed {
    let RowState::Present { mine: Some(mine), vector } = row else {
        return Absorbed { mine: None, alarm: false };
    };
    let alarm = incoming.get(*mine) > vector.get(*mine);
    Absorbed { mine: (!alarm).then_some(*mine), alarm }
}

#[cfg(test)]
mod tests {
    use super::{super::VersionVector, *};

    const NOW: Incarnation = Incarnation(9);

    fn mine(incarnation: u64, birth: u64) -> Actor {
        Actor { incarnation: Incarnation(incarnation), birth }
    }

    fn vector(entries: &[(Actor, u64)]) -> VersionVector {
        entries.iter().copied().collect()
    }

    /// Issues a dot with the counter at 40.
    fn issue(row: RowState<&VersionVector>, context: &VersionVector) -> Result<Issued, IsHole> {
        let mut counter = 40;
        next_dot(&row, context, NOW, || {
            counter += 1;
            counter
        })
    }

    #[test]
    fn a_row_that_is_there_goes_on_under_its_birth() {
        let held = vector(&[(mine(9, 3), 7)]);
        let issued = issue(RowState::Present { mine: Some(mine(9, 3)), vector: &held }, &held).unwrap();
        assert_eq!(issued, Issued { dot: Dot { actor: mine(9, 3), counter: 41 }, mine: mine(9, 3) });
    }

    #[test]
    fn everything_else_begins_a_birth() {
        let born = Issued { dot: Dot { actor: mine(9, 41), counter: 42 }, mine: mine(9, 41) };
        let (empty, held) = (VersionVector::new(), vector(&[(mine(9, 3), 7)]));
        assert_eq!(issue(RowState::Absent, &empty), Ok(born));
        assert_eq!(issue(RowState::Present { mine: None, vector: &held }, &empty), Ok(born));
        let of_before = RowState::Present { mine: Some(mine(8, 3)), vector: &held };
        assert_eq!(issue(of_before, &empty), Ok(born), "another incarnation");
        let rolled_back = RowState::Present { mine: Some(mine(9, 3)), vector: &held };
        assert_eq!(issue(rolled_back, &vector(&[(mine(9, 3), 8)])), Ok(born), "the client has seen more");
    }

    #[test]
    fn a_hole_is_not_coordinated_on() {
        assert_eq!(issue(RowState::Hole, &VersionVector::new()), Err(IsHole));
    }

    #[test]
    fn absorbing_keeps_mine_only_for_a_row_that_was_there_and_is_ahead() {
        let held = vector(&[(mine(9, 3), 7)]);
        let present = RowState::Present { mine: Some(mine(9, 3)), vector: &held };
        let kept = mine_after_absorb(&present, &vector(&[(mine(9, 3), 7), (mine(4, 1), 99)]));
        assert_eq!(kept, Absorbed { mine: Some(mine(9, 3)), alarm: false });
        let ahead = mine_after_absorb(&present, &vector(&[(mine(9, 3), 8)]));
        assert_eq!(ahead, Absorbed { mine: None, alarm: true });
        for gone in [RowState::Absent, RowState::Hole, RowState::Present { mine: None, vector: &held }] {
            assert_eq!(mine_after_absorb(&gone, &held), Absorbed { mine: None, alarm: false });
        }
    }
}
