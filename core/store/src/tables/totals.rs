//! Key prefix totals of a data file, persisted in the same transactions as its rows.

use super::{APPLIED_MARK, Tables, Transaction, guarded};
use crate::{
    StoreError, TableId,
    totals::{ByClass, Families, Total, key_of_total, weigh_stored},
};
use redb::{ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

const TOTALS: TableDefinition<'static, &[u8], (u64, u64)> = TableDefinition::new("totals");
/// The metadata entry for the last batch that the totals cover. An earlier release writes rows without updating them.
pub(super) const TOTALS_MARK: &str = "totals";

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

    pub(super) fn keep(self, transaction: &redb::WriteTransaction) -> Result<(), redb::Error> {
        if self.by.is_empty() {
            return Ok(());
        }
        let mut kept = transaction.open_table(TOTALS)?;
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
pub(crate) struct KeptTotals(Option<ReadOnlyTable<&'static [u8], (u64, u64)>>);

impl KeptTotals {
    /// Adds the totals of the key prefixes in `table` that start with `beginning`. Blocks.
    pub(crate) fn add_to(
        &self,
        all: &mut ByClass,
        table: TableId,
        beginning: &[u8],
    ) -> Result<(), StoreError> {
        let Some(kept) = &self.0 else { return Ok(()) };
        let from = [&table.0.to_be_bytes(), beginning].concat();
        guarded(|| {
            for row in kept.range(from.as_slice()..)? {
                let (key, total) = row?;
                let (Some(n), true) = (key.value().last(), key.value().starts_with(&from)) else { break };
                let (items, bytes) = total.value();
                let sum = all.entry(*n).or_default();
                *sum = sum.plus(Total { items, bytes });
            }
            Ok(())
        })
    }

    fn all(&self) -> Result<BTreeMap<Vec<u8>, Total>, StoreError> {
        let Some(kept) = &self.0 else { return Ok(BTreeMap::new()) };
        guarded(|| {
            let rows = kept.range::<&[u8]>(..)?.map(|row| {
                let (key, total) = row?;
                let (items, bytes) = total.value();
                Ok((key.value().to_vec(), Total { items, bytes }))
            });
            rows.collect()
        })
    }
}

impl Tables {
    /// Returns whether the totals found on open match the rows.
    pub(super) fn has_totals(&self, is_empty: bool) -> Result<bool, redb::Error> {
        let counted = self.meta(TOTALS_MARK)?;
        Ok(is_empty || (counted.is_some() && counted == self.meta(APPLIED_MARK)?))
    }

    /// Returns the file's totals, or `None` if they have not been counted.
    pub(crate) fn totals(&self) -> Result<Option<KeptTotals>, StoreError> {
        if !self.knows_totals.load(Relaxed) {
            return Ok(None);
        }
        let kept = guarded(|| match self.database.begin_read()?.open_table(TOTALS) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            kept => Ok(Some(kept?)),
        });
        Ok(Some(KeptTotals(self.noted(kept)?)))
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
        if let Some(applied) = self.mark(APPLIED_MARK)? {
            transaction.mark(TOTALS_MARK, applied)?;
        }
        transaction.commit()?;
        self.knows_totals.store(true, Relaxed);
        Ok((was_known, was_known))
    }
}

impl Transaction {
    fn replace_totals(&self, by: Counted<'_>) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            self.redb.delete_table(TOTALS)?;
            by.keep(&self.redb)
        }))
    }
}
