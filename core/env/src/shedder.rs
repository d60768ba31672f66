//! Load shedding: a node on which most requests are late admits only what it can serve in half a second.
//!
//! The signal is a standing queue, as in CoDel, so a burst or a minority of stuck requests causes no refusal. A slow disk or a stall
//! makes requests late too, but refusals would not help. So the node acts early only if very many requests are in flight.
//!
//! Requests are counted in cohorts of a quarter of a second, so admission reads no clock.
//!
//! The later the requests are, the fewer may be in flight before the node refuses. With the lowest of these floors alone, a
//! disk whose syncs take 600 ms would have most of 32 clients refused, although fewer writes would be no faster.

use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

const COHORT_TIME: Duration = Duration::from_millis(250);
/// The ages, in cohorts, at which requests are late and very late: half a second and three seconds.
const LATE_AGE: usize = 2;
const VERY_LATE_AGE: usize = 12;
/// A queue is too long once it would take this many cohorts to drain: two seconds.
const DRAIN_COHORTS_MAX: u64 = 8;
/// The current cohort, and those of the second before it.
const RECENT: usize = 5;
/// For this many cohorts after requests were very late, the lowest floor applies: 30 s.
const VERY_LATE_MEMORY: usize = 120;

/// Decides which requests a node admits.
#[derive(Debug)]
pub struct LoadShedder(Mutex<Load>);

#[derive(Debug, Default)]
struct Load {
    /// The newest cohort comes first.
    cohorts: VecDeque<Cohort>,
    /// The number of the newest cohort, and when it began.
    number: usize,
    began: Option<Instant>,
    requests_in_flight: usize,
    weight_in_flight: u64,
    is_shedding: bool,
    /// The cohorts for which the lowest floor still applies.
    very_late_for: usize,
}

/// The weights of the requests of one period.
#[derive(Debug, Default, Clone, Copy)]
struct Cohort {
    admitted: u64,
    /// The part of `admitted` that has been answered.
    answered: u64,
    /// What was answered during the period, whenever it was admitted.
    served: u64,
    has_refused: bool,
}

/// An admitted request. Unless it is [answered](Self::answered), it counts as late.
#[derive(Debug)]
pub struct Ticket<'a> {
    shedder: &'a LoadShedder,
    cohort: usize,
    weight: u32,
    is_answered: bool,
}

impl Default for LoadShedder {
    fn default() -> Self {
        Self(Mutex::new(Load { cohorts: [Cohort::default(); VERY_LATE_AGE + 1].into(), ..Load::default() }))
    }
}

impl LoadShedder {
    /// Admits a request, or returns `None` if it would only lengthen a queue.
    pub fn admit(&self, weight: u32) -> Option<Ticket<'_>> {
        let mut load = self.load();
        if load.is_shedding && load.is_full() {
            load.cohorts[0].has_refused = true;
            return None;
        }

        load.requests_in_flight += 1;
        load.weight_in_flight += u64::from(weight);
        load.cohorts[0].admitted += u64::from(weight);
        Some(Ticket { shedder: self, cohort: load.number, weight, is_answered: false })
    }

    /// Begins the next cohort if it is due. One task must call this several times per cohort.
    pub fn tick(&self, now: Instant) {
        let mut load = self.load();
        if load.began.is_some_and(|began| now < began + COHORT_TIME) {
            return;
        }

        let is_behind = |cohort: Cohort| 2 * cohort.answered < cohort.admitted;
        let is_very_late = is_behind(load.cohorts[VERY_LATE_AGE]);
        let is_late = is_very_late || is_behind(load.cohorts[LATE_AGE]) || load.is_swamped();
        let is_fast = 2 * load.cohorts[0].answered > load.cohorts[0].admitted;
        // Shedding keeps requests from being late, so it goes on for as long as it has to refuse.
        load.is_shedding = !is_fast && (is_late || load.has_refused());
        load.very_late_for = match (load.is_shedding, is_very_late) {
            (false, _) => 0,
            (true, true) => VERY_LATE_MEMORY,
            (true, false) => load.very_late_for.saturating_sub(1),
        };

        load.cohorts.pop_back();
        load.cohorts.push_front(Cohort::default());
        load.number = load.number.wrapping_add(1);
        load.began = Some(now);
    }

    /// Whether a request is in flight, or was admitted within the last second.
    pub fn has_recent_requests(&self) -> bool {
        let load = self.load();
        load.requests_in_flight > 0 || load.cohorts.range(..RECENT).any(|cohort| cohort.admitted > 0)
    }

    /// Whether a request was refused within the last second.
    pub fn has_refused(&self) -> bool {
        self.load().has_refused()
    }

    fn load(&self) -> MutexGuard<'_, Load> {
        self.0.lock()
    }
}

impl Load {
    fn has_refused(&self) -> bool {
        self.cohorts.range(..RECENT).any(|cohort| cohort.has_refused)
    }

