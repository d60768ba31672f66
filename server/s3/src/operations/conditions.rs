//! The conditional headers of reads and writes [RFC 9110 §13].

use super::{dto, scope::Found};
use http::HeaderMap;
use rondel_s3::{Conditions, WriteOptions};
use s3s::{
    S3Result,
    dto::{ETag, ETagCondition, Timestamp},
    s3_error,
};

/// The conditions of a read, or of a copy's source.
#[derive(Default)]
pub(super) struct ReadConditions<'a> {
    pub(super) if_match: Option<&'a ETagCondition>,
    pub(super) if_none_match: Option<&'a ETagCondition>,
    pub(super) if_modified_since: Option<&'a Timestamp>,
    pub(super) if_unmodified_since: Option<&'a Timestamp>,
}

/// The result of evaluating [`ReadConditions`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Proceed,
    NotModified,
    Failed,
}

impl ReadConditions<'_> {
    pub(super) fn evaluate(&self, found: &Found) -> Verdict {
        self.verdict(&found.object().etag, dto::long(found.version().modified_ms / 1_000))
    }

    /// A condition on the ETag takes precedence over the corresponding condition on the time.
    fn verdict(&self, etag: &str, modified_s: i64) -> Verdict {
        let is_expected = match self.if_match {
            Some(condition) => entries(condition).iter().any(|entry| entry == "*" || entry == etag),
            None => self.if_unmodified_since.is_none_or(|since| modified_s <= dto::unix_s(since)),
        };
        let is_cached = match self.if_none_match {
            Some(condition) => {
                entries(condition).iter().any(|entry| entry == "*" || entry.trim_start_matches("W/") == etag)
            }
            None => self.if_modified_since.is_some_and(|since| modified_s <= dto::unix_s(since)),
        };
        match (is_expected, is_cached) {
            (false, _) => Verdict::Failed,
            (true, true) => Verdict::NotModified,
            (true, false) => Verdict::Proceed,
        }
    }
}

/// Returns the ETags of a condition without their quotes. s3s takes a list for a single ETag with quotes inside.
fn entries(condition: &ETagCondition) -> Vec<String> {
    let list = match condition {
        ETagCondition::Any => "*".to_owned(),
        ETagCondition::ETag(ETag::Strong(list)) => list.clone(),
        ETagCondition::ETag(ETag::Weak(list)) => format!("W/{list}"),
    };
    list.split(',').map(|entry| entry.trim().replace('"', "")).collect()
}

/// Converts a condition of a write or a delete for [`Conditions`].
pub(super) fn single_etag(condition: Option<&ETagCondition>) -> S3Result<Option<String>> {
    let mut entries = condition.map(entries).unwrap_or_default();
    if entries.len() > 1 {
        return Err(s3_error!(NotImplemented, "the condition of a write can have only one ETag"));
    }
    Ok(entries.pop())
}

/// Returns the conditions of a write, and the identity that an SDK gives to all attempts of a request.
pub(super) fn write_options(
    headers: &HeaderMap,
    if_match: Option<&ETagCondition>,
    if_none_match: Option<&ETagCondition>,
) -> S3Result<WriteOptions> {
    let if_none_match = single_etag(if_none_match)?.map(|etag| etag.trim_start_matches("W/").to_owned());
    let conditions = Conditions { if_match: single_etag(if_match)?, if_none_match, ..Conditions::default() };
    let invocation = rondel_server::http::sdk_invocation_id(headers);
    let request = invocation.and_then(|id| blake3::hash(id).as_bytes().first_chunk().copied());
    Ok(WriteOptions { conditions, request: request.map(u64::from_be_bytes) })
}

/// Parses a conditional header that s3s does not know for an operation.
pub(super) fn from_header(headers: &HeaderMap, name: &str) -> S3Result<Option<ETagCondition>> {
    dto::header(headers, name)?
        .map(str::parse)
        .transpose()
        .map_err(|_| s3_error!(InvalidArgument, "{name} is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(
        if_match: &str,
        if_none_match: &str,
        modified: Option<u64>,
        unmodified: Option<u64>,
    ) -> Verdict {
        let [if_match, if_none_match] = [if_match, if_none_match].map(|text| text.parse().ok());
        let [modified, unmodified] =
            [modified, unmodified].map(|second| second.map(|second| dto::timestamp(second * 1_000)));
        let conditions = ReadConditions {
            if_match: if_match.as_ref(),
            if_none_match: if_none_match.as_ref(),
            if_modified_since: modified.as_ref(),
            if_unmodified_since: unmodified.as_ref(),
        };
        conditions.verdict("abc", 100)
    }

    #[test]
    fn etag_conditions_take_precedence_over_times() {
        assert_eq!(verdict("", "", None, Some(99)), Verdict::Failed);
        assert_eq!(verdict("abc", "", None, Some(99)), Verdict::Proceed);
        assert_eq!(verdict("", "", Some(100), None), Verdict::NotModified);
        assert_eq!(verdict("", "other", Some(100), None), Verdict::Proceed);
        assert_eq!(verdict("other", "abc", None, None), Verdict::Failed);
    }

    #[test]
    fn lists_match_any_entry_and_weak_etags_match_only_for_caches() {
        assert_eq!(verdict(r#""x", "abc""#, "", None, None), Verdict::Proceed);
        assert_eq!(verdict(r#"W/"abc""#, "", None, None), Verdict::Failed);
        assert_eq!(verdict("*", r#""x", W/"abc""#, None, None), Verdict::NotModified);
    }
}
