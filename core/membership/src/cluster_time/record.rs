//! The stored form of a store's uptime and steady time.
//!
//! The record has one, four, seven or eight little-endian 64-bit words. Earlier releases read the first four: the uptime, the
//! start of their own period, and two leads over the uptime, of which they use the lower. A downgraded node thus collects
//! by steady time. The next three words are the confirmation period, and the last is the floor.

use super::{ConfirmationPeriod, OffsetRange, SteadyTime};
use bytes::Bytes;

/// What a store persists about time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRecord {
    pub uptime_ms: u64,
    /// Its offsets are from the uptime.
    pub steady: SteadyTime,
    /// The lower bound of stamps, as an offset from the uptime.
    pub floor: Option<i64>,
}

impl TimeRecord {
    pub const OF_NEW_STORE: Self = Self { uptime_ms: 0, steady: SteadyTime::Unknown, floor: None };

    pub fn to_bytes(self) -> Bytes {
        let uptime = self.uptime_ms.cast_signed();
        let mut words = vec![uptime];
        if let SteadyTime::AtMost(offset) | SteadyTime::Known { offset, .. } = self.steady {
            // Earlier releases read the leads as unsigned.
            words.extend([uptime, offset.max(0), offset.max(0)]);
        }
        if let SteadyTime::Known { period, .. } = self.steady {
            words.extend([period.polled_ms.cast_signed(), period.seen.low, period.seen.high]);
            words.extend(self.floor);
        }
        words.into_iter().flat_map(i64::to_le_bytes).collect()
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let words: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let steady = match words[..] {
            [_, _, lead, _, polled_ms, low, high, ..] => {
                let seen = OffsetRange { low: low.cast_signed(), high: high.cast_signed() };
                SteadyTime::Known {
                    offset: lead.cast_signed(),
                    period: ConfirmationPeriod { polled_ms, seen },
                }
            }
            [_, _, lead, earlier_lead, ..] => {
                i64::try_from(lead.min(earlier_lead)).map_or(SteadyTime::Unknown, SteadyTime::AtMost)
            }
            _ => SteadyTime::Unknown,
        };
        Some(Self { uptime_ms: *words.first()?, steady, floor: words.get(7).map(|word| word.cast_signed()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(words: &[u64]) -> Vec<u8> {
        words.iter().copied().flat_map(u64::to_le_bytes).collect()
    }

    #[test]
    fn records_of_earlier_releases_are_read_and_kept() {
        for (words, steady) in
            [(&[7][..], SteadyTime::Unknown), (&[7, 2, 90, u64::MAX], SteadyTime::AtMost(90))]
        {
            let record = TimeRecord { uptime_ms: 7, steady, floor: None };
            assert_eq!(TimeRecord::from_bytes(&bytes_of(words)), Some(record));
            assert_eq!(TimeRecord::from_bytes(&record.to_bytes()), Some(record));
        }
    }

    #[test]
    fn a_record_begins_with_what_earlier_releases_read() {
        let period = ConfirmationPeriod { polled_ms: 3, seen: OffsetRange { low: -1, high: 95 } };
        let record =
            TimeRecord { uptime_ms: 7, steady: SteadyTime::Known { offset: 90, period }, floor: Some(94) };

        assert_eq!(record.to_bytes(), bytes_of(&[7, 7, 90, 90, 3, u64::MAX, 95, 94]));
        assert_eq!(TimeRecord::from_bytes(&record.to_bytes()), Some(record));
    }
}
