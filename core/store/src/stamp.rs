//! Row stamps, by which scans skip unchanged items and expired index entries without reading them.

use crate::{
    key::{PREFIX_BYTES, table_and_position},
    row,
};

/// The offset of the expiry time in an index entry, after the item's `n_val` and position.
const ENTRY_EXPIRY_AT: usize = 9;

/// For an index entry, its expiry time in Unix seconds, rounded up. For an item, the store's
/// [sequence number](crate::sequence) when it was stored. A scan skips a row only if its stamp is lower than the scan's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp(pub(crate) u32);

impl Stamp {
    pub(crate) const OLDEST: Self = Self(0);
    /// An item that was stored before the first cursor. Release 0.1.5 stamps items with their write times, and takes this
    /// and all higher stamps for times after 2071, so it skips none of them.
    pub(crate) const UNNUMBERED: Self = Self(0xC000_0000);
    /// An index entry that never expires, a row of another table, or an item whose write time 0.1.5 did not know.
    pub(crate) const UNKNOWN: Self = Self(u32::MAX);
    pub(crate) const NUMBER_MAX: u32 = Self::UNKNOWN.0 - Self::UNNUMBERED.0 - 1;

    pub(crate) fn from_ms(unix_ms: u64) -> Self {
        u32::try_from(unix_ms.div_ceil(1000)).map_or(Self::UNKNOWN, Self)
    }

    pub(crate) fn of_number(number: u32) -> Self {
        Self(Self::UNNUMBERED.0 + number.min(Self::NUMBER_MAX))
    }

    /// Returns an item's stamp as a sequence number's, even if 0.1.5 has written it.
    pub(crate) fn numbered(self) -> Self {
        if self == Self::UNKNOWN { Self::UNNUMBERED } else { self.max(Self::UNNUMBERED) }
    }

    /// Returns the expiry time of the row under an encoded key, if it is an index entry.
    pub(crate) fn of_entry(key: &[u8], value: &[u8]) -> Self {
        expiry_ms(key, value).map_or(Self::UNKNOWN, Self::from_ms)
    }
}

fn expiry_ms(key: &[u8], value: &[u8]) -> Option<u64> {
    table_and_position(key).filter(|(table, _)| table.holds_entries())?;
    let fields = row::entry_fields(key.get(PREFIX_BYTES..)?, value)?;
    Some(u64::from_le_bytes(fields.get(ENTRY_EXPIRY_AT..)?.try_into().ok()?))
}
