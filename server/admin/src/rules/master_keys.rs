//! The diagnostic rules for the master keys of S3 encryption.

use super::{
    Finding,
    Severity::{Critical, Warning},
    sentence,
};
use crate::api::{master_keys::NodeKeys, status::NodeStatus};

pub(super) fn findings(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let reports: Vec<(&str, &NodeKeys)> = nodes
        .iter()
        .filter_map(|node| Some((&*node.name, node.s3.as_ref()?.master_keys.as_ref()?)))
        .collect();

    let mut found: Vec<Finding> = reports
        .iter()
        .filter_map(|(node, keys)| {
            Some(
                key_missing(node, keys)
                    .or_else(|| key_unsaved(node, keys))
                    .or_else(|| file_fails(node, keys))?
                    .about(node),
            )
        })
        .collect();
    if found.is_empty() {
        found.extend(files_differ(&reports));
    }
    found.extend(reports.first().and_then(|(_, keys)| rotation_unfinished(keys)));
    found.extend(key_returned(&reports).or_else(|| key_lost(&reports)));
    found
}

fn key_missing(node: &str, keys: &NodeKeys) -> Option<Finding> {
    let lacking = keys.lacking();
    if lacking.is_empty() {
        return None;
    }

    let (cause, remedy) = match &keys.file_error {
        Some(error) => (sentence(error), "restore the key file; the node reloads it"),
        None if keys.held.is_empty() => (
            "The node has no s3.key_file.".into(),
            "copy the cluster's key file, set s3.key_file, and restart the node",
        ),
        None => ("Its key file has only other keys.".into(), "add the key to the file; the node reloads it"),
    };
    Some(Finding::new(
        (Critical, "s3-key-missing"),
        format!("{node} lacks the S3 master key {}", lacking.join(" and ")),
        format!("{cause} Requests for encrypted objects fail on this node."),
        format!("{remedy}; `rondel s3 key status` shows which nodes have the key"),
    ))
}

fn key_unsaved(node: &str, keys: &NodeKeys) -> Option<Finding> {
    (!keys.unsaved.is_empty()).then(|| {
        Finding::new(
            (Critical, "s3-key-unsaved"),
            format!("{node} has the S3 master key {} only in memory", keys.unsaved.join(" and ")),
            "Objects need this key, but the key file no longer has it. The node loses it when it stops.",
            "do not restart the node; put the key back into the file, or give all nodes the same file and run `rondel s3 key rotate`",
        )
    })
}

fn file_fails(node: &str, keys: &NodeKeys) -> Option<Finding> {
    Some(Finding::new(
        (Warning, "s3-key-file-fails"),
        format!("{node} can't load its S3 key file"),
        format!(
            "{} Any keys loaded earlier last only until the node stops.",
            sentence(keys.file_error.as_ref()?)
        ),
        "restore the file that s3.key_file names before you restart the node",
    ))
}

fn files_differ(reports: &[(&str, &NodeKeys)]) -> Option<Finding> {
    let (first, first_keys) = reports.first()?;
    let (other, _) = reports.iter().find(|(_, keys)| keys.held != first_keys.held)?;
    Some(Finding::new(
        (Warning, "s3-key-files-differ"),
        format!("{first} and {other} have different S3 master keys"),
        "A key can be used safely only once every member has it.",
        "compare the keys with `rondel s3 key status`, and give all nodes the same key file",
    ))
}

fn rotation_unfinished(keys: &NodeKeys) -> Option<Finding> {
    (keys.in_use.len() > 1).then(|| {
        Finding::new(
            (Warning, "s3-rotation-unfinished"),
            "the rotation of the S3 master key has not finished",
            format!("Objects may need any of the keys {}, so none may be removed.", keys.in_use.join(", ")),
            "run `rondel s3 key rotate`, unless it is still running",
        )
    })
}

fn key_returned(reports: &[(&str, &NodeKeys)]) -> Option<Finding> {
    let (node, keys) = reports.iter().find(|(_, keys)| !keys.returned().is_empty())?;
    Some(Finding::new(
        (Warning, "s3-key-returned"),
        format!("{node} has the lost S3 master key {} again", keys.returned().join(" and ")),
        "Versions still need this key, and can be read only through nodes that have it.",
        "put it above the last line of all key files, and run `rondel s3 key rotate`",
    ))
}

fn key_lost(reports: &[(&str, &NodeKeys)]) -> Option<Finding> {
    let (_, keys) = reports.iter().find(|(_, keys)| !keys.lost.is_empty())?;
    Some(Finding::new(
        (Critical, "s3-key-lost"),
        format!("S3 versions are unreadable, because the master key {} is lost", keys.lost.join(" and ")),
        "Reads of these versions fail, and backups skip them.",
        "list them with `rondel s3 check`; restore them from a backup, resync them from another cluster, or delete them; \
         then run `rondel s3 key rotate`, which counts them again",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::{Value, json};

    #[test]
    fn each_problem_has_one_finding_and_an_earlier_release_has_none() {
        let node = |keys: &Value| NodeStatus {
            s3: serde_json::from_value(json!({ "master_keys": keys })).unwrap(),
            ..sample().node
        };
        let healthy = json!({ "in_use": ["a"], "held": ["a", "b"] });

        for (keys, expected) in [
            (healthy.clone(), None),
            (Value::Null, None),
            (json!({ "in_use": ["a"], "file_error": "gone" }), Some("s3-key-missing")),
            (json!({ "in_use": ["a"], "held": ["a"], "file_error": "gone" }), Some("s3-key-file-fails")),
            (json!({ "in_use": ["a"], "held": ["a"] }), Some("s3-key-files-differ")),
            (json!({ "in_use": ["a", "b"], "held": ["a", "b"] }), Some("s3-rotation-unfinished")),
            (json!({ "in_use": ["a"], "held": ["a", "b"], "unsaved": ["a"] }), Some("s3-key-unsaved")),
            (json!({ "in_use": ["a"], "held": ["a", "b"], "lost": ["c"] }), Some("s3-key-lost")),
            (json!({ "in_use": ["a"], "held": ["a", "b"], "lost": ["b"] }), Some("s3-key-returned")),
        ] {
            let found = findings(&[&node(&keys), &node(&healthy)]);
            let rules = Vec::from_iter(found.iter().map(|finding| &*finding.rule));
            assert_eq!(rules, Vec::from_iter(expected), "{keys}");
        }
    }
}
