//! The leaf hashes of a manifest, persisted as a sequence of deltas.
//!
//! Keys are hashed, so even a small flush changes every group of leaves. Rewriting the groups could cost more than the
//! flush's rows. A record is `group (8) | length (2) | encoded group`, and the records are cut into entries of a page.

use super::{GROUP_CELLS, Group, Sums, decode, encode};
use bytes::{Buf as _, BufMut as _};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction};
use std::sync::Arc;

const JOURNAL: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("sums journal");
const ENTRY_BYTES: usize = 4_064;

/// The state of the persisted deltas.
#[derive(Default)]
pub(super) struct SumJournal {
    /// The sum of all deltas.
    pub(super) sums: Sums,
    entries: u64,
    bytes: usize,
}

impl SumJournal {
    pub(super) fn load(database: &Database) -> Result<Self, redb::Error> {
        let mut journal = Self::default();
        let table = match database.begin_read()?.open_table(JOURNAL) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(journal),
            table => table?,
        };
        let mut records = Vec::new();
        for entry in table.range(..)? {
            records.extend_from_slice(entry?.1.value());
            journal.entries += 1;
        }

        journal.bytes = records.len();
        let mut rest = &records[..];
        while !rest.is_empty() {
            let delta = take_record(&mut rest)
                .ok_or_else(|| redb::Error::Corrupted("its hashes are cut short".to_owned()))?;
            journal.sums.add(&Sums([delta].into()));
        }
        Ok(journal)
    }

    /// Persists `sums` as a delta, or whole once the deltas take half as much space.
    pub(super) fn keep(&mut self, sums: &Sums, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let mut records = difference(sums, &self.sums);
        let whole = difference(sums, &Sums::default());
        if self.bytes + records.len() > whole.len() * 3 / 2 {
            transaction.delete_table(JOURNAL)?;
            *self = Self::default();
            records = whole;
        }

        let mut table = transaction.open_table(JOURNAL)?;
        for entry in records.chunks(ENTRY_BYTES) {
            table.insert(self.entries, entry)?;
            self.entries += 1;
        }
        self.bytes += records.len();
        self.sums = sums.clone();
        Ok(())
    }
}

/// Encodes `new - old`. Every group of `old` must be in `new`.
fn difference(new: &Sums, old: &Sums) -> Vec<u8> {
    let mut records = Vec::new();
    for (number, group) in &new.0 {
        let old = old.0.get(number).map_or(&[0; GROUP_CELLS], |old| &**old);
        if **group != *old {
            let delta = encode(&std::array::from_fn(|cell| group[cell].wrapping_sub(old[cell])));
            records.put_u64_le(*number);
            records.put_u16_le(u16::try_from(delta.len()).expect("a group has at most 2 KiB"));
            records.put_slice(&delta);
        }
    }
    records
}

fn take_record(records: &mut &[u8]) -> Option<(u64, Arc<Group>)> {
    let number = records.try_get_u64_le().ok()?;
    let len = usize::from(records.try_get_u16_le().ok()?);
    Some((number, Arc::new(decode(records.split_off(..len)?))))
}
