//! A model of puts, deletes, touches and drops of losers at three replicas with skewed clocks, which merge in any order.

use super::*;
use crate::view::view;
use proptest::prelude::*;
use rondel_core::causal::{Actor, Incarnation, VersionVector};
use std::collections::BTreeSet;

const REPLICAS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum ModelStep {
    Put,
    BlindPut,
    Delete,
    Touch,
    DropLosers,
    Merge,
}

/// Steps with their coordinator, and the replica that the client has read.
fn any_steps() -> impl Strategy<Value = Vec<(ModelStep, usize, usize)>> {
    use ModelStep::*;
    let step = prop::sample::select(vec![Put, BlindPut, Delete, Touch, Touch, DropLosers, Merge]);
    prop::collection::vec((step, 0..REPLICAS, 0..REPLICAS), 1..24)
}

fn values(object: &Msg<Object>) -> Vec<Vec<u8>> {
    view(object, 0)
        .into_iter()
        .filter(|sibling| !sibling.is_deleted())
        .map(|sibling| sibling.content.value)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn touches_change_no_winner_and_lose_no_untouched_sibling(steps in any_steps(), skews in [0..20_u64, 0..20, 0..20], allow_mult: bool) {
        let mut replicas = vec![Msg::new(&Object::default()); REPLICAS];
        let mut counters = 1..;
        let mut latest = None;
        let mut unread = BTreeSet::new();

        for (number, (step, at, from)) in (1..).zip(steps) {
            let actor = Actor { incarnation: Incarnation(at as u64), birth: 1 };
            let mut next_dot = || Dot { actor, counter: counters.next().unwrap() };
            let both = merged(replicas[at].clone(), replicas[from].clone());
            let hlc = Hlc((number + skews[at]).max(object::latest(&both).0 >> 16) << 16 | number);

            replicas[at] = match step {
                ModelStep::Merge => both,
                ModelStep::DropLosers => Msg::new(&without_losers(&both, allow_mult)),
                ModelStep::Touch => {
                    let renewal = Renewal { expires_at_ms: Some(1 + number % 2), allow_mult };
                    let touched = renewal.apply(&replicas[from], Some(&replicas[at]), 0, hlc, next_dot());
                    let Some(touched) = touched.unwrap() else { continue };
                    unread.remove(&values(&replicas[from])[0]);
                    touched
                }
                ModelStep::Put | ModelStep::BlindPut | ModelStep::Delete => {
                    let mut context = VersionVector::new();
                    if !matches!(step, ModelStep::BlindPut) {
                        context = replicas[from].vector.to_vector();
                        unread = &unread - &BTreeSet::from_iter(values(&replicas[from]));
                    }
                    let mut content = Content::tombstone();
                    if !matches!(step, ModelStep::Delete) {
                        content = Content::text(number.to_string());
                        unread.insert(content.value.clone());
                    }
                    latest = latest.max(Some((hlc, content.value.clone())));

                    let sibling = Sibling::new(next_dot(), RequestId(number.into()), hlc, content);
                    Msg::new(&Object::written(Some(&replicas[at]), &context, sibling, allow_mult, 0))
                }
            };
        }

        let converged = replicas.into_iter().reduce(merged).unwrap();
        let winner = view(&converged, 0).into_iter().next();
        prop_assert_eq!(winner.map(|winner| (winner.modified(), winner.content.value)), latest);

        let distinct = BTreeSet::from_iter(values(&converged));
        prop_assert_eq!(distinct.len(), values(&converged).len());
        prop_assert!(!allow_mult || unread.is_subset(&distinct));
    }
}

fn dot(counter: u64) -> Dot {
    Dot { actor: Actor { incarnation: Incarnation(1), birth: 1 }, counter }
}

