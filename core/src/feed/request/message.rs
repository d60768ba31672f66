//! The messages between a feed's coordinator and the members. All are idempotent.

use crate::vnode::marks::MarkDeferral;
use rondel_proto::wire;

/// Returns the names and schema hashes of the messages.
#[cfg(feature = "testing")]
pub(crate) fn schemas() -> [(&'static str, [u64; 2]); 5] {
    use rondel_proto::Schema as _;

    [
        ("FeedRequest", [Request::SHAPE, Request::HASH]),
        ("FeedListing", [Listing::SHAPE, Listing::HASH]),
        ("FeedBacklog", [MemberBacklog::SHAPE, MemberBacklog::HASH]),
        ("FeedDeferralRequest", [DeferralRequest::SHAPE, DeferralRequest::HASH]),
        ("FeedFailingMark", [FailingMark::SHAPE, FailingMark::HASH]),
    ]
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct Request {
    pub(super) feed: u64,
    pub(super) action: Action,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum Action {
    /// List the marks of owned keys after a place, within sorted inclusive ranges of positions. The reply is a [`Listing`].
    List { after: Vec<u8>, ranges: Vec<(u64, u64)>, limit: u32 },
    /// Reply once the feed's sequence number differs from this one, or after a second.
    Wait { sequence: u64 },
    /// Reply with an encoded replica report for each key, or `None` where the member can't vouch for its row.
    Report(Vec<KeyQuery>),
    /// Remove the mark of each key if it has that version.
    Clear(Vec<(Vec<u8>, u64)>),
    /// Record a feed that starts now, once all lanes mark for it.
    Enlist,
    /// Reply with a [`MemberBacklog`].
    Status,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct KeyQuery {
    pub(super) key: Vec<u8>,
    /// The partition version at which the member must own `slots`.
    pub(super) ver: u32,
    pub(super) slots: u16,
    pub(super) with_item: bool,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct Listing {
    /// The places of the marks, with the sizes of their items.
    pub(super) marks: Vec<(Vec<u8>, u32)>,
    /// The place up to which the listing is complete, or `None` for the end of the ring.
    pub(super) until: Option<Vec<u8>>,
    /// The feed's sequence number before the listing began.
    pub(super) sequence: u64,
    /// All of the member's shards are ready.
    pub(super) is_ready: bool,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct MemberBacklog {
    /// The member's share of the pending keys, in millionths.
    pub(super) pending_ppm: u64,
    pub(super) lag_ms: u64,
    pub(super) last_error: Option<String>,
}

/// A request that only members of cluster format 11 get.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct DeferralRequest {
    pub(super) feed: u64,
    pub(super) action: DeferralAction,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum DeferralAction {
    /// Defer the mark of each key if it has that version.
    Defer(Vec<KeyDeferral>),
    /// Mark the key's row, whatever its version, and reply once that is durable.
    Requeue(Vec<u8>, MarkDeferral),
    /// Reply with a [`FailingMark`] for the first owned keys that have failed attempts.
    ListFailing,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct KeyDeferral {
    pub(super) key: Vec<u8>,
    pub(super) version: u64,
    pub(super) deferral: MarkDeferral,
    pub(super) error: String,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct FailingMark {
    pub(super) place: Vec<u8>,
    pub(super) deferral: MarkDeferral,
    pub(super) error: String,
}

/// The action of either request.
pub(super) enum AnyAction {
    Marks(Action),
    Deferrals(DeferralAction),
}

impl From<Action> for AnyAction {
    fn from(action: Action) -> Self {
        Self::Marks(action)
    }
}

impl From<DeferralAction> for AnyAction {
    fn from(action: DeferralAction) -> Self {
        Self::Deferrals(action)
    }
}
