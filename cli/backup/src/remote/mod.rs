//! Backup directories in an S3 bucket. They have the layout of a local directory under a key prefix, with [leases](lease) in
//! place of file locks.

mod client;
mod framing;
mod lease;
mod reader;
mod transport;

pub(crate) use client::{Client, Condition};
pub(crate) use lease::Lease;
pub(crate) use reader::ObjectReader;

use rondel_client::RateLimitWaiter;
use std::{fmt, panic::RefUnwindSafe, path::PathBuf, sync::Arc};

type RetryReporter = Arc<dyn Fn(&str) + Send + Sync + RefUnwindSafe>;

/// The server and the credentials for `s3://` URLs. There is no default server, and no other source of credentials.
#[derive(Clone)]
#[non_exhaustive]
pub struct S3Config {
    /// The server's `http` or `https` URL. Buckets are addressed by path.
    pub endpoint: String,
    /// The region for which requests are signed; `us-east-1` by default.
    pub region: String,
    /// The id of the access key.
    pub access_key_id: String,
    /// The secret of the access key.
    pub secret_access_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
    /// A PEM file with the certificate authorities to trust instead of the system's.
    pub ca_bundle: Option<PathBuf>,
    /// Waits while the server answers `SlowDown`. Without it, that counts as an outage.
    pub rate_limit_waiter: Option<RateLimitWaiter>,
    /// Gets a message before each retry of a failed request. The message has the cause, and no secret.
    pub on_retry: Option<RetryReporter>,
}

impl S3Config {
    /// Returns the configuration for a server and an access key.
    #[must_use]
    pub fn new(endpoint: String, access_key_id: String, secret_access_key: String) -> Self {
        let region = "us-east-1".to_owned();
        Self {
            endpoint,
            region,
            access_key_id,
            secret_access_key,
            session_token: None,
            ca_bundle: None,
            rate_limit_waiter: None,
            on_retry: None,
        }
    }
}

/// Omits the secrets, and the endpoint, which may contain a password.
impl fmt::Debug for S3Config {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("S3Config").field("region", &self.region).finish_non_exhaustive()
    }
}

/// Splits `s3://BUCKET/PREFIX` into the bucket and a prefix that is empty or ends with a slash.
fn parse_url(url: &str) -> Result<(&str, String), &'static str> {
    let rest = url.split_at_checked("s3://".len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3://"));
    let (_, rest) = rest.ok_or("it does not begin with s3://")?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !bucket.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
    {
        return Err("it has no valid bucket name");
    }
    let prefix = prefix.trim_end_matches('/');
    if prefix.is_empty() {
        return Ok((bucket, String::new()));
    }
    // HTTP clients and proxies normalize such paths, so the objects would get other keys than listings look for.
    if prefix.split('/').any(|segment| ["", ".", ".."].contains(&segment)) {
        return Err("its prefix has an empty, `.` or `..` segment");
    }
    Ok((bucket, format!("{prefix}/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_and_a_prefix_that_no_client_normalizes() {
        assert_eq!(parse_url("s3://b"), Ok(("b", String::new())));
        assert_eq!(parse_url("S3://b/"), Ok(("b", String::new())));
        assert_eq!(parse_url("s3://b/x y/é/"), Ok(("b", "x y/é/".to_owned())));
        for url in
            ["s3://", "s3:///x", "s3://../x", "s3://a@b/x", "s3://b//x", "s3://b/x/../y", "gs://b", "s3:/é"]
        {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }
}
