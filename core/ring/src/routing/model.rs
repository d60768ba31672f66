//! A model of routing: clients of one node send requests to three peers, of which one fails at a random time.
//!
//! Time advances in milliseconds. The failure detector marks a dead peer down after two seconds.

use super::{
    Attempt, AttemptWatch, Contact, Rejection, Repetition, Route, RouteRules, RouteStep, RoutingNode,
};
use rondel_proto::id::NodeId;
use std::time::{Duration, Instant};

pub(super) const ME: NodeId = NodeId(9);
pub(super) const PEERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
/// The peer that fails. It is every request's best candidate.
const VICTIM: NodeId = PEERS[0];
const DETECTION_MS: u64 = 2_000;
const PATIENCE: Duration = Duration::from_secs(1);
const DEADLINE_MS: u64 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The victim is killed or cut off.
    Death,
    Pause {
        for_ms: u64,
    },
}

/// The routing node, and the network behind it.
#[derive(Debug)]
pub(super) struct ModelNode {
    origin: Instant,
    pub(super) now_ms: u64,
    round_trip_ms: u64,
    /// How long a peer takes to run a request.
    service_ms: u64,
    fault: Fault,
    fault_ms: u64,
    contacts: [Contact; 3],
    probes: Vec<Exchange>,
    pub(super) probes_sent: u64,
    pub(super) hedge_budget: u32,
    pub(super) is_refusing: bool,
}

/// A request or probe in flight.
#[derive(Debug, Clone, Copy)]
struct Exchange {
    peer: NodeId,
    sent_ms: u64,
    ends_ms: u64,
    is_answered: bool,
}

struct ModelRequest {
    route: Route,
    began_ms: u64,
    wake_ms: u64,
    in_flight: Option<Exchange>,
    /// The nodes that the request was sent to.
    receivers: Vec<NodeId>,
    /// When the request has ended, and whether it has succeeded.
    end: Option<(u64, bool)>,
}

impl ModelNode {
    pub(super) fn healthy() -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "an Instant can't be made otherwise, and only differences are used"
        )]
        let origin = Instant::now();
        Self {
            origin,
            now_ms: 0,
            round_trip_ms: 2,
            service_ms: 2,
            fault: Fault::None,
            fault_ms: 0,
            contacts: Default::default(),
            probes: Vec::new(),
            probes_sent: 0,
            hedge_budget: u32::MAX,
            is_refusing: false,
        }
    }

    pub(super) fn at(&self, ms: u64) -> Instant {
        self.origin + Duration::from_millis(ms)
    }

    pub(super) fn rules(&self, repetition: Repetition) -> RouteRules {
        RouteRules {
            me: ME,
            deadline: self.at(self.now_ms + DEADLINE_MS),
            repetition,
            is_exclusive: false,
            start_wait: Duration::from_secs(4),
            retry_pause: Duration::from_millis(50),
        }
    }

    pub(super) fn ms_of(&self, at: Instant) -> u64 {
        u64::try_from((at - self.origin).as_millis()).unwrap()
    }

    /// Delivers the probes that are due, and returns whether there were any.
    pub(super) fn end_probes(&mut self) -> bool {
        let now_ms = self.now_ms;
        let due: Vec<_> = self.probes.extract_if(.., |probe| probe.ends_ms <= now_ms).collect();
        for probe in &due {
            let sent = self.at(probe.sent_ms);
            let now = self.now();
            self.contact_mut(probe.peer).end_probe(sent, now, probe.is_answered);
        }
        !due.is_empty()
    }

    fn contact_mut(&mut self, peer: NodeId) -> &mut Contact {
        &mut self.contacts[usize::try_from(peer.0).unwrap()]
    }

    fn exchange(&self, peer: NodeId, service_ms: u64) -> Exchange {
        let one_way_ms = self.round_trip_ms / 2;
        let replies_ms = self.now_ms + one_way_ms + service_ms;
        let is_struck = peer == VICTIM && replies_ms >= self.fault_ms;
        let (ends_ms, is_answered) = match self.fault {
            Fault::Death if is_struck => (self.fault_ms + DETECTION_MS, false),
            Fault::Pause { for_ms } if is_struck => {
                (replies_ms.max(self.fault_ms + for_ms) + one_way_ms, true)
            }
            _ => (replies_ms + one_way_ms, true),
        };
        Exchange { peer, sent_ms: self.now_ms, ends_ms, is_answered }
    }

    fn candidates(&self) -> Vec<NodeId> {
        PEERS.into_iter().filter(|peer| self.is_up(*peer)).collect()
    }
}

