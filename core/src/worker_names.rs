//! The names of the workers that the node starts in one module, and that report their passes in another.

pub(crate) const ANTI_ENTROPY: &str = "anti-entropy";
pub(crate) const AUTO_REBALANCE: &str = "auto-rebalance";
pub(crate) const AUTO_REPLACE: &str = "auto-replace";
pub(crate) const DRAINING: &str = "draining";
pub(crate) const EXPIRY_COUNT: &str = "expiry-count";
pub(crate) const FEED_MARKS: &str = "feed-marks";
pub(crate) const GC_HORIZON: &str = "gc-horizon";
pub(crate) const HINTED_HANDOFF: &str = "hinted-handoff";
pub(crate) const INTENT_SWEEPER: &str = "intent-sweeper";
pub(crate) const MEMORY_REFILL: &str = "memory-refill";
pub(crate) const OWNERSHIP_HANDOFF: &str = "ownership-handoff";
pub(crate) const REBUILD: &str = "rebuild";
pub(crate) const REGISTER_EXPIRY: &str = "register-expiry";
pub(crate) const REGISTER_GC: &str = "register-gc";
pub(crate) const REGISTER_REBUILD: &str = "register-rebuild";
pub(crate) const SCHEMA_MIGRATION: &str = "schema-migration";
pub(crate) const SCHEMA_UPGRADE: &str = "schema-upgrade";
pub(crate) const SECONDARY_INDEXES: &str = "secondary-indexes";
pub(crate) const TIMERS: &str = "timers";
pub(crate) const TOMBSTONE_GC: &str = "tombstone-gc";
pub(crate) const VNODE_HINTS: &str = "vnode-hints";
pub(crate) const VNODE_LISTING: &str = "vnode-listing";
pub(crate) const VNODE_REFILL: &str = "vnode-refill";
