//! Schema versions of stored items, and rolling upgrades between them.

pub(crate) mod former;
pub(crate) mod layouts;