impl RoutingNode for ModelNode {
    fn now(&self) -> Instant {
        self.at(self.now_ms)
    }

    fn slowdown(&self) -> u32 {
        1
    }

    fn is_up(&self, peer: NodeId) -> bool {
        peer != VICTIM || self.fault != Fault::Death || self.now_ms < self.fault_ms + DETECTION_MS
    }

    fn would_refuse(&self) -> bool {
        self.is_refusing
    }

    fn contact(&self, peer: NodeId) -> Contact {
        self.contacts[usize::try_from(peer.0).unwrap()]
    }

    fn probe(&mut self, peer: NodeId) {
        let now = self.now();
        let round_trip = Duration::from_millis(self.round_trip_ms);
        if self.contact_mut(peer).begin_probe(now, Some(round_trip)) {
            self.probes_sent += 1;
            self.probes.push(self.exchange(peer, 0));
        }
    }

    fn pay_for_hedge(&mut self) -> bool {
        let left = self.hedge_budget.checked_sub(1);
        self.hedge_budget = left.unwrap_or(0);
        left.is_some()
    }
}

impl ModelRequest {
    /// Does what the driver would do in this millisecond.
    fn poll(&mut self, node: &mut ModelNode, has_probe_ended: bool) {
        if let Some(exchange) = self.in_flight.take_if(|exchange| exchange.ends_ms <= node.now_ms) {
            if exchange.is_answered {
                let sent = node.at(exchange.sent_ms);
                let now = node.now();
                node.contact_mut(exchange.peer).answered(sent, now);
                self.end = Some((node.now_ms, true));
            } else {
                self.route.rejected(Rejection::Disconnected, node);
                self.wake_ms = node.now_ms;
            }
        }
        if has_probe_ended && self.in_flight.is_none() {
            self.wake_ms = node.now_ms;
        }

        while self.end.is_none() && self.wake_ms <= node.now_ms {
            if self.in_flight.is_some() { self.watch(node) } else { self.step(node) }
        }
    }

    fn watch(&mut self, node: &mut ModelNode) {
        match self.route.watch(&node.candidates(), PATIENCE, node) {
            AttemptWatch::ToTheEnd => self.wake_ms = u64::MAX,
            AttemptWatch::Until(at) => self.wake_ms = node.ms_of(at),
            AttemptWatch::Leave => {
                self.in_flight = None;
                self.route.rejected(Rejection::Unknown, node);
            }
        }
    }

    fn step(&mut self, node: &mut ModelNode) {
        match self.route.next(&node.candidates(), node) {
            RouteStep::Send(Attempt { node: peer, asks_outcome, .. }) => {
                self.receivers.extend((!asks_outcome).then_some(peer));
                self.in_flight = Some(node.exchange(peer, node.service_ms));
            }
            RouteStep::Wait(at) => self.wake_ms = node.ms_of(at),
            RouteStep::Retry => {}
            RouteStep::Fail => self.end = Some((node.now_ms, false)),
        }
    }
}

/// Sends requests for three seconds, at a rate that the seed draws, and returns them once all have ended.
fn play(
    node: &mut ModelNode,
    rng: &mut fastrand::Rng,
    rules: impl Fn(&ModelNode) -> RouteRules,
) -> Vec<ModelRequest> {
    let gap_ms_max = 1 << rng.u32(3..10);
    let mut next_ms = rng.u64(..gap_ms_max);
    let mut open: Vec<ModelRequest> = Vec::new();
    let mut ended = Vec::new();

    while node.now_ms < 3_000 || !open.is_empty() {
        if node.now_ms == next_ms && next_ms < 3_000 {
            let route = Route::new(rules(node));
            open.push(ModelRequest {
                route,
                began_ms: next_ms,
                wake_ms: 0,
                in_flight: None,
                receivers: Vec::new(),
                end: None,
            });
            next_ms += rng.u64(1..=gap_ms_max);
        }

        let has_probe_ended = node.end_probes();
        open.iter_mut().for_each(|request| request.poll(node, has_probe_ended));
        ended.extend(open.extract_if(.., |request| request.end.is_some()));
        node.now_ms += 1;
    }
    ended
}

