//! The timestamp of a write that may run more than once, or late.
//!
//! Such a write is stamped with the time at which the first node received it, on any coordinator and at any time. So a late
//! copy is older than the writes that have followed its call. The write must still exceed those that have preceded it, and
//! clocks differ. A coordinator that holds a later timestamp can't tell the two apart, so it asks the first node, which knows
//! how long the request has waited and whether it still does.
//!
//! If the request has waited for longer than `CLIENT_PATIENCE_MIN`, and the later timestamp lies within the rest of that
//! wait, the write keeps its own. Otherwise the first node raises it, or else a put that directly follows one through a node
//! with a fast clock would be lost. A forwarded copy whose call has ended gets no answer, and writes nothing.
//!
//! This has two limits. A put without a context that waits for over 500 ms can lose to an earlier put whose clock was that
//! far ahead. And once a wrong clock has stamped a key in the future, only a stall, a disconnect or a fence stops a late
//! attempt.

#[cfg(test)]
mod model;

use crate::{
    causal::is_future,
    env::{Env, STALL_MIN},
    limits::DEADLINE_MAX,
};
use rondel_proto::id::Hlc;
use std::time::{Duration, Instant};

/// How far a remote coordinator may raise the timestamp without asking. It spares a busy key a second round trip.
const REMOTE_SLACK_MS: u64 = 10;
/// A forwarded write that is older than this may have been passed to another coordinator, since this one was silent.
const DELAY_MAX_MS: u64 = 100;
/// No client is assumed to give up sooner, so a write within this time of an arrival is from no later call.
const CLIENT_PATIENCE_MIN: Duration = STALL_MIN;

/// When a write has arrived in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The cluster time of the first node, in Unix milliseconds.
    pub(crate) unix_ms: u64,
    /// The first node has been asked already. Any later timestamp is that of a concurrent or later write.
    pub(crate) is_final: bool,
    /// The write has been on its way for so long that the first node must confirm that it still waits. It is not sent.
    pub(crate) is_delayed: bool,
}

impl Arrival {
    /// The size on the wire.
    pub(crate) const BYTES: usize = 8;
    const FINAL: u64 = 1 << 63;

    /// Returns the arrival of a request that this node has received `age` ago.
    pub(crate) fn new(now_ms: u64, age: Duration) -> Self {
        // An incremental backup looks back only so far for writes that were in flight.
        Self {
            unix_ms: now_ms.saturating_sub(millis(age.min(DEADLINE_MAX))),
            is_final: false,
            is_delayed: false,
        }
    }

    pub(crate) fn to_bits(self) -> u64 {
        self.unix_ms | if self.is_final { Self::FINAL } else { 0 }
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        Self { unix_ms: bits & !Self::FINAL, is_final: bits & Self::FINAL != 0, is_delayed: false }
    }

    /// Returns the arrival of a forwarded write that has reached its coordinator at `now_ms`.
    pub(crate) fn received_at(self, now_ms: u64) -> Self {
        Self { is_delayed: !self.is_final && now_ms > self.unix_ms.saturating_add(DELAY_MAX_MS), ..self }
    }

    /// Returns the timestamp to report to the first node. A delayed write may be later than `held`, and must stay so.
    pub(crate) fn to_report(self, held: Hlc) -> Hlc {
        held.max(at_ms(self.unix_ms))
    }

    /// Returns the timestamp of a write whose client has read `seen`, on a replica whose latest timestamp is `held`.
    /// Returns `None` if the first node must be asked.
    pub(crate) fn timestamp(self, seen: Hlc, held: Hlc, is_first_node: bool) -> Option<Hlc> {
        let own = at_ms(self.unix_ms).max(Hlc(seen.0.saturating_add(1)));
        let slack_ms = if is_first_node { millis(CLIENT_PATIENCE_MIN) } else { REMOTE_SLACK_MS };
        let limit = own.max(at_ms(self.unix_ms.saturating_add(slack_ms)));

        match held < limit {
            _ if self.is_delayed => None,
            true => Some(own.max(Hlc(held.0 + 1))),
            false => self.is_final.then_some(own),
        }
    }

