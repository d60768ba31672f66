//! Diagnostic rules for wrong clocks and what they leave behind.

use super::{
    Finding,
    Severity::{Note, Warning},
};
use crate::api::{status::NodeStatus, vitals::Vitals};
use indicatif::HumanDuration;
use std::time::Duration;

/// The clock skew beyond which a node avoids coordinating updates.
const SKEW_MAX_MS: u64 = 1_000;
/// Drift and ordinary steps of NTP stay below this.
const JUMP_MAX_MS: u64 = 60_000;
/// A restart of the whole cluster stays below this.
const OUTAGE_MAX_MS: u64 = 3_600_000;
/// Wrong clocks are likelier than an outage of more than a week.
const LIKELY_OUTAGE_MAX_MS: u64 = 7 * 86_400_000;

/// Detects a clock that differs from those of the other members.
pub(super) fn skew(name: &str, vitals: &Vitals, speaking: &[&NodeStatus]) -> Option<Finding> {
    let behind_ms = vitals.clock_behind_ms;
    if behind_ms.unsigned_abs() <= SKEW_MAX_MS {
        return None;
    }

    let side = if behind_ms > 0 { "behind" } else { "ahead of" };
    let offset = format!("the clock of {name} is {} {side}", length(behind_ms));
    if let Some(rival) = only_rival(name, speaking) {
        return Some(Finding::new(
            (Warning, "clock-off"),
            format!("{offset} that of {rival}"),
            "No third node answers, so either clock may be the wrong one. For data, both nodes use the clock that \
             fits the time on which a majority last agreed.",
            "check `date` and `timedatectl` on both hosts, and synchronize the wrong clock with NTP",
        ));
    }
    Some(Finding::new(
        (Warning, "clock-off"),
        format!("{offset} the others"),
        "It uses the time of the majority for data, and other nodes coordinate its writes. It checks certificates and \
         S3 signatures by its own clock, so it may refuse clients.",
        "synchronize the clock with NTP (`timedatectl` shows the status); the node detects the correction automatically. \
         Do so before you restart it",
    ))
}

/// Returns the only other node that answers, if it finds its own clock off too.
fn only_rival<'a>(name: &str, speaking: &[&'a NodeStatus]) -> Option<&'a str> {
    let &[first, second] = speaking else { return None };
    let other = if first.name == name { second } else { first };
    (other.vitals.as_ref()?.clock_behind_ms.unsigned_abs() > SKEW_MAX_MS).then_some(&other.name)
}

/// Detects the problems that concern the whole cluster.
pub(super) fn findings(speaking: &[&NodeStatus]) -> Vec<Finding> {
    let greatest_above = |limit_ms, field: fn(&Vitals) -> i64| {
        let values = speaking.iter().filter_map(|node| node.vitals.as_ref()).map(field);
        values.max_by_key(|ms| ms.unsigned_abs()).filter(|ms| ms.unsigned_abs() > limit_ms)
    };

    let jump = greatest_above(JUMP_MAX_MS, |vitals| vitals.clock_jump_ms).map(jump);
    let lag = greatest_above(OUTAGE_MAX_MS, |vitals| vitals.clock_unconfirmed_ms).map(unconfirmed);
    let future = greatest_above(JUMP_MAX_MS, |vitals| vitals.future_timestamp_ms).map(future_timestamps);
    jump.or(lag).into_iter().chain(future).collect()
}

/// Drops the advice to make a backup while the clocks have jumped. The backup would get a wrong date.
pub(super) fn drop_ages(found: &mut Vec<Finding>) {
    if found.iter().any(|finding| finding.rule == "clocks-jumped") {
        found.retain(|finding| finding.rule != "backup-old");
    }
}

