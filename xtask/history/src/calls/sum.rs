//! The check of adds. Each decimal digit of a sum is the number of times that one add has counted.

use super::{Action, Call, Rule, Violation};

/// The digits of a `u64`.
const PLACES: u32 = 20;

pub(super) fn check(history: &[Call]) -> Result<(), Violation> {
    for call in history {
        let Some(sum) = observed_sum(call) else { continue };
        for place in 0..PLACES {
            check_digit(history, call, place, digit(sum, place)).map_err(|rule| call.violates(rule))?;
        }
    }
    Ok(())
}

fn check_digit(history: &[Call], reader: &Call, place: u32, count: u64) -> Result<(), Rule> {
    let is_add = |call: &Call| matches!(call.action, Action::Add { place: own, .. } if own == place);
    let has_counted =
        |call: &Call| is_add(call) || observed_sum(call).is_some_and(|sum| digit(sum, place) > 0);

    let is_possible = history.iter().any(|call| is_add(call) && call.invoked <= reader.completed);
    let is_required = is_add(reader) || history.iter().any(|call| has_counted(call) && call.precedes(reader));

    match count {
        0 if is_required => Err(Rule::AddLost),
        1.. if !is_possible => Err(Rule::NeverWritten),
        2.. => Err(Rule::AddRepeated),
        _ => Ok(()),
    }
}

fn observed_sum(call: &Call) -> Option<u64> {
    match call.action {
        _ if !call.is_acknowledged => None,
        Action::Add { sum, .. } => sum,
        Action::GetSum(sum) => Some(sum),
        _ => None,
    }
}

fn digit(sum: u64, place: u32) -> u64 {
    sum / 10_u64.pow(place) % 10
}
