//! Peer latency estimation: a smoothed mean and deviation of response times, as TCP estimates its round-trip time ([RFC
//! 6298]). Reads prefer fast peers. A write that a peer has not acknowledged within its hedge delay is also sent to a
//! fallback. Small and large requests have separate estimates.

use rondel_proto::frame::FRAME_INLINE_BYTES_MAX;
use std::time::{Duration, Instant};

/// Minimum hedge delay. Below it, hedging would only double the load.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(5);
/// Hedge delay for a peer with too few samples.
const HEDGE_DELAY_FIRST: Duration = Duration::from_millis(50);
/// Maximum hedge delay.
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// A response that takes longer than this, and than the hedge delay, may have waited for a stall to end.
const STALL_MIN: Duration = Duration::from_millis(100);
/// A peer is slow, and has not merely stalled, if a request that is sent within this time after a stall is late too.
const STALL_REPEATS_WITHIN: Duration = Duration::from_secs(5);
/// The samples below which the hedge delay is [`HEDGE_DELAY_FIRST`].
const SAMPLES_MIN: u32 = 8;
/// Requests that are sent within this time of the first form a burst, which usually leaves in one datagram.
const BURST_WITHIN: Duration = Duration::from_micros(500);
/// The most requests in a burst. It bounds the reads that a peer receives before its silence counts against it.
const BURST_MAX: u32 = 32;

/// Minimum hedge delay of a large write, per started MiB. Such writes queue behind each other, so their latency jumps when
/// an upload begins, and a hedge adds to the load that has caused it.
const LARGE_HEDGE_DELAY_MIN: Duration = Duration::from_millis(500);
/// Maximum hedge delay of a large write. It is shorter than the time for which a write continues in the background.
const LARGE_HEDGE_DELAY_MAX: Duration = Duration::from_secs(4);

/// Whether round trips or bytes determine a request's latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SizeClass {
    Small,
    Large,
}

impl SizeClass {
    pub fn of(body: &[u8]) -> Self {
        if body.len() > FRAME_INLINE_BYTES_MAX { Self::Large } else { Self::Small }
    }
}

/// One peer's response time statistics for one size class.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Score {
    mean_us: f32,
    deviation_us: f32,
    answers: u32,
    in_flight: u32,
    /// When the latest burst began, and its number of requests.
    burst: Option<(Instant, u32)>,
    /// Count and mean latency of writes alone, which every owner receives regardless of its speed.
    writes: u32,
    write_us: f32,
    /// When the first response arrived that the latest stall had delayed.
    stall_ended: Option<Instant>,
}

impl Score {
    pub fn sent(&mut self, now: Instant) {
        let (began, requests) = self.open_burst(now).unwrap_or((now, 0));
        self.burst = Some((began, requests + 1));
        self.in_flight = self.in_flight.saturating_add(1);
    }

    /// Records the end of a request, with its latency if it yields a sample.
    pub fn answered(&mut self, after: Option<Duration>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let Some(after) = after else { return };
        let sample_us = after.as_secs_f32() * 1e6;
        if self.answers == 0 {
            (self.mean_us, self.deviation_us) = (sample_us, sample_us / 2.0);
        } else {
            self.deviation_us += ((sample_us - self.mean_us).abs() - self.deviation_us) / 16.0;
            self.mean_us += (sample_us - self.mean_us) / 32.0;
        }
        self.answers = self.answers.saturating_add(1);
    }

    /// Notes a response, and returns whether a single stall of either node or of the link explains its latency.
    ///
    /// A stall delays all requests in flight, and says nothing about later ones. As samples, they would raise the hedge delay to
    /// its maximum, just when the next failure is most likely.
    pub fn note_stall(&mut self, sent: Instant, now: Instant) -> bool {
        let latency = now.saturating_duration_since(sent);
        if self.answers < SAMPLES_MIN || latency <= STALL_MIN || latency <= self.hedge_delay() {
            return false;
        }

        let is_recent = |ended: &Instant| sent < *ended + STALL_REPEATS_WITHIN;
        let ended = self.stall_ended.filter(is_recent).unwrap_or(now);
        self.stall_ended = Some(ended);
        sent < ended
    }

    /// Records the latency of a write.
    pub fn wrote(&mut self, after: Duration) {
        let sample_us = after.as_secs_f32() * 1e6;
        let weight = if self.write_us == 0.0 { 1.0 } else { 1.0 / 32.0 };
        self.write_us += (sample_us - self.write_us) * weight;
        self.writes = self.writes.wrapping_add(1);
    }

