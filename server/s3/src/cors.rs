//! Cross-origin resource sharing (CORS): a bucket's rules, and the response headers that follow from them.
//!
//! The first rule that matches a request's origin, method and headers applies. CORS only tells browsers what a page may
//! read: requests are authorized as without it.

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use s3s::{
    S3Result,
    dto::{CORSConfiguration, CORSRule},
    s3_error,
};

/// S3's limits for a configuration.
const RULES_MAX: usize = 100;
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// The longest list of headers in a preflight request. It bounds the time of matching.
const ANNOUNCED_BYTES_MAX: usize = 2 << 10;
/// The most headers in a preflight request. Each may be compared with every allowed header.
const ANNOUNCED_HEADERS_MAX: usize = 64;
/// The most allowed headers in all rules together.
const ALLOWED_HEADERS_MAX: usize = 1_000;
const METHODS: [&str; 5] = ["GET", "PUT", "HEAD", "POST", "DELETE"];
const VARY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

/// Validates a configuration, and returns its stored form.
pub(crate) fn to_document(configuration: CORSConfiguration) -> S3Result<String> {
    let rules = configuration.cors_rules;
    if !(1..=RULES_MAX).contains(&rules.len()) {
        return Err(s3_error!(MalformedXML, "a CORS configuration has 1 to {RULES_MAX} rules"));
    }
    rules.iter().try_for_each(validate)?;
    if rules.iter().flat_map(|rule| rule.allowed_headers.iter().flatten()).count() > ALLOWED_HEADERS_MAX {
        return Err(s3_error!(InvalidRequest, "CORS rules allow at most {ALLOWED_HEADERS_MAX} headers"));
    }

    let document = serde_json::to_string(&rules).map_err(s3s::S3Error::internal_error)?;
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(s3_error!(InvalidRequest, "a CORS configuration has at most {DOCUMENT_BYTES_MAX} bytes"));
    }
    Ok(document)
}

/// Returns the rules in a stored configuration. An unreadable one allows nothing.
pub(crate) fn from_document(document: &str) -> Vec<CORSRule> {
    serde_json::from_str(document).unwrap_or_default()
}

fn validate(rule: &CORSRule) -> S3Result<()> {
    if rule.allowed_methods.is_empty() || rule.allowed_origins.is_empty() {
        return Err(s3_error!(MalformedXML, "a CORS rule needs an AllowedMethod and an AllowedOrigin"));
    }
    if let Some(method) = rule.allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        return Err(s3_error!(InvalidRequest, "the method {method:?} is not supported in a CORS rule"));
    }
    let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
    if let Some(pattern) = patterns.find(|pattern| pattern.matches('*').count() > 1) {
        return Err(s3_error!(InvalidRequest, "{pattern:?} has more than one wildcard"));
    }
    if let Some(name) = rule.expose_headers.iter().flatten().find(|name| name.parse::<HeaderName>().is_err())
    {
        return Err(s3_error!(InvalidRequest, "the ExposeHeader {name:?} is not the name of a header"));
    }
    if rule.max_age_seconds.is_some_and(i32::is_negative) {
        return Err(s3_error!(InvalidRequest, "MaxAgeSeconds must not be negative"));
    }
    Ok(())
}

/// The CORS headers of a request from a browser.
pub(crate) struct CorsRequest {
    origin: String,
    method: String,
    /// The headers that a preflight request announces, separated by commas.
    headers: String,
}

impl CorsRequest {
    /// Returns `None` for a request without an origin, or a preflight request without a method or with too many headers.
    pub(crate) fn parse(method: &Method, headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name)?.to_str().ok().filter(|value| !value.is_empty());
        let origin = text(header::ORIGIN)?.to_owned();
        let own = (method != Method::OPTIONS).then_some(method.as_str());
        let method = text(header::ACCESS_CONTROL_REQUEST_METHOD).or(own)?.to_owned();
        let headers = text(header::ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default().to_ascii_lowercase();
        let fits =
            headers.len() <= ANNOUNCED_BYTES_MAX && headers.split(',').count() <= ANNOUNCED_HEADERS_MAX;
        fits.then_some(Self { origin, method, headers })
    }

