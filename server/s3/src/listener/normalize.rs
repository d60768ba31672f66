//! Rewrites headers that other S3 servers accept, and that the parsers of `s3s` would refuse.
//!
//! A signature covers the original headers, so a rewritten request takes [two passes](super::two_pass).

use crate::operations::{USER_PREFIX, http_date, is_stored_header};
use http::{HeaderMap, HeaderValue};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use s3s::dto::{Range, Timestamp, TimestampFormat};
use time::{
    OffsetDateTime, UtcOffset,
    format_description::well_known::{Rfc2822, Rfc3339},
};

/// Returns the headers for `s3s` to parse, or `None` if it can parse the original ones.
pub(super) fn headers(original: &HeaderMap) -> Option<HeaderMap> {
    let mut normalized = None;
    for (name, value) in original {
        // A version 2 signature skips values that are not UTF-8, so they must not become acceptable.
        let Ok(text) = str::from_utf8(value.as_bytes()) else { continue };
        let rewrite = match original.get_all(name).iter().nth(1) {
            Some(_) => is_stored_header(name.as_str()).then_some(Rewrite::Remove),
            None => rewrite(name.as_str(), text),
        };

        let Some(rewrite) = rewrite else { continue };
        let headers = normalized.get_or_insert_with(|| original.clone());
        match rewrite {
            Rewrite::Remove => headers.remove(name),
            Rewrite::Replace(text) => headers.insert(name, HeaderValue::try_from(text).ok()?),
        };
    }
    normalized
}

/// Parses a date in the formats of HTTP, of mail [RFC 2822] or of ISO 8601 [RFC 3339], and converts it to UTC.
pub(super) fn parse_date(text: &str) -> Option<OffsetDateTime> {
    let text = text.replace("UTC", "GMT");
    let date = httpdate::parse_http_date(&text)
        .map(OffsetDateTime::from)
        .or_else(|_| OffsetDateTime::parse(&text, &Rfc2822))
        .or_else(|_| OffsetDateTime::parse(&text, &Rfc3339));
    date.ok()?.checked_to_offset(UtcOffset::UTC)
}

enum Rewrite {
    Remove,
    Replace(String),
}

fn rewrite(name: &str, value: &str) -> Option<Rewrite> {
    let is_unusual_date = || Timestamp::parse(TimestampFormat::HttpDate, value).is_err();
    let usual_date = || http_date(&parse_date(value)?.into()).ok().map(Rewrite::Replace);

    match name {
        _ if value.is_empty() => None,
        // A read ignores an unusable range or date [RFC 9110 §13.1.3, §13.1.4, §14.2]. No write has these headers.
        "range" => Range::parse(value).is_err().then_some(Rewrite::Remove),
        "if-modified-since" | "if-unmodified-since" if is_unusual_date() => {
            usual_date().or(Some(Rewrite::Remove))
        }
        // The unreadable condition of a write is left for `s3s` to refuse.
        "x-amz-copy-source-if-modified-since"
        | "x-amz-copy-source-if-unmodified-since"
        | "x-amz-if-match-initiated-time"
        | "x-amz-if-match-last-modified-time"
            if is_unusual_date() =>
        {
            usual_date()
        }
        "x-amz-copy-source" | "x-amz-tagging" if !value.is_ascii() => {
            Some(Rewrite::Replace(utf8_percent_encode(value, CONTROLS).to_string()))
        }
        // Operations take the stored headers from the original request.
        "expires" => is_unusual_date().then_some(Rewrite::Remove),
        // `s3s` refuses an encoded word [RFC 2047] that it can't decode.
        _ if name.starts_with(USER_PREFIX) => value.starts_with("=?").then_some(Rewrite::Remove),
        _ => (!value.is_ascii() && is_stored_header(name)).then_some(Rewrite::Remove),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATE: &str = "Sat, 01 Jan 2000 00:00:00 GMT";

    fn one(name: &str, value: impl AsRef<[u8]>) -> HeaderMap {
        HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_bytes(value.as_ref()).unwrap())])
    }

    #[test]
    fn all_date_formats_name_the_same_time() {
        for date in [
            "Sat, 1 Jan 2000 00:00:00 UTC",
            "Sat, 01 Jan 2000 02:00:00 +0200",
            "Saturday, 01-Jan-00 00:00:00 GMT",
            "Sat Jan  1 00:00:00 2000",
            "2000-01-01T00:00:00.000Z",
        ] {
            for name in ["if-modified-since", "x-amz-copy-source-if-unmodified-since"] {
                assert_eq!(headers(&one(name, date)), Some(one(name, DATE)), "{date}");
            }
        }
    }

    #[test]
    fn only_reads_ignore_an_unreadable_date() {
        assert_eq!(headers(&one("if-modified-since", "0")), Some(HeaderMap::new()));
        assert_eq!(headers(&one("x-amz-if-match-last-modified-time", "0")), None);
    }

    #[test]
    fn regular_headers_and_invalid_utf8_are_not_rewritten() {
        for original in [one("expires", DATE), one("range", "bytes=1-"), one("x-amz-tagging", b"a=\xff")] {
            assert_eq!(headers(&original), None);
        }
    }
}
