//! Webhook targets: the HTTP endpoints to which a node may post signed JSON (docs/using/feeds.md).
//!
//! Only a node's configuration defines a target, so no client can aim a request at an address of its choice. A URL may
//! contain a token, and a response may contain anything, so no error quotes either.

mod connections;
mod signature;
mod throttle;
mod url;

pub(crate) use connections::Connections;
pub(crate) use throttle::TargetHealth;
pub use url::WebhookUrl;

use crate::target_files::TargetFile;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::{Request, Response, StatusCode, header};
use rondel_core::env::Env;
use signature::SigningKeys;
use std::{
    error::Error as _,
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};
use throttle::Throttle;

/// Standard Webhooks recommends 15 to 30 seconds.
const RESPONSE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);
const BATCH_MAX_DEFAULT: usize = 100;

/// The section `webhooks.NAME` of a node's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebhookConfig {
    /// The name by which feeds refer to the target.
    pub name: String,
    /// Where the node posts.
    pub url: WebhookUrl,
    /// The file with the signing secrets.
    pub secret_file: PathBuf,
    /// The CA certificates for an `https` URL. Default: those of the system.
    pub ca_file: Option<PathBuf>,
    /// The users who may use the target, besides administrators. `*` matches every client.
    pub users: Vec<String>,
    /// How long the target has to send its status.
    pub timeout: Duration,
    /// The most changes of a feed in one request.
    pub batch_max: usize,
}

impl WebhookConfig {
    /// Returns the configuration of a target that only administrators may use.
    #[must_use]
    pub fn new(name: &str, url: WebhookUrl, secret_file: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            url,
            secret_file,
            ca_file: None,
            users: Vec::new(),
            timeout: RESPONSE_TIMEOUT_DEFAULT,
            batch_max: BATCH_MAX_DEFAULT,
        }
    }
}

/// A file of a webhook target is unusable.
#[derive(Debug, thiserror::Error)]
#[error("webhooks.{name}.{key} can't be used: {why}")]
pub struct WebhookConfigError {
    name: String,
    key: &'static str,
    why: String,
}

/// A target with its secrets and its open connections.
pub struct Webhook {
    config: WebhookConfig,
    keys: TargetFile<SigningKeys>,
    connections: Connections,
    throttle: Throttle,
}

impl Webhook {
    /// Reads a target's files with `read_text`. Opens no connection.
    ///
    /// # Errors
    /// [`WebhookConfigError`].
    pub fn load(
        config: &WebhookConfig,
        read_text: fn(&Path) -> io::Result<String>,
    ) -> Result<Self, WebhookConfigError> {
        let unusable = |key, why| WebhookConfigError { name: config.name.clone(), key, why };

        let keys = TargetFile::load(&config.secret_file, read_text, SigningKeys::parse);
        let keys = keys.map_err(|why| unusable("secret_file", why))?;

        let connections = Connections::new(&config.url, config.ca_file.as_deref(), read_text);
        let connections = connections.map_err(|why| unusable("ca_file", why))?;

        Ok(Self { config: config.clone(), keys, connections, throttle: Throttle::default() })
    }

    /// Reads the files again, blocking the thread, and returns an error for each unusable one.
    pub(crate) fn reload(&self) -> impl Iterator<Item = WebhookConfigError> {
        let outcomes = [("secret_file", self.keys.reload()), ("ca_file", self.connections.reload())];
        outcomes.into_iter().filter_map(|(key, outcome)| {
            Some(WebhookConfigError { name: self.config.name.clone(), key, why: outcome.err()? })
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    pub(crate) fn users(&self) -> &[String] {
        &self.config.users
    }

    /// Whether the target's `users` match a user, or with `None` a guest.
    pub(crate) fn lists(&self, user: Option<&str>) -> bool {
        self.config.users.iter().any(|listed| listed == "*" || Some(listed.as_str()) == user)
    }

    pub(crate) fn batch_max(&self) -> usize {
        self.config.batch_max
    }

    /// Fails while this node sends the target no requests.
    pub(crate) fn check_paused(&self, env: &Env) -> Result<(), PostError> {
        self.throttle.check(env.now())
    }

    /// Posts a JSON body. A repeated message should have the same `id`, which must be ASCII without dots. `is_batch` says
    /// whether the body concerns several keys.
    pub(crate) async fn post(
        &self,
        env: &Env,
        id: &str,
        body: Bytes,
        is_batch: bool,
    ) -> Result<(), PostError> {
        let permit = self.throttle.admit(env).await?;
        let outcome = self.send(env, id, body).await;
        permit.finish(&outcome, is_batch, env.now());
        outcome
    }

    async fn send(&self, env: &Env, id: &str, body: Bytes) -> Result<(), PostError> {
        let timestamp_s = env.unix_time().as_secs();
        let request = Request::post(&self.config.url.path)
            .header(header::HOST, &self.config.url.authority)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONTENT_LENGTH, body.len())
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp_s)
            .header("webhook-signature", self.keys.get().sign(id, timestamp_s, &body))
            .body(())
            .expect("the URL has been parsed, and the other headers are ASCII");

        let body = || stream::iter([Ok(body.clone())]).boxed();
        let response = self.connections.send(env, self.config.timeout, request, &body).await?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) => {
                Err(PostError::Throttled(status, retry_after(&response, env.unix_time())))
            }
            status if status.is_redirection() => Err(PostError::Redirect(status)),
            status => Err(PostError::Status(status)),
        }
    }
}

/// Parses the header `Retry-After`, which has seconds or a date [RFC 9110 §10.2.3].
fn retry_after<B>(response: &Response<B>, unix_time: Duration) -> Option<Duration> {
    let text = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH + unix_time).ok()
}

/// A target has not acknowledged a message, though it may have received it. The text follows the target's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error("can't be reached: {0}")]
    Connect(io::Error),
    /// The errors of rustls name the host, so this has a fixed text.
    #[error("failed the TLS handshake: {0}")]
    Tls(&'static str),
    #[error("sent no valid response: {0}")]
    Http(hyper::Error),
    #[error("lacks a version whose data this cluster can't read: {0}")]
    Read(String),
    #[error("did not respond within {0:?}")]
    Timeout(Duration),
    #[error("responded with {0}, and redirects are not followed")]
    Redirect(StatusCode),
    #[error("responded with {0}")]
    Status(StatusCode),
    /// The target asks for fewer requests, perhaps with a time to wait.
    #[error("responded with {0}")]
    Throttled(StatusCode, Option<Duration>),
    /// No request was sent, because of an earlier error with this text.
    #[error("{0}; the node waits before it tries again")]
    Paused(String),
}

impl From<hyper::Error> for PostError {
    fn from(error: hyper::Error) -> Self {
        match error.source().and_then(|cause| cause.downcast_ref::<rondel_s3::Error>()) {
            Some(cause) => Self::Read(cause.to_string()),
            None => Self::Http(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let wait_s = |text: &str| {
            let response = Response::builder().header(header::RETRY_AFTER, text).body(()).unwrap();
            retry_after(&response, Duration::from_secs(10)).map(|wait| wait.as_secs())
        };

        assert_eq!([" 60", "Thu, 01 Jan 1970 00:01:00 GMT"].map(wait_s), [Some(60), Some(50)]);
        assert_eq!(["-1", "soon", "Thu, 01 Jan 1970 00:00:01 GMT"].map(wait_s), [None; 3]);
    }
}
