//! The log writer's record of where the bases of rows with tails are, from which it decides to write a [`Patch`].
//!
//! Invariant: every version of a row since its recorded base points to that base. The base's segment has thus had a live
//! value at each flush, and has not been freed. Forgetting a base is always safe: the row's next version is written whole.

use super::{LogConfig, record_bytes};
use crate::{
    memtable::Change,
    patch::{Patch, base_of},
    stored::{Place, Stored},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::{collections::BTreeMap, sync::Arc};
use twox_hash::xxhash3_128;

/// The bases that are remembered, at about 100 bytes and a key each.
const BASES_MAX: usize = 32_768;

/// The latest whole version of each row with a tail that this process has written, by encoded key.
#[derive(Clone, Default)]
pub(crate) struct Bases(Arc<Mutex<FxHashMap<Bytes, Base>>>);

struct Base {
    place: Place,
    hash: u128,
}

/// The changes of a group that are written as patches, by their index in the group.
pub(crate) type Patches = BTreeMap<usize, Stored>;

impl Bases {
    /// Returns the patches for a group, and forgets the bases that its other changes replace.
    pub(super) fn patches<'a>(&self, changes: impl Iterator<Item = &'a Change>) -> Patches {
        let mut bases = self.0.lock();
        let mut patches = Patches::new();
        for (index, (key, value)) in changes.enumerate() {
            let Some(known) = bases.get(key) else { continue };
            let patch = value.as_ref().filter(|row| !crate::row::is_gone(row)).and_then(|row| {
                Patch::encode(row, base_of(row).filter(|base| hash(&row[base.clone()]) == known.hash)?)
            });
            match patch {
                Some(patch) => drop(patches.insert(index, Stored::Patched(known.place, patch))),
                None => drop(bases.remove(key)),
            }
        }
        patches
    }

    /// Records the changes of a durable group that were written whole, each with the offset and length of its record.
    pub(super) fn note_written<'a>(
        &self,
        config: &LogConfig,
        segment: u64,
        records: impl Iterator<Item = (&'a Change, u64, u64)>,
    ) {
        let mut bases = self.0.lock();
        for ((key, value), offset, bytes) in records {
            let base = value.as_ref().and_then(|row| {
                let base = base_of(row).filter(|_| config.keeps_in_log(key, row))?;
                let place = Place::new(segment, offset, bytes, record_bytes(key.len(), row.len()))?;
                Some(Base { place, hash: hash(&row[base]) })
            });
            match base {
                Some(base) => drop(bases.insert(key.clone(), base)),
                None if bases.is_empty() => {}
                None => drop(bases.remove(key)),
            }
        }

        if bases.len() > BASES_MAX {
            let oldest = bases.values().map(|base| base.place.segment).min();
            bases.retain(|_, base| Some(base.place.segment) != oldest);
        }
    }

    /// Stops patches against a segment, so that garbage collection can empty it.
    pub(crate) fn forget_segment(&self, segment: u64) {
        self.0.lock().retain(|_, base| base.place.segment != segment);
    }

    /// Stops patches against all bases. A lost data file no longer keeps its segments alive.
    pub(crate) fn forget_all(&self) {
        self.0.lock().clear();
    }
}

fn hash(base: &[u8]) -> u128 {
    xxhash3_128::Hasher::oneshot(base)
}
