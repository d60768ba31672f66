//! Key prefix totals of a data file, persisted in the same transactions as its rows.
//!
//! They are in a B-tree, which a manifest replaces by [runs of deltas](total_deltas) once it has many prefixes. Release
//! 0.1.5 ignores those, so [`TOTALS_MARK`] then has a value for which that release recounts the rows.

use super::{
    APPLIED_MARK, Layout, META, Tables, Transaction, guarded,
    manifest::{LIST_KEY, LISTS},
    total_deltas::{self, KeptDeltas},
};
use crate::{
    StoreError, TableId,
    totals::{ByClass, Families, Total, key_of_total, weigh_stored},
};
use redb::{
    ReadOnlyTable, ReadableDatabase as _, ReadableTable, ReadableTableMetadata as _, TableDefinition,
};
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};
use twox_hash::xxhash3_64;

const TOTALS: TableDefinition<'static, &[u8], (u64, u64)> = TableDefinition::new("totals");
/// The metadata entry for the last batch that the totals cover. An earlier release writes rows without updating them.
pub(super) const TOTALS_MARK: &str = "totals";
/// A manifest updates up to this many totals in place. They fill a few dozen pages.
const IN_PLACE_MAX: u64 = 1_024;
/// The totals that one commit moves from the B-tree to the deltas.
const MOVED_MAX: usize = 4_096;

/// An accumulator for totals, or for deltas to them.
pub(super) struct Counted<'a> {
    families: &'a Families,
    by: BTreeMap<Vec<u8>, Total>,
    /// A reusable buffer for the key of a total.
    key: Vec<u8>,
}

impl<'a> Counted<'a> {
    pub(super) fn new(families: &'a Families) -> Self {
        Self { families, by: BTreeMap::new(), key: Vec::new() }
    }

    /// Adds or subtracts a row's contribution.
    pub(super) fn count(&mut self, key: &[u8], stored: &[u8], is_added: bool) {
        let Some((n, total)) = weigh_stored(key, stored) else { return };
        if !key_of_total(self.families, key, n, &mut self.key) {
            return;
        }
        let by = if is_added { total } else { total.negated() };
        match self.by.get_mut(self.key.as_slice()) {
            Some(total) => *total = total.plus(by),
            None => drop(self.by.insert(self.key.clone(), by)),
        }
    }

    pub(super) fn keep(
        mut self,
        transaction: &redb::WriteTransaction,
        layout: Layout,
    ) -> Result<(), redb::Error> {
        if self.by.is_empty() {
            return Ok(());
        }
        let mut kept = transaction.open_table(TOTALS)?;
        let are_many = kept.len()?.max(self.by.len() as u64) > IN_PLACE_MAX;
        if layout == Layout::Runs && (are_many || total_deltas::exist(transaction)?) {
            for _ in 0..MOVED_MAX {
                let Some((key, total)) = kept.pop_first()? else { break };
                let (items, bytes) = total.value();
                let delta = self.by.entry(key.value().to_vec()).or_default();
                *delta = delta.plus(Total { items, bytes });
            }
            return total_deltas::add(transaction, &self.by);
        }

        for (key, by) in self.by.into_iter().filter(|(_, by)| !by.is_nothing()) {
            let before = kept.get(key.as_slice())?.map(|total| total.value()).unwrap_or_default();
            let after = by.plus(Total { items: before.0, bytes: before.1 });
            if after.is_nothing() {
                kept.remove(key.as_slice())?;
            } else {
                kept.insert(key.as_slice(), (after.items, after.bytes))?;
            }
        }
        Ok(())
    }
}

/// The totals as of one commit.
pub(crate) struct KeptTotals {
    in_place: Option<ReadOnlyTable<&'static [u8], (u64, u64)>>,
    deltas: Option<KeptDeltas>,
}

impl KeptTotals {
    /// Adds the totals of the key prefixes in `table` that start with `beginning`. Blocks.
    pub(crate) fn add_to(
        &self,
        all: &mut ByClass,
        table: TableId,
        beginning: &[u8],
    ) -> Result<(), StoreError> {
        let from = [&table.0.to_be_bytes(), beginning].concat();
        self.visit(&from, |key, total| {
            if let Some(n) = key.last() {
                let sum = all.entry(*n).or_default();
                *sum = sum.plus(total);
            }
        })
    }

