//! The clocks, timestamps and timers of vnodes.

pub(super) mod clock;
pub(crate) mod stamp;
pub(super) mod timers;
pub(super) mod uptime;
pub mod wake;
