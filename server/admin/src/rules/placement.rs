//! The diagnostic rule for oversized buckets of a type with `placement=bucket`. Findings name no bucket, since they need
//! only `rondel.view`.

use super::{Finding, Severity::Warning};
use crate::api::status::LargeGroups;
use indicatif::{HumanBytes, HumanCount};

pub(super) fn finding(groups: &LargeGroups) -> Finding {
    let LargeGroups { bucket_type, buckets, objects_max, bytes_max } = groups;
    let buckets = if *buckets == 1 { "a bucket".into() } else { format!("{} buckets", HumanCount(*buckets)) };
    Finding::new(
        (Warning, "group-too-large"),
        format!(
            "the bucket type {} has {buckets} too large for placement=bucket: up to {} keys and {}",
            bucket_type.escape_debug(),
            HumanCount(*objects_max),
            HumanBytes(*bytes_max)
        ),
        "All data and requests of such a bucket go to the same n_val nodes, however many are added, and anti-entropy \
         rereads half of it to repair one key.",
        "find the buckets with `rondel usage`, and spread their keys over more buckets or move them to a type that \
         places by key; `rondel quota set` stops their growth",
    )
}

#[cfg(test)]
mod tests {
    use crate::{api::status::tests::sample, rules::findings};
    use serde_json::json;

    #[test]
    fn a_type_with_large_buckets_is_reported_with_their_number_and_size() {
        let mut status = sample();
        let groups = json!([{ "type": "carts", "buckets": 2, "objects_max": 100_001, "bytes_max": 1 << 20 }]);
        status.cluster.large_groups = serde_json::from_value(groups).unwrap();
        let found = findings(&status).into_iter().filter(|finding| finding.rule == "group-too-large");
        assert_eq!(
            found.map(|finding| finding.what).collect::<Vec<_>>(),
            [
                "the bucket type carts has 2 buckets too large for placement=bucket: up to 100,001 keys and 1.00 MiB"
            ]
        );
    }
}