    /// Whether requests are bound to be late. A flood would queue many seconds of work before the first ones are.
    fn is_swamped(&self) -> bool {
        // Only a period that was busy throughout shows the node's capacity.
        let was_busy = self.cohorts[1].answered < self.cohorts[1].admitted;
        was_busy && self.weight_in_flight > DRAIN_COHORTS_MAX * self.served_in(1) && self.will_be_very_late()
    }

    fn will_be_very_late(&self) -> bool {
        self.weight_in_flight >= self.served_in(VERY_LATE_AGE + 1)
    }

    fn served_in(&self, cohorts: usize) -> u64 {
        self.cohorts.range(..cohorts).map(|cohort| cohort.served).sum()
    }

    fn is_full(&self) -> bool {
        let has = |requests, weight| self.requests_in_flight >= requests && self.weight_in_flight >= weight;

        // Slow requests below these floors are no queue. A weight of 256 is a mebibyte.
        let is_above_floor = has(512, 0)
            || has(64, 4_096)
            || self.will_be_very_late() && has(32, 1_024)
            || self.very_late_for > 0 && has(8, 256);
        is_above_floor && self.weight_in_flight >= self.served_in(RECENT) / 2
    }
}

impl Ticket<'_> {
    /// Records that the request has ended before its deadline, and before its caller has gone.
    pub fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let weight = u64::from(self.weight);
        let mut load = self.shedder.load();
        load.requests_in_flight -= 1;
        load.weight_in_flight -= weight;
        if !self.is_answered {
            return;
        }

        load.cohorts[0].served += weight;
        let age = load.number.wrapping_sub(self.cohort);
        if let Some(cohort) = load.cohorts.get_mut(age) {
            cohort.answered += weight;
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need any instant")]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);
    const STEPS_PER_S: usize = 100;

    /// What a server did in one second.
    #[derive(Debug, Default)]
    struct Second {
        served: usize,
        refused: usize,
        queued: usize,
    }

    /// Models a server with one queue. `rates` returns the arrivals and the capacity of a step. Every `stuck_every`th request is
    /// never answered.
    fn model(stuck_every: usize, rates: impl Fn(usize) -> (usize, usize)) -> Vec<Second> {
        let shedder = LoadShedder::default();
        let mut now = Instant::now();
        let mut queue = VecDeque::new();
        let mut stuck = Vec::new();
        let mut seconds = Vec::new();
        for number in 0..30 {
            let (arrivals, capacity) = rates(number);
            let mut second = Second::default();
            for _ in 0..STEPS_PER_S {
                now += STEP;
                shedder.tick(now);
                for arrival in 1..=arrivals {
                    match shedder.admit(1) {
                        Some(ticket) if arrival % stuck_every == 0 => stuck.push(ticket),
                        Some(ticket) => queue.push_back(ticket),
                        None => second.refused += 1,
                    }
                }
                let served = capacity.min(queue.len());
                queue.drain(..served).for_each(Ticket::answered);
                second.served += served;
            }
            seconds.push(Second { queued: queue.len(), ..second });
        }
        seconds
    }

    #[test]
    fn an_overloaded_server_keeps_its_throughput_and_a_short_queue() {
        for times in [2, 10] {
            let seconds = model(usize::MAX, |second| (if second < 25 { 50 * times } else { 25 }, 50));
            for second in &seconds[15..25] {
                assert!(second.served == 5_000 && second.queued <= 3_500, "{times} times: {second:?}");
            }
            assert!(seconds[28..].iter().all(|second| second.refused + second.queued == 0), "{seconds:?}");
        }
    }

    #[test]
    fn a_sudden_flood_queues_less_than_five_seconds_of_work() {
        let seconds = model(usize::MAX, |second| (if second == 5 { 500 } else { 0 }, 50));
        let admitted = seconds[5].served + seconds[5].queued;
        assert!(admitted <= 5 * 5_000, "{:?}", seconds[5]);
    }

    #[test]
    fn a_server_that_is_slow_without_a_queue_refuses_nothing() {
        let shedder = LoadShedder::default();
        let mut now = Instant::now();
        for _ in 0..20 {
            // Sixty clients send 200 KiB each, and wait two seconds for the disk.
            let tickets = Vec::from_iter((0..60).map(|_| shedder.admit(50).unwrap()));
            for _ in 0..2 * STEPS_PER_S {
                now += STEP;
                shedder.tick(now);
            }
            tickets.into_iter().for_each(Ticket::answered);
        }
    }

    #[test]
    fn a_burst_a_brief_stall_and_a_stuck_minority_cause_no_refusal() {
        let burst = model(usize::MAX, |second| (if second == 3 { 70 } else { 20 }, 50));
        let stall = model(usize::MAX, |second| (2, if (3..5).contains(&second) { 0 } else { 50 }));
        let stuck = model(3, |_| (30, 50));
        for seconds in [burst, stall, stuck] {
            assert!(seconds.iter().all(|second| second.refused == 0), "{seconds:?}");
        }
    }
}
