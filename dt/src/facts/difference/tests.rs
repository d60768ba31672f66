use super::*;
use crate::facts::merge;
use rondel_core::{env::Rng, vnode::Merged};

const COUNTER: &[u8] = b"\x01\0";
const SEEDS: u64 = 2_000;
const STEPS: usize = 14;

fn update(facts: &Facts, node: u64, change: impl FnOnce(&mut Draft)) -> Facts {
    let actor = Actor { incarnation: Incarnation(node), birth: 1 };
    let mut draft = Draft::new(facts.clone(), Dot { actor, counter: facts.vector.get(actor) + 1 }, None);
    draft.keep_resets(VersionVector::default());
    change(&mut draft);
    draft.finish()
}

fn add(facts: &Facts, node: u64, by: i128) -> Facts {
    update(facts, node, |draft| add_to_own_share(draft, COUNTER.into(), by))
}

fn delete(facts: &Facts, node: u64) -> Facts {
    update(facts, node, |draft| draft.remove(&[]))
}

fn with(facts: &Facts, name: u8) -> Facts {
    update(facts, 1, |draft| draft.state(element(name), None))
}

fn element(name: u8) -> Vec<u8> {
    vec![2, 0, 0, 1, name]
}

fn merged(one: &Facts, other: &Facts) -> Facts {
    match merge(&Msg::new(one), &Msg::new(other)) {
        Merged::Held => one.clone(),
        Merged::Incoming => other.clone(),
        Merged::Both(both) => both,
    }
}

fn count(facts: &Facts) -> i128 {
    sum(facts.net_facts().iter())
}

fn rewind<'a>(from: &'a Facts, to: &'a Facts, at_ms: u64, has_resets: bool) -> Difference<'a> {
    Difference { from, to, at_ms, undoes_ms: None, has_resets }
}

fn undo<'a>(rewind: &Difference<'a>, at_ms: u64) -> Difference<'a> {
    Difference { from: rewind.to, to: rewind.from, at_ms, undoes_ms: Some(rewind.at_ms), ..*rewind }
}

#[test]
fn a_counter_keeps_concurrent_increments_and_two_attempts_count_once() {
    for has_resets in [false, true] {
        let good = add(&Facts::default(), 1, 5);
        let bad = add(&good, 1, 1_000_000);
        let attempt = |at_ms| rewind(&bad, &good, at_ms, has_resets).apply(bad.clone()).unwrap();

        let concurrent = add(&bad, 1, 1);
        assert_eq!(count(&merged(&merged(&attempt(7), &attempt(9)), &concurrent)), 6);
    }
}

#[test]
fn a_busy_counter_is_rewound_undone_and_rewound_further() {
    for has_resets in [false, true] {
        let first = add(&Facts::default(), 1, 5);
        let second = add(&first, 2, 100);
        let third = add(&second, 1, 1_000);

        let late = rewind(&third, &second, 7, has_resets);
        let held = add(&late.apply(add(&third, 2, 1)).unwrap(), 1, 1);
        assert_eq!(count(&held), 107);
        assert_eq!(late.apply(held.clone()), Some(held.clone()), "a retry changes nothing");
        assert_eq!(rewind(&third, &second, 8, has_resets).verdict(&held), RewindVerdict::Reached);

        let held = undo(&late, 3).apply(held).unwrap();
        assert_eq!(count(&held), 1_107);
        let held = rewind(&third, &second, 20, has_resets).apply(held).unwrap();
        assert_eq!(count(&held), 107);

        let early = rewind(&second, &first, 30, has_resets).apply(held);
        assert_eq!(early.as_ref().map(count), has_resets.then_some(7));
    }
}

#[test]
fn any_later_change_of_a_set_is_a_conflict() {
    let good = with(&Facts::default(), b'a');
    let bad = with(&update(&good, 1, |draft| draft.remove(&element(b'a'))), b'b');
    let forward = rewind(&bad, &good, 7, true);
    for later in [with(&bad, b'c'), with(&bad, b'b'), delete(&bad, 1)] {
        assert_eq!(forward.apply(later), None);
    }

    let rewound = forward.apply(bad.clone()).unwrap();
    assert_eq!(rewound.content(), good.content());
    for later in [with(&rewound, b'c'), with(&rewound, b'a'), delete(&rewound, 1)] {
        assert_eq!(undo(&forward, 9).apply(later), None);
    }
    assert_eq!(undo(&forward, 9).apply(rewound).unwrap().content(), bad.content());
}

#[test]
fn a_counter_that_a_client_has_deleted_is_a_conflict() {
    for has_resets in [false, true] {
        let good = add(&Facts::default(), 1, 5);
        let bad = add(&good, 1, 100);
        let forward = rewind(&bad, &good, 7, has_resets);
        assert_eq!(forward.apply(add(&delete(&bad, 1), 1, 1)), None);

        let rewound = forward.apply(bad.clone()).unwrap();
        assert_eq!(undo(&forward, 9).apply(delete(&rewound, 1)), None);
    }
}

/// Three replicas count, delete and merge, while an operator with a wrong clock rewinds and undoes through any of them.
/// Returns the seeds in which a replica shows a sum that no set of the increments has, or one loses an increment.
fn seeds_with_wrong_sums(has_resets: bool) -> usize {
    // Each increment has a hexadecimal digit of its own, which must be 0 or 1.
    let digit = |number: usize| 1_i128 << (4 * number);
    let ones: i128 = (0..STEPS + 2).map(digit).sum();

    let is_wrong = |seed: &u64| {
        let mut rng = Rng::from_seed(*seed);
        let good = add(&Facts::default(), 1, digit(0));
        let bad = add(&good, 2, digit(1));
        let mut replicas = [bad.clone(), bad.clone(), bad.clone()];
        let mut planned_ms = 100;
        let mut later = 0;

        for step in 2..STEPS + 2 {
            let at = rng.index(replicas.len());
            let held = &replicas[at];
            let node = at as u64 + 1;
            let changed = match rng.below(6) {
                0 => {
                    later += digit(step);
                    Some(add(held, node, digit(step)))
                }
                1 if seed.is_multiple_of(2) => Some(delete(held, node)),
                2 => {
                    planned_ms = 100 + rng.below(100);
                    rewind(&bad, &good, planned_ms, has_resets).apply(held.clone())
                }
                3 => undo(&rewind(&bad, &good, planned_ms, has_resets), 100 + rng.below(100))
                    .apply(held.clone()),
                _ => Some(merged(held, &replicas[rng.index(replicas.len())])),
            };
            replicas[at] = changed.unwrap_or_else(|| held.clone());
            if count(&replicas[at]) & !ones != 0 {
                return true;
            }
        }

        let total = count(&merged(&merged(&replicas[0], &replicas[1]), &replicas[2]));
        total & !ones != 0 || !seed.is_multiple_of(2) && total & (later | digit(0)) != later | digit(0)
    };
    (0..SEEDS).filter(is_wrong).count()
}

#[test]
fn no_race_gives_a_counter_a_sum_that_it_never_had() {
    assert_eq!(seeds_with_wrong_sums(true), 0);
}

#[test]
fn a_compensation_can_outlive_a_delete() {
    assert!(seeds_with_wrong_sums(false) > 0);
}
