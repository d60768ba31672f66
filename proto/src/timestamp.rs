//! Wall-clock times on the wire.
//!
//! rkyv has no archive for `SystemTime`, and only rkyv could add one. Its wrapper `AsUnixTime` fails before 1970.

use crate::{Adapter, wire};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A `SystemTime` as a wire type, exact to the nanosecond, also before 1970. The default is the start of 1970.
#[wire(crate = crate, adapted, key)]
#[derive(Copy, Hash)]
pub struct Timestamp(pub SystemTime);

impl Default for Timestamp {
    fn default() -> Self {
        Self(UNIX_EPOCH)
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        Self(time)
    }
}

impl From<Timestamp> for SystemTime {
    fn from(timestamp: Timestamp) -> Self {
        timestamp.0
    }
}

impl Adapter for Timestamp {
    const NAME: &'static str = "rondel.timestamp";
    /// Nanoseconds since 1970.
    type Repr = i128;
    type Error = TimeRangeError;

    fn to_wire(&self) -> i128 {
        // A `Duration` has fewer than 2^94 nanoseconds, so the casts are exact.
        match self.0.duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos().cast_signed(),
            Err(before) => -before.duration().as_nanos().cast_signed(),
        }
    }

    fn from_wire(unix_ns: i128) -> Result<Self, TimeRangeError> {
        let error = TimeRangeError { unix_ns };
        let seconds = u64::try_from(unix_ns.unsigned_abs() / SECOND_NS).map_err(|_| error)?;
        let distance = Duration::new(seconds, (unix_ns.unsigned_abs() % SECOND_NS) as u32);

        let time =
            if unix_ns < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) };
        time.map(Self).ok_or(error)
    }
}

/// A time is outside the range of this platform's `SystemTime`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{unix_ns} ns since 1970 is outside the range of the system's time")]
pub struct TimeRangeError {
    /// The time, in nanoseconds since 1970.
    pub unix_ns: i128,
}

const SECOND_NS: u128 = 1_000_000_000;