/// Writes `content` at the time `ms`, with the context of `read`.
fn written(
    held: &Msg<Object>,
    read: &Msg<Object>,
    request: RequestId,
    ms: u64,
    content: Content,
) -> Msg<Object> {
    let sibling = Sibling::new(dot(ms), request, Hlc(ms << 16), content);
    Msg::new(&Object::written(Some(held), &read.vector.to_vector(), sibling, true, ms))
}

/// Applies a touch with the timestamp `ms` at a coordinator that holds `held`.
fn touched(held: &Msg<Object>, read: &Msg<Object>, ms: u64, expires_at_ms: u64) -> Msg<Object> {
    let renewal = Renewal { expires_at_ms: Some(expires_at_ms), allow_mult: true };
    let next = dot(held.vector.get(dot(0).actor) + 1);
    renewal.apply(read, Some(held), ms, Hlc(ms << 16), next).unwrap().unwrap()
}

fn expiring(text: &str, expires_at_ms: u64) -> Content {
    Content { expires_at_ms: Some(expires_at_ms), ..Content::text(text) }
}

fn contents(object: &Msg<Object>) -> Vec<Content> {
    view(object, 0).into_iter().map(|sibling| sibling.content).collect()
}

#[test]
fn a_late_touch_undoes_no_later_touch_or_put() {
    let empty = Msg::new(&Object::default());
    let first = written(&empty, &empty, RequestId(1), 10, expiring("first", 100));

    let later_touch = touched(&first, &first, 30, 300);
    assert_eq!(contents(&touched(&later_touch, &first, 20, 900)), [expiring("first", 300)]);

    let later_put = written(&first, &first, RequestId(2), 30, expiring("second", 300));
    assert_eq!(contents(&touched(&later_put, &first, 20, 900)), [expiring("second", 300)]);

    let update = keeping_expiry(RequestId(3), object::latest(&later_put));
    let updated = written(&later_put, &later_put, update, 40, expiring("third", 300));
    assert_eq!(contents(&touched(&updated, &first, 20, 900)), [expiring("third", 300)]);
}

#[test]
fn a_late_attempt_of_a_put_undoes_no_later_touch() {
    let empty = Msg::new(&Object::default());
    let first = written(&empty, &empty, RequestId(1), 10, expiring("value", 100));
    let renewed = touched(&first, &first, 30, 900);

    let late = Sibling::new(dot(20), RequestId(1), Hlc(20 << 16), expiring("value", 110));
    for keeps_siblings in [true, false] {
        let blind = VersionVector::new();
        let both = Msg::new(&Object::written(Some(&renewed), &blind, late.clone(), keeps_siblings, 40));
        assert_eq!(contents(&both), [expiring("value", 900)]);
        assert_eq!(contents(&Msg::new(&without_losers(&both, keeps_siblings))), [expiring("value", 900)]);
    }

    let later = written(&renewed, &empty, RequestId(2), 40, expiring("value", 140));
    assert_eq!(contents(&later), [expiring("value", 140)]);
}

#[test]
fn a_blind_put_does_not_replace_an_update_that_a_touch_keeps_alive() {
    let empty = Msg::new(&Object::default());
    let first = written(&empty, &empty, RequestId(1), 10, expiring("first", 100));
    let update = keeping_expiry(RequestId(2), object::latest(&first));
    let updated = written(&touched(&first, &first, 20, 900), &first, update, 30, expiring("second", 100));

    let both = written(&updated, &empty, RequestId(3), 200, Content::text("blind"));
    assert_eq!(contents(&both), [Content::text("blind"), expiring("second", 900)]);
}

#[test]
fn a_touch_keeps_an_older_sibling_with_its_expiry() {
    let empty = Msg::new(&Object::default());
    let older = written(&empty, &empty, RequestId(1), 10, expiring("older", 100));
    let both = written(&older, &empty, RequestId(2), 20, expiring("newer", 100));
    assert_eq!(contents(&touched(&both, &both, 30, 900)), [expiring("newer", 900), expiring("older", 100)]);
}
