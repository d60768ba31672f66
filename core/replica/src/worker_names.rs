//! The names of the workers that the node starts in one module, and that report their passes in another.

pub const ANTI_ENTROPY: &str = "anti-entropy";
pub const AUTO_REBALANCE: &str = "auto-rebalance";
pub const AUTO_REPLACE: &str = "auto-replace";
pub const DRAINING: &str = "draining";
pub const EXPIRY_COUNT: &str = "expiry-count";
pub const FEED_MARKS: &str = "feed-marks";
pub const GC_HORIZON: &str = "gc-horizon";
pub const HINTED_HANDOFF: &str = "hinted-handoff";
pub const INTENT_SWEEPER: &str = "intent-sweeper";
pub const MEMORY_REFILL: &str = "memory-refill";
pub const OWNERSHIP_HANDOFF: &str = "ownership-handoff";
pub const REBUILD: &str = "rebuild";
pub const REGISTER_EXPIRY: &str = "register-expiry";
pub const REGISTER_GC: &str = "register-gc";
pub const REGISTER_REBUILD: &str = "register-rebuild";
pub const REPLICA_MOVES: &str = "replica-moves";
pub const SCHEMA_MIGRATION: &str = "schema-migration";
pub const SCHEMA_UPGRADE: &str = "schema-upgrade";
pub const SECONDARY_INDEXES: &str = "secondary-indexes";
pub const TIMERS: &str = "timers";
pub const TOMBSTONE_GC: &str = "tombstone-gc";
pub const VNODE_HINTS: &str = "vnode-hints";
pub const VNODE_LISTING: &str = "vnode-listing";
pub const VNODE_MARKERS: &str = "vnode-markers";
pub const VNODE_REFILL: &str = "vnode-refill";
pub const VNODE_REPAIR: &str = "vnode-repair";
