//! Startup and shutdown of a node, and the checks of its data directory.

pub(super) mod background;
pub(super) mod life;
mod no_service;
mod open_store;
pub(super) mod rollback;
pub(super) mod schema_check;
pub(super) mod stale_check;
pub(super) mod start;
pub(super) mod stopping;
mod take_part;
pub(super) mod uptime;
mod value_check;
mod workers;
