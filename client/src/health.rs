//! The rule for choosing servers, without I/O or a clock. All clients test it with `cases/nodes`.

use rondel_proto::riak::ErrorCode;
use std::{
    fmt::Display,
    time::{Duration, Instant},
};

/// The least time out of the rotation. A server that is cut off passes probes until it has noticed that.
const HOLD: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A request that is cancelled sooner says nothing about its server.
const CANCELLED_AFTER_MIN: Duration = Duration::from_millis(50);
/// A server is probed once it has left a request unanswered for this long, and avoided if the probe takes as long.
const CHECK_AFTER: Duration = Duration::from_millis(200);

/// Requests go to the servers with the lowest rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Up,
    /// A request was refused or cancelled, for which the server may not be to blame.
    Suspect,
    /// The server or the cluster says that the server can't serve all requests.
    Impaired,
    /// The server does not answer.
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Passed,
    Impaired,
    Failed,
}

/// What a client knows of one server. Only a probe returns it to [`Rank::Up`].
#[derive(Debug)]
pub(crate) struct Health {
    address: String,
    state: Rank,
    is_available: bool,
    answered_at: Option<Instant>,
    /// When the first request was sent that neither an answer nor a probe's result has followed.
    waiting_since: Option<Instant>,
    failed_at: Option<Instant>,
    held_until: Option<Instant>,
    probe_at: Option<Instant>,
}

/// A server's place in the order of preference. Among servers that are down, the oldest failure comes first.
pub(crate) type Preference = (Rank, Option<Instant>);

