//! Consistent hashing [Dynamo §4.2]: positions, partitions, slot placement and preference lists.
//!
//! A key hashes to a [`Position`], whose top bits select its [`Partition`]. A partition has numbered slots, and the
//! committed [`Placement`] assigns an occupant to each. [`claim()`] computes a placement from the members.
//! [`PreferenceList`] combines a partition's slots with the failure detector's view to select the nodes for a request.
//!
//! All functions are pure: the same arguments give the same result on every node.

mod arcs;
mod claim;
mod partition;
mod placement;
mod position;
mod preference_list;

#[doc(hidden)]
pub use arcs::Arcs;
pub use claim::{ClaimError, Claimant, claim};
pub use partition::{Bits, BitsError, Partition};
pub use placement::{
    BadPlacement, Move, Occupant, PartitionSlots, Phase, Placement, REPLICAS_MAX, SlotEntry,
};
pub use position::position_of;
#[doc(hidden)]
pub use preference_list::Roster;
pub use preference_list::{ActiveList, PreferenceList, RingMember, Seat, Serving, Use};
pub use rondel_proto::id::Position;
