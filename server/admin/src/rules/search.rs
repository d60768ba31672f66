//! The diagnostic rules for search indexes.

use super::{
    Finding,
    Severity::{Note, Warning},
    sentence,
};
use crate::{
    api::{search::Shard, status::NodeStatus},
    escape::shell_word,
};
use indicatif::{HumanCount, HumanDuration};
use std::{collections::BTreeSet, time::Duration};

/// A node that is further behind is reported. A burst of writes causes a shorter lag.
const LAG_MAX: Duration = Duration::from_secs(10);

pub(super) fn findings(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let reports = || nodes.iter().filter_map(|node| node.search.as_ref());
    let unknown: BTreeSet<&String> = reports().flat_map(|report| &report.unknown_indexes).collect();
    let shards = reports().flat_map(|report| &report.shards);
    shards.flat_map(of_shard).chain(unknown.into_iter().map(|index| unknown_index(index))).collect()
}

fn of_shard(shard: &Shard) -> impl Iterator<Item = Finding> {
    let progress = stopped(shard).or_else(|| building(shard)).or_else(|| behind(shard));
    progress.into_iter().chain(corrupt(shard)).map(|finding| finding.about(&shard.node))
}

fn stopped(Shard { node, index, error, .. }: &Shard) -> Option<Finding> {
    Some(Finding::new(
        (Warning, "search-behind"),
        format!("{node} has stopped updating the search index {index}"),
        format!("{} {CONSEQUENCE}", sentence(error.as_ref()?)),
        "remove the cause; the node then catches up by itself",
    ))
}

fn building(shard: &Shard) -> Option<Finding> {
    let Shard { node, index, unverified_cells, .. } = shard;
    (*unverified_cells > 0).then(|| {
        Finding::new(
            (Note, "search-building"),
            format!("{node} is building or checking the search index {index}: {} %", shard.verified_percent()),
            "The index is new or has changed, or the node has restarted. Searches use its previous version or other \
             replicas, and wait if there are none.",
            "wait; `rondel search status` shows the progress",
        )
    })
}

fn behind(Shard { node, index, queued, lag_ms, .. }: &Shard) -> Option<Finding> {
    let lag = Duration::from_millis(*lag_ms);
    (lag > LAG_MAX).then(|| {
        Finding::new(
            (Warning, "search-behind"),
            format!("{node}: the search index {index} is {} behind", HumanDuration(lag)),
            format!("{} changed keys wait to be indexed. {CONSEQUENCE}", HumanCount(*queued)),
            "slow down the writes to the index's buckets, index fewer fields, or add nodes; `rondel top` shows the load",
        )
    })
}

/// The count stays until the node restarts, so the finding needs attention only until the index is rebuilt.
fn corrupt(Shard { node, index, corrupt_segments, unverified_cells, .. }: &Shard) -> Option<Finding> {
    let (rule, state) = match *unverified_cells {
        0 => ((Note, "search-segment-corrupt"), "has rebuilt"),
        _ => ((Warning, "search-segment-corrupt"), "is rebuilding"),
    };
    (*corrupt_segments > 0).then(|| {
        let segments = if *corrupt_segments == 1 { "segment" } else { "segments" };
        Finding::new(
            rule,
            format!("{node} has found {corrupt_segments} corrupt {segments} of the search index {index}"),
            format!("No data is lost: the node {state} that part of the index from its objects."),
            "check the node's disk, and replace it if this recurs",
        )
    })
}

fn unknown_index(index: &str) -> Finding {
    let name = shell_word(index);
    Finding::new(
        (Warning, "search-index-unknown"),
        format!("a bucket or bucket type names the search index {name}, which does not exist"),
        "Its objects are stored, but not indexed. The property may have come from a backup or a linked cluster.",
        format!(
            "create the index with `rondel search create {name}`, or run `rondel search detach {name} BUCKET`"
        ),
    )
}

const CONSEQUENCE: &str =
    "Searches use other replicas, and wait or fail for a partition that has too few with a current index.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::status::tests::sample, rules::Severity};
    use serde_json::{Value, json};

    /// Evaluates the rules for two nodes that name the same unknown indexes. The first also has this shard.
    fn found(shard: &Value, unknown: &[&str]) -> Vec<(Severity, String)> {
        let node = |shards: Value| NodeStatus {
            search: serde_json::from_value(json!({ "shards": shards, "unknown_indexes": unknown })).unwrap(),
            ..sample().node
        };
        let findings = findings(&[&node(json!([shard])), &node(json!([])), &sample().node]);
        findings.into_iter().map(|finding| (finding.severity, finding.rule)).collect()
    }

    #[test]
    fn each_state_of_an_index_has_its_finding_and_a_current_index_has_none() {
        for (shard, expected) in [
            (json!({ "queued": 50, "lag_ms": 10_000 }), vec![]),
            (json!({ "lag_ms": 10_001 }), vec![(Warning, "search-behind")]),
            (json!({ "unverified_cells": 1, "lag_ms": 60_000 }), vec![(Note, "search-building")]),
            (json!({ "unverified_cells": 1, "error": "the disk is full" }), vec![(Warning, "search-behind")]),
            (json!({ "corrupt_segments": 1 }), vec![(Note, "search-segment-corrupt")]),
            (
                json!({ "corrupt_segments": 1, "unverified_cells": 9 }),
                vec![(Note, "search-building"), (Warning, "search-segment-corrupt")],
            ),
        ] {
            let expected: Vec<_> =
                expected.into_iter().map(|(severity, rule)| (severity, rule.to_owned())).collect();
            assert_eq!(found(&shard, &[]), expected, "{shard}");
        }
    }

    #[test]
    fn an_unknown_index_is_reported_once_for_the_cluster() {
        assert_eq!(found(&json!({}), &["people"]), [(Warning, "search-index-unknown".to_owned())]);
    }
}