    /// Adds the headers of the first matching rule to a response. Returns whether a rule matches.
    pub(crate) fn apply(&self, rules: &[CORSRule], response: &mut HeaderMap) -> bool {
        response.append(header::VARY, HeaderValue::from_static(VARY));
        let Some(rule) = rules.iter().find(|rule| self.matches(rule)) else { return false };
        let mut set = |name: HeaderName, value: &str| {
            if let Some(value) = HeaderValue::from_str(value).ok().filter(|value| !value.is_empty()) {
                response.insert(name, value);
            }
        };
        // Browsers send no credentials to an origin that is allowed only by `*`.
        if rule.allowed_origins.iter().any(|origin| origin == "*") {
            set(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        } else {
            set(header::ACCESS_CONTROL_ALLOW_ORIGIN, &self.origin);
            set(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        set(header::ACCESS_CONTROL_ALLOW_METHODS, &rule.allowed_methods.join(", "));
        set(header::ACCESS_CONTROL_ALLOW_HEADERS, &self.headers);
        set(
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            &rule.expose_headers.as_deref().unwrap_or_default().join(", "),
        );
        if let Some(seconds) = rule.max_age_seconds {
            set(header::ACCESS_CONTROL_MAX_AGE, &seconds.to_string());
        }
        true
    }

    fn matches(&self, rule: &CORSRule) -> bool {
        let is_allowed = |name: &str| rule.allowed_headers.iter().flatten().any(|it| matches(it, name));
        rule.allowed_methods.contains(&self.method)
            && rule.allowed_origins.iter().any(|pattern| matches(pattern, &self.origin))
            && self.headers.split(',').map(str::trim).filter(|name| !name.is_empty()).all(is_allowed)
    }
}

/// Matches a pattern with at most one `*`, ignoring case.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, end)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(text) };
    let text = text.as_bytes();
    text.len() >= start.len() + end.len()
        && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(origin: &str, method: &str) -> CORSRule {
        CORSRule {
            allowed_origins: vec![origin.to_owned()],
            allowed_methods: vec![method.to_owned()],
            allowed_headers: Some(vec!["X-Amz-*".to_owned()]),
            ..CORSRule::default()
        }
    }

    #[test]
    fn preflight_needs_a_rule_for_its_origin_method_and_headers() {
        let cors_rules = vec![rule("https://*.example.com", "PUT"), rule("*", "GET")];
        let rules = from_document(&to_document(CORSConfiguration { cors_rules }).unwrap());
        let allowed = |origin: &str, method: &str, headers: &str| {
            let request =
                CorsRequest { origin: origin.into(), method: method.into(), headers: headers.into() };
            let mut response = HeaderMap::new();
            request.apply(&rules, &mut response);
            response
                .get(header::ACCESS_CONTROL_ALLOW_ORIGIN)
                .map(|origin| origin.to_str().unwrap().to_owned())
        };
        let app = "https://app.example.com";
        assert_eq!(allowed(app, "PUT", "x-amz-date, x-amz-acl").as_deref(), Some(app));
        assert_eq!(allowed(app, "PUT", "x-amz-date, authorization"), None);
        assert_eq!(allowed(app, "DELETE", ""), None);
        assert_eq!(allowed("https://example.com", "PUT", ""), None);
        assert_eq!(allowed("https://app.example.com.test", "PUT", ""), None);
        assert_eq!(allowed("https://other.test", "GET", "").as_deref(), Some("*"));
    }

    #[test]
    fn invalid_configurations_are_refused() {
        let injected = CORSRule { expose_headers: Some(vec!["a\r\nb: c".to_owned()]), ..rule("*", "GET") };
        let too_many = vec![rule("*", "GET"); RULES_MAX + 1];
        for cors_rules in
            [vec![], vec![rule("*", "PATCH")], vec![rule("*.*", "GET")], vec![injected], too_many]
        {
            assert!(to_document(CORSConfiguration { cors_rules }).is_err());
        }
    }

    #[test]
    fn allowed_and_announced_headers_are_bounded() {
        let wide =
            CORSRule { allowed_headers: Some(vec!["a".to_owned(); ALLOWED_HEADERS_MAX]), ..rule("*", "GET") };
        assert!(to_document(CORSConfiguration { cors_rules: vec![wide, rule("*", "PUT")] }).is_err());

        let headers = HeaderMap::from_iter([
            (header::ORIGIN, HeaderValue::from_static("https://app.test")),
            (
                header::ACCESS_CONTROL_REQUEST_HEADERS,
                ["a"; ANNOUNCED_HEADERS_MAX + 1].join(",").parse().unwrap(),
            ),
        ]);
        assert!(CorsRequest::parse(&Method::GET, &headers).is_none());
    }
}
