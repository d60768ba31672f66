//! The progress of a restore, as the cluster state records it.

use super::PropertySet;
use rondel_proto::{Msg, Wire as _, wire};

/// The namespace whose only property set is the [`RestoreState`].
pub const RESTORE: &str = "rondel-restore";

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum RestoreState {
    Awaited,
    /// Only the latest attempt may write, or a slow one could bring back keys that the application has deleted.
    Running {
        backup: u128,
        attempt: u64,
    },
    Complete {
        backup: u128,
    },
}

impl RestoreState {
    pub fn of_set(set: &PropertySet) -> Option<Self> {
        Some(Msg::<Self>::from_bytes(set.properties.clone().into()).ok()?.to_owned())
    }

    pub fn to_set(self) -> PropertySet {
        PropertySet::new(1, self.encode().into())
    }

    /// Whether the property set of [`RESTORE`] holds the application back.
    pub(crate) fn is_unfinished(set: &PropertySet) -> bool {
        !matches!(Self::of_set(set), Some(Self::Complete { .. }))
    }
}
