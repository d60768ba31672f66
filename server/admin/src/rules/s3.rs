//! The diagnostic rules for S3 object storage.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
    sentence,
};
use crate::api::{
    s3::{Backlog, NodeReport},
    status::NodeStatus,
};
use indicatif::{HumanCount, HumanDuration};
use std::{collections::BTreeMap, time::Duration};

/// A collector that is further behind is reported. A node's restart or a large deletion causes a shorter lag.
const LAG_MAX: Duration = Duration::from_secs(600);
/// Replication or events that are further behind are reported, even if deliveries succeed.
const DELIVERY_LAG_MAX: Duration = Duration::from_secs(300);

/// The steps that save what can be saved after a loss of metadata.
const AFTER_LOSS: &str = "run `rondel repair salvage DIRECTORY` on the data directories of removed nodes, if you have any; list \
                          damaged objects with `rondel s3 check`, and restore them from a backup; create a private bucket \
                          with an S3 client, and copy the remaining data into it with `rondel s3 lost-found BUCKET`; once that has \
                          succeeded, review the lifecycle rules, and run `rondel s3 gc --force`, which deletes that data permanently";

pub(super) fn findings(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let of_report = |report: &NodeReport| {
        let found = [
            chunks_missing(report),
            sweep_stopped(report),
            collector_behind(report),
            retention_ended(report),
        ];
        found.map(|finding| Some(finding?.about(&report.node)))
    };
    let reports = || nodes.iter().filter_map(|node| node.s3.as_ref());
    let paused = reports().any(|report| report.is_gc_paused).then(gc_paused);
    let outdated = reports().any(|report| report.replicates_as_previous_release).then(replication_outdated);
    reports().flat_map(of_report).flatten().chain(paused).chain(outdated).collect()
}

/// Returns one finding for each target that fails or lags, however many buckets use it.
pub(super) fn backlog_findings(backlogs: &[Backlog]) -> impl Iterator<Item = Finding> {
    let mut worst = BTreeMap::new();
    for backlog in backlogs {
        let known = worst.entry((backlog.is_replication, &backlog.target)).or_insert(backlog);
        *known = std::cmp::max_by_key(*known, backlog, |backlog| (backlog.is_failing, backlog.lag_s));
    }
    worst.into_values().filter_map(delivery_behind)
}

fn delivery_behind(backlog: &Backlog) -> Option<Finding> {
    let lag = Duration::from_secs(backlog.lag_s);
    let rule = match (backlog.is_replication, backlog.is_failing) {
        (true, true) => (Warning, "s3-replication-fails"),
        (false, true) => (Warning, "s3-events-fail"),
        _ if lag <= DELIVERY_LAG_MAX => return None,
        (true, false) => (Warning, "s3-replication-lags"),
        (false, false) => (Warning, "s3-events-lag"),
    };

    let (subject, why) = if backlog.is_replication {
        (
            "S3 replication",
            "The remote lacks recent versions, and lifecycle rules skip them until it has them.",
        )
    } else {
        ("the delivery of S3 events", "Events are queued, but a key with too many drops its oldest.")
    };
    let (verb, remedy) = if backlog.is_failing {
        (
            "fails, and is",
            "remove the cause that `rondel s3 status` shows; the nodes retry by themselves. If the target is \
             permanently gone, remove it from the bucket's configuration",
        )
    } else {
        ("is", "if the lag in `rondel s3 status` keeps growing, speed up the target or write less")
    };
    let what = format!("{subject} to {} {verb} {} behind", backlog.target, HumanDuration(lag));
    Some(Finding::new(rule, what, why, remedy))
}

/// Only a note: copying an old bucket is harmless, and no client should be able to change the doctor's exit code.
fn retention_ended(report: &NodeReport) -> Option<Finding> {
    let bucket = report.ended_retention_bucket.as_ref()?;
    Some(Finding::new(
        (Note, "s3-retention-ended"),
        format!("a write to the bucket {bucket} has asked for a retention whose date had passed"),
        "Its object has only the bucket's default retention, if there is one.",
        "unless a tool has copied old objects, correct the client's clock or its date, and set the retention again",
    ))
}

fn replication_outdated() -> Finding {
    Finding::new(
        (Note, "s3-replication-outdated"),
        "S3 buckets still replicate and notify as the previous release did",
        "COMPLETED may be reported for versions that were never sent, and a late delete marker can hide a newer object.",
        "start all members, which ends this; then run `rondel s3 resync BUCKET` for each replicated bucket",
    )
}

