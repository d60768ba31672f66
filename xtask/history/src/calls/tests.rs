//! Histories with known verdicts.

use super::{Action::*, Consistency::*, Rule::*, *};

const ABSENT: Action = Get(None);

fn during(invoked: u64, completed: u64, action: Action) -> Call {
    let [invoked, completed] = [invoked, completed].map(Duration::from_secs);
    Call { client: String::new(), invoked, completed, action, is_acknowledged: true }
}

/// Returns a history in which call `i` runs from second `2i` to second `2i + 1`.
fn sequence(actions: &[Action]) -> Vec<Call> {
    (0..).zip(actions).map(|(i, action)| during(2 * i, 2 * i + 1, *action)).collect()
}

fn with_unknown(index: usize, actions: &[Action]) -> Vec<Call> {
    let mut history = sequence(actions);
    history[index].is_acknowledged = false;
    history
}

fn broken_rule(history: &[Call], consistency: Consistency) -> Option<Rule> {
    check(history, consistency).err().map(|violation| violation.rule)
}

#[track_caller]
fn assert_verdict(history: &[Call], expected: Option<Rule>) {
    assert_eq!(broken_rule(history, Linearizable), expected);
    assert_eq!(broken_rule(history, OverlappingQuorums), expected);
}

fn get(value: u64) -> Action {
    Get(Some(Stored { value, touch: None }))
}

fn get_touched(value: u64, touch: u64) -> Action {
    Get(Some(Stored { value, touch: Some(touch) }))
}

fn touch(number: u64) -> Action {
    Touch { number, was_found: true }
}

fn add(place: u32) -> Action {
    Add { place, sum: None }
}

#[test]
fn a_sequential_history_of_every_action_is_accepted() {
    let missed = Touch { number: 1, was_found: false };
    let actions =
        [ABSENT, missed, Put(1), get(1), touch(2), get_touched(1, 2), Put(2), get(2), Delete, ABSENT];
    assert_verdict(&sequence(&actions), None);
    assert_verdict(&sequence(&[GetSum(0), add(0), Add { place: 1, sum: Some(11) }, GetSum(11)]), None);
}

#[test]
fn a_write_that_takes_effect_after_its_call_is_rejected() {
    assert_verdict(&sequence(&[Put(1), Put(2), get(2), get(1)]), Some(PutUndone));
    assert_verdict(&sequence(&[Put(1), Delete, get(1)]), Some(DeleteUndone));
    assert_verdict(&sequence(&[Delete, Put(1), ABSENT]), Some(ValueLost));
    assert_verdict(&sequence(&[Put(1), touch(1), Put(2), get_touched(2, 1)]), Some(ExpiryUndone));
    assert_verdict(&sequence(&[Put(1), touch(1), touch(2), get_touched(1, 1)]), Some(ExpiryUndone));
}

#[test]
fn a_lost_write_is_rejected() {
    assert_verdict(&sequence(&[Put(1), ABSENT]), Some(ValueLost));
    assert_verdict(&sequence(&[Put(1), Touch { number: 1, was_found: false }]), Some(ValueLost));
    assert_verdict(&sequence(&[Put(1), touch(1), get(1)]), Some(ExpiryUndone));
}

#[test]
fn a_result_from_no_call_or_a_future_call_is_rejected() {
    assert_verdict(&sequence(&[get(1), Put(1)]), Some(NeverWritten));
    assert_verdict(&sequence(&[Put(1), get_touched(1, 1)]), Some(NeverWritten));
    assert_verdict(&sequence(&[GetSum(1), add(0)]), Some(NeverWritten));
}

#[test]
fn a_put_may_take_effect_twice_only_within_its_call() {
    let repeated_until = |completed| {
        let mut history = sequence(&[get(1), Put(2), get(2), get(1)]);
        history.push(during(0, completed, Put(1)));
        history
    };
    assert_verdict(&repeated_until(6), None);
    assert_verdict(&repeated_until(1), Some(PutUndone));
    assert_eq!(broken_rule(&repeated_until(3), Linearizable), Some(PutUndone));
}

#[test]
fn an_unknown_write_takes_effect_late_or_never_and_excuses_no_other() {
    assert_verdict(&with_unknown(0, &[Put(1), Put(2), get(2), get(1)]), None);
    assert_verdict(&with_unknown(1, &[Put(1), Delete, get(1), Put(2), ABSENT]), None);
    assert_verdict(&with_unknown(2, &[Put(1), Put(2), Put(3), get(1)]), Some(PutUndone));
    assert_verdict(&with_unknown(1, &[Put(1), touch(1), Delete, get_touched(1, 1)]), Some(DeleteUndone));
}

#[test]
fn a_failed_read_says_nothing() {
    assert_verdict(&with_unknown(1, &[Put(1), ABSENT]), None);
    assert_verdict(&with_unknown(1, &[add(0), GetSum(0)]), None);
}

#[test]
fn only_a_linearizable_key_must_keep_an_unknown_write_that_was_read() {
    let history = with_unknown(1, &[Put(1), Put(2), get(2), get(1)]);
    assert_eq!(broken_rule(&history, OverlappingQuorums), None);
    assert_eq!(broken_rule(&history, Linearizable), Some(PutUndone));
}

#[test]
fn an_acknowledged_add_counts_exactly_once() {
    assert_verdict(&sequence(&[add(0), add(1), GetSum(12)]), Some(AddRepeated));
    assert_verdict(&sequence(&[add(0), add(1), GetSum(10)]), Some(AddLost));
    assert_verdict(&sequence(&[Add { place: 0, sum: Some(0) }]), Some(AddLost));
}

#[test]
fn an_unknown_add_counts_at_most_once_and_then_stays() {
    assert_verdict(&with_unknown(0, &[add(0), GetSum(0), GetSum(1)]), None);
    assert_verdict(&with_unknown(0, &[add(0), GetSum(2)]), Some(AddRepeated));
    assert_verdict(&with_unknown(0, &[add(0), GetSum(1), GetSum(0)]), Some(AddLost));
}
