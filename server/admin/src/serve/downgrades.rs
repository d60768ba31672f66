//! Warns the client whose request has raised the format of the cluster state, since that rules out a downgrade.

use super::node::NodeAdmin;
use crate::{client::WARNING_HEADER, releases};
use axum::{
    extract::{Request, State},
    http::HeaderValue,
    middleware::Next,
    response::Response,
};
use std::sync::Arc;

/// Serves a request. A failed request gets the warning too, because the format is raised before the change that needs it.
pub(super) async fn warn(State(node): State<Arc<NodeAdmin>>, request: Request, next: Next) -> Response {
    let format = || node.cluster().and_then(|cluster| cluster.operator().state_format());
    let before = format().filter(|_| !request.method().is_safe());
    let mut response = next.run(request).await;

    let warning = before.zip(format()).and_then(|(before, after)| warning(before, after));
    if let Some(warning) = warning.and_then(|text| HeaderValue::try_from(text).ok()) {
        response.headers_mut().insert(WARNING_HEADER, warning);
    }
    response
}

fn warning(before: u32, after: u32) -> Option<String> {
    let version =
        releases::newest_unable_to_read(after).filter(|release| release.state_format_max >= before)?.version;
    Some(format!(
        "this rules out a downgrade to release {version} or older, which can't read format {after} of the cluster state"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_newest_release_that_the_change_excludes() {
        for (before, after, version) in [
            (1, 2, "0.1.0"),
            (2, 5, "0.1.1"),
            (1, 6, "0.1.2"),
            (5, 7, "0.1.2"),
            (5, 8, "0.1.3"),
            (11, 12, "0.1.5"),
        ] {
            assert!(warning(before, after).unwrap().contains(version), "{before} to {after}");
        }
    }

    #[test]
    fn a_change_that_excludes_no_further_release_gives_no_warning() {
        assert_eq!([warning(1, 1), warning(3, 5), warning(6, 7)], [None, None, None]);
    }
}
