//! Omits the series of services and APIs that nobody has used, which would be most of a scrape.

use std::collections::BTreeSet;

/// Returns the exposition `text` without each service or API whose series are all zero.
pub(super) fn omit(text: &str) -> String {
    let is_used = |line: &&str| !line.trim_end().ends_with(" 0");
    let used: BTreeSet<_> = text.lines().filter(is_used).filter_map(owner_of).collect();

    text.split_inclusive('\n')
        .filter(|line| owner_of(line).is_none_or(|owner| used.contains(&owner)))
        .collect()
}

/// Returns the label that names a sample's service or API, if the sample may be omitted.
///
/// The counters of an API stay, since a rate over a new series would miss its first errors.
fn owner_of(line: &str) -> Option<&str> {
    let (name, labels) = line.split_once('{')?;
    let label = match name {
        "rondel_core_key_requests_total" => "service=",
        _ if name.starts_with("rondel_core_request_seconds") => "service=",
        _ if name.starts_with("rondel_client_request_seconds") => "api=",
        _ => return None,
    };
    labels.split([',', '}']).find(|pair| pair.starts_with(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_has_all_its_series_from_its_first_request_on() {
        let kept = "# TYPE rondel_core_request_seconds histogram\n\
            rondel_core_request_seconds_count{service=\"kv\",outcome=\"ok\"} 10\n\
            rondel_core_request_seconds_count{service=\"kv\",outcome=\"failed\"} 0\n\
            rondel_client_requests_total{api=\"s3\"} 0\n";
        let unused = "rondel_core_request_seconds_count{service=\"dt\",outcome=\"ok\"} 0\n\
            rondel_client_request_seconds_bucket{api=\"s3\",le=\"1\"} 0\n";

        assert_eq!(omit(&format!("{unused}{kept}")), kept);
    }
}
