//! Range scans: a merging iterator over memtables and data files that yields the newest version of each row.

use super::{
    RangeQuery, ScanSlice, ScannedRow, StoreError,
    files::{FileRows, Snapshots},
    key,
    memtable::{Entry, Folded, Fresh},
    patch::{Patch, patched},
    row::Share,
    runs::ScanMode,
    stamp::Stamp,
    stored::{Place, Stored},
    tables::Value,
};
use bytes::Bytes;
use std::{ops::Bound, sync::Arc};

/// A consistent snapshot of the sources of one slice.
pub(super) struct Captured {
    /// Rows of the active memtable between the bounds, in order.
    pub(super) active: Vec<(Bytes, Option<Stored>)>,
    /// Immutable memtables not yet folded, oldest first.
    pub(super) frozen: Vec<Arc<Fresh>>,
    /// Rows of the folded memtable between the bounds, in order.
    pub(super) folded: Vec<(Bytes, Option<Stored>)>,
    /// Memtables being flushed, oldest first.
    pub(super) moving: Vec<Arc<Folded>>,
    pub(super) tables: Arc<Snapshots>,
    /// If `active` or `folded` was truncated, the last key up to which both are complete.
    pub(super) stop: Option<Bytes>,
}

/// Resolves value pointers, in order. Returns `None` if a value has moved.
pub(super) type Resolve<'a> = &'a dyn Fn(&[(Bytes, Place)]) -> Result<Option<Vec<Bytes>>, StoreError>;

/// Merges rows up to the query's limits. If `captured.stop` is set, the slice ends there at the latest and is not
/// final. Returns the slice and its size, or `None` if the snapshot is stale because a value's segment was reused.
pub(super) fn slice(
    captured: Captured,
    lower: Bound<&[u8]>,
    upper: Bound<&[u8]>,
    query: &RangeQuery,
    since: Stamp,
    needs_value: &dyn Fn(u8, u64) -> bool,
    resolve: Resolve<'_>,
) -> Result<Option<(ScanSlice, u64)>, StoreError> {
    let mut rows = NewestRows::new(&captured, lower, upper, ScanMode::Query(since))?;
    let mut slice = ScanSlice::default();
    let mut bytes = 0;
    // The slice's value pointers, and the indexes and patches of their rows.
    let (mut pointers, mut indexes) = (Vec::new(), Vec::new());
    while slice.rows.len() < query.rows_max.max(1) && bytes < query.bytes_max.max(1) as u64 {
        let Some((key, found)) = rows.next()? else {
            slice.end = captured.stop.is_none();
            break;
        };
        if captured.stop.as_ref().is_some_and(|stop| key > *stop) {
            break;
        }
        let Some(stored) = found else { continue };
        let at = key::decode(&key).ok_or_else(|| captured.tables.blame(&key, "a key is too short"))?;
        bytes += key.len() as u64;

        let (place, share, value_bytes) = match stored {
            Stored::Here(value) => {
                bytes += value.len() as u64;
                slice.rows.push((at, ScannedRow::Value(value)));
                continue;
            }
            Stored::There(place, share) => (place, share, place.value_bytes(&key)),
            Stored::Patched(place, ref patch) => (place, Patch(patch).share(), Patch(patch).row_bytes()),
        };
        bytes += value_bytes;

        match share {
            Share::Digest { n, digest } if !needs_value(n, digest) => {
                slice.rows.push((at, ScannedRow::Skipped { n_val: n, digest }));
            }
            _ => {
                pointers.push((key, place));
                indexes.push((slice.rows.len(), stored.patch().cloned()));
                slice.rows.push((at, ScannedRow::Value(Bytes::new())));
            }
        }
    }
    let Some(values) = resolve(&pointers)? else { return Ok(None) };
    for ((index, patch), value) in indexes.into_iter().zip(values) {
        slice.rows[index].1 = ScannedRow::Value(patched(value, patch.as_ref()));
    }
    Ok(Some((slice, bytes)))
}

/// The merged sources of a snapshot, newest first: at equal keys the first source wins.
pub(super) struct NewestRows<'a>(Vec<Source<'a>>);

impl<'a> NewestRows<'a> {
    pub(super) fn new(
        captured: &'a Captured,
        lower: Bound<&'a [u8]>,
        upper: Bound<&'a [u8]>,
        mode: ScanMode,
    ) -> Result<Self, StoreError> {
        let mut sources = vec![Source::captured(&captured.active)?];
        for frozen in captured.frozen.iter().rev() {
            sources.push(Source::memtable(frozen.range(lower, upper))?);
        }
        sources.push(Source::captured(&captured.folded)?);
        for moving in captured.moving.iter().rev() {
            sources.push(Source::memtable(moving.range(lower, upper))?);
        }

        // A scan that skips most rows would otherwise search far beyond the slice, once for each slice.
        let upper = captured.stop.as_deref().map_or(upper, Bound::Included);
        sources.push(Source::new(Rest::Tables(Box::new(captured.tables.rows(lower, upper, mode))))?);
        Ok(Self(sources))
    }

    /// Returns the next key with its newest value, which is `None` for a removed row.
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Option<Stored>)>, StoreError> {
        let sources = &mut self.0;
        let Some(key) = sources.iter().filter_map(|source| source.head.as_ref()).map(|(key, _)| key).min()
        else {
            return Ok(None);
        };
        let key = key.clone();
        let mut newest = None;
        for source in sources {
            if source.head.as_ref().is_some_and(|(head, _)| *head == key) {
                let (_, found) = source.take()?;
                newest = newest.or(found);
            }
        }
        let stored = match newest {
            Some(FoundRow::Memory(stored)) => stored,
            None | Some(FoundRow::Tables(Value::Removed)) => None,
            Some(FoundRow::Tables(value)) => Some(value.into_stored(&key)),
        };
        Ok(Some((key, stored)))
    }
}

/// A row's value and its source. `None` is a removed row.
enum FoundRow<'a> {
    Memory(Option<Stored>),
    Tables(Value<'a>),
}

/// A sorted source of rows, with its next row buffered.
struct Source<'a> {
    head: Option<(Bytes, FoundRow<'a>)>,
    rest: Rest<'a>,
}

enum Rest<'a> {
    Memory(Box<dyn Iterator<Item = (&'a Bytes, Option<Stored>)> + 'a>),
    Tables(Box<FileRows<'a>>),
}

impl<'a> Source<'a> {
    fn captured(rows: &'a [(Bytes, Option<Stored>)]) -> Result<Self, StoreError> {
        Self::new(Rest::Memory(Box::new(rows.iter().map(|(key, stored)| (key, stored.clone())))))
    }

    fn memtable<E: Entry + 'a>(
        rows: impl Iterator<Item = (&'a Bytes, &'a E)> + 'a,
    ) -> Result<Self, StoreError> {
        Self::new(Rest::Memory(Box::new(rows.map(|(key, entry)| (key, entry.stored())))))
    }

    fn new(rest: Rest<'a>) -> Result<Self, StoreError> {
        let mut source = Self { head: None, rest };
        source.take()?;
        Ok(source)
    }

    /// Returns the buffered row and advances the source.
    fn take(&mut self) -> Result<(Option<Bytes>, Option<FoundRow<'a>>), StoreError> {
        let next = match &mut self.rest {
            Rest::Memory(rows) => rows.next().map(|(key, value)| (key.clone(), FoundRow::Memory(value))),
            Rest::Tables(rows) => rows.next()?.map(|(key, value)| (key, FoundRow::Tables(value))),
        };
        Ok(std::mem::replace(&mut self.head, next).unzip())
    }
}
