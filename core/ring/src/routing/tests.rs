use super::{
    Attempt, AttemptWatch, Contact, Rejection, Repetition, Route, RouteRules, RouteStep,
    model::{ME, ModelNode, PEERS},
};
use rondel_proto::id::NodeId;
use std::time::Duration;

/// Rejects the attempts of a route in turn, and returns them. An attempt beyond `rejections` is the last.
fn attempts(
    node: &mut ModelNode,
    rules: RouteRules,
    candidates: &[NodeId],
    rejections: &[Rejection],
) -> Vec<Attempt> {
    let mut route = Route::new(rules);
    let mut attempts = Vec::new();
    loop {
        node.end_probes();
        match route.next(candidates, node) {
            RouteStep::Send(attempt) => {
                let rejection = rejections.get(attempts.len()).copied().unwrap_or(Rejection::Final);
                attempts.push(attempt);
                route.rejected(rejection, node);
            }
            RouteStep::Wait(_) | RouteStep::Retry => node.now_ms += 1,
            RouteStep::Fail => return attempts,
        }
    }
}

/// Returns the indexes of the peers that get a request with these rejections.
fn receivers(repetition: Repetition, is_exclusive: bool, rejections: &[Rejection]) -> Vec<u128> {
    let mut node = ModelNode::healthy();
    let rules = RouteRules { is_exclusive, ..node.rules(repetition) };
    attempts(&mut node, rules, &PEERS, rejections).iter().map(|attempt| attempt.node.0).collect()
}

#[test]
fn a_request_that_has_not_run_goes_to_the_next_candidate() {
    let rejections = [Rejection::Declined, Rejection::Unsent, Rejection::Declined];

    assert_eq!(receivers(Repetition::Never, false, &rejections), [0, 1, 2]);
}

#[test]
fn only_a_repeatable_request_goes_on_after_an_unknown_outcome() {
    assert_eq!(receivers(Repetition::Never, false, &[Rejection::Disconnected]), [0]);
    assert_eq!(receivers(Repetition::AskOutcome, false, &[Rejection::Unknown]), [0]);
    assert_eq!(receivers(Repetition::AfterPatience, false, &[Rejection::Unknown]), [0, 1]);
}

#[test]
fn a_lost_node_is_asked_for_the_outcome_and_its_refusal_ends_the_route() {
    let mut node = ModelNode::healthy();
    let rules = node.rules(Repetition::AskOutcome);
    let rejections = [Rejection::Disconnected, Rejection::Unsent, Rejection::Declined];

    let sent = attempts(&mut node, rules, &PEERS, &rejections);

    let sent: Vec<_> = sent.iter().map(|attempt| (attempt.node.0, attempt.asks_outcome)).collect();
    assert_eq!(sent, [(0, false), (0, true), (0, true)]);
}

#[test]
fn a_stalled_node_gets_a_request_twice_more() {
    assert_eq!(receivers(Repetition::Never, false, &[Rejection::Stalled; 4]), [0, 0, 0, 1, 1]);
}

#[test]
fn all_candidates_are_asked_again_while_one_is_starting_or_after_a_move() {
    let starting = [Rejection::Starting, Rejection::Declined, Rejection::Declined];

    assert_eq!(receivers(Repetition::Never, false, &starting), [0, 1, 2, 0]);
    assert_eq!(receivers(Repetition::Never, false, &[Rejection::Declined, Rejection::Moved]), [0, 1, 0]);
}

#[test]
fn the_wait_for_starting_candidates_is_bounded() {
    let mut node = ModelNode::healthy();
    let rules = node.rules(Repetition::Never);

    attempts(&mut node, rules, &[ME], &[Rejection::Starting; 1_000]);

    assert_eq!(node.now_ms, 3_950);
}

#[test]
fn overload_passes_a_request_on_within_the_budget_unless_it_is_exclusive() {
    let mut node = ModelNode::healthy();
    node.hedge_budget = 1;
    let rules = node.rules(Repetition::Never);

    assert_eq!(attempts(&mut node, rules, &PEERS, &[Rejection::Busy; 3]).len(), 2);
    assert_eq!(receivers(Repetition::Never, true, &[Rejection::Busy; 9]), [0; 5]);
}

#[test]
fn a_late_attempt_is_not_left_for_a_node_that_would_refuse() {
    for is_refusing in [false, true] {
        let mut node = ModelNode::healthy();
        node.is_refusing = is_refusing;
        let candidates = [PEERS[0], ME];
        let mut route = Route::new(node.rules(Repetition::AfterSilence));
        route.next(&candidates, &mut node);
        route.watch(&candidates, Duration::from_secs(1), &mut node);

        node.now_ms = 1_000;
        let watch = route.watch(&candidates, Duration::from_secs(1), &mut node);

        assert_eq!(watch == AttemptWatch::Leave, !is_refusing);
    }
}

#[test]
fn a_request_that_this_node_runs_needs_no_probe() {
    let mut node = ModelNode::healthy();
    let rules = node.rules(Repetition::Never);

    let sent = attempts(&mut node, rules, &[ME, PEERS[0]], &[]);

    assert_eq!((sent.len(), node.probes_sent), (1, 0));
}

#[test]
fn a_fast_reply_ends_the_patience_that_slow_probes_have_earned() {
    let node = ModelNode::healthy();
    let at = |ms| node.at(ms);
    let mut contact = Contact::default();
    for sent_ms in [0, 100] {
        contact.begin_probe(at(sent_ms), None);
        contact.end_probe(at(sent_ms), at(sent_ms + 80), true);
    }
    let is_silent_after_200_ms = |mut contact: Contact| {
        contact.begin_probe(at(1_000), None);
        contact.is_silent(at(1_200), 1)
    };
    assert!(!is_silent_after_200_ms(contact));

    contact.answered(at(500), at(502));
    assert!(is_silent_after_200_ms(contact));
}
