//! Recounting: derives a data file's leaf hashes and key prefix totals from its rows.

use super::{Counted, Layout, ROWS_PER_TURN, Rows, Tables, Transaction, guarded};
use crate::{
    Families, RowKey, StoreError,
    hash_tree::{SumChange, Sums},
    key,
    row::Share,
    stored::InFile,
};
use bytes::Bytes;
use redb::ReadableTable as _;
use rondel_env::give_way;
use std::{collections::BTreeMap, ops::Bound, sync::atomic::Ordering::Relaxed};

/// The result of a recount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Recounted {
    /// The persisted values did not match the rows.
    pub(crate) were_wrong: bool,
    /// The persisted values have changed.
    pub(crate) are_new: bool,
}

/// The effect of added and removed rows on a data file's leaf hashes, totals and live values.
pub(super) struct RowDeltas<'a> {
    sums: Sums,
    totals: Counted<'a>,
    /// The growth of each segment's live bytes.
    values: BTreeMap<u64, i64>,
}

impl<'a> RowDeltas<'a> {
    pub(super) fn new(families: &'a Families) -> Self {
        Self { sums: Sums::default(), totals: Counted::new(families), values: BTreeMap::new() }
    }

    /// Counts a row that is added (`sign` 1) or removed (-1).
    pub(super) fn count(&mut self, key: &[u8], stored: &[u8], sign: i64) {
        if let Some(place) = InFile::decode(key, stored).place() {
            *self.values.entry(place.segment).or_default() += sign * i64::from(place.bytes);
        }
        for change in share_of(key, stored) {
            self.sums.change(SumChange { by: change.by.wrapping_mul(sign.cast_unsigned()), ..change });
        }
        self.totals.count(key, stored, sign > 0);
    }
}

impl Tables {
    /// Counts all rows as added. Blocks for a long time.
    pub(super) fn count_rows(&self) -> Result<RowDeltas<'_>, StoreError> {
        let snapshot = self.snapshot()?;
        let mut deltas = RowDeltas::new(&self.families);
        let mut rows = self.noted(Rows::new(&snapshot, Bound::Unbounded, Bound::Unbounded))?;
        for number in 1_usize.. {
            let Some((key, value)) = self.noted(rows.next())? else { break };
            value.with(|stored| deltas.count(&key, stored, 1));
            // Runs are counted only after damage, while requests wait.
            if number % ROWS_PER_TURN == 0 && self.layout != Layout::Runs {
                give_way();
            }
        }
        Ok(deltas)
    }

    /// Returns the file's leaf hashes.
    pub(crate) fn sums(&self) -> Sums {
        self.sums.lock().get().clone()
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
        // A manifest is small enough to verify its pages instead.
        if self.layout == Layout::Runs && !self.lacks_totals() {
            return self.verify_manifest().map(|()| Recounted { were_wrong: false, are_new: false });
        }

        let RowDeltas { sums: counted, totals, .. } = self.count_rows()?;
        let differ = self.sums.lock().replace(counted);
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
    pub(super) fn apply(&self, RowDeltas { sums, totals, values }: RowDeltas<'_>) -> Result<(), StoreError> {
        values.into_iter().for_each(|(segment, growth)| self.live_values.lock().change(segment, growth));
        self.sums.lock().add(&sums);
        if self.counts_totals() {
            self.flaw.noted(guarded(|| totals.keep(&self.redb, self.layout)))
        } else {
            Ok(())
        }
    }

    /// Computes the leaf hashes of a file that has none yet.
    pub(super) fn count_sums(&self) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            let rows = self.redb.open_table(Layout::Plain.table())?;
            for row in rows.iter()? {
                let (key, stored) = row?;
                self.sums.lock().change(share_of(key.value(), stored.value()));
            }
            Ok(())
        }))
    }
}

/// Returns a row's contribution to the leaf hashes.
fn share_of(key: &[u8], stored: &[u8]) -> impl Iterator<Item = SumChange> + use<> {
    let share = InFile::decode(key, stored).share();
    let place = key::table_and_position(key).filter(|(table, _)| table.holds_rows());
    place.into_iter().flat_map(move |(table, position)| {
        let at = RowKey { table, position, key: Bytes::new() };
        SumChange::of(&at, Share::Nothing, share)
    })
}
