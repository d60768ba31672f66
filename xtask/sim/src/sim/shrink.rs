//! Shrinks a failing plan to the parts that cause its failure.

use super::{
    plan::Plan,
    run::{Report, Violation, run},
};

/// Leaves out one part after another, for as long as the plan fails in the same way. Returns the last plan that did.
///
/// Each such plan goes to `on_step`, so that an interrupted search is of use too.
pub(super) fn shrink(
    mut plan: Plan,
    mut report: Report,
    on_step: impl Fn(&Plan) -> anyhow::Result<()>,
) -> anyhow::Result<(Plan, Report)> {
    let wanted = report.violations.first().map(signature);
    // A part that was needed may become needless once others are gone, so the search goes round.
    let mut index = 0;
    let mut misses = 0;
    loop {
        let mut simpler = plan.simpler();
        if misses >= simpler.len() {
            return Ok((plan, report));
        }

        index %= simpler.len();
        let candidate = simpler.swap_remove(index);
        let outcome = run(&candidate, None);
        if outcome.violations.iter().any(|violation| Some(signature(violation)) == wanted) {
            (plan, report, misses) = (candidate, outcome, 0);
            on_step(&plan)?;
        } else {
            index += 1;
            misses += 1;
        }
    }
}

/// Returns the words of a violation without its values. Times, keys and nodes change as a plan shrinks.
fn signature(violation: &Violation) -> String {
    let headline = violation.0.lines().next().unwrap_or_default();
    let mut depth = 0_u32;
    let outside_lists = headline.chars().filter(|char| {
        depth += u32::from("{[(".contains(*char));
        depth = depth.saturating_sub("}])".contains(*char).into());
        depth == 0 && char.is_alphabetic()
    });
    outside_lists.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_are_the_same_if_only_their_values_differ() {
        let of = |text: &str| signature(&Violation(text.into()));
        let stale = of("at 3.1s, key 2: {7, 9} lacks a write\n  Put");
        assert_eq!(stale, of("at 12.5s, key 0: {Some(1)} lacks a write\n  Delete"));
        assert_ne!(stale, of("at 3.1s, key 2: {7, 9} was never written"));
    }
}
