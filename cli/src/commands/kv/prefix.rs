//! Key prefix scans, as queries of the built-in `$key` and `$bucket` indexes.

use bytes::Bytes;
use rondel_kv::NAME_BYTES_MAX;
use rondel_proto::riak::messages::{IndexQueryType, RpbIndexReq};

/// Returns a query for the keys with `prefix`, or for the whole bucket if it is empty. The range is inclusive, so the
/// caller must filter out its upper bound.
pub(super) fn keys(bucket: &Bytes, prefix: &[u8]) -> RpbIndexReq {
    let which = match prefix {
        [] => RpbIndexReq {
            index: Bytes::from_static(rondel_kv::BUCKET_INDEX),
            qtype: IndexQueryType::Eq.into(),
            key: Some(bucket.clone()),
            ..RpbIndexReq::default()
        },
        prefix => RpbIndexReq {
            index: Bytes::from_static(rondel_kv::KEY_INDEX),
            qtype: IndexQueryType::Range.into(),
            range_min: Some(Bytes::copy_from_slice(prefix)),
            range_max: Some(upper_bound(prefix).into()),
            ..RpbIndexReq::default()
        },
    };
    RpbIndexReq { bucket: bucket.clone(), stream: Some(true), ..which }
}

/// Returns the inclusive upper bound for a prefix. That of a whole group, such as `ada/`, is longer than any key. Unlike
/// `ada0` it belongs to the group, so with `placement=prefix` the query goes to one partition.
fn upper_bound(prefix: &[u8]) -> Vec<u8> {
    match prefix.split_last() {
        Some((b'/', group)) if !group.contains(&b'/') => [prefix, &vec![u8::MAX; NAME_BYTES_MAX]].concat(),
        _ => behind(prefix),
    }
}

/// Returns an upper bound of all keys with `prefix`. The bound may itself be a key.
fn behind(prefix: &[u8]) -> Vec<u8> {
    match prefix {
        [rest @ .., u8::MAX] => behind(rest),
        [rest @ .., last] => [rest, &[last + 1]].concat(),
        // The prefix has no successor, so use a run of 0xFF that no key exceeds.
        [] => vec![u8::MAX; 1 << 10],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_with_a_prefix_stand_before_what_is_behind_it() {
        for prefix in [&b"a"[..], b"a\xff", b"\xc3\xab", b"\xff\xff"] {
            let longest = [prefix, &[u8::MAX; 1 << 9]].concat();
            assert!(prefix < &behind(prefix)[..] && longest < behind(prefix), "{prefix:?}");
        }
        assert_eq!(behind(b"a\xff"), b"b");
    }
}
