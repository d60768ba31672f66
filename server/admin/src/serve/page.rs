//! The console at `/` of the admin listener. Its sources in `console/` are embedded as they are, without a build step.
//! It fetches JSON from the same listener only.

use axum::{
    extract::Path,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use rondel_server::accept;

/// Serves the HTML.
pub(super) async fn html() -> Response {
    part("text/html; charset=utf-8", HTML)
}

/// Serves the style sheet.
pub(super) async fn css() -> Response {
    part("text/css; charset=utf-8", include_str!("../../console/page.css"))
}

/// Serves the script that imports the console's modules.
pub(super) async fn js() -> Response {
    part(JAVASCRIPT, include_str!("../../console/page.js"))
}

/// Serves one of the console's modules.
pub(super) async fn module(Path(name): Path<String>) -> Response {
    match MODULES.iter().find(|module| module.0 == name) {
        Some(module) => part(JAVASCRIPT, module.1),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Whether the client prefers HTML to JSON. Browsers do; `curl` and most libraries accept anything.
pub(super) fn is_preferred(headers: &HeaderMap) -> bool {
    accept::prefers(headers, "text/html", "application/json")
}

/// Keeps the API's responses, which have users' data and secrets, out of caches, and from running as pages.
pub(super) async fn confine(mut response: Response) -> Response {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, "sandbox"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        // The console's files have their own values.
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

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

/// Returns the relative paths of the files that the console's HTML and modules load.
#[cfg(test)]
pub(super) fn asks_for() -> Vec<String> {
    fn after(text: &str, mark: &str) -> Vec<String> {
        text.split(mark).skip(1).filter_map(|rest| rest.split('"').next()).map(str::to_owned).collect()
    }

    let mut paths = after(HTML, "href=\"");
    paths.retain(|path| !path.starts_with("data:") && !path.starts_with('#'));
    paths.extend(after(HTML, "src=\""));

    for module in MODULES {
        paths.extend(after(module.1, "from \"./").iter().map(|name| format!("console/{name}")));
    }
    paths.sort();
    paths.dedup();
    paths
}

const HTML: &str = include_str!("../../console/index.html");
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The name and source of each module under `/console/`.
const MODULES: &[(&str, &str)] = &[
    ("backups.js", include_str!("../../console/src/backups.js")),
    ("chart.js", include_str!("../../console/src/chart.js")),
    ("cluster.js", include_str!("../../console/src/cluster.js")),
    ("commands.js", include_str!("../../console/src/commands.js")),
    ("data-address.js", include_str!("../../console/src/data-address.js")),
    ("data.js", include_str!("../../console/src/data.js")),
    ("dom.js", include_str!("../../console/src/dom.js")),
    ("dynamodb.js", include_str!("../../console/src/dynamodb.js")),
    ("facets.js", include_str!("../../console/src/facets.js")),
    ("feeds.js", include_str!("../../console/src/feeds.js")),
    ("format.js", include_str!("../../console/src/format.js")),
    ("forms.js", include_str!("../../console/src/forms.js")),
    ("health.js", include_str!("../../console/src/health.js")),
    ("hot-keys.js", include_str!("../../console/src/hot-keys.js")),
    ("jobs.js", include_str!("../../console/src/jobs.js")),
    ("json.js", include_str!("../../console/src/json.js")),
    ("links.js", include_str!("../../console/src/links.js")),
    ("load-charts.js", include_str!("../../console/src/load-charts.js")),
    ("main.js", include_str!("../../console/src/main.js")),
    ("names.js", include_str!("../../console/src/names.js")),
    ("network.js", include_str!("../../console/src/network.js")),
    ("nodes.js", include_str!("../../console/src/nodes.js")),
    ("object.js", include_str!("../../console/src/object.js")),
    ("overview.js", include_str!("../../console/src/overview.js")),
    ("quotas.js", include_str!("../../console/src/quotas.js")),
    ("range.js", include_str!("../../console/src/range.js")),
    ("ring.js", include_str!("../../console/src/ring.js")),
    ("s3.js", include_str!("../../console/src/s3.js")),
    ("s3-settings.js", include_str!("../../console/src/s3-settings.js")),
    ("search.js", include_str!("../../console/src/search.js")),
    ("shell.js", include_str!("../../console/src/shell.js")),
    ("slow-requests.js", include_str!("../../console/src/slow-requests.js")),
    ("staleness.js", include_str!("../../console/src/staleness.js")),
    ("transfers.js", include_str!("../../console/src/transfers.js")),
    ("url.js", include_str!("../../console/src/url.js")),
    ("users.js", include_str!("../../console/src/users.js")),
    ("visit.js", include_str!("../../console/src/visit.js")),
    ("widgets.js", include_str!("../../console/src/widgets.js")),
];
