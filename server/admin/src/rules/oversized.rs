//! The diagnostic rule for oversized keys: concurrent writes have made them larger than any one write may be.

use super::{
    Finding,
    Severity::{Critical, Warning},
};
use crate::api::{status::NodeStatus, vitals::OversizedKey};
use indicatif::HumanBytes;
use std::{cmp::Reverse, collections::BTreeSet};

/// Smaller keys get their findings once these are resolved.
const FINDINGS_MAX: usize = 10;

pub(super) fn findings(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let of_node = nodes.iter().filter_map(|node| Some((&node.name, node.vitals.as_ref()?)));
    let mut replicas: Vec<_> =
        of_node.flat_map(|(node, vitals)| vitals.oversized_keys.iter().map(move |key| (node, key))).collect();
    replicas.sort_by_key(|(_, key)| Reverse(key.bytes));

    let mut named = BTreeSet::new();
    replicas.retain(|(_, key)| named.insert(&key.name));
    replicas.into_iter().take(FINDINGS_MAX).map(|(node, key)| finding(node, key)).collect()
}

fn finding(node: &str, key: &OversizedKey) -> Finding {
    let what = format!("{} has grown to {}", key.name.as_deref().unwrap_or("a key"), HumanBytes(key.bytes));
    let remedy = "replace its siblings with one value, remove elements from it, or delete it";

    match key.is_sendable {
        true => Finding::new(
            (Warning, "key-oversized"),
            what,
            "Concurrent writes have merged into more than one write may have. It takes only writes that shrink it, and each read \
             or transfer of it needs many times its size in memory.",
            remedy,
        ),
        false => Finding::new(
            (Critical, "key-unsendable"),
            what,
            "It is too large for one message between nodes. Only its owners can read it, and backups and links skip it.",
            format!("send the request to {node}, and {remedy}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::json;

    #[test]
    fn each_key_is_reported_once_and_named_only_to_administrators() {
        let mut status = sample();
        let keys = json!([
            { "name": "t/b/large", "bytes": 70 << 20, "is_sendable": true },
            { "name": "t/b/huge", "bytes": 300 << 20, "is_sendable": false },
        ]);
        status.node.vitals = serde_json::from_value(json!({ "oversized_keys": keys })).unwrap();
        status.others = vec![status.node.clone()];
        let reported = |findings: &[Finding]| -> Vec<String> {
            let own = findings.iter().filter(|finding| finding.rule.starts_with("key-"));
            own.map(|finding| format!("{}: {}", finding.rule, finding.what)).collect()
        };

        status.evaluate_rules();
        assert_eq!(
            reported(&status.findings),
            [
                "key-unsendable: t/b/huge has grown to 300.00 MiB",
                "key-oversized: t/b/large has grown to 70.00 MiB"
            ]
        );

        status.hide_keys();
        assert_eq!(reported(&status.findings), ["key-unsendable: a key has grown to 300.00 MiB"]);
        assert!(!serde_json::to_string(&status).unwrap().contains("t/b/"));
    }
}
