//! Delivery of the S3 outbox: event notifications to webhooks, and versions to the buckets of other clusters.
//!
//! The store decides what is due, and retries what fails. Only a node's configuration gives a target its address, and
//! each delivery checks again that the [owner of its rules](crate::delegation) may make it.

mod credentials;
mod events;
#[doc(hidden)]
pub mod protocol;
mod remote;
mod target;

pub use remote::{Remote, RemoteConfig, RemoteConfigError};
pub use target::TargetError;

use crate::{
    DeliveryTargets, Guard, NodeServices,
    delegation::{PauseCause, RuleAuthorizer, RuleKind},
    webhooks::PostError,
};
use futures_util::future::BoxFuture;
use remote::{SendError, Shipment};
use rondel_core::{Cluster, env::Env, node::OutboundHeldError, vnode::BoxError};
use rondel_s3::{Bucket, CurrentRecord, EventBatch, OutboxTransport, Replication, Store, Version};
use std::sync::Arc;
use time::OffsetDateTime;

/// Delivers to the [webhooks and remotes](DeliveryTargets) of a node.
pub struct HttpTransport {
    env: Env,
    /// Only the deprecated constructor leaves it out.
    cluster: Option<Cluster>,
    guard: Guard,
    targets: DeliveryTargets,
    rules: RuleAuthorizer,
    store: Store,
    region: String,
}

impl HttpTransport {
    /// Returns a transport whose events name `region`, and whose deliveries `rules` must allow.
    #[must_use]
    pub fn from_services(node: &NodeServices, rules: RuleAuthorizer, store: &Store, region: &str) -> Self {
        Self {
            env: node.cluster.env().clone(),
            cluster: Some(node.cluster.clone()),
            guard: node.guard.clone(),
            targets: node.targets.clone(),
            rules,
            store: store.clone(),
            region: region.to_owned(),
        }
    }

    /// Returns a transport to the targets that are attached to `guard`. It ignores bucket policies, and also
    /// delivers from a copy of the cluster.
    #[deprecated(since = "0.1.5", note = "use `HttpTransport::from_services`")]
    #[must_use]
    pub fn new(env: &Env, guard: &Guard, store: &Store, region: &str) -> Self {
        Self {
            env: env.clone(),
            cluster: None,
            guard: guard.clone(),
            targets: guard.attached().targets.clone(),
            rules: RuleAuthorizer::of_guard(guard),
            store: store.clone(),
            region: region.to_owned(),
        }
    }

    async fn post_events(&self, bucket: Option<&Bucket>, batch: &EventBatch) -> Result<(), TransportError> {
        self.cluster.iter().try_for_each(Cluster::check_outbound)?;
        let name = &batch.target;
        let user = match bucket {
            Some(bucket) => self.rules.check_key(RuleKind::Events, bucket, &batch.key, None).await?,
            None => batch.owner.clone(),
        };
        let webhook = self.targets.webhook_for(&self.guard, name, &user).map_err(PauseCause::from)?;

        let body = events::message(batch, &self.region);
        let id = format!("msg_{:.32}", blake3::hash(body.as_bytes()).to_hex());
        let posted = webhook.post(&self.env, &id, body.into(), false).await;
        posted.map_err(|source| TransportError::Webhook { name: name.clone(), source })
    }

    /// Sends a version, a key's current record, or both.
    async fn send(
        &self,
        bucket: &Bucket,
        to: &Replication,
        key: &str,
        version: Option<&Version>,
        current: Option<CurrentRecord>,
    ) -> Result<(), TransportError> {
        self.cluster.iter().try_for_each(Cluster::check_outbound)?;
        let name = &to.target;
        let tags = version.and_then(|version| Some(&version.object.as_ref()?.attributes.tags[..]));
        let user = self.rules.check_key(RuleKind::Replication, bucket, key, tags).await?;
        let remote = self.targets.remote_for(&self.guard, name, &user).map_err(PauseCause::from)?;

        let env = &self.env.bulk();
        let ship = |current: Option<CurrentRecord>| async move {
            match self.shipment(bucket, key, version, current).await? {
                Some(shipment) => {
                    Ok::<_, TransportError>(remote.replicate(env, &to.bucket, &Arc::new(shipment)).await)
                }
                None => Ok(Ok(())),
            }
        };

        let mut sent = ship(current).await?;
        // The versions imply a record unless a user has revised it, so the previous release can do without.
        if let Some(record) = current.filter(|_| sent.as_ref().is_err_and(SendError::is_unknown_mode)) {
            sent = ship(None).await?;
            if sent.is_ok() && record.is_revised() {
                sent = Err(SendError::CannotMirror);
            }
        }
        sent.map_err(|source| TransportError::Remote {
            name: name.clone(),
            bucket: to.bucket.clone(),
            source,
        })
    }

    /// Returns `None` if there is nothing to send.
    async fn shipment(
        &self,
        bucket: &Bucket,
        key: &str,
        version: Option<&Version>,
        current: Option<CurrentRecord>,
    ) -> Result<Option<Shipment>, TransportError> {
        let record = match (version, current) {
            (Some(version), _) => {
                let record = self.store.record(bucket, key, version).await?;
                let mut state = version.state();
                state.current = current;
                protocol::encode_record(key, record, state)
            }
            (None, Some(current)) => protocol::encode_current(key, current),
            (None, None) => return Ok(None),
        };

        Ok(Some(Shipment {
            store: self.store.clone(),
            bucket: bucket.clone(),
            key: key.to_owned(),
            version: version.cloned(),
            has_current_record: current.is_some(),
            record,
        }))
    }
}

impl OutboxTransport for HttpTransport {
    fn send_events<'a>(
        &'a self,
        bucket: Option<&'a Bucket>,
        batch: &'a EventBatch,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move { Ok(self.post_events(bucket, batch).await?) })
    }

    fn send_version<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: &'a Version,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move { Ok(self.send(bucket, to, key, Some(version), None).await?) })
    }

    fn mirror<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: Option<&'a Version>,
        record: CurrentRecord,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move { Ok(self.send(bucket, to, key, version, Some(record)).await?) })
    }
}

#[expect(deprecated, reason = "a released implementation")]
impl rondel_s3::Transport for HttpTransport {
    fn notify<'a>(&'a self, batch: &'a EventBatch) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.send_events(None, batch).await.map_err(|error| error.to_string()) })
    }

    fn replicate<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: &'a Version,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.send_version(bucket, to, key, version).await.map_err(|error| error.to_string())
        })
    }

    fn into_outbox_transport(self: Arc<Self>) -> Option<Arc<dyn OutboxTransport>> {
        Some(self)
    }
}

/// A target has not acknowledged a delivery. The store retries it.
#[derive(Debug, thiserror::Error)]
enum TransportError {
    #[error("the rule is paused: {0}")]
    Paused(#[from] PauseCause),
    #[error(transparent)]
    Held(#[from] OutboundHeldError),
    #[error(transparent)]
    Read(#[from] rondel_s3::Error),
    #[error("the webhook `{name}` {source}")]
    Webhook { name: String, source: PostError },
    #[error("for its bucket {bucket}, the remote `{name}` {source}")]
    Remote { name: String, bucket: String, source: SendError },
}

/// Formats a time as `2026-12-31T23:59:59`, in UTC.
pub(crate) fn utc_seconds(unix_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((unix_ms / 1_000).cast_signed());
    let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    format!("{}T{:02}:{:02}:{:02}", time.date(), time.hour(), time.minute(), time.second())
}
