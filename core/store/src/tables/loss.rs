//! The persisted form of a data file's lost ranges.

use super::{Tables, Transaction, guarded};
use crate::{
    StoreError,
    gaps::{FileLoss, GAPS_MARK, SALVAGED_MARK},
    key,
};
use bytes::Bytes;
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};

/// The exclusive end of each lost key range, by its start.
pub(super) const LOST_KEYS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("lost keys");

impl Tables {
    /// Reads what the file has lost. Blocks.
    pub(crate) fn loss(&self) -> Result<FileLoss, StoreError> {
        let keys = self.noted(guarded(|| {
            let table = match self.database.begin_read()?.open_table(LOST_KEYS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                table => table?,
            };
            let mut keys = Vec::new();
            for entry in table.iter()? {
                let (start, end) = entry?;
                keys.push((Bytes::copy_from_slice(start.value()), Bytes::copy_from_slice(end.value())));
            }
            Ok(Some(keys))
        }))?;
        Ok(decode(self.mark(GAPS_MARK)?, self.mark(SALVAGED_MARK)?, keys))
    }
}

impl Transaction {
    /// Replaces the record of what the file has lost.
    pub(crate) fn mark_loss(&self, loss: &FileLoss) -> Result<(), StoreError> {
        self.mark(GAPS_MARK, loss.parts)?;
        self.mark(SALVAGED_MARK, loss.salvaged)?;
        self.flaw.noted(guarded(|| {
            self.redb.delete_table(LOST_KEYS)?;
            if loss.salvaged != 0 {
                let mut table = self.redb.open_table(LOST_KEYS)?;
                for keys in &loss.keys {
                    table.insert(&key::encode(&keys.start)[..], &key::encode(&keys.end)[..])?;
                }
            }
            Ok(())
        }))
    }
}

/// Assembles a loss from its two bitmaps and the entries of [`LOST_KEYS`]. Without these entries, the parts count as
/// lost entirely.
pub(super) fn decode(
    parts: Option<u128>,
    salvaged: Option<u128>,
    keys: Option<Vec<(Bytes, Bytes)>>,
) -> FileLoss {
    let parts = parts.unwrap_or(0);
    let range = |(start, end): &(Bytes, Bytes)| Some(key::decode(start)?..key::decode(end)?);
    match keys.and_then(|keys| keys.iter().map(range).collect()) {
        Some(keys) => FileLoss { parts, salvaged: salvaged.unwrap_or(0) & parts, keys },
        None => FileLoss { parts, ..FileLoss::default() },
    }
}
