//! Whether this cluster may send data to other systems: a copy of it must not.

use super::Shared;
use crate::topology::CopyMark;
use std::sync::atomic::Ordering::Relaxed;

/// Why a cluster sends nothing to other systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OutboundHeldError {
    /// No operator has said whether the cluster has moved, or is a copy of one that still runs.
    #[error(
        "this cluster may be a copy of another: run `rondel cluster confirm-move` if it has moved, and otherwise `rondel cluster \
         confirm-copy`"
    )]
    Undecided,
    /// An operator has said that the cluster is a copy, and has not given it targets of its own.
    #[error(
        "this cluster is a copy: give it targets of its own, and run `rondel cluster confirm-copy --deliver`"
    )]
    Copy,
}

impl Shared {
    pub fn check_outbound(&self) -> Result<(), OutboundHeldError> {
        // The flag comes first: `come_home` clears it after the topology has the mark.
        if self.lifecycle.is_away_from_home.load(Relaxed) {
            return Err(OutboundHeldError::Undecided);
        }

        match self.topology().and_then(|topology| topology.copy_mark()) {
            Some(CopyMark::Suspected) => Err(OutboundHeldError::Undecided),
            Some(CopyMark::Confirmed) => Err(OutboundHeldError::Copy),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_outbound`]. A confirmed copy has dropped the links of its original, so it may use any that it has.
    pub fn check_links(&self) -> Result<(), OutboundHeldError> {
        match self.check_outbound() {
            Err(OutboundHeldError::Copy) => Ok(()),
            checked => checked,
        }
    }
}
