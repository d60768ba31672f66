//! Row timestamps, by which scans skip unchanged items and expired index entries without reading them.

use crate::{
    Families,
    key::{PREFIX_BYTES, table_and_position},
    row::{self, Row},
};
use bytes::Bytes;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The offset of the expiry time in an index entry, after the item's `n_val` and position.
const ENTRY_EXPIRY_AT: usize = 9;

/// Unix seconds, rounded up. A scan skips a row only if its timestamp is lower than the scan's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp(pub(crate) u32);

impl Stamp {
    pub(crate) const OLDEST: Self = Self(0);
    /// No scan skips a row with this timestamp.
    pub(crate) const UNKNOWN: Self = Self(u32::MAX);

    pub(crate) fn from_ms(unix_ms: u64) -> Self {
        u32::try_from(unix_ms.div_ceil(1000)).map_or(Self::UNKNOWN, Self)
    }

    /// Returns the timestamp of a value under an encoded key.
    pub(crate) fn of(families: &Families, key: &[u8], value: &Bytes) -> Self {
        time_ms(families, key, value).map_or(Self::UNKNOWN, Self::from_ms)
    }

    /// Returns the expiry time of an index entry under an encoded key.
    pub(crate) fn of_entry(key: &[u8], value: &[u8]) -> Self {
        expiry_ms(key, value).map_or(Self::UNKNOWN, Self::from_ms)
    }
}

fn expiry_ms(key: &[u8], value: &[u8]) -> Option<u64> {
    let fields = row::entry_fields(key.get(PREFIX_BYTES..)?, value)?;
    Some(u64::from_le_bytes(fields.get(ENTRY_EXPIRY_AT..)?.try_into().ok()?))
}

fn time_ms(families: &Families, key: &[u8], value: &Bytes) -> Option<u64> {
    let (table, _) = table_and_position(key)?;
    if table.holds_entries() {
        return expiry_ms(key, value);
    }

    let written_ms = families.write_time_of(table)?;
    // A partial row may have lost its latest write.
    let row = Row::decode_sound(value).ok().filter(|row| !row.tag.is_partial())?;
    // The function belongs to the application, whose panic must not stop the store.
    catch_unwind(AssertUnwindSafe(|| written_ms(&row))).ok()?
}
