//! Traffic with other members: the control plane, peer health, and the dispatch of their requests.

pub(crate) mod control;
pub(super) mod handlers;
pub(super) mod health;
mod heartbeat;
pub(super) mod inbound;
pub(super) mod reluctance;
pub(super) mod time;
pub(super) mod time_polls;
