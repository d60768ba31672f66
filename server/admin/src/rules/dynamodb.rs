//! The diagnostic rules for DynamoDB's API. Findings name no table, since they need only `rondel.view`.

use super::{
    Finding,
    Severity::{Note, Warning},
};
use crate::api::status::NodeStatus;
use indicatif::{HumanCount, HumanDuration};
use std::time::Duration;

/// A stream or index that is further behind is reported. The failure of a node causes a shorter lag.
const LAG_MAX: Duration = Duration::from_secs(60);

pub(super) fn findings(nodes: &[&NodeStatus], lag_s: Option<u64>) -> Vec<Finding> {
    let reports = || nodes.iter().filter_map(|node| Some((&node.name, node.dynamodb?)));

    // A node that is joining, or whose report is cached, may not know yet that tables are enabled.
    let is_enabled = reports().any(|(_, report)| report.enabled);
    let unused = reports().next().filter(|_| !is_enabled).map(|_| not_enabled());
    let lagging = lag_s.map(Duration::from_secs).filter(|lag| *lag > LAG_MAX).map(lags);
    let large = reports().filter_map(|(node, report)| Some(too_large(node, report.collection_items_max?)));
    large.chain(lagging).chain(unused).collect()
}

fn not_enabled() -> Finding {
    Finding::new(
        (Note, "dynamodb-not-enabled"),
        "listen.dynamodb is set, but the cluster has not enabled DynamoDB's API",
        "The listener refuses all requests.",
        "run `rondel dynamodb enable`, which can't be undone, or unset listen.dynamodb",
    )
}

fn lags(lag: Duration) -> Finding {
    Finding::new(
        (Warning, "dynamodb-lags"),
        format!("a table's stream or global index is {} behind", HumanDuration(lag)),
        "Its readers don't see recent changes yet, and writes to an item with too many pending changes are throttled.",
        "start the nodes that are down; if the table's lag in `rondel dynamodb status` keeps growing, write less or add nodes",
    )
}

fn too_large(node: &str, items: u64) -> Finding {
    Finding::new(
        (Warning, "group-too-large"),
        format!("{node} has counted {} items with one partition key in a table or global index", HumanCount(items)),
        "All data and requests of an item collection go to the same replicas, however many nodes are added.",
        format!(
            "find it with `rondel dynamodb status` on {node}, and use more partition keys or recreate it with the tag \
             rondel:spread; this warning ends a day after the count"
        ),
    )
    .about(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::json;

    #[test]
    fn each_problem_has_one_finding_and_a_healthy_cluster_has_none() {
        let enabled = || json!({ "enabled": true });
        for (reports, lag_s, expected) in [
            ([json!(null), json!(null)], None, None),
            ([json!({}), enabled()], Some(60), None),
            ([json!({}), json!({})], None, Some("dynamodb-not-enabled")),
            ([enabled(), enabled()], Some(61), Some("dynamodb-lags")),
            (
                [enabled(), json!({ "enabled": true, "collection_items_max": 100_001 })],
                None,
                Some("group-too-large"),
            ),
        ] {
            let nodes = reports.map(|report| NodeStatus {
                dynamodb: serde_json::from_value(report).unwrap(),
                ..sample().node
            });

            let rules =
                Vec::from_iter(findings(&nodes.each_ref(), lag_s).into_iter().map(|finding| finding.rule));
            assert_eq!(rules, expected.as_slice());
        }
    }
}
