//! Hash tree leaves and key prefix totals, summed over the memtables and the data files.

use super::View;
use crate::{
    StoreError, TableId,
    hash_tree::{CellSums, Sums},
    totals::ByClass,
};
use bytes::Bytes;
use rondel_proto::id::Position;

impl View {
    /// Returns the leaf hashes of a range, or `None` while they are unknown.
    pub(crate) fn sums(&self, table: TableId, range: (Position, Position), above: u8) -> Option<CellSums> {
        self.with_sums(|all| Sums::of_cells(all.iter().copied(), table, range, above))
    }

    /// Returns the combined hash of a range, and the number of items without a digest.
    pub(crate) fn sum(&self, table: TableId, range: (Position, Position), above: u8) -> Option<(u64, u64)> {
        self.with_sums(|all| {
            let each = all.iter().map(|sums| sums.sum(table, range, above));
            each.fold((0_u64, 0_u64), |(a, b), (c, d)| (a.wrapping_add(c), b.wrapping_add(d)))
        })
    }

    /// Returns the replication factors whose items contribute to the hashes of `table`.
    pub(crate) fn n_vals(&self, table: TableId) -> Option<Vec<u8>> {
        self.with_sums(|all| {
            let ring = (Position(0), Position(u64::MAX));
            let above = |n| all.iter().map(|sums| sums.sum(table, ring, n).0).fold(0, u64::wrapping_add);
            (1..u8::MAX).take_while(|n| above(n - 1) != 0).filter(|n| above(n - 1) != above(*n)).collect()
        })
    }

    /// Returns, for each of `beginnings`, the totals of the key prefixes that start with it, or `None` while they are
    /// unknown. Blocks.
    pub(crate) fn totals(
        &self,
        table: TableId,
        beginnings: &[Bytes],
    ) -> Result<Option<Vec<ByClass>>, StoreError> {
        let mut all = vec![ByClass::new(); beginnings.len()];
        // Capture everything under one lock: rows that leave the memtables later are not in this snapshot.
        let tables = {
            let state = self.read_state();
            let fresh = state.frozen.iter().map(|table| &**table).chain([&state.active]);
            let folded = state.moving.iter().map(|table| &**table).chain([&state.folded]);
            let counted =
                fresh.map(|of| (&of.sums, &of.totals)).chain(folded.map(|of| (&of.sums, &of.totals)));
            for (sums, totals) in counted {
                if sums.is_none() {
                    return Ok(None);
                }
                all.iter_mut().zip(beginnings).for_each(|(all, of)| totals.add_to(all, table, of));
            }
            state.tables.clone().ok_or(StoreError::Closed)?
        };
        for (all, of) in all.iter_mut().zip(beginnings) {
            if !tables.add_totals(all, table, of)? {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }

    fn with_sums<T>(&self, look: impl FnOnce(&[&Sums]) -> T) -> Option<T> {
        let state = self.read_state();
        let in_tables = state.tables.as_ref()?.sums();
        let fresh = state.frozen.iter().map(|table| &table.sums).chain([&state.active.sums]);
        let folded = state.moving.iter().map(|table| &table.sums).chain([&state.folded.sums]);
        let in_memtables = fresh.chain(folded).map(Option::as_ref).collect::<Option<Vec<_>>>()?;
        Some(look(&in_tables.chain(in_memtables).collect::<Vec<_>>()))
    }
}
