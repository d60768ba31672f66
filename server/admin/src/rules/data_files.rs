//! Diagnostic rules for a node's data files: merges, conversions and the index cache.

use super::{Finding, Severity::Warning};
use crate::api::{status::NodeStatus, vitals::Vitals};
use indicatif::HumanBytes;
use rondel_core::store::RunStats;

/// Fewer avoidable disk reads in five minutes do no harm.
const READS_MIN: u64 = 10_000;

pub(super) fn findings(node: &NodeStatus) -> Vec<Finding> {
    let Some(vitals) = &node.vitals else { return Vec::new() };
    let found = [merges, index_cache].into_iter().filter_map(|rule| rule(&node.name, vitals));
    found.map(|finding| finding.about(&node.name)).collect()
}

fn merges(name: &str, vitals: &Vitals) -> Option<Finding> {
    let files = &vitals.data_files;
    if files.is_blocked {
        let (lacking, remedy) = match files.merge_lacking_bytes {
            0 => (
                "disk space or file descriptors".to_owned(),
                "free disk space, or raise the open file limit (`ulimit -n`, LimitNOFILE) and restart the node",
            ),
            bytes => (
                format!("{} of disk space", HumanBytes(bytes)),
                "free that much, or enlarge the disk: the node continues by itself",
            ),
        };
        return Some(Finding::new(
            (Warning, "merges-blocked"),
            format!("{name} lacks {lacking} to merge or convert its data files"),
            "Deleted data keeps its space. As sorted runs pile up, writes are delayed and then refused.",
            remedy,
        ));
    }

    (files.runs_max > RunStats::SLOW_RUNS).then(|| {
        Finding::new(
            (Warning, "merges-behind"),
            format!("{name}: merges are behind, with {} sorted runs in a data file", files.runs_max),
            format!("Writes are delayed, and refused at {} runs.", RunStats::FULL_RUNS),
            "lower the write rate, raise `store.backlog_bytes_max`, give it a faster disk, or add nodes",
        )
    })
}

fn index_cache(name: &str, vitals: &Vitals) -> Option<Finding> {
    let files = &vitals.data_files;
    let missing_bytes = files.index_bytes.saturating_sub(files.index_cache_bytes);

    (missing_bytes > 0 && vitals.lately.index_reads >= READS_MIN).then(|| {
        Finding::new(
            (Warning, "index-cache-small"),
            format!(
                "{name}: {} of block indexes and filters exceed their cache",
                HumanBytes(files.index_bytes)
            ),
            "A lookup takes several disk reads instead of one.",
            format!("raise `store.page_cache_bytes` by at least {}, or add nodes", HumanBytes(missing_bytes)),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::{Value, json};

    fn rules(files: &Value, lately: &Value) -> String {
        let mut node = sample().node;
        node.vitals = serde_json::from_value(json!({ "data_files": files, "lately": lately })).unwrap();
        findings(&node).into_iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn blocked_merges_explain_why_they_are_behind() {
        let idle = json!({});
        assert_eq!(rules(&json!({ "runs_max": 32 }), &idle), "");
        assert_eq!(rules(&json!({ "runs_max": 33 }), &idle), "merges-behind");
        assert_eq!(rules(&json!({ "runs_max": 33, "is_blocked": true }), &idle), "merges-blocked");
    }

    #[test]
    fn a_merge_that_waits_for_disk_space_names_the_amount() {
        let mut node = sample().node;
        let files = json!({ "is_blocked": true, "merge_lacking_bytes": 3 << 20 });
        node.vitals = serde_json::from_value(json!({ "data_files": files })).unwrap();
        assert!(findings(&node)[0].what.contains("lacks 3.00 MiB of disk space"));
    }

    #[test]
    fn a_small_index_cache_matters_only_if_lookups_miss_it() {
        let cache = |bytes: u64| json!({ "index_bytes": 9, "index_cache_bytes": bytes });
        let misses = json!({ "index_reads": READS_MIN });
        assert_eq!(rules(&cache(8), &misses), "index-cache-small");
        assert_eq!(rules(&cache(9), &misses), "");
        assert_eq!(rules(&cache(8), &json!({})), "");
    }
}
