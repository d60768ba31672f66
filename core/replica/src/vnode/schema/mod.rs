//! Schema versions of stored items, and rolling upgrades between them.

pub mod earlier_value;
pub mod former;
pub mod layout_book;
pub mod layouts;
pub mod values;

use super::{ErasedService, master::core_message};
use crate::{caspaxos::message::MIGRATE, consensus::DecidedState};

/// The application's type in a service: that of its items, or of the values in its registers or tasks.
pub struct VersionedType<'a> {
    /// The name under which the cluster state lists the type's committed shapes.
    pub commit_name: &'a str,
    pub shape: u64,
    /// Whether the type is stored in an earlier shape until its own is committed.
    pub has_downgrade: bool,
    /// The handshake entry of the peers whose program has the same shape.
    pub handshake_entry: (u32, u16),
}

impl ErasedService {
    pub fn versioned_type(&self) -> VersionedType<'_> {
        match &self.values {
            Some(values) => VersionedType {
                commit_name: &values.commit_name,
                shape: values.shape(),
                has_downgrade: values.layouts.has_downgrade(),
                handshake_entry: (self.wire, MIGRATE),
            },
            None => VersionedType {
                commit_name: self.name,
                shape: self.layouts.shape(),
                has_downgrade: self.former.is_some(),
                handshake_entry: (self.wire, core_message::ABSORB),
            },
        }
    }

    /// Whether the cluster has committed a shape that this program can't read.
    pub fn is_overtaken(&self, state: &DecidedState) -> bool {
        match &self.values {
            Some(values) => {
                state.layouts_of(&values.commit_name).last().is_some_and(|shape| !values.reads(*shape))
            }
            None => self.layouts.is_overtaken(&state.layouts_of(self.name)),
        }
    }
}
