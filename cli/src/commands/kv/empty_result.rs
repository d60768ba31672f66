//! The likely causes of a read that finds nothing, judged by the command line alone.
//!
//! Buckets are declared nowhere, so a wrong name or type is no error. Asking the cluster for a cause would cost a scan.

use crate::output::{one_line, shell_word, visible};
use bytes::Bytes;
use rondel_proto::riak::range::RondelRangeReq;

/// Explains a listing or a range of keys without results. `prefix` is empty if there is none.
pub(super) fn of_keys(bucket: &[u8], bucket_type: Option<&str>, prefix: &[u8]) -> String {
    if let Some(literal) = before_wildcard(prefix) {
        let remedy = match literal {
            [] => "leave it out".to_owned(),
            _ => format!("try --prefix {}", shell_word(&visible(literal))),
        };
        return format!("nothing found: --prefix is plain text, and has no wildcards; {remedy}");
    }
    let finding = if prefix.is_empty() { "nothing found" } else { "no key has this prefix" };
    format!("{finding} in the bucket `{}`{}", visible(bucket), type_remark(bucket_type))
}

/// Explains a range without results.
pub(super) fn of_range(request: &RondelRangeReq, bucket_type: Option<&str>) -> String {
    inverted_bounds(request).unwrap_or_else(|| {
        of_keys(&request.bucket, bucket_type, request.prefix.as_deref().unwrap_or_default())
    })
}

/// Explains a listing of buckets without results.
pub(super) fn of_buckets(bucket_type: Option<&str>) -> String {
    format!("no bucket has keys{}", type_remark(bucket_type))
}

/// Returns the advice for a key that is not found.
pub(super) fn of_key(key: &[u8], bucket_type: Option<&str>) -> String {
    let type_flag = bucket_type.map(|name| format!(" --type {}", shell_word(name))).unwrap_or_default();
    match bucket_type {
        _ if key.contains(&b'*') => format!(
            "a key has no wildcards; `rondel kv range BUCKET{type_flag} --prefix TEXT --values` reads the objects \
             with a prefix"
        ),
        Some(_) => format!("check bucket, key and type; `rondel kv list BUCKET{type_flag}` lists the keys"),
        None => {
            "if the bucket is not of the default type, add --type; `rondel kv list BUCKET` lists the keys"
                .into()
        }
    }
}

fn type_remark(bucket_type: Option<&str>) -> String {
    match bucket_type {
        Some(name) => format!(" under the type `{}`", one_line(name)),
        None => " under the default type; for another one, add --type (`rondel bucket-type list` names them)"
            .into(),
    }
}

/// Returns the text before the first wildcard of a shell, or before the final one of SQL's `LIKE`.
fn before_wildcard(prefix: &[u8]) -> Option<&[u8]> {
    match prefix.iter().position(|byte| b"*?".contains(byte)) {
        Some(at) => prefix.get(..at),
        None => prefix.strip_suffix(b"%"),
    }
}

fn inverted_bounds(request: &RondelRangeReq) -> Option<String> {
    let lower = request.gt.iter().chain(&request.gte);
    let upper = request.lt.iter().chain(&request.lte);
    let is_numeric =
        request.index.as_ref().is_some_and(|index| index.to_ascii_lowercase().ends_with(b"_int"));
    let number = |bound: &Bytes| std::str::from_utf8(bound).ok()?.parse::<i128>().ok();

    let mut pairs = lower.flat_map(|low| upper.clone().map(move |high| (low, high)));
    let (low, high) = pairs.find(|(low, high)| match is_numeric {
        true => number(low).zip(number(high)).is_some_and(|(low, high)| low > high),
        false => low > high,
    })?;

    let remedy = match number(low).zip(number(high)) {
        Some((low, high)) if low < high => {
            "text sorts by its bytes, so pad numbers with zeros or use an _int index"
        }
        _ => "swap them; --reverse changes only the order of the results",
    };
    Some(format!(
        "the range is empty: the lower bound `{}` comes after the upper bound `{}`; {remedy}",
        visible(low),
        visible(high)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause_of_range(index: Option<&'static str>, low: &'static str, high: &'static str) -> String {
        let mut request = RondelRangeReq::default();
        request.index = index.map(Bytes::from);
        request.gte = Some(low.into());
        request.lt = Some(high.into());
        of_range(&request, None)
    }

    #[test]
    fn bounds_are_inverted_by_the_order_of_their_index() {
        for (index, low, high, expected) in [
            (None, "z", "a", "swap them"),
            (None, "9", "10", "pad numbers"),
            (None, "a", "z", "add --type"),
            (Some("age_int"), "10", "9", "swap them"),
            (Some("age_int"), "9", "10", "add --type"),
        ] {
            let cause = cause_of_range(index, low, high);
            assert!(cause.contains(expected), "{low}..{high}: {cause}");
        }
    }

    #[test]
    fn a_glob_in_a_prefix_is_cut_at_its_wildcard() {
        assert!(of_keys(b"b", None, b"user*").ends_with("try --prefix user"));
        assert!(of_keys(b"b", None, b"user%").ends_with("try --prefix user"));
        assert!(of_keys(b"b", None, b"*").ends_with("leave it out"));
        assert!(!of_keys(b"b", None, b"a%20b").contains("wildcards"));
    }

    #[test]
    fn the_type_flag_is_advised_only_if_it_is_missing() {
        for bucket_type in [None, Some("strong")] {
            for cause in [of_keys(b"b", bucket_type, b""), of_buckets(bucket_type), of_key(b"k", bucket_type)]
            {
                assert_eq!(cause.contains("add --type"), bucket_type.is_none(), "{cause}");
            }
        }
    }
}
