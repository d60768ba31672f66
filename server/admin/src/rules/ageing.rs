//! Diagnostic rules for fixed capacities, tombstones, and the history of values. These accumulate over time.

use super::{
    Finding,
    Severity::{Note, Warning},
};
use crate::api::{status::NodeStatus, vitals::Vitals};
use std::collections::BTreeSet;

const NEARLY_FULL: f64 = 0.8;

pub(super) fn findings(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let vitals: Vec<&Vitals> = nodes.iter().filter_map(|node| node.vitals.as_ref()).collect();

    // The capacities belong to the cluster, so one node's report is enough.
    let capacities = vitals.iter().map(|vitals| &vitals.capacities).find(|capacities| !capacities.is_empty());
    let full = capacities.into_iter().flatten().filter(|(_, used)| **used >= NEARLY_FULL);
    full.map(|(name, used)| capacity(name, *used))
        .chain(blocked_collection(&vitals))
        .chain(long_value(&vitals))
        .collect()
}

fn capacity(name: &str, used: f64) -> Finding {
    let (what, remedy) = match name {
        "cluster_state" => (
            "the cluster state",
            "reset buckets, and delete the bucket types, users, access keys, quotas and search schemas that are not needed",
        ),
        "definition" => (
            "the largest user, bucket or search schema",
            "shorten the largest properties or search schema, move a user's grants to groups, or revoke all of a user's \
             certificates with `--all`",
        ),
        "feeds" => ("the number of feeds", "delete feeds: `rondel feed list` shows them"),
        "search_definitions" => {
            ("the size of all search schemas", "delete schemas: `rondel search schema` lists them")
        }
        "search_indexes" => {
            ("the number of search indexes", "delete indexes: `rondel search status` shows them")
        }
        "members" => ("the number of members", "use larger nodes, or a second cluster"),
        other => (other, "remove what is not needed"),
    };
    Finding::new(
        (Warning, "capacity-nearly-full"),
        format!("{what} is at {:.0} % of its limit", used * 100.0),
        "Additions are refused at the limit.",
        remedy,
    )
}

fn blocked_collection(vitals: &[&Vitals]) -> Option<Finding> {
    let blockers = vitals.iter().flat_map(|vitals| &vitals.garbage_collection.blocked_by);
    let names = Vec::from_iter(blockers.map(String::as_str).collect::<BTreeSet<_>>());

    (!names.is_empty()).then(|| {
        Finding::new(
            (Note, "collection-blocked"),
            format!("garbage collection waits for {}", names.join(", ")),
            "Tombstones and expired values keep their space, and counters are not folded.",
            "start the node, or remove it permanently; `rondel cluster members` lists the removed ones, and `rondel repair status` \
             what waits. To give up the data of a node that was removed by force: `rondel cluster forget NODE`",
        )
    })
}

fn long_value(vitals: &[&Vitals]) -> Option<Finding> {
    let collections = vitals.iter().map(|vitals| &vitals.garbage_collection);
    let values =
        collections.filter_map(|collection| Some((collection.longest.as_ref()?, collection.is_linked)));
    let (value, is_linked) = values.max_by_key(|(value, _)| value.actors)?;

    let (why, remedy) = if is_linked {
        (
            "It grows with every restart: counters are not folded while the cluster has a link, or for 30 days afterwards.",
            "write the value to a new key and delete the old one; a value without counters also shrinks after a day without writes",
        )
    } else {
        (
            "It shrinks once all members have been up and upgraded, and no slot has moved, for `store.reap_after_s`.",
            "wait, or resolve the other findings",
        )
    };
    Some(Finding::new(
        (Note, "history-long"),
        format!(
            "{} holds the history of {} restarts",
            value.name.as_deref().unwrap_or("a value"),
            value.actors
        ),
        why,
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::{Value, json};

    fn problems(vitals: Value) -> Vec<String> {
        let mut node = sample().node;
        node.vitals = serde_json::from_value(vitals).unwrap();
        findings(&[&node, &node]).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn a_capacity_is_reported_once_from_80_percent() {
        let vitals = json!({ "capacities": { "feeds": 0.79, "cluster_state": 0.8 } });
        assert_eq!(problems(vitals), ["the cluster state is at 80 % of its limit"]);
    }

    #[test]
    fn the_blocking_member_and_the_long_value_are_named() {
        let collection = json!({ "blocked_by": ["b"], "longest": { "name": "t/b/k", "actors": 70 } });
        assert_eq!(
            problems(json!({ "garbage_collection": collection })),
            ["garbage collection waits for b", "t/b/k holds the history of 70 restarts"]
        );
    }
}
