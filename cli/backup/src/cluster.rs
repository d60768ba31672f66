//! Requests to the admin API of a cluster, with failover between its nodes.

use crate::runtime;
use bytes::Bytes;
use futures_util::future::{Either, select};
use hyper::StatusCode;
use rondel_admin::{
    api::backup::Members,
    client::{AdminClient, AdminError, Answer},
};
use rondel_env::Env;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    error::Error,
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The route of the cluster's bucket types, properties and users.
pub(crate) const SETTINGS_PATH: &str = "/v1/backup/settings";
/// The route that gives and records the origin of a backup.
pub(crate) const ORIGIN_PATH: &str = "/v1/backup/origin";
/// The route that gives and raises the fencing tokens of strongly consistent keys.
pub(crate) const TOKENS_PATH: &str = "/v1/backup/tokens";
/// The route that records the last complete backup.
pub(crate) const BACKUPS_PATH: &str = "/v1/backups";
/// The route that finds and creates DynamoDB tables.
pub(crate) const TABLES_PATH: &str = "/v1/backup/tables";
/// The parent of the routes for S3 buckets.
pub(crate) const S3_PATH: &str = "/v1/backup/s3";

/// How often the node of a long request must show that it still runs.
const PROBE_EVERY: Duration = Duration::from_secs(3);

/// Percent-encodes the value of a query parameter.
pub(crate) fn query_value(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'-' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

/// The cluster to back up, or to restore into.
pub struct Cluster<'a> {
    discover: Box<dyn Fn() -> Result<Endpoints, Box<dyn Error + Send + Sync>> + 'a>,
    /// The clock of a simulation.
    env: Option<Env>,
    /// The number of listeners that have failed. Requests begin after those, so that a dead node delays only one.
    skipped: AtomicUsize,
}

/// The admin listeners of a cluster at one time, and the client with which to call them.
pub struct Endpoints {
    /// The client, with the caller's credentials.
    pub client: AdminClient,
    /// The listeners as `host:port`, in order of preference.
    pub addresses: Vec<String>,
}

impl<'a> Cluster<'a> {
    /// Returns a cluster whose endpoints come from `discover`. It is called before every request and every retry, so that
    /// a long backup or restore follows changes of addresses and certificates.
    pub fn new(discover: impl Fn() -> Result<Endpoints, Box<dyn Error + Send + Sync>> + 'a) -> Self {
        Self { discover: Box::new(discover), env: None, skipped: AtomicUsize::new(0) }
    }

    /// Makes pauses follow the clock of a simulation.
    #[doc(hidden)]
    #[must_use]
    pub fn with_env(self, env: Env) -> Self {
        Self { env: Some(env), ..self }
    }

    pub(crate) fn now(&self) -> Instant {
        self.env.as_ref().map_or_else(runtime::now, Env::now)
    }

