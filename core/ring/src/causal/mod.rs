//! Causality tracking with dotted version vectors: dots, version vectors and siblings.
//!
//! An entry `(actor, n)` of a [`VersionVector`] states that the replica contains or has superseded every write of that actor
//! to this key, up to `n`. A merge drops a value whose dot the other replica covers but lacks, so one false entry deletes an
//! acknowledged write. This module keeps the entries true across lost rows, crashes and rolled-back disks. [`Siblings`] has
//! the merge, and [`next_dot`] issues dots that no vector covers yet, even after the store has lost data.
//!
//! All functions are pure: the store's counter, its incarnation and the time are arguments. \[DVV\]

mod hlc;
mod mine;
mod siblings;
mod version_vector;

pub use hlc::{Horizon, is_future, later_than};
pub use mine::{Absorbed, IsHole, Issued, RowState, mine_after_absorb, next_dot};
pub use rondel_proto::id::{Actor, Dot, Hlc, Incarnation};
pub use siblings::{Kept, Siblings, kept, survives};
pub use version_vector::{Entries, VersionVector};

#[cfg(test)]
mod model;