fn jump(ahead_ms: i64) -> Finding {
    let (direction, effect) = match ahead_ms {
        1.. => (
            "ahead",
            "Values read as expired and timers fire by the new time, but nothing is deleted by it yet.",
        ),
        _ => ("back", "The cluster ignores the jump for now."),
    };
    Finding::new(
        (Warning, "clocks-jumped"),
        format!("most clocks have jumped {direction} by {}", length(ahead_ms)),
        format!("{effect} A time that lasts for `store.reap_after_s` (a day by default) is believed."),
        "check `date` on the nodes; if it is wrong, correct their time server before then, and otherwise wait",
    )
}

fn unconfirmed(lag_ms: i64) -> Finding {
    let is_likely = lag_ms.unsigned_abs() <= LIKELY_OUTAGE_MAX_MS;
    Finding::new(
        if is_likely { (Note, "time-unconfirmed") } else { (Warning, "time-unconfirmed") },
        format!("the clocks advanced by {} while most nodes were down", length(lag_ms)),
        "Garbage collection, lifecycle rules, the expiry of consistent keys and the end of retentions are late by that much, until the cluster has run \
         for up to twice `store.reap_after_s` (a day by default). Values already read as expired by the new time, and \
         are then deleted by it.",
        "if the outage was not that long, correct the clocks now; otherwise wait, or run `rondel cluster confirm-time`",
    )
}

fn future_timestamps(ahead_ms: i64) -> Finding {
    Finding::new(
        (Note, "future-timestamps"),
        format!("some keys may have timestamps up to {} in the future", length(ahead_ms)),
        "They were written while clocks were ahead. Under last-write-wins they can beat a concurrent newer write. \
         Other keys are not affected.",
        "update such keys with the context of a read, which always replaces the value that was read",
    )
}

/// Formats the size of an offset.
fn length(offset_ms: i64) -> String {
    let length = Duration::from_millis(offset_ms.unsigned_abs());
    match length.as_secs() {
        ..120 => format!("{:.1} s", length.as_secs_f64()),
        // `HumanDuration` would count a year in weeks.
        seconds @ 172_800.. => format!("{} days", (seconds + 43_200) / 86_400),
        _ => HumanDuration(length).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;

    const YEAR_MS: i64 = 365 * 86_400_000;

    fn found(clock_unconfirmed_ms: i64, clock_jump_ms: i64, future_timestamp_ms: i64) -> Vec<String> {
        let mut node = sample().node;
        node.vitals =
            Some(Vitals { clock_unconfirmed_ms, clock_jump_ms, future_timestamp_ms, ..Vitals::default() });
        findings(&[&node, &node]).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn of_two_clocks_that_disagree_neither_is_called_the_wrong_one() {
        let node = |name: &str, clock_behind_ms| NodeStatus {
            name: name.to_owned(),
            vitals: Some(Vitals { clock_behind_ms, ..Vitals::default() }),
            ..sample().node
        };
        let [first, second, third] = [node("n1", YEAR_MS), node("n2", -YEAR_MS), node("n3", 0)];
        let what =
            |speaking: &[&NodeStatus]| skew("n1", first.vitals.as_ref().unwrap(), speaking).unwrap().what;

        assert_eq!(what(&[&first, &second]), "the clock of n1 is 365 days behind that of n2");
        assert_eq!(what(&[&first, &second, &third]), "the clock of n1 is 365 days behind the others");
    }

    #[test]
    fn a_jump_an_outage_and_future_timestamps_are_each_reported_once() {
        assert!(found(90_000, 2_000, 4_000).is_empty());
        assert_eq!(found(YEAR_MS, YEAR_MS, 0), ["most clocks have jumped ahead by 365 days"]);
        assert_eq!(found(-7_200_000, -7_200_000, 0), ["most clocks have jumped back by 2 hours"]);
        assert_eq!(found(7_200_000, 0, 0), ["the clocks advanced by 2 hours while most nodes were down"]);
        assert_eq!(found(0, 0, YEAR_MS - 9), ["some keys may have timestamps up to 365 days in the future"]);
    }
}
