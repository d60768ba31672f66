//! Usage accounting: item and byte counts per key prefix, for quotas and billing.
//!
//! A key prefix (family) is the start that a group of keys shares, such as a bucket's. Each data file updates its
//! totals in the same transaction as its rows. Writers supply the deltas for memtables, as they do for
//! [`sums`](super::hash_tree).
//!
//! Totals are derived from rows, because counting writes would count a retry twice, and an expired value forever.

use super::{
    TableId,
    hash_tree::SumChange,
    key::{PREFIX_BYTES, table_and_position},
    patch::Patch,
    row::{Row, Share, class_of_found},
    stored::InFile,
};
use bytes::Bytes;
use std::{collections::BTreeMap, fmt, ops::Bound, sync::Arc};

/// Returns the length of a key's prefix in bytes, or 0 if it has none.
pub type FamilyOf = fn(&[u8]) -> usize;

/// Returns the time of the latest write to a row's item in Unix milliseconds, if it is known.
pub type WriteTimeOf = Arc<dyn Fn(&Row) -> Option<u64> + Send + Sync>;

/// Defines the key prefixes of each table that has them.
#[derive(Clone, Default)]
pub struct Families {
    prefixes: Arc<BTreeMap<TableId, FamilyOf>>,
}

impl fmt::Debug for Families {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Families").field("prefixes", &self.prefixes).finish_non_exhaustive()
    }
}

impl Families {
    /// Creates the definition from one prefix function per table.
    #[must_use]
    pub fn of(tables: impl IntoIterator<Item = (TableId, FamilyOf)>) -> Self {
        Self { prefixes: Arc::new(tables.into_iter().collect()) }
    }

    /// Has no effect.
    #[must_use]
    #[deprecated(since = "0.1.6", note = "`Store::changed_keys` finds the items that have changed")]
    pub fn with_write_times(self, tables: impl IntoIterator<Item = (TableId, WriteTimeOf)>) -> Self {
        drop(tables);
        self
    }

    /// Returns the length of the key's prefix in bytes, or `None` if it has none.
    #[must_use]
    pub fn name_bytes(&self, table: TableId, key: &[u8]) -> Option<usize> {
        Some(self.prefixes.get(&table)?(key)).filter(|bytes| (1..=key.len()).contains(bytes))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }
}

/// A count of items and of their bytes. Deltas use wrapping arithmetic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Total {
    /// The number of items.
    pub items: u64,
    /// The size of their keys and rows, in bytes.
    pub bytes: u64,
}

impl Total {
    /// Returns the wrapping sum of two totals.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { items: self.items.wrapping_add(other.items), bytes: self.bytes.wrapping_add(other.bytes) }
    }

    pub(super) const fn negated(self) -> Self {
        Self { items: self.items.wrapping_neg(), bytes: self.bytes.wrapping_neg() }
    }

    pub(super) fn is_nothing(self) -> bool {
        self == Self::default()
    }
}

/// Totals by `n_val` class. Items written before digests were introduced count in class 0.
pub type ByClass = BTreeMap<u8, Total>;

/// Returns a row's `n_val` class and its contribution to the totals, or `None` for a hole or an item that reads as not
/// found.
#[must_use]
pub fn weigh(key_bytes: usize, row: &[u8]) -> Option<(u8, Total)> {
    Some((class_of_found(row)?, Total { items: 1, bytes: (key_bytes + row.len()) as u64 }))
}

/// A write's change to the total of one key prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TotalChange {
    /// The table of the row.
    pub table: TableId,
    /// The row's key prefix.
    pub family: Bytes,
    /// The row's `n_val` class.
    pub n: u8,
    /// The amount to add.
    pub by: Total,
}

impl TotalChange {
    /// Returns the changes for a row whose contribution goes from `before` to `after`.
    pub fn of(
        table: TableId,
        family: &Bytes,
        before: Option<(u8, Total)>,
        after: Option<(u8, Total)>,
    ) -> impl Iterator<Item = Self> + use<> {
        let taken = before.map(|(n, total)| (n, total.negated()));
        let changes = match (taken, after) {
            (Some((n, taken)), Some((new_n, added))) if n == new_n => [Some((n, taken.plus(added))), None],
            changes => changes.into(),
        };
        let family = family.clone();
        let changes = changes.into_iter().flatten().filter(|(_, by)| !by.is_nothing());
        changes.map(move |(n, by)| Self { table, family: family.clone(), n, by })
    }
}

/// A batch's changes to the leaf hashes and totals.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts<'a> {
    /// Changes to the hash tree leaves.
    pub sums: &'a [SumChange],
    /// Changes to the key prefix totals.
    pub totals: &'a [TotalChange],
}

/// A memtable's deltas to the totals.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals(BTreeMap<(TableId, Bytes, u8), Total>);

impl Totals {
    pub(super) fn change(&mut self, change: &TotalChange) {
        let total = self.0.entry((change.table, change.family.clone(), change.n)).or_default();
        *total = total.plus(change.by);
    }

    pub(super) fn add(&mut self, others: &Self) {
        for (of, by) in &others.0 {
            let total = self.0.entry(of.clone()).or_default();
            *total = total.plus(*by);
        }
    }

    /// Adds the deltas of the key prefixes that start with `beginning`.
    pub(super) fn add_to(&self, all: &mut ByClass, table: TableId, beginning: &Bytes) {
        let from = Bound::Included((table, beginning.clone(), 0));
        let of_them = self.0.range((from, Bound::Unbounded));
        let is_of_them = |of: &TableId, family: &Bytes| *of == table && family.starts_with(beginning);
        for ((_, _, n), by) in of_them.take_while(|((of, family, _), _)| is_of_them(of, family)) {
            let total = all.entry(*n).or_default();
            *total = total.plus(*by);
        }
    }
}

/// Returns the class and contribution of a row as encoded in a data file.
pub(super) fn weigh_stored(key: &[u8], stored: &[u8]) -> Option<(u8, Total)> {
    let key_bytes = key.len().checked_sub(PREFIX_BYTES)?;
    let stored = InFile::decode(key, stored);
    let row_bytes = match stored {
        InFile::Here(row) => return weigh(key_bytes, row),
        InFile::There(place, _) => place.value_bytes(key),
        InFile::Patched(_, patch) => Patch(patch).row_bytes(),
    };

    let n = match stored.share() {
        Share::Nothing => return None,
        Share::Undigested => 0,
        Share::Digest { n, .. } => n,
    };
    Some((n, Total { items: 1, bytes: key_bytes as u64 + row_bytes }))
}

/// Writes the key of a row's total to `out`: `table (4) | key prefix | class (1)`. Returns `false` if the row has
/// no prefix.
pub(super) fn key_of_total(families: &Families, key: &[u8], n: u8, out: &mut Vec<u8>) -> bool {
    let Some((table, _)) = table_and_position(key).filter(|(table, _)| table.holds_rows()) else {
        return false;
    };
    let own = &key[PREFIX_BYTES..];
    let Some(name_bytes) = families.name_bytes(table, own) else { return false };
    out.clear();
    out.extend_from_slice(&table.0.to_be_bytes());
    out.extend_from_slice(&own[..name_bytes]);
    out.push(n);
    true
}
