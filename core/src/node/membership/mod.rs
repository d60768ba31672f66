//! Changes of membership and of the ring: joining, leaving, planning and draining.

pub(super) mod addresses;
mod advertised;
pub(super) mod commands;
pub(super) mod discovery;
pub(super) mod draining;
pub(super) mod events;
pub(super) mod home;
pub(super) mod hosts;
pub(super) mod joining;
pub(super) mod leaving;
pub(super) mod members;
pub(super) mod removed;
pub(super) mod ring_changes;
mod seeds;
