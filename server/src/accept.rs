//! HTTP content negotiation by the `Accept` header (RFC 9110, 12.5.1).

use axum::http::{HeaderMap, header};

/// Whether the client prefers the media type `one` to `other`. On a tie the range named last wins, as in Riak: the
/// official PHP client sends `*/*, multipart/mixed` and expects parts. Without the header, all types are equally
/// acceptable.
pub fn prefers(headers: &HeaderMap, one: &str, other: &str) -> bool {
    let ranges = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let ranges: Vec<Range<'_>> = ranges.flat_map(|value| value.split(',')).map(Range::read).collect();
    match (narrowest(&ranges, one), narrowest(&ranges, other)) {
        (Some((at, range)), Some((at_other, range_of_other))) if range.quality == range_of_other.quality => {
            range.quality > 0.0 && at > at_other && !range.has(other)
        }
        (range, range_of_other) => {
            let quality = |range: Option<(usize, &Range<'_>)>| range.map_or(0.0, |(_, range)| range.quality);
            quality(range) > quality(range_of_other)
        }
    }
}

/// A media range with its quality value.
struct Range<'a> {
    name: &'a str,
    quality: f32,
}

impl<'a> Range<'a> {
    fn read(text: &'a str) -> Self {
        let mut parts = text.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
        Self { name, quality: quality.unwrap_or(1.0) }
    }

    fn has(&self, media_type: &str) -> bool {
        names(media_type).iter().any(|name| name.eq_ignore_ascii_case(self.name))
    }
}

/// Returns the most specific range that matches a media type, with its index.
fn narrowest<'a>(ranges: &'a [Range<'a>], media_type: &str) -> Option<(usize, &'a Range<'a>)> {
    let is_of =
        |name: &str| ranges.iter().enumerate().find(|(_, range)| range.name.eq_ignore_ascii_case(name));
    names(media_type).iter().find_map(|name| is_of(name))
}

/// Returns the ranges that match a media type, most specific first.
fn names(media_type: &str) -> [String; 3] {
    let family = media_type.split_once('/').map_or(media_type, |(family, _)| family);
    [media_type.to_owned(), format!("{family}/*"), "*/*".to_owned()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_prefer_html_and_programs_do_not() {
        let prefers_html = |accept: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().expect("a header's value"))]);
            prefers(&headers, "text/html", "application/json")
        };
        assert!(prefers_html("text/html"));
        assert!(prefers_html("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"));
        assert!(prefers_html("application/json; q=0.5, Text/HTML"));
        for accept in
            ["*/*", "application/json", "application/json, text/html;q=0.9", "text/html;q=0, */*", ""]
        {
            assert!(!prefers_html(accept), "{accept}");
        }
        assert!(!prefers(&HeaderMap::new(), "text/html", "application/json"));
    }

    #[test]
    fn of_ranges_that_are_liked_alike_the_last_counts() {
        for (accept, wants_parts, wants_text) in [
            ("*/*, multipart/mixed", true, false),
            ("multipart/mixed, */*", false, false),
            ("multipart/mixed, application/json, */*;q=0.5", true, false),
            ("multipart/mixed, text/plain", false, true),
            ("multipart/mixed;q=0, text/*;q=0", false, false),
            ("*/*", false, false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().expect("a header's value"))]);
            let (parts, text) = ("multipart/mixed", "text/plain");
            assert_eq!(
                (prefers(&headers, parts, text), prefers(&headers, text, parts)),
                (wants_parts, wants_text),
                "{accept}"
            );
        }
    }
}
