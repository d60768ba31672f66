//! A model of puts, deletes and touches at three replicas with skewed clocks, which merge in any order.

use super::*;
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
    Merge,
}

/// Steps with their coordinator, and the replica that the client has read.
fn any_steps() -> impl Strategy<Value = Vec<(ModelStep, usize, usize)>> {
    use ModelStep::*;
    let step = prop::sample::select(vec![Put, BlindPut, Delete, Touch, Touch, Merge]);
    prop::collection::vec((step, 0..REPLICAS, 0..REPLICAS), 1..24)
}

fn values(object: &Msg<Object>) -> Vec<Vec<u8>> {
    object::view(object, 0)
        .into_iter()
        .filter(|sibling| !sibling.is_deleted())
        .map(|sibling| sibling.content.value)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn touches_change_no_winner_and_lose_no_sibling(steps in any_steps(), skews in [0..20_u64, 0..20, 0..20], allow_mult: bool) {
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
                ModelStep::Touch => {
                    let touch = Touch { read: Object::default(), expires_at_ms: Some(1 + number % 2), allow_mult };
                    let Some(touched) = touch.apply(&both, 0, hlc, || Ok(next_dot())).unwrap() else { continue };
                    Msg::new(&touched)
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
        let winner = object::view(&converged, 0).into_iter().next();
        prop_assert_eq!(winner.map(|winner| (winner.modified(), winner.content.value)), latest);

        let distinct = BTreeSet::from_iter(values(&converged));
        prop_assert_eq!(distinct.len(), values(&converged).len());
        prop_assert!(!allow_mult || unread.is_subset(&distinct));
    }
}
