//! The store's sequence, by which an incremental backup finds the items that were stored since the previous one.
//!
//! The store stamps each item with its current sequence number, however the item has arrived. Taking a cursor advances the
//! number, so the items stored after a cursor are those with at least its number. No clock is involved.
//!
//! A row lists the last number of each recent incarnation. A store that was replaced or rolled back therefore does not
//! know a later cursor, and refuses it. It also refuses a cursor once it has collected a tombstone that was stored
//! after it, since a restore would otherwise bring the deleted key back.

use crate::{RowKey, TableId, stamp::Stamp, stored::is_of_rows};
use bytes::{Buf as _, BufMut as _, Bytes};
use rondel_proto::id::Position;

/// The row that holds the [`CursorHistory`]. No service has this table.
pub(crate) const HISTORY_ROW: RowKey =
    RowKey { table: TableId(8), position: Position(0), key: Bytes::from_static(b"sequence") };
/// The metadata entry for the sequence number at a data file's last flush. Recovery stamps replayed rows with at least this.
pub(crate) const SEQUENCE_MARK: &str = "sequence";
/// The metadata entry for the stamp at which a data file's lost rows were rebuilt. Lost tombstones left no other trace.
pub(crate) const REBUILT_MARK: &str = "rebuilt";
/// A cursor is forgotten after this many further incarnations that have issued one.
const INCARNATIONS_MAX: usize = 32;

/// A point in the order in which one store has stored its items. See [`Store::take_cursor`](crate::Store::take_cursor).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "callers persist both fields")]
pub struct SequenceCursor {
    /// A random number, drawn each time the store is opened.
    pub incarnation: u64,
    /// The sequence number of the first item after the cursor.
    pub number: u32,
}

/// One page of [`Store::changed_keys`](crate::Store::changed_keys), in key order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedKeys {
    /// The keys. Their rows may have been removed since.
    pub keys: Vec<RowKey>,
    /// Whether the listing is complete. If not, the next page resumes after the last key.
    pub end: bool,
}

/// Why a store can't list the changes since a cursor. The message follows the name of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UntrackedError {
    /// The store has no sequence.
    #[error("has a store without sorted runs")]
    Unsupported,
    /// The store did not issue the cursor, as far as it knows.
    #[error("has a store that was replaced or rolled back")]
    UnknownCursor,
    /// The store has rebuilt lost rows since the cursor.
    #[error("has rebuilt lost rows")]
    Rebuilt,
    /// The store has collected a tombstone that it stored after the cursor.
    #[error("has collected the tombstones of deletes since then")]
    Collected,
}

/// The last cursor of each recent incarnation, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct CursorHistory(Vec<SequenceCursor>);

impl CursorHistory {
    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        let mut cursors = Vec::new();
        while let (Ok(incarnation), Ok(number)) = (bytes.try_get_u64_le(), bytes.try_get_u32_le()) {
            cursors.push(SequenceCursor { incarnation, number });
        }
        Self(cursors)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        for cursor in &self.0 {
            bytes.put_u64_le(cursor.incarnation);
            bytes.put_u32_le(cursor.number);
        }
        bytes.into()
    }

    pub(crate) fn push(&mut self, cursor: SequenceCursor) {
        self.0.pop_if(|last| last.incarnation == cursor.incarnation);
        self.0.push(cursor);
        self.0.drain(..self.0.len().saturating_sub(INCARNATIONS_MAX));
    }

    pub(crate) fn has_issued(&self, cursor: SequenceCursor) -> bool {
        self.0.iter().any(|last| last.incarnation == cursor.incarnation && cursor.number <= last.number)
    }

    pub(crate) fn last_number(&self) -> u32 {
        self.0.last().map_or(0, |last| last.number)
    }
}

/// What a write does to an item.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemWrite {
    Put,
    /// Removes a tombstone, and with it the evidence of a delete.
    Collection,
    /// Moves the value within the log, or removes a replica that another store has taken over.
    Upkeep,
}

impl ItemWrite {
    /// Returns the stamp that a memtable keeps for this write, at the sequence number `number`.
    pub(crate) fn stamp(self, key: &[u8], number: u32) -> Stamp {
        match self {
            _ if number == 0 || !is_of_rows(key) => Stamp::OLDEST,
            Self::Put => Stamp::of_number(number),
            // The flush raises it to the stamp of the tombstone.
            Self::Collection => Stamp::UNNUMBERED,
            Self::Upkeep => Stamp::OLDEST,
        }
    }
}

/// Returns the name of the metadata entry for the highest stamp among a table's collected tombstones.
pub(crate) fn collected_mark(table: TableId) -> String {
    format!("collected {}", table.0)
}
