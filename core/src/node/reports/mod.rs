//! Read-only views of a node and its cluster, for operators and ring-aware clients.

pub(super) mod changes;
pub(super) mod collection;
pub(super) mod explanation;
pub(super) mod garbage;
pub(super) mod hot_keys;
pub(super) mod network;
pub(super) mod overload;
pub(super) mod oversized;
mod polling;
pub(super) mod repairs;
pub(super) mod ring_events;
pub(super) mod ring_view;
pub(super) mod routes;
pub(super) mod staleness;
pub(super) mod status;
pub(super) mod transfers;
