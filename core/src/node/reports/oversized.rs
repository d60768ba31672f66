//! The keys that concurrent writes have made larger than any one write may be.

use crate::{node::Operator, store::RowKey, vnode::service::items_table};
use bytes::Bytes;

/// A key whose replica exceeds [`ITEM_BYTES_MAX`](crate::request::ITEM_BYTES_MAX).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OversizedKey {
    /// The name of the key's service.
    pub service: &'static str,
    /// The key.
    pub key: Bytes,
    /// The size of the replica.
    pub bytes: usize,
    /// Whether it is within [`MERGED_ITEM_BYTES_MAX`](crate::request::MERGED_ITEM_BYTES_MAX).
    pub is_sendable: bool,
}

impl Operator<'_> {
    /// Returns up to 64 of this node's oversized keys, the largest first. After a start, the node knows of such a key once
    /// it has read or written it.
    #[must_use]
    pub fn oversized_keys(self) -> Vec<OversizedKey> {
        let master = &self.0.shared.master;
        let described = |(at, bytes): (RowKey, usize)| {
            let service = master.services.iter().find(|service| items_table(service.code) == at.table)?;
            let is_sendable = master.oversized().is_sendable(bytes);
            Some(OversizedKey { service: service.name, key: at.key, bytes, is_sendable })
        };
        master.oversized().largest().into_iter().filter_map(described).collect()
    }
}
