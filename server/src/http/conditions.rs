//! HTTP conditional requests (RFC 9110, 13): `If-Match`, `If-None-Match`, `If-Modified-Since` and
//! `If-Unmodified-Since`.

use axum::http::{HeaderMap, HeaderName, header};
use rondel_core::causal::is_future;
use rondel_kv::{Preconditions, VtagMatch};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The preconditions of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub(super) matches: Option<Tags>,
    pub(super) none_matches: Option<Tags>,
    modified_since: Option<SystemTime>,
    unmodified_since: Option<SystemTime>,
}

/// Entity tags.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Tags {
    /// `*`: any current version.
    Any,
    /// One of these.
    Of(Vec<String>),
}

/// The entity tag and modification time of a resource (RFC 9110, 8.8).
#[derive(Debug, Clone)]
pub(super) struct Validators {
    pub(super) tag: String,
    pub(super) modified_us: u64,
}

/// The result of evaluating the preconditions.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The request is served.
    Holds,
    /// The client's cached version is current.
    NotModified,
    /// A precondition has failed.
    Fails,
}

impl Conditions {
    pub(super) fn read(headers: &HeaderMap) -> Self {
        let time = |name: HeaderName| {
            // An invalid date is ignored.
            headers.get(name).and_then(|value| httpdate::parse_http_date(value.to_str().ok()?).ok())
        };
        Self {
            matches: Tags::read(headers, header::IF_MATCH),
            none_matches: Tags::read(headers, header::IF_NONE_MATCH),
            modified_since: time(header::IF_MODIFIED_SINCE),
            unmodified_since: time(header::IF_UNMODIFIED_SINCE),
        }
    }

    /// Whether a write must read the object first.
    pub(super) fn concern_a_write(&self) -> bool {
        self.matches.is_some() || self.none_matches.is_some() || self.unmodified_since.is_some()
    }

    /// Evaluates the preconditions of a read. A future date does not advance with writes, so it can't show that a copy
    /// is current.
    pub(super) fn judge_read(mut self, validators: impl FnOnce() -> Validators, now_ms: u64) -> Verdict {
        // Most reads have no condition, and an entity tag costs a hash.
        if self == Self::default() {
            return Verdict::Holds;
        }

        let validators = &validators();
        if validators.is_future(now_ms) {
            self.modified_since = None;
        }
        self.judge(Some(validators), true)
    }

    /// Evaluates the preconditions. `validators` is `None` if the resource does not exist.
    pub(super) fn judge(&self, validators: Option<&Validators>, is_read: bool) -> Verdict {
        let tag = validators.map(|validators| &*validators.tag);
        let modified = validators.map(Validators::modified);
        let fails = match (&self.matches, self.unmodified_since) {
            (Some(tags), _) => !tags.have(tag),
            (None, Some(since)) => modified.is_some_and(|modified| modified > since),
            (None, None) => false,
        };
        if fails {
            return Verdict::Fails;
        }
        let is_known = match (&self.none_matches, self.modified_since) {
            (Some(tags), _) => tags.have(tag),
            (None, Some(since)) => is_read && modified.is_some_and(|modified| modified <= since),
            (None, None) => false,
        };
        match (is_known, is_read) {
            (false, _) => Verdict::Holds,
            (true, true) => Verdict::NotModified,
            (true, false) => Verdict::Fails,
        }
    }
}

impl From<Conditions> for Preconditions {
    fn from(conditions: Conditions) -> Self {
        let versions = |tags| match tags {
            Tags::Any => VtagMatch::Any,
            Tags::Of(tags) => VtagMatch::OneOf(tags),
        };
        let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self {
            if_match: conditions.matches.map(versions),
            if_none_match: conditions.none_matches.map(versions),
            if_unmodified_since_s: conditions.unmodified_since.map(seconds),
        }
    }
}

impl Validators {
    /// Returns the time for `Last-Modified`, which must not be in the future (RFC 9110, 8.8.2.1).
    pub(super) fn last_modified(&self, now_ms: u64) -> Duration {
        if self.is_future(now_ms) {
            Duration::from_millis(now_ms)
        } else {
            Duration::from_micros(self.modified_us)
        }
    }

    fn is_future(&self, now_ms: u64) -> bool {
        is_future(self.modified_us / 1_000, now_ms)
    }

    /// The modification time, truncated to seconds as in `Last-Modified`.
    pub(super) fn modified(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.modified_us / 1_000_000)
    }
}

impl Tags {
    fn read(headers: &HeaderMap, name: HeaderName) -> Option<Self> {
        let mut values = headers.get_all(name).iter().peekable();
        values.peek()?;
        let tags = values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
        // A proxy that compresses answers makes tags weak, and clients send back what they were given.
        let plain = |tag: &str| tag.trim().trim_start_matches("W/").trim_matches('"').to_owned();
        let tags: Vec<String> = tags.map(plain).filter(|tag| !tag.is_empty()).collect();
        Some(if tags.iter().any(|tag| tag == "*") { Self::Any } else { Self::Of(tags) })
    }

    fn have(&self, tag: Option<&str>) -> bool {
        match (self, tag) {
            (_, None) => false,
            (Self::Any, Some(_)) => true,
            (Self::Of(tags), Some(tag)) => tags.iter().any(|known| known == tag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLIER: &str = "Sun, 06 Nov 1994 08:49:36 GMT";
    const THEN: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

    fn judged(name: &'static str, value: &str, is_read: bool, is_there: bool) -> Verdict {
        let headers = HeaderMap::from_iter([(HeaderName::from_static(name), value.parse().unwrap())]);
        let validators = Validators { tag: "abc".into(), modified_us: 784_111_777_500_000 };
        Conditions::read(&headers).judge(is_there.then_some(&validators), is_read)
    }

    #[test]
    fn a_reader_is_told_that_it_has_the_newest() {
        for (name, value, verdict) in [
            ("if-none-match", "\"x\", W/\"abc\"", Verdict::NotModified),
            ("if-none-match", "abc", Verdict::NotModified),
            ("if-none-match", "\"x\"", Verdict::Holds),
            ("if-modified-since", THEN, Verdict::NotModified),
            ("if-modified-since", EARLIER, Verdict::Holds),
            ("if-modified-since", "yesterday", Verdict::Holds),
            ("if-match", "\"x\"", Verdict::Fails),
            ("if-unmodified-since", EARLIER, Verdict::Fails),
            ("if-unmodified-since", THEN, Verdict::Holds),
        ] {
            assert_eq!(judged(name, value, true, true), verdict, "{name}: {value}");
        }
    }

    #[test]
    fn a_writer_changes_only_what_it_expects() {
        for (name, value, is_there, verdict) in [
            ("if-none-match", "*", true, Verdict::Fails),
            ("if-none-match", "*", false, Verdict::Holds),
            ("if-match", "*", true, Verdict::Holds),
            ("if-match", "*", false, Verdict::Fails),
            ("if-match", "\"abc\"", true, Verdict::Holds),
            ("if-match", "\"abc\"", false, Verdict::Fails),
            ("if-modified-since", THEN, true, Verdict::Holds),
            ("if-unmodified-since", EARLIER, false, Verdict::Holds),
        ] {
            assert_eq!(judged(name, value, false, is_there), verdict, "{name}: {value}, {is_there}");
        }
    }
}
