//! The tail of a register's row: `spent (4, little-endian) | delta`, with one binary delta from the base to the item.
//!
//! Each write repeats the tail. `spent` sums these tails, and the item becomes the base once they have cost as much as that.

use super::tail::TailedItem;
use crate::{caspaxos::delta, store::row::Row};
use bytes::{Buf as _, Bytes};

/// The store keeps smaller rows beside their keys, where a patch saves nothing.
pub(crate) const ITEM_BYTES_MIN: usize = 1 << 10;
/// A row may be larger than its item by one part in this many.
const OVERHEAD_SHARE: usize = 8;

/// Returns the body in which to store `item`, given the row that it replaces.
pub(crate) fn body_for(stored: Option<&Bytes>, item: &Bytes) -> TailedItem {
    let stored = stored.and_then(|row| TailedItem::of(&Row::decode_sound(row).ok()?));
    stored.and_then(|stored| on_same_base(stored, item)).unwrap_or_else(|| TailedItem::new(item.clone()))
}

/// Returns the item, or `None` if the body is malformed.
pub(super) fn fold(TailedItem { base, tail }: TailedItem) -> Option<Bytes> {
    match tail.is_empty() {
        true => Some(base),
        false => delta::apply(&base, tail.get(size_of::<u32>()..)?).map(Bytes::from),
    }
}

fn on_same_base(TailedItem { base, mut tail }: TailedItem, item: &Bytes) -> Option<TailedItem> {
    let delta = delta::diff(&base, item)?;
    let spent = tail.try_get_u32_le().unwrap_or(0) as usize + delta.len();

    // Quotas count the row, so it must shrink with its item.
    let overhead = (base.len() + delta.len()).saturating_sub(item.len());
    if spent > item.len() || overhead > (item.len() / OVERHEAD_SHARE).max(ITEM_BYTES_MIN) {
        return None;
    }
    let tail = [&u32::try_from(spent).ok()?.to_le_bytes()[..], &delta].concat();
    Some(TailedItem { base, tail: tail.into() })
}
