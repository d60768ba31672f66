//! Renews a key's time to live without writing its value, so that a concurrent delete or put wins. Only HTTP offers that.

use super::{Connection, names::ObjectNames};
use crate::{
    admin_client,
    failure::{Kind, failure_of},
    targets::Location,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rondel_admin::client::AdminError;
use serde::Deserialize;
use serde_json::json;

/// The result of a touch that has not failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TouchOutcome {
    Renewed,
    NotFound,
    /// No HTTP listener of the cluster takes it, and nothing has changed.
    Unsupported,
}

#[derive(Deserialize)]
struct BatchResults {
    results: [ItemResult; 1],
}

#[derive(Deserialize)]
struct ItemResult {
    status: u16,
    #[serde(default)]
    error: serde_json::Value,
}

/// Touches a key whose value a read has just shown with the tag `vtag`.
pub(super) async fn touch(
    connection: &Connection,
    bucket_type: &str,
    object: &ObjectNames,
    vtag: &[u8],
    ttl_s: u64,
) -> anyhow::Result<TouchOutcome> {
    let Some(Location { address, warning }) = connection.hosts.http_beside().await else {
        return Ok(TouchOutcome::Unsupported);
    };
    let client = admin_client::from_environment()?.with_timeout(connection.options().timeout);
    let encoded = |name: &[u8]| percent_encode(name, NON_ALPHANUMERIC).to_string();
    let bucket = format!("/types/{}/buckets/{}", encoded(bucket_type.as_bytes()), encoded(&object.bucket));

    // Behind a proxy the address is a guess, and may be another cluster's.
    if warning.is_some() {
        let same_value = format!("{bucket}/keys/{}?vtag={}", encoded(&object.key), encoded(vtag));
        if !client.get(&address, &same_value).await.is_ok_and(|answer| answer.status.is_success()) {
            return Ok(TouchOutcome::Unsupported);
        }
    }

    let path = format!("{bucket}/batch/touch?ttl={ttl_s}");
    let body = json!({ "keys": [{ "base64": BASE64_STANDARD.encode(&object.key) }] });
    let answer = match client.post(&address, &path, &body).await {
        Err(AdminError::Connect { .. } | AdminError::Tls { .. }) => return Ok(TouchOutcome::Unsupported),
        Err(error) => return Err(failure_of(Kind::Unavailable, error, AGAIN)),
        Ok(answer) if answer.status.is_client_error() => return Ok(TouchOutcome::Unsupported),
        Ok(answer) if !answer.status.is_success() => {
            return Err(failure_of(Kind::Unavailable, answer.text(), AGAIN));
        }
        Ok(answer) => answer,
    };

    let BatchResults { results: [ItemResult { status, error }] } = answer.json(&address, &path)?;
    let why = error.as_str().map_or_else(|| error.to_string(), |text| text.trim().to_owned());
    match StatusCode::from_u16(status)? {
        StatusCode::NO_CONTENT => Ok(TouchOutcome::Renewed),
        StatusCode::NOT_FOUND => Ok(TouchOutcome::NotFound),
        status if status.is_server_error() => Err(failure_of(Kind::Unavailable, why, AGAIN)),
        _ => Err(failure_of(Kind::Failed, why, "correct the request, as the error says")),
    }
}

const AGAIN: &str = "check the nodes with `rondel status`, and run the command again";