    /// Returns a wrapping count of writes, and their mean latency.
    pub fn writes(&self) -> (u32, Duration) {
        (self.writes, Duration::try_from_secs_f32(self.write_us / 1e6).unwrap_or(HEDGE_DELAY_MAX))
    }

    /// Returns the mean response time, weighted by the requests in flight. Lower is better.
    ///
    /// The requests of an open burst do not count. Otherwise the reads of one moment would alternate between peers, and
    /// need a datagram for each.
    pub fn cost(&self, now: Instant) -> u64 {
        let waiting = self.in_flight.saturating_sub(self.open_burst(now).map_or(0, |(_, requests)| requests));
        let mean = Duration::try_from_secs_f32(self.mean_us / 1e6).unwrap_or(HEDGE_DELAY_MAX);
        let cost = mean.as_nanos().saturating_mul(u128::from(waiting) + 1);
        u64::try_from(cost).unwrap_or(u64::MAX)
    }

    fn open_burst(&self, now: Instant) -> Option<(Instant, u32)> {
        self.burst.filter(|(began, requests)| now < *began + BURST_WITHIN && *requests < BURST_MAX)
    }

    /// Returns about the peer's p99 latency: the mean plus four deviations.
    pub fn hedge_delay(&self) -> Duration {
        if self.answers < SAMPLES_MIN {
            return HEDGE_DELAY_FIRST;
        }
        let delay = Duration::from_secs_f32((self.mean_us + 4.0 * self.deviation_us) / 1e6);
        delay.clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
    }

    /// Returns the hedge delay of a large write: about twice the peer's p99 latency, with a minimum that grows with `bytes`.
    pub fn large_hedge_delay(&self, bytes: usize) -> Duration {
        let measured = Duration::from_secs_f32(2.0 * (self.mean_us + 4.0 * self.deviation_us) / 1e6);
        let mib = u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX);
        measured.max(LARGE_HEDGE_DELAY_MIN * mib).min(LARGE_HEDGE_DELAY_MAX)
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_gets_a_fair_chance_before_anything_is_known_of_it() {
        assert_eq!(Score::default().hedge_delay(), HEDGE_DELAY_FIRST);
    }

    #[test]
    fn the_hedge_delay_follows_the_peer_within_its_bounds() {
        let mut fast = Score::default();
        let mut slow = Score::default();
        let mut stuck = Score::default();
        for _ in 0..100 {
            fast.answered(Some(Duration::from_micros(200)));
            slow.answered(Some(Duration::from_millis(40)));
            stuck.answered(Some(Duration::from_secs(9)));
        }
        assert_eq!(fast.hedge_delay(), HEDGE_DELAY_MIN);
        assert!(
            slow.hedge_delay() > Duration::from_millis(35) && slow.hedge_delay() < Duration::from_millis(200)
        );
        assert_eq!(stuck.hedge_delay(), HEDGE_DELAY_MAX);
    }

    #[test]
    fn the_requests_of_one_stall_are_no_samples_but_later_slow_ones_are() {
        let mut score = Score::default();
        (0..100).for_each(|_| score.answered(Some(Duration::from_millis(1))));
        let began = crate::testing::Sim::new(0).now();
        let at = |ms| began + Duration::from_millis(ms);

        assert!(!score.note_stall(at(0), at(90)));
        assert!(score.note_stall(at(100), at(3_000)) && score.note_stall(at(2_500), at(3_001)));
        assert!(!score.note_stall(at(3_001), at(3_500)), "the peer is still slow");
        assert!(score.note_stall(at(60_000), at(61_000)), "this is another stall");
    }

    #[test]
    fn requests_in_flight_raise_the_cost_once_their_burst_is_old_or_full() {
        let mut score = Score::default();
        score.answered(Some(Duration::from_millis(1)));
        let now = crate::testing::Sim::new(0).now();
        let idle = score.cost(now);
        score.sent(now);
        assert_eq!((score.cost(now), score.cost(now + BURST_WITHIN)), (idle, 2 * idle));
        (1..BURST_MAX).for_each(|_| score.sent(now));
        assert_eq!(score.cost(now), u64::from(BURST_MAX + 1) * idle);
    }
}