fn failing_node(rng: &mut fastrand::Rng) -> ModelNode {
    let fault = if rng.bool() { Fault::Death } else { Fault::Pause { for_ms: rng.u64(1..DETECTION_MS) } };
    ModelNode { fault, fault_ms: rng.u64(100..900), ..ModelNode::healthy() }
}

fn seeds() -> impl Iterator<Item = fastrand::Rng> {
    (0..150).map(fastrand::Rng::with_seed)
}

#[test]
fn a_request_that_heeds_silence_succeeds_within_300_ms_of_any_fault() {
    for mut rng in seeds() {
        let mut node = failing_node(&mut rng);
        for request in play(&mut node, &mut rng, |node| node.rules(Repetition::AfterSilence)) {
            let (ended_ms, has_succeeded) = request.end.unwrap();
            assert!(has_succeeded && ended_ms - request.began_ms <= 300, "at {}: {node:?}", request.began_ms);
        }
    }
}

#[test]
fn any_other_request_suffers_only_if_it_began_within_50_ms_of_the_fault() {
    let mut victims = 0;
    for repetition in [Repetition::Never, Repetition::AskOutcome, Repetition::AfterPatience] {
        for mut rng in seeds() {
            let mut node = failing_node(&mut rng);
            for request in play(&mut node, &mut rng, |node| node.rules(repetition)) {
                let (ended_ms, has_succeeded) = request.end.unwrap();
                let has_suffered = !has_succeeded || ended_ms - request.began_ms > 300;
                victims += u32::from(has_suffered);

                assert!(
                    !has_suffered || request.began_ms.abs_diff(node.fault_ms) <= 50,
                    "at {}: {node:?}",
                    request.began_ms
                );
                assert!(request.receivers.len() == 1 || repetition == Repetition::AfterPatience);
                assert!(has_succeeded || request.route.may_have_run());
            }
        }
    }
    assert!(victims > 0, "no request was in flight at a fault");
}

#[test]
fn a_caller_that_recovers_by_itself_learns_of_silence_within_300_ms() {
    for mut rng in seeds() {
        let mut node = failing_node(&mut rng);
        for request in play(&mut node, &mut rng, |node| node.rules(Repetition::ByCaller)) {
            let (ended_ms, has_succeeded) = request.end.unwrap();

            assert!(ended_ms - request.began_ms <= 300, "at {}: {node:?}", request.began_ms);
            assert!(request.receivers.len() == 1 && (has_succeeded || request.route.may_have_run()));
        }
    }
}

#[test]
fn an_exclusive_request_stays_with_a_silent_node_until_it_is_marked_down() {
    for mut rng in seeds() {
        let mut node = failing_node(&mut rng);
        let rules =
            |node: &ModelNode| RouteRules { is_exclusive: true, ..node.rules(Repetition::AskOutcome) };
        for request in play(&mut node, &mut rng, rules) {
            let (ended_ms, has_succeeded) = request.end.unwrap();
            let is_down = node.fault == Fault::Death && ended_ms >= node.fault_ms + DETECTION_MS;

            assert!(request.receivers == [VICTIM] || is_down, "at {}: {node:?}", request.began_ms);
            assert!(has_succeeded || request.began_ms.abs_diff(node.fault_ms) <= 50);
        }
    }
}

#[test]
fn neither_a_distant_nor_a_slow_node_is_bypassed_before_the_patience_has_ended() {
    for repetition in [Repetition::Never, Repetition::AfterSilence] {
        for mut rng in seeds() {
            let round_trip_ms = rng.choice([2, 80, 160]).unwrap();
            let mut node = ModelNode { round_trip_ms, service_ms: rng.u64(..800), ..ModelNode::healthy() };
            for request in play(&mut node, &mut rng, |node| node.rules(repetition)) {
                assert_eq!(request.receivers, [VICTIM], "at {}: {node:?}", request.began_ms);
            }
            assert!(node.probes_sent <= node.now_ms / 20, "{node:?}");
        }
    }
}

#[test]
fn nodes_that_are_all_slow_get_no_more_attempts_than_the_budget_pays_for() {
    for mut rng in seeds().take(20) {
        let mut node = ModelNode { service_ms: 2_500, hedge_budget: 3, ..ModelNode::healthy() };
        let requests = play(&mut node, &mut rng, |node| node.rules(Repetition::AfterSilence));

        let attempts: usize = requests.iter().map(|request| request.receivers.len()).sum();
        assert_eq!(attempts, requests.len() + 3);
    }
}
