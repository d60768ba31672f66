//! Recounting: derives a data file's leaf hashes and key prefix totals from its rows.

use super::{Counted, Layout, ROWS_PER_TURN, Rows, Tables, Transaction, guarded, lock};
use crate::{
    RowKey, StoreError,
    hash_tree::{SumChange, Sums},
    key,
    row::Share,
    stored::InFile,
};
use bytes::Bytes;
use redb::ReadableTable as _;
use rondel_env::give_way;
use std::{ops::Bound, sync::atomic::Ordering::Relaxed};

/// The result of a recount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Recounted {
    /// The persisted values did not match the rows.
    pub(crate) were_wrong: bool,
    /// The persisted values have changed.
    pub(crate) are_new: bool,
}

impl Tables {
    /// Returns the file's leaf hashes.
    pub(crate) fn sums(&self) -> Sums {
        lock(&self.sums).get().clone()
    }

    /// Returns whether the totals are unknown until the next recount.
    pub(crate) fn lacks_totals(&self) -> bool {
        !self.families.is_empty() && !self.knows_totals.load(Relaxed)
    }

    /// Counts the rows if the totals are unknown. Blocks for a long time.
    pub(crate) fn count_if_unknown(&self) -> Result<(), StoreError> {
        if self.lacks_totals() { self.recount().map(drop) } else { Ok(()) }
    }

    /// Recomputes leaf hashes and totals from the rows, in case the persisted ones are corrupt. The file must not be
    /// modified meanwhile. Blocks for a long time.
    pub(crate) fn recount(&self) -> Result<Recounted, StoreError> {
        let (snapshot, mut counted) = (self.snapshot()?, Sums::default());
        let mut totals = Counted::new(&self.families);
        let mut rows = self.noted(Rows::new(&snapshot, Bound::Unbounded, Bound::Unbounded))?;
        for number in 1_usize.. {
            let Some((key, value)) = self.noted(rows.next())? else { break };
            value.with(|stored| {
                for change in share_of(&key, stored) {
                    counted.change(change);
                }
                totals.count(&key, stored, true);
            });
            if number % ROWS_PER_TURN == 0 {
                give_way();
            }
        }
        let differ = lock(&self.sums).replace(counted);
        if differ {
            self.begin()?.commit()?;
        }
        let (had_totals, other_totals) = match self.families.is_empty() {
            true => (true, false),
            false => self.settle_totals(totals)?,
        };
        Ok(Recounted { were_wrong: differ || other_totals, are_new: differ || other_totals || !had_totals })
    }
}

impl Transaction {
    /// Computes the leaf hashes of a file that has none yet.
    pub(super) fn count_sums(&self) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            let rows = self.redb.open_table(Layout::Plain.table())?;
            for row in rows.iter()? {
                let (key, stored) = row?;
                lock(&self.sums).change(share_of(key.value(), stored.value()));
            }
            Ok(())
        }))
    }
}

/// Returns a row's contribution to the leaf hashes.
pub(super) fn share_of(key: &[u8], stored: &[u8]) -> impl Iterator<Item = SumChange> + use<> {
    let share = InFile::decode(key, stored).share();
    let place = key::table_and_position(key).filter(|(table, _)| table.holds_rows());
    place.into_iter().flat_map(move |(table, position)| {
        let at = RowKey { table, position, key: Bytes::new() };
        SumChange::of(&at, Share::Nothing, share)
    })
}
