//! Rows as runs store them: without the checksums that a block's checksum makes redundant.
//!
//! A checksum is dropped only if it is valid, so every row reads back exactly as it was written, even a corrupt one.

use crate::{
    key::{PREFIX_BYTES, table_and_position},
    row,
    stamp::Stamp,
    stored::InFile,
};
use bytes::Bytes;

/// How a value is packed. A block encodes the values of each shape together, because their fields line up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RowShape(pub(super) u8);

impl RowShape {
    /// A removal marker, which hides the key's rows in older runs.
    pub(super) const REMOVED: Self = Self(0);
    const VERBATIM: Self = Self(1);
    const POINTER: Self = Self(2);
    /// An index entry without its checksum.
    const ENTRY: Self = Self(3);
    /// Marks a row without its checksum. The other bits are the row's flags.
    const ROW_BIT: u8 = 0x80;
}

/// One version of a row. Its buffers are meant to be reused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PackedRow {
    pub(crate) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) shape: RowShape,
    pub(crate) stamp: Stamp,
}

impl PackedRow {
    /// Becomes the row with this value, as encoded for a data file, or a removal marker.
    pub(crate) fn pack(&mut self, key: &[u8], stored: Option<(&[u8], Stamp)>) {
        key.clone_into(&mut self.key);
        self.value.clear();
        self.stamp = stored.map_or(Stamp::OLDEST, |(_, stamp)| stamp);
        self.shape = stored.map_or(RowShape::REMOVED, |(stored, _)| pack_value(key, stored, &mut self.value));
    }

    /// Returns the value as encoded for a data file, or `None` for a removal marker.
    pub(crate) fn unpack(&self) -> Option<Bytes> {
        Some(match self.shape {
            RowShape::REMOVED => return None,
            RowShape::VERBATIM | RowShape::POINTER => Bytes::copy_from_slice(&self.value),
            RowShape::ENTRY => {
                let sum = row::entry_checksum(self.key.get(PREFIX_BYTES..).unwrap_or_default(), &self.value);
                [&self.value[..], &sum.to_le_bytes()].concat().into()
            }
            _ => row::with_checksum(&self.key, &self.value).unwrap_or_default(),
        })
    }

    pub(crate) fn is_removal(&self) -> bool {
        self.shape == RowShape::REMOVED
    }

    /// Returns the size before compression.
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64
    }
}

fn pack_value(key: &[u8], stored: &[u8], out: &mut Vec<u8>) -> RowShape {
    let table = table_and_position(key).map(|(table, _)| table);
    let is_pointer = InFile::decode(key, stored).place().is_some();
    if table.is_some_and(|table| table.holds_rows() && !is_pointer)
        && let Some((tag, fields @ [flags, ..])) = row::without_checksum(key, stored)
    {
        out.push(tag);
        out.extend_from_slice(fields);
        return RowShape(RowShape::ROW_BIT | flags);
    }

    if table.is_some_and(|table| table.holds_entries())
        && let Some(fields) = row::entry_fields(&key[PREFIX_BYTES..], stored)
    {
        out.extend_from_slice(fields);
        return RowShape::ENTRY;
    }

    out.extend_from_slice(stored);
    if is_pointer { RowShape::POINTER } else { RowShape::VERBATIM }
}
