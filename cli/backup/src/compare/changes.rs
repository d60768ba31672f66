//! Finds the keys that differ between two backups, in bounded memory.
//!
//! Backups are not in the order of their keys. So the hashes of all rows are sorted by key, and the differences again by
//! position. A further pass over each backup then meets the differing rows in that order.

use super::{BackupState, KeyChange};
use crate::{
    directory::{DirectoryError, identity},
    sorting::{Sorter, split_hash},
};
use rondel_server::backup::Row;

/// Marks the positions in the later backup, so that a key's earlier row sorts first.
const LATER: u64 = 1 << 63;
/// Stands for the hash of a key that is deleted or has expired.
const NO_CONTENT: [u64; 2] = [0, 0];

/// Calls `on_key` for each key that differs, with its row in `later` if that has one, and the size of both its rows. Returns
/// the number of equal keys.
pub(super) fn visit_changes(
    earlier: &BackupState<'_>,
    later: &BackupState<'_>,
    mut on_key: impl FnMut(&Row, KeyChange, usize),
) -> Result<u64, DirectoryError> {
    // One time for both, so that a value does not differ merely by having expired.
    let now_ms = earlier.chain[0].began_ms.max(later.chain[0].began_ms);
    let mut rows = Sorter::default();
    add_rows(&mut rows, earlier, 0, now_ms)?;
    add_rows(&mut rows, later, LATER, now_ms)?;

    let differences = Differences::find(rows)?;
    visit_rows(later, differences.in_later, &mut on_key)?;
    visit_rows(earlier, differences.only_in_earlier, &mut |row, change, bytes| {
        on_key(&Row { item: <_>::default(), ..row.clone() }, change, bytes);
    })?;
    Ok(differences.unchanged)
}

/// Adds the key, position, content and size of each row.
fn add_rows(
    rows: &mut Sorter<6>,
    backup: &BackupState<'_>,
    mut position: u64,
    now_ms: u64,
) -> Result<(), DirectoryError> {
    backup.visit(|row| {
        let [key_high, key_low] = split_hash(identity(&row));
        let [content_high, content_low] =
            row.content(now_ms).map_or(NO_CONTENT, |content| split_hash(content.mark()));
        rows.push([key_high, key_low, position, content_high, content_low, row.item.len() as u64])?;
        position += 1;
        Ok(())
    })
}

/// Each record has the position of a row, the index of its change in [`CHANGES`], and the size of the key's rows.
#[derive(Default)]
struct Differences {
    in_later: Sorter<3>,
    only_in_earlier: Sorter<3>,
    unchanged: u64,
}

const CHANGES: [KeyChange; 3] = [KeyChange::Added, KeyChange::Changed, KeyChange::Removed];
const ADDED: u64 = 0;
const CHANGED: u64 = 1;
const REMOVED: u64 = 2;

impl Differences {
    fn find(rows: Sorter<6>) -> Result<Self, DirectoryError> {
        let mut found = Self::default();
        let mut rows = rows.into_sorted()?;
        let mut before = None;
        while let Some(row @ [_, _, position, high, low, bytes]) = rows.next().transpose()? {
            let content = Some([high, low]).filter(|content| *content != NO_CONTENT);
            if position >= LATER {
                found.add_later(position - LATER, before.take(), content, bytes)?;
            } else if rows.has_more_of(&row) {
                before = content.map(|content| (content, bytes));
            } else {
                before = None;
                content.map_or(Ok(()), |_| found.only_in_earlier.push([position, REMOVED, bytes]))?;
            }
        }
        Ok(found)
    }

    fn add_later(
        &mut self,
        position: u64,
        before: Option<([u64; 2], u64)>,
        after: Option<[u64; 2]>,
        bytes: u64,
    ) -> Result<(), DirectoryError> {
        let change = match (before, after) {
            (None, None) => return Ok(()),
            (Some((before, _)), Some(after)) if before == after => {
                self.unchanged += 1;
                return Ok(());
            }
            (None, Some(_)) => ADDED,
            (Some(_), Some(_)) => CHANGED,
            (Some(_), None) => REMOVED,
        };
        self.in_later.push([position, change, bytes + before.map_or(0, |(_, bytes)| bytes)])
    }
}

/// Calls `on_key` for the rows of a backup that `differences` names.
fn visit_rows(
    backup: &BackupState<'_>,
    differences: Sorter<3>,
    on_key: &mut impl FnMut(&Row, KeyChange, usize),
) -> Result<(), DirectoryError> {
    let mut differences = differences.into_sorted()?;
    if differences.peek().is_none() {
        return Ok(());
    }

    let mut position = 0;
    backup.visit(|row| {
        if let Some(&[_, change, bytes]) = differences.peek().filter(|[next, ..]| *next == position) {
            let [change, bytes] = [change, bytes].map(|word| usize::try_from(word).expect("it was a usize"));
            on_key(&row, CHANGES[change], bytes);
            differences.next().transpose()?;
        }
        position += 1;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Selection,
        directory::{Directory, tests::copy},
    };
    use rondel_server::backup::Holds;
    use std::collections::BTreeMap;

    #[test]
    fn every_differing_key_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let row = |key: u32, item: &'static str| Row {
            holds: Holds::Object,
            row: format!("{key:03}").into(),
            item: item.into(),
        };
        let earlier = (0..200).filter(|key| key % 4 != 0).map(|key| row(key, "old"));
        let later = (0..200).rev().filter(|key| key % 4 != 1);
        let later = later.map(|key| row(key, if key % 4 == 2 { "newer" } else { "old" }));
        let names =
            [copy(&directory, 1, None, earlier.collect()), copy(&directory, 2, None, later.collect())];
        let [earlier, later] =
            names.map(|name| BackupState::open(&directory, name, &Selection::default()).unwrap());

        let mut found = BTreeMap::new();
        let unchanged = visit_changes(&earlier, &later, |row, change, bytes| {
            assert_eq!(found.insert(row.row.clone(), (change, bytes)), None);
        });

        let changes = [(KeyChange::Added, 3), (KeyChange::Removed, 3), (KeyChange::Changed, 8)];
        let expected = (0..200).filter_map(|key| Some((row(key, "").row, *changes.get(key as usize % 4)?)));
        assert_eq!(found, expected.collect());
        assert_eq!(unchanged.unwrap(), 50);
    }
}
