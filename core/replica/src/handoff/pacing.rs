//! Priorities during ownership handoff: client requests first, then the transfer of slots, then stray replica cleanup.
//!
//! While clients are active, rows move in small slices and one slice at a time, so that a request waits for little.
//! Cleanup reads every moved row on all its owners and only frees space, so it waits while a node streams slots out, or
//! sheds load. Nothing here affects which rows are transferred or deleted.

use crate::{dispatch::Shared, store::Admission};

/// The limits of one slice of rows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SliceSize {
    pub(crate) rows_max: usize,
    pub(crate) bytes_max: usize,
}

impl SliceSize {
    /// The size with the best throughput.
    pub(crate) const LARGE: Self = Self {
        rows_max: crate::anti_entropy::compare::ROWS_MAX,
        bytes_max: crate::anti_entropy::compare::BYTES_MAX,
    };
    /// The size while clients are active.
    const SMALL: Self = Self { rows_max: 256, bytes_max: 256 << 10 };

    /// Returns the size that suits this node's client load.
    pub(crate) fn for_load(shared: &Shared) -> Self {
        if shared.master.demand.is_high(shared.env.now()) { Self::SMALL } else { Self::LARGE }
    }
}

/// Returns whether the scans for stray replicas should wait, for clients or for ownership handoff.
pub(crate) fn cleanup_waits(shared: &Shared) -> bool {
    let slots_move =
        || shared.topology().is_some_and(|it| it.placement().iter().any(|(_, slots)| !slots.is_stable()));
    let streams_slots = shared.handoff.pacing.has_priority(shared.env.now());
    cleanup_yields_to_clients(shared) || streams_slots && !needs_room(shared) && slots_move()
}

/// Returns whether all stray cleanup should wait. It sends replicas to their owners, over links that clients have saturated.
pub(crate) fn cleanup_yields_to_clients(shared: &Shared) -> bool {
    shared.overload.has_refused() && !needs_room(shared)
}

fn needs_room(shared: &Shared) -> bool {
    shared.durable.admission() == Admission::DiskFull
}
