//! Histories of transactions with known verdicts.

use super::{Condition::*, Outcome::*, search::WINDOW, *};
use crate::Anomaly;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// Whether the check accepts `history` after a transaction that puts 0 into the keys 0 and 1.
fn accepts(history: &[Transaction]) -> bool {
    let opening = during(0, 0, &[Item::put(0, Absent, 0), Item::put(1, Absent, 0)], Committed);
    let verdict = check_strictly_serializable(&[&[opening], history].concat(), Duration::from_secs(60));
    assert!(!matches!(verdict, Err(Anomaly::TimedOut(_))));
    verdict.is_ok()
}

fn during(invoked: u64, completed: u64, items: &[Item], outcome: Outcome) -> Transaction {
    let [invoked, completed] = [invoked, completed].map(Duration::from_secs);
    Transaction { client: 0, invoked, completed, items: items.to_vec(), outcome }
}

/// Returns a transaction from second 1 to second 5 that replaces 0 with `value` in both keys.
fn transfer(value: u64, outcome: Outcome) -> Transaction {
    during(1, 5, &[Item::put(0, Is(0), value), Item::put(1, Is(0), value)], outcome)
}

fn get(at: u64, key: usize, value: u64) -> Transaction {
    during(at, at, &[Item::check(key, Some(value))], Committed)
}

fn get_both(at: u64, values: [u64; 2]) -> Transaction {
    during(at, at, &[0, 1].map(|key| Item::check(key, Some(values[key]))), Committed)
}

#[test]
fn a_joint_read_sees_all_of_a_transaction_or_none() {
    for outcome in [Committed, Unknown] {
        for values in [[0, 0], [0, 1], [1, 0], [1, 1]] {
            assert_eq!(accepts(&[transfer(1, outcome.clone()), get_both(2, values)]), values[0] == values[1]);
        }
    }
}

#[test]
fn single_reads_see_a_transaction_take_effect_at_one_instant() {
    assert!(accepts(&[transfer(1, Committed), get(2, 0, 0), get(3, 1, 1)]));
    assert!(!accepts(&[transfer(1, Committed), get(2, 0, 1), get(3, 1, 0)]));
}

#[test]
fn a_serializable_but_stale_read_is_rejected() {
    assert!(accepts(&[transfer(1, Committed), get_both(5, [0, 0])]));
    assert!(!accepts(&[transfer(1, Committed), get_both(6, [0, 0])]));
}

#[test]
fn a_lost_update_is_rejected() {
    assert!(accepts(&[transfer(1, Committed), transfer(2, Cancelled(vec![0, 1]))]));
    assert!(!accepts(&[transfer(1, Committed), transfer(2, Committed)]));
    assert!(!accepts(&[transfer(1, Committed), during(2, 3, &[Item::delete(1, Is(0))], Committed)]));
}

#[test]
fn write_skew_is_rejected_on_present_and_absent_keys() {
    for (one, other, held) in [(0, 1, Some(0)), (2, 3, None)] {
        let guarded = |checked, written, outcome| {
            during(1, 2, &[Item::check(checked, held), Item::put(written, Any, 1)], outcome)
        };
        assert!(accepts(&[guarded(one, other, Committed), guarded(other, one, Cancelled(vec![0]))]));
        assert!(!accepts(&[guarded(one, other, Committed), guarded(other, one, Committed)]));
    }
}

#[test]
fn a_read_of_an_aborted_value_is_rejected_and_named() {
    let history = [during(1, 5, &[Item::put(0, Any, 1)], Failed), get(2, 0, 1)];
    let verdict = check_strictly_serializable(&history, Duration::from_secs(60));
    assert_eq!(verdict, Err(Anomaly::NotSerializable(Box::new(get(2, 0, 1)))));
}

#[test]
fn a_cancellation_names_only_false_conditions() {
    let cancelled = |delete, failed| {
        accepts(&[during(1, 2, &[Item::delete(1, Present)], delete), transfer(1, Cancelled(failed))])
    };
    assert!(cancelled(Unknown, vec![1]));
    assert!(!cancelled(Unknown, vec![0, 1]));
    assert!(!cancelled(Failed, vec![1]));
}

#[test]
fn an_unknown_transaction_commits_late_or_never_but_not_twice() {
    let history = [
        during(1, 2, &[Item::put(0, Any, 1), Item::put(1, Any, 1)], Unknown),
        get_both(3, [0, 0]),
        get_both(4, [1, 1]),
        during(5, 6, &[Item::put(0, Is(1), 2)], Committed),
        get_both(7, [1, 1]),
    ];
    assert!(accepts(&history[..2]));
    assert!(accepts(&history[..4]));
    assert!(!accepts(&history));
}

#[test]
fn a_read_decides_the_order_of_writes_several_windows_earlier() {
    let last = 4 * WINDOW as u64;
    let ending_with = |found| {
        let mut history = vec![
            during(1, 3, &[Item::delete(0, Any)], Committed),
            during(2, 3, &[Item::put(0, Any, 1)], Committed),
            during(last, last, &[Item::check(0, found)], Committed),
        ];
        history.extend((4..last).map(|at| get(at, 1, 0)));
        accepts(&history)
    };
    assert_eq!([None, Some(1), Some(0)].map(ending_with), [true, true, false]);
}

#[test]
fn a_long_history_of_sixteen_clients_is_accepted() {
    assert!(accepts(&serial_execution(20_000, 16)));
}

#[test]
fn one_stale_read_in_a_long_history_is_rejected() {
    let history = serial_execution(3 * WINDOW as u64, 3);
    let is_read = |it: &&Transaction| it.items.len() == 4;
    for mut stale in history[..2 * WINDOW].iter().filter(is_read).step_by(50).cloned() {
        stale.invoked += Duration::from_secs(100);
        stale.completed += Duration::from_secs(100);
        assert!(!accepts(&[&history[..], &[stale]].concat()));
    }
}

/// Executes one random transaction a second on four keys, and widens the intervals until about `clients` overlap.
fn serial_execution(length: u64, clients: u64) -> Vec<Transaction> {
    let mut keys = [Some(0), Some(0), None, None];
    let execute = |now: u64| {
        let random =
            |name: &str, bound: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one((now, name)) % bound;
        let one = usize::try_from(random("key", 4)).unwrap();
        let other = (one + 1) % 4;
        let put = |key: usize| Item::put(key, keys[key].into(), now);

        let (items, outcome, commits) = match random("kind", 100) {
            0..30 => ((0..4).map(|key| Item::check(key, keys[key])).collect(), Committed, true),
            30..60 => (vec![put(one), Item::put(other, Is(now), now)], Cancelled(vec![1]), false),
            60..62 => (vec![put(one), put(other)], Unknown, random("commits", 2) == 0),
            62..65 => (vec![put(one), Item::delete(other, keys[other].into())], Committed, true),
            _ => (vec![put(one), put(other)], Committed, true),
        };
        for item in items.iter().filter(|item| commits && item.effect != Effect::Keep) {
            keys[item.key] = (item.effect != Effect::Delete).then_some(now);
        }
        during(now - random("invoked", clients), now + random("completed", clients), &items, outcome)
    };
    (clients..clients + length).map(execute).collect()
}