    fn all(&self) -> Result<BTreeMap<Vec<u8>, Total>, StoreError> {
        let mut all = BTreeMap::<_, Total>::new();
        self.visit(&[], |key, total| {
            let sum = all.entry(key.to_vec()).or_default();
            *sum = sum.plus(total);
        })?;
        all.retain(|_, total| !total.is_nothing());
        Ok(all)
    }

    /// Visits the summands of the totals whose keys start with `from`.
    fn visit(&self, from: &[u8], mut visit: impl FnMut(&[u8], Total)) -> Result<(), StoreError> {
        guarded(|| {
            if let Some(deltas) = &self.deltas {
                deltas.visit(from, &mut visit)?;
            }

            let Some(in_place) = &self.in_place else { return Ok(()) };
            for row in in_place.range(from..)? {
                let (key, total) = row?;
                if !key.value().starts_with(from) {
                    break;
                }
                let (items, bytes) = total.value();
                visit(key.value(), Total { items, bytes });
            }
            Ok(())
        })
    }
}

impl Tables {
    /// Returns whether the totals found on open match the rows.
    pub(super) fn has_totals(&self, is_empty: bool) -> Result<bool, redb::Error> {
        let counted = self.meta(TOTALS_MARK)?;
        let applied = self.meta(APPLIED_MARK)?;
        let transaction = self.database.begin_read()?;
        if KeptDeltas::open(&transaction)?.is_none() {
            return Ok(is_empty || (counted.is_some() && counted == applied));
        }

        let Some(applied) = applied else { return Ok(false) };
        Ok(counted == Some(mark_of_deltas(applied, &transaction.open_table(LISTS[0])?)?))
    }

    /// Returns the file's totals, or `None` if they have not been counted.
    pub(crate) fn totals(&self) -> Result<Option<KeptTotals>, StoreError> {
        if !self.knows_totals.load(Relaxed) {
            return Ok(None);
        }
        let kept = guarded(|| {
            let transaction = self.database.begin_read()?;
            let in_place = match transaction.open_table(TOTALS) {
                Err(redb::TableError::TableDoesNotExist(_)) => None,
                table => Some(table?),
            };
            Ok(KeptTotals { in_place, deltas: KeptDeltas::open(&transaction)? })
        });
        self.noted(kept).map(Some)
    }

    /// Persists recounted totals unless they match the stored ones. Returns whether totals were known before, and
    /// whether they were wrong.
    pub(super) fn settle_totals(&self, counted: Counted<'_>) -> Result<(bool, bool), StoreError> {
        let counted_all: BTreeMap<_, _> = counted
            .by
            .iter()
            .filter(|(_, total)| !total.is_nothing())
            .map(|(key, by)| (key.clone(), *by))
            .collect();
        let before = self.totals()?;
        let was_known = before.is_some();
        if before.map(|kept| kept.all()).transpose()?.is_some_and(|kept| kept == counted_all) {
            return Ok((true, false));
        }
        let transaction = self.begin()?;
        transaction.replace_totals(counted)?;
        transaction.mark_totals()?;
        transaction.commit()?;
        self.knows_totals.store(true, Relaxed);
        Ok((was_known, was_known))
    }
}

impl Transaction {
    fn replace_totals(&self, by: Counted<'_>) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            self.redb.delete_table(TOTALS)?;
            total_deltas::clear(&self.redb)?;
            by.keep(&self.redb, self.layout)
        }))
    }

    /// Records that the totals match the rows. It must follow the transaction's other changes.
    pub(super) fn mark_totals(&self) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            let mut meta = self.redb.open_table(META)?;
            let Some(applied) = meta.get(APPLIED_MARK)?.map(|mark| mark.value()) else { return Ok(()) };
            let mark = match total_deltas::exist(&self.redb)? {
                true => mark_of_deltas(applied, &self.redb.open_table(LISTS[0])?)?,
                false => applied,
            };

            if meta.get(TOTALS_MARK)?.map(|known| known.value()) != Some(mark) {
                meta.insert(TOTALS_MARK, mark)?;
            }
            Ok(())
        }))
    }
}

/// Returns [`TOTALS_MARK`] for a manifest with deltas. Its upper half is a hash of the list of runs, because the recovery
/// of a release that ignores the deltas may add rows before it records their batch.
fn mark_of_deltas(
    applied: u128,
    lists: &impl ReadableTable<&'static [u8], &'static [u8]>,
) -> Result<u128, redb::Error> {
    let hash = lists.get(LIST_KEY)?.map_or(0, |list| xxhash3_64::Hasher::oneshot(list.value()));
    Ok(u128::from(hash | 1) << 64 | applied)
}