    /// Returns the arrival for the next coordinator after one has not answered. It is later than any timestamp that the silent
    /// one can still choose.
    pub(crate) fn after_silence(self) -> Self {
        Self { unix_ms: self.unix_ms.saturating_add(REMOTE_SLACK_MS + 1), ..self }
    }

    /// Returns the arrival with which a write is sent again, after its coordinator has reported the later timestamp `held`.
    pub(crate) fn settled(self, held: Hlc, is_overtaken: bool) -> Self {
        let unix_ms = if is_overtaken { self.unix_ms } else { (held.0 >> 16).saturating_add(1) };
        Self { unix_ms, is_final: true, is_delayed: false }
    }
}

/// Whether `written` is the timestamp of a write that has overtaken a request which this node has received at `received`.
/// Otherwise only a clock that is ahead makes it later than the request.
pub(crate) fn is_overtaken(env: &Env, received: Instant, written: Hlc) -> bool {
    let age = env.now().saturating_duration_since(received);
    is_within_wait(|| env.unix_ms(), age, written)
}

fn is_within_wait(now_ms: impl FnOnce() -> u64, age: Duration, written: Hlc) -> bool {
    if age <= CLIENT_PATIENCE_MIN {
        return false;
    }

    let now_ms = now_ms();
    let written_ms = written.0 >> 16;
    let earliest_ms = Arrival::new(now_ms, age).unix_ms.saturating_add(millis(CLIENT_PATIENCE_MIN));
    written_ms >= earliest_ms && !is_future(written_ms, now_ms)
}

fn at_ms(unix_ms: u64) -> Hlc {
    Hlc(unix_ms.saturating_mul(1 << 16))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ARRIVAL: Arrival = Arrival { unix_ms: 1_000_000, is_final: false, is_delayed: false };

    fn near_arrival() -> impl Strategy<Value = Hlc> {
        (999_990..1_000_030_u64, 0..3_u64).prop_map(|(ms, counter)| Hlc(at_ms(ms).0 + counter))
    }

    proptest! {
        #[test]
        fn a_silent_coordinator_stamps_below_every_call_that_has_read_the_retry(
            seen in near_arrival(), held in near_arrival(), held_by_next in near_arrival(), is_final: bool,
        ) {
            let arrival = Arrival { is_final, ..ARRIVAL };
            let late = arrival.timestamp(seen, held, false);
            let retry = arrival.after_silence().timestamp(seen, held_by_next, false);

            if let Some((late, retry)) = late.zip(retry) {
                prop_assert!(late <= retry);
            }
        }

        #[test]
        fn a_write_that_is_not_overtaken_exceeds_what_its_coordinator_holds(seen in near_arrival(), held: u64) {
            let held = Hlc(held >> 1);
            let first = ARRIVAL.timestamp(seen, held, false);
            let stamped = first.or(ARRIVAL.settled(held, false).timestamp(seen, held, false));

            prop_assert!(stamped > Some(held.max(seen)));
        }
    }

    #[test]
    fn an_overtaken_write_keeps_its_time_of_arrival() {
        let later = at_ms(ARRIVAL.unix_ms + 2_000);

        assert_eq!(ARRIVAL.timestamp(Hlc(0), later, true), None);
        assert_eq!(ARRIVAL.settled(later, true).timestamp(Hlc(0), later, true), Some(at_ms(ARRIVAL.unix_ms)));
    }

    #[test]
    fn only_a_write_during_the_wait_has_overtaken_a_request() {
        let age = Duration::from_secs(5);
        let is_overtaken = |written_ms| is_within_wait(|| 1_005_000, age, at_ms(written_ms));

        assert!(is_overtaken(1_000_500) && is_overtaken(1_005_900));
        assert!(!is_overtaken(1_000_499), "a clock that is slightly ahead");
        assert!(!is_overtaken(2_000_000), "a clock that is wrong");
    }
}
