//! Rows that store an item as a base and a tail of deltas. While the base is unchanged, the store writes only the tail.
//!
//! A tail is a sequence of `length (4, little-endian) | delta`. Registers have [their own](super::register_tail).

use super::{ErasedDeltas, register_tail};
use crate::{
    store::row::{Body, Row, RowError, RowTag},
    vnode::ErasedService,
};
use bytes::{Buf, BufMut, Bytes};

/// Each write repeats the tail, so a longer one would cost more than rewriting the base of a typical item.
const TAIL_BYTES_MAX: usize = 8 << 10;
/// The tail that the smallest items may have.
const TAIL_BYTES_MIN: usize = 1 << 10;
/// A row may be larger than its item by one part in this many.
const OVERHEAD_SHARE: usize = 16;

/// The body of a row with a tail.
#[derive(Clone)]
pub(crate) struct TailedItem {
    pub(crate) base: Bytes,
    pub(crate) tail: Bytes,
}

impl TailedItem {
    pub(crate) fn new(base: Bytes) -> Self {
        Self { base, tail: Bytes::new() }
    }

    /// Returns the body of a row, if the row has a tail.
    pub(crate) fn of(row: &Row) -> Option<Self> {
        row.split_tail().map(|(base, tail)| Self { base, tail })
    }

    /// Appends deltas that lead to an item of `item_bytes`. Returns `None` if that item should become the base instead.
    pub(crate) fn append(&self, deltas: &[Bytes], item_bytes: usize) -> Option<Self> {
        let tail_bytes = self.tail.len() + deltas.iter().map(|delta| 4 + delta.len()).sum::<usize>();
        // Quotas count the row, so it must shrink with its item.
        let overhead = (self.base.len() + tail_bytes).saturating_sub(item_bytes);
        if tail_bytes.max(overhead) > (item_bytes / OVERHEAD_SHARE).clamp(TAIL_BYTES_MIN, TAIL_BYTES_MAX) {
            return None;
        }

        let mut tail = Vec::with_capacity(tail_bytes);
        tail.put_slice(&self.tail);
        for delta in deltas {
            tail.put_u32_le(delta.len().try_into().ok()?);
            tail.put_slice(delta);
        }
        Some(Self { base: self.base.clone(), tail: tail.into() })
    }

    /// Returns the item, or `None` if the body is malformed.
    pub(crate) fn fold(self, codec: &dyn ErasedDeltas) -> Option<Bytes> {
        let Self { base, mut tail } = self;
        let mut deltas = Vec::new();
        while !tail.is_empty() {
            let len = tail.try_get_u32_le().ok()? as usize;
            deltas.push((len <= tail.len()).then(|| tail.split_to(len))?);
        }

        if deltas.is_empty() { Some(base) } else { codec.fold(&base, &deltas).ok() }
    }
}

impl ErasedService {
    /// Replaces a row's base and tail, if it has them, by its item.
    pub fn fold(&self, row: Row) -> Result<Row, RowError> {
        match self.holds_registers() {
            true => fold_with(row, register_tail::fold),
            false => fold_row(row, self.deltas),
        }
    }
}

/// As [`ErasedService::fold`], for a service without registers.
pub(crate) fn fold_row(row: Row, codec: Option<&dyn ErasedDeltas>) -> Result<Row, RowError> {
    if row.tag == RowTag::ITEM_WITH_TAIL && codec.is_none() {
        return Err(RowError::UnknownTag(row.tag.number()));
    }
    fold_with(row, |body| body.fold(codec?))
}

fn fold_with(row: Row, fold: impl FnOnce(TailedItem) -> Option<Bytes>) -> Result<Row, RowError> {
    if row.tag != RowTag::ITEM_WITH_TAIL {
        return Ok(row);
    }

    let item = TailedItem::of(&row).and_then(fold).ok_or(RowError::Corrupt)?;
    Ok(Row { tag: RowTag::ITEM, body: Body::Item(item), ..row })
}
