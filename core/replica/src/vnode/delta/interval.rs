//! The message of a delta write: the latest changes of the coordinator's row, which end with the write itself.

use rondel_proto::wire;

/// The body of the message `DELTAS`.
#[wire(crate = rondel_proto, released = none)]
pub struct Interval {
    /// The key's replication factor.
    pub(crate) n: u8,
    /// The changes, oldest first. The `origin` of the last is the digest of the coordinator's item.
    pub(crate) steps: Vec<Step>,
    /// The size of the coordinator's item.
    pub(crate) item_bytes: u64,
    /// The coordinator's index version, if the last step changes no index entry.
    pub(crate) keeps_entries_of: Option<u32>,
    /// The coordinator's item, for the simulator's audit. Otherwise empty.
    pub(crate) audited_item: Vec<u8>,
}

/// One change of a row.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Step {
    /// A replica that contains the version with this digest can apply this step and all later ones.
    pub(crate) before: u64,
    /// The digest of the version that the delta was computed for. A replica that contains it skips the step.
    pub(crate) origin: u64,
    pub(crate) delta: Vec<u8>,
}
