//! Late write markers, for items that arrive long after they were written: by cross-cluster replication, or from
//! quarantine. An incremental backup would miss such items unless it knew how far back to look.
//!
//! A marker records the arrival time and the approximate age of an item. It is committed with the item and in the same
//! file, so neither is lost alone. Marker keys are reused after a week, which bounds their number.

use crate::{store::RowKey, vnode::service::belated_table};
use bytes::Bytes;
use rondel_proto::id::Position;

const MINUTE_MS: u64 = 60_000;
/// The resolution of arrival times.
const PERIOD_MS: u64 = 5 * MINUTE_MS;
/// The number of periods retained: about a week.
const PERIODS: u64 = 2_048;
/// Items in the same 64th of the ring share markers, as they share a data file.
const SHARD: u64 = 63 << 58;

/// Returns the marker for an item that arrives now, or `None` if it was written within the last minute.
pub(crate) fn mark(at: &RowKey, written_ms: u64, now_ms: u64) -> Option<(RowKey, Option<Bytes>)> {
    let minutes = now_ms.saturating_sub(written_ms) / MINUTE_MS;
    // The item is less than 2^age minutes old.
    let age = u8::try_from(u64::BITS - minutes.leading_zeros()).ok().filter(|age| *age > 0)?;
    let period = now_ms / PERIOD_MS;
    let mut key = (period % PERIODS).to_be_bytes().to_vec();
    key.push(age);
    let table = belated_table(at.table.0);
    let at = RowKey { table, position: Position(at.position.0 & SHARD), key: key.into() };
    Some((at, Some(Bytes::copy_from_slice(&period.to_le_bytes()))))
}

/// Returns the earliest possible write time of a marker's item, if it arrived after `since_ms`. Times are Unix
/// milliseconds.
pub(crate) fn written_ms(key: &[u8], value: &[u8], since_ms: u64) -> Option<u64> {
    let period = u64::from_le_bytes(*value.first_chunk()?);
    let came_ms = period.checked_mul(PERIOD_MS)?;
    let minutes = 1_u64.checked_shl(u32::from(*key.last()?)).unwrap_or(u64::MAX);
    let is_meant = period >= since_ms / PERIOD_MS;
    is_meant.then(|| came_ms.saturating_sub(minutes.saturating_mul(MINUTE_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::TableId;
    use proptest::prelude::*;

    const WEEK_MS: u64 = 7 * 24 * 60 * MINUTE_MS;

    proptest! {
        #[test]
        fn a_mark_tells_how_old_an_item_was_for_a_week(now_ms in WEEK_MS..1 << 45, age_ms in 0..1_u64 << 45, passed_ms in 0..WEEK_MS) {
            let at = RowKey { table: TableId(16), position: Position(u64::MAX), key: Bytes::from_static(b"k") };
            let written = now_ms.saturating_sub(age_ms);
            let Some((place, Some(value))) = mark(&at, written, now_ms) else {
                prop_assert!(now_ms - written < MINUTE_MS);
                return Ok(());
            };
            let told = written_ms(&place.key, &value, now_ms).unwrap();
            prop_assert!(told <= written);
            prop_assert!(written - told <= now_ms - written + PERIOD_MS + MINUTE_MS);
            prop_assert_eq!(written_ms(&place.key, &value, now_ms + PERIOD_MS), None);
            // No other marker overwrites it before then.
            let (later, _) = mark(&at, written, now_ms + passed_ms).unwrap();
            prop_assert!(later != place || (now_ms + passed_ms) / PERIOD_MS == now_ms / PERIOD_MS);
        }
    }
}