    pub(crate) async fn sleep(&self, delay: Duration) {
        match &self.env {
            Some(env) => env.sleep(delay).await,
            None => runtime::sleep(delay).await,
        }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClusterError> {
        self.first_answer(path, async |client, address| client.get(address, path).await).await
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClusterError> {
        self.first_answer(path, async |client, address| client.post(address, path, body).await).await
    }

    pub(crate) async fn get_with_bytes<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClusterError> {
        let send = async |client: &AdminClient, address: &str| {
            self.unless_silent(client, address, client.get_with_bytes(address, path, body.clone())).await
        };
        self.first_answer(path, send).await
    }

    /// Awaits a request that may take minutes, unless its node stops answering others.
    pub(crate) async fn unless_silent(
        &self,
        client: &AdminClient,
        address: &str,
        request: impl Future<Output = Result<Answer, AdminError>>,
    ) -> Result<Answer, AdminError> {
        let silence = async {
            loop {
                self.sleep(PROBE_EVERY).await;
                if let Err(error) = client.get(address, "/v1/backup/members?within_ms=0").await {
                    return error;
                }
            }
        };
        match select(pin!(request), Box::pin(silence)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Makes later requests begin with the next listener.
    pub(crate) fn skip_listener(&self) {
        self.skipped.fetch_add(1, Relaxed);
    }

    /// Returns the endpoints, beginning after the listeners that have failed.
    fn endpoints(&self) -> Result<Endpoints, ClusterError> {
        let mut endpoints = (self.discover)().map_err(ClusterError::Discovery)?;
        let skipped = self.skipped.load(Relaxed).checked_rem(endpoints.addresses.len());
        endpoints.addresses.rotate_left(skipped.unwrap_or(0));
        Ok(endpoints)
    }

    /// Fetches the members, and the nodes that were unreachable at some time in the last `period`.
    pub(crate) async fn members(&self, period: Duration) -> Result<Members, ClusterError> {
        self.get(&format!("/v1/backup/members?within_ms={}", period.as_millis())).await
    }

    /// The client and the address for an attempt, counted from 0. Attempts go round robin over the listeners.
    pub(crate) fn endpoint(&self, attempt: usize) -> Result<(AdminClient, String), ClusterError> {
        let Endpoints { client, mut addresses } = self.endpoints()?;
        let index = attempt.checked_rem(addresses.len()).ok_or(ClusterError::Unreachable(Vec::new()))?;
        Ok((client, addresses.swap_remove(index)))
    }

    /// Tries the listeners in order, skipping those that are unreachable or answer 503, as a starting or isolated node does.
    async fn first_answer<T: DeserializeOwned>(
        &self,
        path: &str,
        send: impl AsyncFn(&AdminClient, &str) -> Result<Answer, AdminError>,
    ) -> Result<T, ClusterError> {
        let Endpoints { client, addresses } = self.endpoints()?;
        let (mut unavailable, mut errors) = (None, Vec::new());
        for address in addresses {
            match send(&client, &address).await {
                Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE => {
                    unavailable.get_or_insert(ClusterError::refused(address, answer));
                }
                Ok(answer) if answer.status.is_success() => {
                    return answer.json(&address, path).map_err(ClusterError::InvalidResponse);
                }
                Ok(answer) => return Err(ClusterError::refused(address, answer)),
                Err(error) => errors.push(error),
            }
            self.skip_listener();
        }
        Err(unavailable.unwrap_or(ClusterError::Unreachable(errors)))
    }
}

/// A request to the cluster failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The callback of [`Cluster::new`] failed.
    #[error(transparent)]
    Discovery(Box<dyn Error + Send + Sync>),
    /// No listener answered. The list has the error of each one.
    #[error("no node answers")]
    Unreachable(Vec<AdminError>),
    /// A node answered with an error status.
    #[error("{}", refusal(address, *status, body))]
    Refused {
        /// The node's admin listener.
        address: String,
        /// The HTTP status.
        status: StatusCode,
        /// The response body, which normally has the node's message and advice.
        body: Bytes,
    },
    /// A successful response has an unexpected body.
    #[error(transparent)]
    InvalidResponse(AdminError),
    /// A download or an upload of rows broke off.
    #[error(transparent)]
    Transfer(AdminError),
    /// The named listener ended a download without the end marker.
    #[error("{0} has not sent all rows")]
    IncompleteDownload(String),
    /// The named listener cannot restore the backup of another cluster with its causal history.
    #[error("{0} runs an earlier release, which would restore every object as a new write")]
    EarlierRelease(String),
    /// The node cannot read all rows, for the given reason.
    #[error("{0}")]
    ScanFailed(String),
    /// The cluster cannot store the uploaded rows at present, for the given reason.
    #[error("{0}")]
    RowsDeferred(String),
    /// The cluster cannot list its changes, for the given reason. A backup then compares all rows.
    #[error("{0}")]
    Untracked(String),
}

impl ClusterError {
    pub(crate) fn refused(address: String, Answer { status, body }: Answer) -> Self {
        Self::Refused { address, status, body }
    }

    /// Whether a transfer of rows that failed with this error should be retried.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Transfer(_) | Self::IncompleteDownload(_) | Self::ScanFailed(_) | Self::RowsDeferred(_) => {
                true
            }
            Self::Refused { status, .. } => *status == StatusCode::SERVICE_UNAVAILABLE,
            Self::Discovery(_)
            | Self::Unreachable(_)
            | Self::InvalidResponse(_)
            | Self::Untracked(_)
            | Self::EarlierRelease(_) => false,
        }
    }
}

fn refusal(address: &str, status: StatusCode, body: &Bytes) -> String {
    let message = Answer { status, body: body.clone() }.refusal();
    message.unwrap_or_else(|| format!("{address} answers {status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(addresses: &'static [&'static str]) -> Cluster<'static> {
        Cluster::new(move || {
            let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
            Ok(Endpoints { client: AdminClient::default(), addresses })
        })
    }

    #[test]
    fn attempts_go_round_robin_over_the_listeners() {
        let two = cluster(&["a:1", "b:1"]);
        assert_eq!([0, 1, 2].map(|attempt| two.endpoint(attempt).unwrap().1), ["a:1", "b:1", "a:1"]);
        assert!(matches!(cluster(&[]).endpoint(0), Err(ClusterError::Unreachable(_))));
    }

    #[test]
    fn a_refusal_is_retried_only_if_the_node_is_unavailable() {
        let refused = |status| ClusterError::refused("a:1".into(), Answer { status, body: Bytes::new() });
        assert!(refused(StatusCode::SERVICE_UNAVAILABLE).is_transient());
        assert!(!refused(StatusCode::FORBIDDEN).is_transient());
    }
}
