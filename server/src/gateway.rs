//! The facade for HTTP interfaces in other crates, such as S3.
//!
//! Through a [`Gateway`] they share what the built-in interfaces have: the accept loop with its connection limit, TLS,
//! timeouts, [admission](crate::admission), quotas and the audit log. Authorization is up to the interface.

use crate::{
    Guard, NodeServices,
    admission::{Permit, RequestContext},
    audit::Event,
    connection_limit::ConnectionLimit,
    http::{HttpLimits, connection::Connections},
    interfaces::{ListenerContext, Node},
    quotas::QuotaError,
    shares,
    sigv4::CLOCK_SKEW_MAX_S,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::{
    HeaderMap, Request, Response,
    body::{Body, Incoming},
    http::uri::Scheme,
};
use metrics::{Counter, Gauge};
use rondel_access::{
    Access, AccessError, DYNAMODB_TYPE, Limited, On, Permission, Principal, Quota, S3_TYPE, Target,
};
use rondel_buckets::Bucket;
use rondel_core::env::Listener;
use std::{io, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Wrong credentials are answered this long after the request began. That slows guessing, and hides that `s3s` does not
/// compare version 2 signatures in constant time.
pub const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(250);

/// Answers a request that the listener of another interface has accepted. The arguments are as for [`Gateway::serve`].
pub type RequestHandler =
    Arc<dyn Fn(Principal, Request<Incoming>) -> BoxFuture<'static, Response<HandlerBody>> + Send + Sync>;

/// The body of a [`RequestHandler`]'s response.
pub type HandlerBody = UnsyncBoxBody<Bytes, io::Error>;

/// A node's shared services for one listener. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    node: Arc<NodeServices>,
    connections_max: usize,
}

/// What distinguishes one listener from another.
#[non_exhaustive]
pub struct ListenerConfig {
    /// The name of its connections in tasks and logs.
    pub name: &'static str,
    /// The complete HTTP response to a client beyond the connection limit.
    pub overload_response: Bytes,
    /// Open connections.
    pub connections: Gauge,
    /// Connections that were refused at the limit.
    pub refused: Counter,
    /// Whether a request moves much data although its bodies are small. It then runs on the threads for bulk transfers.
    pub is_bulk: fn(&HeaderMap) -> bool,
}

impl ListenerConfig {
    /// Returns a configuration without metrics.
    #[must_use]
    pub fn new(name: &'static str, overload_response: Bytes) -> Self {
        Self {
            name,
            overload_response,
            connections: Gauge::noop(),
            refused: Counter::noop(),
            is_bulk: |_| false,
        }
    }
}

/// A request exceeds a rate limit or a storage quota, which the message names.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct LimitError(pub(crate) QuotaError);

impl Gateway {
    /// Names the unhealthy members, if there are any, for the message of a request that the cluster can't serve.
    #[must_use]
    pub fn member_faults(&self) -> Option<String> {
        crate::impairment::member_faults(&self.node.cluster)
    }

    /// Returns the gateway of a node, and starts usage accounting unless another listener has.
    #[must_use]
    pub fn from_context(context: &ListenerContext<'_>) -> Self {
        context.node.start_accounting();
        Self { node: context.node.clone(), connections_max: context.connections_max }
    }

    /// As [`Gateway::from_context`], for a node with the default services.
    #[must_use]
    pub fn new(node: &Node<'_>) -> Self {
        Self::from_context(&node.into())
    }

    /// Serves HTTP/1.1, with and without TLS, until `stop` turns true, and then until all requests are answered.
    ///
    /// `respond` gets each request with the identity of its connection, which has no login, and with its [`Scheme`] as an
    /// extension. A GET or HEAD is dropped if its client disconnects. A connection is closed if it
    /// is idle for five minutes, or stops reading a response for one. The interface must time out request bodies.
    pub async fn serve<R, F, B>(
        self,
        listener: Listener,
        stop: watch::Receiver<bool>,
        config: ListenerConfig,
        respond: R,
    ) where
        R: Fn(Principal, Request<Incoming>) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes, Error = io::Error> + Send + 'static,
    {
        let env = self.node.cluster.env();
        let cluster = self.node.cluster.clone();
        let impairment = crate::impairment::ImpairmentCache::default();
        let crowd = self.node.transfers.as_ref().map(|budget| budget.crowd().clone()).unwrap_or_default();
        let connections = Arc::new(Connections {
            env: env.clone(),
            crowd: crowd.clone(),
            is_impaired: Box::new(move |_| impairment.get(&cluster, cluster.env().now()).is_some()),
            guard: self.node.guard.clone(),
            limits: HttpLimits { header_bytes_max: 64 << 10, header_lines_max: 256, ..HttpLimits::default() },
            has_title_case: false,
            is_bulk: config.is_bulk,
            broken: Counter::noop(),
        });
        let limit = ConnectionLimit {
            env: env.clone(),
            listener,
            name: config.name,
            connections_max: self.connections_max,
            idlers: Arc::default(),
            crowd,
            no_place: config.overload_response,
            connections: config.connections,
            refused: config.refused,
        };
        let converse = |stream, client, shutdown| {
            let respond = respond.clone();
            Arc::clone(&connections).converse(stream, client, shutdown, move |met, mut request| {
                request.extensions_mut().insert(if met.is_tls { Scheme::HTTPS } else { Scheme::HTTP });
                met.cancellation.allow(request.method().is_safe());
                respond(met.guest, request)
            })
        };
        limit.serve(stop, converse).await;
    }

    /// Returns the node's access control, or `None` if it has no users.
    #[must_use]
    pub fn access(&self) -> Option<&Access> {
        self.node.guard.access()
    }

    /// Returns the node's services.
    #[must_use]
    pub fn services(&self) -> &NodeServices {
        &self.node
    }

    /// Returns the node's guard.
    #[must_use]
    pub fn guard(&self) -> &Guard {
        &self.node.guard
    }

    /// Admits a request that is billed under `on`, and may continue as long as `permit` holds.
    ///
    /// # Errors
    /// The user has exceeded a rate limit. A later retry can succeed.
    pub fn admit_request(
        &self,
        who: &Principal,
        on: On<'_>,
        permit: Arc<dyn Permit>,
    ) -> Result<RequestContext, LimitError> {
        RequestContext::new(self.guard(), who).with_permit(on, Some(permit)).charged()
    }

    /// Counts a request against its user's rate limits, and returns the meter for its bytes.
    ///
    /// # Errors
    /// The user has exceeded a rate limit. A later retry can succeed.
    #[deprecated(since = "0.1.4", note = "a revocation does not end such a request; use `admit_request`")]
    pub fn admit(&self, who: &Principal, on: On<'_>) -> Result<Traffic, LimitError> {
        RequestContext::new(self.guard(), who).with_permit(on, None).charged().map(Traffic)
    }

    /// Waits for the client's turn in the fair queue. Requests wait only while the node is overloaded.
    pub async fn turn(&self, who: &Principal) -> Turn {
        Turn { _held: self.node.guard.turn(who).await }
    }

    /// Checks that the storage quotas of an S3 bucket and its owner have room.
    ///
    /// # Errors
    /// A quota is full.
    pub fn check_s3_room(&self, bucket: &rondel_s3::Bucket) -> Result<(), LimitError> {
        self.check_room(S3_TYPE, &bucket.name, &bucket.owner.name, bucket.owner.id)
    }

    /// Checks that the storage quotas of a DynamoDB table and its owner have room.
    ///
    /// # Errors
    /// A quota is full.
    pub fn check_table_room(&self, table: &rondel_dynamodb::Table) -> Result<(), LimitError> {
        let owner = &table.definition.owner;
        self.check_room(DYNAMODB_TYPE, table.name(), &owner.name, owner.id)
    }

    /// Removes the grants and the quota of an S3 bucket or a table that `who` is deleting, and audits each revocation.
    ///
    /// # Errors
    /// The cluster has not committed a change, which is logged. Some grants may be gone.
    pub async fn revoke_grants_and_quota(&self, who: &Principal, bucket: Bucket) -> Result<(), AccessError> {
        let Some(access) = self.access() else { return Ok(()) };
        let target = Target::Bucket(bucket);
        let on = target.to_string();
        let warn = |error: &AccessError| tracing::warn!(on, %error, "cannot remove grants and quota before a deletion");

        for (name, role) in access.roles() {
            let Some(permissions) = role.grants.get(&on) else { continue };
            let more = Some(serde_json::json!({ "from": name, "permissions": permissions }));
            access.revoke(Permission::ALL, &target, &[name]).await.inspect_err(warn)?;
            self.audit(&Event { who, what: "revoke", on: Some(on.clone()), result: "ok", more });
        }
        access.set_quota(&Limited::On(target), Quota::default()).await.inspect_err(warn)
    }

    /// Whether this node's wall clock is so wrong that it would reject the signatures of clients with right clocks.
    #[must_use]
    pub fn has_wrong_clock(&self) -> bool {
        let env = self.node.cluster.env();
        let wall_ms = env.wall_ms();
        let is_far = |unix_ms: u64| unix_ms.abs_diff(wall_ms) / 1_000 > CLOCK_SKEW_MAX_S;

        // After most clocks have jumped, either of these may be the right time.
        let now_ms = env.unix_ms();
        if !is_far(now_ms) || !is_far(env.passed_ms()) {
            return false;
        }

        // So may the median, if most clocks have jumped back to a time between the two.
        wall_ms > now_ms || self.node.cluster.time().is_some_and(|time| is_far(time.median_ms))
    }

    /// Records an event in the audit log, whatever the security mode.
    pub fn audit(&self, event: &Event<'_>) {
        self.node.guard.note_change(event, true);
    }

    fn check_room(
        &self,
        kind: &'static [u8],
        name: &str,
        owner: &str,
        owner_id: u64,
    ) -> Result<(), LimitError> {
        let room = self.guard().quotas().check_owned_room(kind, name, owner, owner_id).map_err(LimitError);
        room.inspect_err(|_| self.guard().metrics().quota_exceeded.increment(1))
    }
}

/// A request's place in the fair queue, which is freed on drop.
pub struct Turn {
    pub(crate) _held: shares::Turn,
}

/// Meters the bytes of one request for billing and bandwidth limits. Counts are flushed on drop.
pub struct Traffic(RequestContext);

impl Traffic {
    /// Returns the user's bandwidth limit in bytes per second, if any.
    #[must_use]
    pub fn bandwidth(&self) -> Option<u64> {
        self.0.bandwidth()
    }

    /// Counts bytes of the request.
    pub fn count_received(&self, bytes: u64) {
        self.0.count_received(bytes);
    }

    /// Counts bytes of the response.
    pub fn count_sent(&self, bytes: u64) {
        self.0.count_sent(bytes);
    }

    /// Flushes the counts, and waits until the bandwidth limit and the fair queue let a stream continue.
    pub async fn pace(&self) {
        self.0.pace().await;
    }
}
