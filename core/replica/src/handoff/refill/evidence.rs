//! The completeness rule of a rebuild: each key that this node has lost must have been intact on another owner.
//!
//! Losses are compared by key range, so owners that have lost different rows of one range complete each other.
//!
//! Without this rule, three owners that lose the same file would each read the other two, and its keys would be "not
//! found". A node can't tell which `n_val` its lost rows had. So while an `n_val` of 1 is in use, no other owner can
//! complete a first slot.

use super::Piece;
use crate::{
    ring::Occupant,
    store::{RowKey, Store, TableId},
    topology::Topology,
};
use std::{collections::BTreeMap, ops::Range};

/// The owners that have been scanned for one piece, each with the keys that it could not supply.
pub(super) type Scans = BTreeMap<Occupant, Vec<Range<RowKey>>>;

/// Returns the first key range of `table` in a piece that neither this node nor any of the scanned owners has.
/// `n_vals` are the replication factors that the table's items may have, in ascending order.
pub(super) fn first_loss(
    store: &dyn Store,
    topology: &Topology,
    piece: &Piece,
    (table, n_vals): (TableId, &[u8]),
    scans: &Scans,
) -> Option<Range<RowKey>> {
    let slots = topology.slots(piece.partition);
    // The lost items may have any of these replication factors. The owners of higher slots never had
    // those with the lowest.
    let n_val = n_vals.iter().copied().find(|n| *n > piece.lowest_slot()).unwrap_or(topology.replicas());

    // A node that is still receiving a slot does not serve reads, and proves nothing.
    let witnesses = scans.iter().filter(|(owner, _)| slots.read_slots(**owner, n_val.into()) != 0);
    let own = store.lost_keys(table, piece.first, piece.last);
    witnesses.fold(own, |lost, (_, theirs)| RowKey::intersection(&lost, theirs)).into_iter().next()
}
