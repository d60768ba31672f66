//! Messages of core, the same for every service. They carry items as they are stored.
//!
//! A message that is not for a vnode has its handler in `node/peers/handlers.rs`.

/// A replica write. The body is N as a u8, then the encoded item. The reply is the row's digest as a u64.
pub const ABSORB: u16 = 0xFF00;
/// The item of a key, or its digest (flag). Reply: 0 | 1 item | 2 digest u64.
pub const FETCH: u16 = 0xFF01;
/// A page of a scan. See `request::scan`.
pub const SCAN: u16 = 0xFF02;
/// A page of an owner's items, for a rebuild. See `handoff::refill::slice`.
pub const RANGE: u16 = 0xFF03;
/// Anti-entropy: the differences between two nodes. See `anti_entropy::compare`.
pub const COMPARE: u16 = 0xFF04;

/// A page of a secondary index query. See `request::query`.
pub const QUERY: u16 = 0xFF05;
/// Anti-entropy: whether two owners hold the same items. See `anti_entropy::exchange`.
pub const EXCHANGE: u16 = 0xFF06;
/// Tombstone garbage collection. See `gc::tombstones`.
pub const SETTLE: u16 = 0xFF07;
/// The owners that lack acknowledged writes. See `request::late`.
pub const LATE: u16 = 0xFF08;

/// The hints that a member holds. See `request::missed`.
pub const KEPT: u16 = 0xFF09;
/// A batch of items for the receiver's slots. See `handoff::hinted::batch`.
pub const HAND_OVER: u16 = 0xFF0A;
/// Lowers an item's replication factor. See `request::fewer`.
pub const LOWER: u16 = 0xFF0B;
/// Which of the given keys an owner has no row for. See `handoff::load`.
pub const ABSENT: u16 = 0xFF0C;
/// Anti-entropy: the hashes of the parts of a large leaf. See `anti_entropy::split`.
pub const SPLIT_LEAF: u16 = 0xFF0F;

/// The replica writes of many keys, of any partitions. See `dispatch::write_batches`.
pub const ABSORB_BATCH: u16 = 0xFF10;

/// A page of the keys that a member has stored since a cursor. See `request::scan::changes`.
pub const CHANGES: u16 = 0xFF11;

/// Item counts by key prefix. See `request::totals`.
pub const TOTALS: u16 = 0xFF20;
/// As `QUERY`, with a minimum index version.
pub const QUERY_SINCE: u16 = 0xFF21;
/// As `QUERY_SINCE`, but refused by an owner that may have missed writes. See `request::query::within`.
pub const QUERY_IF_CURRENT: u16 = 0xFF22;
/// The partitions for which a node refuses a `QUERY`. See `request::query::unfit`.
pub const QUERY_UNFIT: u16 = 0xFF23;
/// As `QUERY_SINCE` or `QUERY_IF_CURRENT`, in descending order. See `request::query::descending`.
pub const QUERY_DESCENDING: u16 = 0xFF24;
/// As `QUERY_FIELD`, from a node that holds no item with the field.
pub const QUERY_EVIDENCE: u16 = 0xFF2E;
/// Whether a node's program indexes a field. See `request::query::fields`.
pub const QUERY_FIELD: u16 = 0xFF2F;

/// Change notifications for watched keys. See `request::watch`.
pub const LISTEN: u16 = 0xFF30;

/// A batch of keys for a stage. See `request::pipe`.
pub const PIPE: u16 = 0xFF60;
/// A question for a responder. See `request::coverage`.
pub const COVER: u16 = 0xFF61;
/// A range of rows for a stage. See `request::pipe::range`.
pub const PIPE_RANGE: u16 = 0xFF62;

/// A request about the marks of a change feed. See `feed::request` in rondel-core.
pub const FEED: u16 = 0xFF70;
/// A request about deferred marks. See `feed::request` in rondel-core.
pub const FEED_DEFERRAL: u16 = 0xFF71;

/// A replica write as deltas, with the reply of `ABSORB`. Only services with deltas have it. See `vnode::delta`.
pub(crate) const DELTAS: u16 = 0xFF80;

/// A request about a vnode's own state. Only services with such state have it. See `vnode::stateful`.
pub const STATE: u16 = 0xFF90;
/// A comparison of such state. Release 0.1.6 lacks it.
pub const STATE_SYNC: u16 = 0xFF91;

/// An empty request with an empty reply. See `dispatch::contacts` and `transaction::coordinator::crashes`.
pub const PING: u16 = 0xFF2D;

pub const ALL: [(u16, &str); 30] = [
    (ABSORB, "absorb"),
    (FETCH, "fetch"),
    (SCAN, "scan"),
    (RANGE, "range"),
    (COMPARE, "compare"),
    (QUERY, "query"),
    (EXCHANGE, "exchange"),
    (SETTLE, "settle"),
    (LATE, "late"),
    (KEPT, "kept"),
    (HAND_OVER, "hand-over"),
    (LOWER, "lower"),
    (ABSENT, "absent"),
    (SPLIT_LEAF, "split-leaf"),
    (ABSORB_BATCH, "absorb-batch"),
    (CHANGES, "changes"),
    (TOTALS, "totals"),
    (QUERY_SINCE, "query-since"),
    (QUERY_IF_CURRENT, "query-if-current"),
    (QUERY_UNFIT, "query-unfit"),
    (QUERY_DESCENDING, "query-descending"),
    (QUERY_EVIDENCE, "query-evidence"),
    (QUERY_FIELD, "query-field"),
    (LISTEN, "listen"),
    (PIPE, "pipe"),
    (COVER, "cover"),
    (PIPE_RANGE, "pipe-range"),
    (FEED, "feed"),
    (FEED_DEFERRAL, "feed-deferral"),
    (PING, "ping"),
];

/// Returns whether a message writes one key's item to a replica.
pub fn is_replica_write(message: u16) -> bool {
    matches!(message, ABSORB | DELTAS)
}

/// Returns whether a message carries or requests items or digests, and so depends on the schema version.
pub(crate) fn concerns_items(message: u16) -> bool {
    matches!(
        message,
        ABSORB
            | ABSORB_BATCH
            | CHANGES
            | FETCH
            | RANGE
            | COMPARE
            | EXCHANGE
            | SPLIT_LEAF
            | SETTLE
            | HAND_OVER
            | LOWER
            | FEED
            | FEED_DEFERRAL
    )
}
