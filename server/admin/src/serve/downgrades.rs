//! Warns the client whose request has raised the format of the cluster state, since that rules out a downgrade.

use super::node::NodeAdmin;
use crate::{client::WARNING_HEADER, releases};
use axum::{
    extract::{Request, State},
    http::HeaderValue,
    middleware::Next,
    response::Response,
};
use rondel_core::consensus::FORMAT_OF_DELIVERY;
use std::sync::Arc;

/// Serves a request. A failed request gets the warning too, because the format is raised before the change that needs it.
pub(super) async fn warn(State(node): State<Arc<NodeAdmin>>, request: Request, next: Next) -> Response {
    let format = || node.cluster().and_then(|cluster| cluster.operator().state_format());
    let before = format().filter(|_| !request.method().is_safe());
    let mut response = next.run(request).await;

    let warning = before.zip(format()).and_then(|(before, after)| warning(before, after));
    if let Some(warning) = warning.and_then(|text| HeaderValue::try_from(text).ok()) {
        response.headers_mut().append(WARNING_HEADER, warning);
    }
    response
}

fn warning(before: u32, after: u32) -> Option<String> {
    // No release before 0.1.5 can join in any case.
    let before = before.max(FORMAT_OF_DELIVERY);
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
    fn only_finalizing_gives_a_warning() {
        assert!(warning(11, 12).unwrap().contains("0.1.5") && warning(3, 12).is_some());
        assert_eq!([warning(1, 6), warning(8, 11), warning(12, 12)], [None, None, None]);
    }
}
