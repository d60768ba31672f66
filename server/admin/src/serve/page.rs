//! The dashboard at `/` of the admin listener. It fetches JSON and metrics from the same listener only.

use axum::{
    http::{HeaderMap, header},
    response::{IntoResponse, Response},
};
use rondel_server::accept;

/// Serves the HTML.
pub(super) async fn html() -> Response {
    part("text/html; charset=utf-8", include_str!("page/index.html"))
}

/// Serves the style sheet.
pub(super) async fn css() -> Response {
    part("text/css; charset=utf-8", include_str!("page/page.css"))
}

/// Serves the script.
pub(super) async fn js() -> Response {
    part("text/javascript; charset=utf-8", SCRIPT)
}

/// Whether the client prefers HTML to JSON. Browsers do; `curl` and most libraries accept anything.
pub(super) fn is_preferred(headers: &HeaderMap) -> bool {
    accept::prefers(headers, "text/html", "application/json")
}

const SCRIPT: &str = concat!(
    include_str!("page/pieces.js"),
    include_str!("page/members.js"),
    include_str!("page/object.js"),
    include_str!("page/search.js"),
    include_str!("page/ring.js"),
    include_str!("page/links.js"),
    include_str!("page/staleness.js"),
    include_str!("page/page.js"),
);

/// The Content Security Policy: no other origins, no inline code, and no strings parsed as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

fn part(media_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The node may be upgraded before the next request.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

/// Returns the relative paths that the dashboard requests.
#[cfg(test)]
pub(super) fn asks_for() -> Vec<&'static str> {
    let after = |text: &'static str, mark: &'static str| {
        text.split(mark)
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
            .filter(|path| !path.starts_with("data:"))
    };
    let html = include_str!("page/index.html");
    after(html, "href=\"").chain(after(html, "src=\"")).chain(after(SCRIPT, "ask(\"")).collect()
}
