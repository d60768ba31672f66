//! A model of one client that writes a key twice, while the first attempt of its first call is delayed.
//!
//! It enumerates the clocks of the nodes that receive the three requests, the client's timeout, the moment at which the delayed
//! attempt runs, and whether each coordinator is the first node. The second call must have the latest timestamp.

use super::{Arrival, at_ms, is_within_wait};
use rondel_proto::id::Hlc;
use std::time::Duration;

const START_MS: u64 = 1_000_000;
/// How far each clock is ahead.
const LEADS_MS: [u64; 5] = [0, 5, 11, 300, 800];

/// How a coordinator chooses a timestamp.
#[derive(Clone, Copy)]
enum Stamping {
    ByArrival,
    /// Mutant: the coordinator exceeds whatever it holds.
    WhenRun,
    /// Mutant: the coordinator never asks the first node.
    Fixed,
}

/// A request, in real time.
#[derive(Debug, Clone, Copy)]
struct Request {
    received_ms: u64,
    run_ms: u64,
    lead_ms: u64,
    is_first_node: bool,
}

impl Request {
    fn timestamp(self, stamping: Stamping, held: Hlc) -> Hlc {
        let now_ms = START_MS + self.run_ms + self.lead_ms;
        let age = Duration::from_millis(self.run_ms - self.received_ms);
        let arrival = Arrival::new(now_ms, age);

        match stamping {
            Stamping::WhenRun => at_ms(now_ms).max(Hlc(held.0 + 1)),
            Stamping::Fixed => at_ms(arrival.unix_ms),
            Stamping::ByArrival => arrival.timestamp(Hlc(0), held, self.is_first_node).unwrap_or_else(|| {
                let settled = arrival.settled(held, is_within_wait(|| now_ms, age, held));
                settled.timestamp(Hlc(0), held, self.is_first_node).expect("a coordinator asks once")
            }),
        }
    }
}

/// Returns the request with each clock and each kind of coordinator.
fn placements(received_ms: u64, run_ms: u64) -> impl Iterator<Item = Request> {
    LEADS_MS.into_iter().flat_map(move |lead_ms| {
        [false, true].map(|is_first_node| Request { received_ms, run_ms, lead_ms, is_first_node })
    })
}

/// Returns every first attempt, retry and second call.
fn histories() -> Vec<[Request; 3]> {
    let mut histories = Vec::new();
    for timeout_ms in [1_300, 5_000] {
        for late_ms in [0, timeout_ms + 1, timeout_ms + 3, timeout_ms + 9_000] {
            for late in placements(0, late_ms) {
                for retry in placements(timeout_ms, timeout_ms) {
                    histories
                        .extend(placements(timeout_ms + 2, timeout_ms + 2).map(|next| [late, retry, next]));
                }
            }
        }
    }
    histories
}

fn is_second_call_latest(history: [Request; 3], stamping: Stamping) -> bool {
    let mut order = [0, 1, 2];
    order.sort_by_key(|index| history[*index].run_ms);

    let mut held = Hlc(0);
    let mut timestamps = [Hlc(0); 3];
    for index in order {
        timestamps[index] = history[index].timestamp(stamping, held);
        held = held.max(timestamps[index]);
    }

    timestamps[2] > timestamps[0].max(timestamps[1])
}

#[test]
fn no_attempt_of_the_first_call_is_stamped_after_the_second() {
    for history in histories() {
        assert!(is_second_call_latest(history, Stamping::ByArrival), "{history:?}");
    }
}

#[test]
fn the_model_refutes_both_simpler_rules() {
    for mutant in [Stamping::WhenRun, Stamping::Fixed] {
        assert!(histories().into_iter().any(|history| !is_second_call_latest(history, mutant)));
    }
}
