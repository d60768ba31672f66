//! Anti-entropy between a node's rows and its index.
//!
//! The store keeps the sum of the digests of all rows in each cell. The index knows the sum for its own rows, and a
//! *residue*: a sum of digests of rows in buckets that it does not cover. If the two add up to the store's sum, the
//! index has exactly the rows that it should, since a digest depends on its key. That holds however outdated the residue
//! is: a wrong one only causes a comparison. So the index may be saved at any moment, and ahead of the store.
//!
//! Recording only the store's sum would not do. The indexer may have read a newer row that a power failure then undoes,
//! and the sum would be right again. Three further rules keep the sums honest:
//!
//! * Residues are discarded when a bucket is attached, or its rows would never be indexed.
//! * The rows of a detached bucket are deleted by their keys, and their digests move to the residues.
//! * A comparison only yields keys, whose rows are read again. Otherwise it could delete a document that was written
//!   meanwhile.

use super::{
    CELLS, Fault, cell_of,
    segments::{Segments, live_rows},
    state::LocalIndex,
};
use crate::source::Searchable;
use bytes::Bytes;
use rondel_core::{
    local::{Follower as _, ListedRow, LocalRows},
    store::{CellSums, range_of_cell},
};
use std::collections::{BTreeMap, BTreeSet};

/// A comparison ends at the next cell boundary after this many rows, or after this many range reads.
const STEP_ROWS: usize = 8_192;
const STEP_READS: usize = 512;

/// Returns the cells whose sums don't add up, each with the difference.
pub(super) fn mismatches(stored: &CellSums, residues: &[u64], segments: &Segments) -> BTreeMap<u16, u64> {
    let differences = (0..=u16::MAX)
        .zip(stored.sums.iter().zip(residues))
        .map(|(cell, (sum, residue))| (cell, sum.wrapping_sub(*residue).wrapping_sub(segments.sum(cell))));
    differences.filter(|(_, difference)| *difference != 0).collect()
}

/// The result of comparing some cells.
pub(super) struct Comparison {
    /// The cells that were compared, each with its new residue.
    pub(super) residues: BTreeMap<u16, u64>,
    /// The keys whose rows differ from the index. They may have changed since, so they must be read again.
    pub(super) keys: BTreeSet<Bytes>,
}

/// Compares the first of `cells`, at least one, with the index.
pub(super) async fn compare<V: Searchable>(
    rows: &LocalRows<V>,
    index: &LocalIndex,
    segments: &Segments,
    cells: &BTreeSet<u16>,
) -> Result<Comparison, Fault> {
    let (compared, listed) = list(rows, cells).await?;
    let mut residues: BTreeMap<u16, u64> = compared.iter().map(|cell| (*cell, 0)).collect();
    let mut missing = BTreeMap::<(u64, u64), Vec<Bytes>>::new();
    for row in listed {
        if index.follows(&row.key) {
            missing.entry((row.position.0, row.digest)).or_default().push(row.key);
        } else if let Some(residue) = residues.get_mut(&cell_of(row.position.0)) {
            *residue = residue.wrapping_add(row.digest);
        }
    }
    let mut is_compared = vec![false; CELLS];
    compared.iter().for_each(|cell| is_compared[usize::from(*cell)] = true);
    let mut keys = BTreeSet::new();
    for live in segments.entries().iter().map(|entry| &entry.live) {
        let segment = &live.segment;
        for doc in live_rows(live).filter(|doc| is_compared[usize::from(cell_of(segment.position(*doc)))]) {
            let identity = (segment.position(doc), segment.digest(doc));
            if missing.get(&identity).is_some_and(|keys| keys.len() == 1) {
                missing.remove(&identity);
            } else {
                keys.insert(segment.key(doc)?);
            }
        }
    }
    keys.extend(missing.into_values().flatten());
    Ok(Comparison { residues, keys })
}

/// Lists all rows of the first of `cells`. Returns those cells and their rows.
async fn list<V: Searchable>(
    rows: &LocalRows<V>,
    cells: &BTreeSet<u16>,
) -> Result<(BTreeSet<u16>, Vec<ListedRow>), Fault> {
    let (mut compared, mut listed) = (BTreeSet::new(), Vec::<ListedRow>::new());
    let (mut remaining, mut reads) = (cells.iter().copied().peekable(), 0);
    while listed.len() < STEP_ROWS
        && reads < STEP_READS
        && let Some(first) = remaining.next()
    {
        // One range read serves cells that are close to each other, and verifies those between them too.
        let mut last = first;
        while let Some(next) = remaining.next_if(|next| next - last <= 4) {
            last = next;
        }
        let range = range_of_cell(first.into()).0..=range_of_cell(last.into()).1;
        let mut after = None;
        loop {
            let page = rows.list(range.clone(), after.as_ref()).await?;
            reads += 1;
            after = page.rows.last().cloned().or(after);
            listed.extend(page.rows);
            if page.is_last {
                break;
            }
            let reached = after.as_ref().map_or(first, |row| cell_of(row.position.0));
            if listed.len() >= STEP_ROWS && reached > first {
                listed.retain(|row| cell_of(row.position.0) < reached);
                compared.extend(first..reached);
                return Ok((compared, listed));
            }
        }
        compared.extend(first..=last);
    }
    Ok((compared, listed))
}