fn gc_paused() -> Finding {
    Finding::new(
        (Warning, "s3-gc-paused"),
        "S3 objects may be outdated, missing or damaged, because a loss of their metadata was accepted",
        "The sweep and the lifecycle rules are paused, since unreferenced data may be the last copy of an object.",
        AFTER_LOSS,
    )
}

fn chunks_missing(NodeReport { node, missing_chunks, .. }: &NodeReport) -> Option<Finding> {
    (*missing_chunks > 0).then(|| {
        let reads = if *missing_chunks == 1 { "read" } else { "reads" };
        Finding::new(
            (Critical, "s3-chunks-missing"),
            format!("{node} has found data of S3 objects missing, in {} {reads}", HumanCount(*missing_chunks)),
            "No replica has a chunk that an object refers to, so downloads of that object fail.",
            format!(
                "list the objects with `rondel s3 check`, and upload them again or run \
                 `rondel backup restore DIRECTORY --bucket s3/BUCKET --key KEY`; then restart {node} to reset its count"
            ),
        )
    })
}

fn sweep_stopped(NodeReport { node, last_sweep, is_gc_paused, .. }: &NodeReport) -> Option<Finding> {
    let sweep = last_sweep.filter(|sweep| sweep.is_stopped && !is_gc_paused)?;
    Some(Finding::new(
        (Warning, "s3-sweep-stopped"),
        format!("the S3 sweep on {node} has found too much unreferenced data, and has deleted none of it"),
        format!(
            "{} of {} chunks belong to no object, and {} keys to no bucket. Their metadata may have been lost.",
            HumanCount(sweep.stray_chunks),
            HumanCount(sweep.chunks),
            HumanCount(sweep.orphaned_keys)
        ),
        AFTER_LOSS,
    ))
}

fn collector_behind(NodeReport { node, gc_lag_ms, gc_error, .. }: &NodeReport) -> Option<Finding> {
    let lag = Duration::from_millis(*gc_lag_ms);
    (lag > LAG_MAX).then(|| {
        let (cause, remedy) = match gc_error {
            Some(error) => {
                (sentence(error), "start the nodes that are down; the collector then catches up by itself")
            }
            None => (
                "A pass is still running.".into(),
                "wait, or overwrite and delete less; `rondel top` shows the load",
            ),
        };
        Finding::new(
            (Warning, "s3-collector-behind"),
            format!("{node} has not completed a pass of S3 garbage collection for {}", HumanDuration(lag)),
            format!("{cause} Deleted and replaced objects still take disk space, and count towards quotas."),
            remedy,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::json;

    #[test]
    fn a_target_that_fails_or_lags_is_reported_once() {
        let backlogs: Vec<Backlog> = serde_json::from_value(json!([
            { "target": "a", "lag_s": 300 },
            { "target": "b", "lag_s": 301 },
            { "target": "b", "is_replication": true, "is_failing": true },
            { "target": "b", "is_replication": true, "lag_s": 900 },
        ]))
        .unwrap();

        let rules = Vec::from_iter(backlog_findings(&backlogs).map(|finding| finding.rule));
        assert_eq!(rules, ["s3-events-lag", "s3-replication-fails"]);
    }

    #[test]
    fn each_problem_has_its_finding_and_a_healthy_node_has_none() {
        for (report, expected) in [
            (
                json!({ "gc_lag_ms": 600_000, "gc_error": "no majority", "last_sweep": { "stray_chunks": 9 } }),
                None,
            ),
            (json!({ "gc_lag_ms": 600_001 }), Some((Warning, "s3-collector-behind"))),
            (json!({ "last_sweep": { "is_stopped": true } }), Some((Warning, "s3-sweep-stopped"))),
            (
                json!({ "is_gc_paused": true, "last_sweep": { "is_stopped": true } }),
                Some((Warning, "s3-gc-paused")),
            ),
            (json!({ "missing_chunks": 1 }), Some((Critical, "s3-chunks-missing"))),
        ] {
            let node = NodeStatus { s3: serde_json::from_value(report.clone()).unwrap(), ..sample().node };
            let found = findings(&[&node, &sample().node]);
            let found: Vec<_> =
                found.iter().map(|finding| (finding.severity, finding.rule.as_str())).collect();
            assert_eq!(found, Vec::from_iter(expected), "{report}");
        }
    }
}