impl Health {
    pub(crate) fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            state: Rank::Up,
            is_available: true,
            answered_at: None,
            waiting_since: None,
            failed_at: None,
            held_until: None,
            probe_at: None,
        }
    }

    pub(crate) fn rank(&self) -> Rank {
        if self.is_available { self.state } else { self.state.max(Rank::Impaired) }
    }

    pub(crate) fn preference(&self) -> Preference {
        (self.rank(), self.failed_at.filter(|_| self.state == Rank::Down))
    }

    /// Whether the server is avoided, or may soon be.
    pub(crate) fn is_doubtful(&self, now: Instant) -> bool {
        self.rank() != Rank::Up || self.is_silent(now)
    }

    fn is_silent(&self, now: Instant) -> bool {
        self.waiting_since.is_some_and(|since| since + CHECK_AFTER <= now)
    }

    pub(crate) fn record_request(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    pub(crate) fn record_answer(&mut self, now: Instant) {
        self.answered_at = Some(now);
        self.waiting_since = None;
        if self.state == Rank::Down {
            self.state = Rank::Suspect;
        }
    }

    pub(crate) fn record_refusal(&mut self, now: Instant, code: ErrorCode) {
        use ErrorCode::{DiskFull, Overloaded, QuorumUnmet, Timeout, Unavailable};

        if matches!(code, Unavailable | Overloaded | DiskFull | Timeout | QuorumUnmet)
            && self.state == Rank::Up
        {
            self.change(Rank::Suspect, now, format_args!("it has answered `{}`", code.name()));
        }
    }

    pub(crate) fn record_failure(&mut self, now: Instant, reason: impl Display) {
        self.failed_at = Some(now);
        self.change(Rank::Down, now, reason);
    }

    pub(crate) fn record_cancellation(&mut self, now: Instant, sent_at: Instant) {
        let is_silent = self.answered_at < Some(sent_at) && sent_at + CANCELLED_AFTER_MIN <= now;
        if is_silent && self.state == Rank::Up {
            self.change(Rank::Suspect, now, "a request was cancelled while the server was silent");
        }
    }

    /// Notes that a probe is still running. Further requests must not pile up at a frozen server until it times out.
    pub(crate) fn record_pending_probe(&mut self, now: Instant, probed_at: Instant) {
        let is_silent = self.waiting_since.is_some_and(|since| since.max(probed_at) + CHECK_AFTER <= now);
        if is_silent && self.state == Rank::Up {
            self.change(Rank::Suspect, now, "it leaves a request and a probe unanswered");
        }
    }

    pub(crate) fn record_listing(&mut self, is_available: bool) {
        let previous = self.rank();
        self.is_available = is_available;
        self.log(previous, "the cluster calls it unavailable");
    }

    pub(crate) fn record_probe(&mut self, now: Instant, result: ProbeResult) {
        let (state, reason) = match result {
            ProbeResult::Failed => (Rank::Down, "it has failed a probe"),
            ProbeResult::Impaired => (Rank::Impaired, "it has reported an impairment"),
            ProbeResult::Passed if Some(now) < self.held_until => (Rank::Suspect, ""),
            ProbeResult::Passed => (Rank::Up, ""),
        };
        self.waiting_since = None;
        self.change(state, now, reason);
    }

    /// Returns whether a probe is due. If so, the caller must start it.
    pub(crate) fn take_probe(&mut self, now: Instant) -> bool {
        let is_due = (self.state != Rank::Up || self.is_silent(now)) && Some(now) >= self.probe_at;
        if is_due {
            self.probe_at = Some(now + PROBE_INTERVAL);
        }
        is_due
    }

    fn change(&mut self, state: Rank, now: Instant, reason: impl Display) {
        if self.state == Rank::Up && state != Rank::Up {
            self.held_until = Some(now + HOLD);
        }

        let previous = self.rank();
        self.state = state;
        self.log(previous, reason);
    }

    fn log(&self, previous: Rank, reason: impl Display) {
        match (previous, self.rank()) {
            (Rank::Up, Rank::Up) => {}
            (Rank::Up, _) => tracing::warn!(server = self.address, %reason, "avoiding a server"),
            (_, Rank::Up) => tracing::info!(server = self.address, "using a server again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn a_server_is_avoided_if_it_leaves_a_request_and_a_probe_unanswered() {
        let sent_at = crate::runtime::now();
        let probed_at = sent_at + CHECK_AFTER;
        for (is_answered, expected) in [(false, Rank::Suspect), (true, Rank::Up)] {
            let mut health = Health::new("server");
            health.record_request(sent_at);
            assert!(!health.take_probe(sent_at + CHECK_AFTER / 2));
            assert!(health.take_probe(probed_at));

            health.record_pending_probe(probed_at + CHECK_AFTER / 2, probed_at);
            assert_eq!(health.rank(), Rank::Up);

            if is_answered {
                health.record_answer(probed_at + CHECK_AFTER / 2);
            }
            health.record_pending_probe(probed_at + CHECK_AFTER, probed_at);
            assert_eq!(health.rank(), expected);
        }
    }

    #[test]
    fn the_shared_cases_hold() {
        let cases: Vec<Value> = serde_json::from_str(include_str!("../cases/nodes/choice.json")).unwrap();
        let origin = crate::runtime::now();
        let time = |ms: &Value| origin + Duration::from_millis(ms.as_u64().unwrap());

        for case in cases {
            let mut nodes = ["0", "1", "2"].map(Health::new);
            for step in case["steps"].as_array().unwrap() {
                let now = time(&step["at_ms"]);
                if let Some(event) = step["event"].as_str() {
                    let node = &mut nodes[usize::try_from(step["node"].as_u64().unwrap()).unwrap()];
                    match event {
                        "answered" => node.record_answer(now),
                        "refused" => node.record_refusal(
                            now,
                            ErrorCode::from_name(step["code"].as_str().unwrap()).unwrap(),
                        ),
                        "failed" => node.record_failure(now, ""),
                        "cancelled" => node.record_cancellation(now, time(&step["sent_ms"])),
                        "listed" => node.record_listing(step["available"] == true),
                        // Protocol Buffers report an impairment only to a probe.
                        "impaired" | "probe_impaired" => node.record_probe(now, ProbeResult::Impaired),
                        "probe_passed" => node.record_probe(now, ProbeResult::Passed),
                        "probe_failed" => node.record_probe(now, ProbeResult::Failed),
                        _ => panic!("unknown event {event}"),
                    }
                }

                if let Some(expected) = step.get("chosen") {
                    let best = nodes.iter().map(Health::preference).min().unwrap();
                    let chosen: Value = (0..3).filter(|index| nodes[*index].preference() == best).collect();
                    assert_eq!(&chosen, expected, "{}: {step}", case["name"]);
                }
                if let Some(expected) = step.get("probed") {
                    let probed: Value = (0..3).filter(|index| nodes[*index].take_probe(now)).collect();
                    assert_eq!(&probed, expected, "{}: {step}", case["name"]);
                }
            }
        }
    }
}
