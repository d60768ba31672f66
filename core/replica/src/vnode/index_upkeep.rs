//! When a service's index must be built again, and the record of its last build.
//!
//! Core can't compare two index functions. So an index without a version counts as changed in every new build of the
//! program, and is refreshed once on each node.
//!
//! A replica marks a row that it can't decode, refuses queries while it has one, and indexes it at its next start.
//! Otherwise it would answer without the new values, even after its upgrade.

use super::service::{ErasedService, facts_table};
use crate::{env::Env, store::RowKey};
use bytes::Bytes;
use rondel_proto::{id::Position, schema};
use std::sync::{Arc, atomic::AtomicBool};

/// The bytes of the index version at the start of a build record.
pub(crate) const VERSION_BYTES: usize = 4;

/// How core looks after the index of a service.
#[derive(Clone, Default)]
pub struct IndexUpkeep {
    /// Whether core tries the index function before each write, and confirms that peers have a queried field. Tables and
    /// registers of applications get these checks. A plain vnode service manages its index by its version.
    pub is_checked: bool,
    /// Covers what the entries depend on besides the index version.
    pub stamp: Option<u64>,
    /// Whether this process has tried to index a row that it can't decode. Until then, queries look for no such row.
    pub(crate) has_met_undecodable: Arc<AtomicBool>,
}

/// Returns the stamp of an unversioned index on `T`. The type's name tells apart two releases in one simulation.
pub fn stamp_of_build<T>(env: &Env) -> u64 {
    schema::mix(env.program_id(), schema::hash_str(std::any::type_name::<T>()))
}

impl ErasedService {
    /// Returns the key of the build record of the shard that begins at `position`.
    pub(crate) fn index_record_key(&self, position: Position) -> RowKey {
        RowKey { table: facts_table(self.code), position, key: Bytes::from_static(b"entries") }
    }

    /// Returns the build record of a shard whose entries are current: the index version, and then the stamp.
    pub(crate) fn index_record(&self) -> Bytes {
        let version = self.entries.as_ref().map_or(0, |(_, version)| *version);
        let stamp = self.index.stamp.into_iter().flat_map(u64::to_le_bytes);
        version.to_le_bytes().into_iter().chain(stamp).collect()
    }
}
