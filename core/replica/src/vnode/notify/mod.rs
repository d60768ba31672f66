//! Notification of writes: to watches on other nodes, and to followers on this one.

pub(crate) mod audience;
pub(crate) mod followers;
