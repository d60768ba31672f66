//! The HTTP layer: authentication, the memory of requests and responses, response headers, metrics and the slow log.

use crate::{
    body,
    compression::{ContentEncoding, UNREADABLE},
    context::{ACCESS_DENIED, ApiContext, Caller, log_in},
    dispatch::{Operation, THROTTLING, TableApi, unknown_operation},
    document::Document,
    error::{ALREADY_APPLIED, ApiError, OUTCOME_UNKNOWN},
    metrics::ListenerMetrics,
    refusals::RefusedCalls,
    signature::ClaimedSignature,
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::{HeaderMap, HeaderValue, Method, Request, Response, header, request::Parts};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;
use rondel_access::{Principal, Security};
use rondel_core::{env::Env, request::RequestOrigin};
use rondel_dynamodb::TableStore;
use rondel_server::{
    admission::{Api, Outcome, RequestKind, RequestMemory},
    audit::Event,
    gateway::{FAILED_LOGIN_DELAY, HandlerBody, ListenerConfig, RequestHandler},
    http::{Upload, UploadError},
    interfaces::{ListenerContext, Serve},
};
use rondel_spool::Budget;
use serde_json::Value;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

const BODY_BYTES_MAX: usize = 16 << 20;
/// The limit of the request line, and of all headers together.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The memory for bodies in transit, and again for parsed requests.
const MEMORY_BYTES: usize = 128 << 20;
/// The longest wait for memory, and for a small body.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The response to a client beyond the connection limit.
const OVERLOAD_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/x-amz-json-1.0\r\n\
    Connection: close\r\n\r\n{\"__type\":\"ServiceUnavailable\",\"message\":\"too many connections\"}";

/// The DynamoDB interface of a node. It refuses all requests until tables are enabled.
pub struct TableListener {
    env: Env,
    api: TableApi,
    bodies: Arc<Budget>,
    /// A request keeps its body while it waits for this memory, so one budget for both could deadlock.
    parsed: Arc<Budget>,
    refused_updates: RefusedCalls,
    metrics: ListenerMetrics,
    next_request_id: AtomicU64,
}

/// How far a request has come.
#[derive(Default)]
struct RequestProgress {
    is_received: bool,
    is_login_refused: bool,
    is_admitted: bool,
}

impl TableListener {
    /// Prepares the interface.
    #[must_use]
    pub fn new(context: &ListenerContext<'_>, store: TableStore) -> Arc<Self> {
        let env = context.node.cluster.env();
        let memory_bytes = MEMORY_BYTES.min(context.buffer_bytes_max / 2).max(BODY_BYTES_MAX);
        Arc::new(Self {
            env: env.clone(),
            api: TableApi::new(context, store),
            bodies: context.node.transfer_budget(memory_bytes),
            // Only the working half of this budget is used.
            parsed: context.node.budget(2 * memory_bytes),
            refused_updates: RefusedCalls::new(),
            metrics: ListenerMetrics::new(context.recorder),
            next_request_id: AtomicU64::new(env.random_u64()),
        })
    }

    /// Returns the function that serves the interface on a listener of its own.
    pub fn open(self: Arc<Self>) -> Serve {
        let mut config = ListenerConfig::new("DynamoDB connection", Bytes::from_static(OVERLOAD_RESPONSE));
        config.connections = self.metrics.connections.clone();
        config.refused = self.metrics.refused.clone();

        let gateway = self.api.gateway.clone();
        let respond = move |guest, request| Arc::clone(&self).respond(guest, request);
        Box::new(move |listener, stop| Box::pin(gateway.serve(listener, stop, config, respond)))
    }

    /// Returns the handler for [requests that reach the S3 listener](ListenerContext::dynamodb).
    #[must_use]
    pub fn handler(self: Arc<Self>) -> RequestHandler {
        Arc::new(move |guest, request| Box::pin(Arc::clone(&self).respond(guest, request)))
    }

    async fn respond(self: Arc<Self>, guest: Principal, request: Request<Incoming>) -> Response<HandlerBody> {
        let started = self.env.now();
        let (head, body) = request.into_parts();
        if head.method == Method::GET && head.uri == "/" {
            return self.health(&head.headers);
        }

        let routed = route(&head);
        let operation = routed.as_ref().ok().copied();
        let kind = operation.map_or(RequestKind::Other, Operation::kind);

        let observed =
            self.api.gateway.guard().slow_log().observe(Api::DynamoDb, kind, started, Some(&head.headers));

        let origin = RequestOrigin::current();
        let is_update = operation.is_some_and(|operation| operation.name == "UpdateItem");
        let first_update = if is_update { self.refused_updates.first_attempt(&origin) } else { None };
        let origin = if first_update.is_some() { origin.with_attempt(1) } else { origin };

        let mut progress = RequestProgress::default();
        let answered = match routed {
            Ok(operation) => {
                let answer = pin!(self.answer(&mut progress, operation, &guest, &head.headers, body));
                observed.run(pin!(origin.scope(answer))).await
            }
            Err(error) => Err(error),
        };
        if progress.is_login_refused {
            let key_id = ClaimedSignature::parse(&head.headers).map(|signature| signature.key_id).ok();
            self.audit_login(&guest, key_id, "denied");
            self.env.sleep_until(started + FAILED_LOGIN_DELAY).await;
        }

        let (mut response, error) =
            answered.unwrap_or_else(|error| (self.error_response(&error).map(full_body), Some(error)));
        if let Some((attempt, error)) = first_update.zip(error.as_ref()) {
            self.refused_updates.record(attempt, error);
        }
        if !progress.is_received {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }

        let outcome = error.as_ref().map_or(Outcome::Ok, |error| progress.outcome_of(error));
        let latency = self.env.now().saturating_duration_since(started);
        self.metrics.count(operation, response.status().as_u16());
        self.metrics.clients.record(kind, outcome, latency);
        observed.finish(outcome, latency, error.map(|error| error.kind));
        response
    }

    /// Answers the health check of a load balancer.
    fn health(&self, headers: &HeaderMap) -> Response<HandlerBody> {
        let is_serving = self.api.is_serving();
        let text = format!(
            "{}: {}\n",
            if is_serving { "healthy" } else { "unhealthy" },
            header_text(headers, "host")
        );
        Response::builder()
            .status(if is_serving { 200 } else { 503 })
            .header(header::CONTENT_TYPE, "text/plain")
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
            .body(full_body(text.into()))
            .expect("the status and the headers are valid")
    }

    /// Returns the response to an admitted request, and the error that it reports, if any.
    async fn answer(
        &self,
        progress: &mut RequestProgress,
        operation: &Operation,
        guest: &Principal,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Result<(Response<HandlerBody>, Option<ApiError>), ApiError> {
        let signature = self
            .screen(guest, headers)
            .inspect_err(|error| progress.is_login_refused = error.status < 500)?;

        // Anyone can name a key, so the body takes the share of its address, not of the user.
        let body_memory = self.memory(guest, &self.bodies);
        let text =
            Upload::new(headers, body).receive_into(&self.env, &body_memory, BODY_BYTES_MAX, TIMEOUT).await?;
        let received = text.len() as u64;
        progress.is_received = true;
        self.metrics.received.increment(received);

        let caller = Caller {
            gateway: self.api.gateway.clone(),
            who: self
                .authenticate(guest, &signature, &text)
                .inspect_err(|_| progress.is_login_refused = true)?,
            key_id: signature.key_id.into(),
            operation: operation.name,
            region: signature.region.into(),
            host: header_text(headers, "host").into(),
            used_grants: Mutex::default(),
        };

        // A throttled request is not parsed, and one that does not parse counts towards the rate limits too.
        let mut cx = self.api.admit(caller)?;
        progress.is_admitted = true;
        cx.request.count_received(received);

        let parsed_memory = self.memory(&cx.caller.who, &self.parsed);
        let text = match ContentEncoding::parse(header_text(headers, "content-encoding"))? {
            Some(encoding) => inflate(encoding, &text, &cx, &body_memory).await?,
            None => text,
        };
        let parsed = parse(text, &parsed_memory).await?;
        drop(body_memory);

        let (response, error) = match self.api.run(operation, &mut cx, &parsed).await {
            Ok(result) => (self.response(200, result), None),
            Err(error) => (self.error_response(&error), Some(error)),
        };
        Ok((self.park(&cx, operation, response).await?, error))
    }

    /// Returns the response to an error. If the cluster can't serve the request, it names the unhealthy members.
    fn error_response(&self, error: &ApiError) -> Response<Bytes> {
        let mut error = error.clone();
        if error.status == 503
            && let Some(faults) = self.api.gateway.member_faults()
        {
            error.message = format!("{} ({faults})", error.message);
        }
        self.response(error.status, error.to_document())
    }

    /// Checks as much of a signature as is possible without the body.
    fn screen<'a>(
        &self,
        guest: &Principal,
        headers: &'a HeaderMap,
    ) -> Result<ClaimedSignature<'a>, ApiError> {
        if self.api.gateway.has_wrong_clock() {
            return Err(ApiError::unavailable("This node's clock is wrong, so it can't check signatures"));
        }

        // A signature protects the key, but not the items.
        if !guest.is_private
            && self.api.gateway.access().is_some_and(|access| access.security() == Security::Closed)
        {
            let advice = "Security is enforced, so use an https endpoint, or list the proxy's network in tls.plain_from";
            return Err(ApiError::new(ACCESS_DENIED, advice));
        }

        let signature = ClaimedSignature::parse(headers)?;
        signature.check_time(self.env.wall_ms())?;
        self.look_up_key(guest, signature.key_id)?;
        Ok(signature)
    }

    fn authenticate(
        &self,
        guest: &Principal,
        signature: &ClaimedSignature<'_>,
        body: &[u8],
    ) -> Result<Principal, ApiError> {
        let (who, secret) = self.look_up_key(guest, signature.key_id)?;
        signature.verify(&secret, body)?;

        if self.api.gateway.guard().is_audited() {
            self.audit_login(&who, Some(signature.key_id), "ok");
        }
        Ok(who)
    }

    /// Returns the user and the secret of an access key.
    fn look_up_key(&self, guest: &Principal, key_id: &str) -> Result<(Principal, String), ApiError> {
        let Some(secret) = self.api.gateway.access().and_then(|access| access.key_secret(key_id)) else {
            return Err(ApiError::new(
                "UnrecognizedClientException",
                "The access key does not exist. Use the key that `rondel dev --dynamodb` prints, or create one with \
                 `rondel security add-key USER`.",
            ));
        };

        let no_source =
            || ApiError::new(ACCESS_DENIED, "The user of this access key has no source for your address");
        Ok((log_in(&self.api.gateway, guest, key_id).ok_or_else(no_source)?, secret))
    }

    fn audit_login(&self, who: &Principal, key_id: Option<&str>, result: &'static str) {
        let more =
            key_id.map_or_else(|| "DynamoDB signature".into(), |id| format!("DynamoDB access key {id}"));
        self.api.gateway.audit(&Event { who, what: "login", on: None, result, more: Some(more.into()) });
    }

    fn response(&self, status: u16, document: Document) -> Response<Bytes> {
        let text = document.into_text();
        self.metrics.sent.increment(text.len() as u64);

        Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "application/x-amz-json-1.0")
            .header(header::CONTENT_LENGTH, text.len())
            .header(
                "x-amzn-requestid",
                format!("{:016X}", self.next_request_id.fetch_add(1, Ordering::Relaxed)),
            )
            .header("x-amz-crc32", crc32fast::hash(&text))
            .body(text.into())
            .expect("the status and the headers are valid")
    }

    /// Bills a response, and moves a large one to where it can wait for a slow client.
    async fn park(
        &self,
        cx: &ApiContext,
        operation: &Operation,
        response: Response<Bytes>,
    ) -> Result<Response<HandlerBody>, ApiError> {
        cx.request.count_sent(response.body().len() as u64);
        if response.body().len() <= self.bodies.crowd().unreserved_bytes() {
            return Ok(response.map(full_body));
        }

        let (head, text) = response.into_parts();
        match Box::pin(self.memory(&cx.caller.who, &self.bodies).park(vec![text])).await {
            Ok(pieces) => {
                Ok(Response::from_parts(head, StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync()))
            }
            Err(error) if operation.is_write() => {
                let message =
                    format!("The write may have taken effect, but its response was dropped: {error}");
                Err(ApiError::internal(message))
            }
            Err(error) => Err(ApiError::unavailable(error)),
        }
    }

    fn memory(&self, who: &Principal, budget: &Arc<Budget>) -> RequestMemory {
        RequestMemory::new(self.api.gateway.guard(), who, budget, TIMEOUT)
    }
}

impl RequestProgress {
    fn outcome_of(&self, error: &ApiError) -> Outcome {
        match error.kind {
            // Admission has checked the user's rate limits, so the remaining cause is the cluster's load.
            THROTTLING if self.is_admitted && !error.is_rate_limit => Outcome::Failed,
            THROTTLING | ACCESS_DENIED => Outcome::Refused,
            UNREADABLE => Outcome::ClientError,
            ALREADY_APPLIED | OUTCOME_UNKNOWN => Outcome::Failed,
            _ if self.is_login_refused => Outcome::Refused,
            _ if error.status >= 500 => Outcome::Failed,
            _ => Outcome::ClientError,
        }
    }
}

impl From<UploadError> for ApiError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::TooLarge(_) => Self::validation(error.to_string()).with_status(413),
            UploadError::NoMemory(_) => ApiError::unavailable(error),
            _ => Self::new("RequestTimeoutException", error.to_string()).with_status(408),
        }
    }
}

fn route(head: &Parts) -> Result<&'static Operation, ApiError> {
    let line_bytes = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let header_bytes: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if line_bytes.max(header_bytes) > HEAD_BYTES_MAX {
        return Err(ApiError::validation(format!(
            "The request line or the headers exceed {HEAD_BYTES_MAX} bytes"
        )));
    }

    if head.method != Method::POST || head.uri.path() != "/" || head.uri.query().is_some() {
        return Err(
            ApiError::new("UnknownOperationException", "DynamoDB's requests are POSTs to /").with_status(404)
        );
    }

    let target = header_text(&head.headers, "x-amz-target");
    let name = target.strip_prefix("DynamoDB_20120810.").or(target.strip_prefix("DynamoDBStreams_20120810."));
    name.and_then(Operation::named).ok_or_else(|| unknown_operation(name.unwrap_or(target)))
}

async fn parse(text: Vec<u8>, memory: &RequestMemory) -> Result<Value, ApiError> {
    let bytes = body::parsed_bytes(&text)?;
    memory.reserve(bytes).await.map_err(ApiError::unavailable)?;
    let parsed = serde_json::from_slice(&text).map(Value::Object);
    parsed.map_err(|error| ApiError::new("SerializationException", error.to_string()))
}

async fn inflate(
    encoding: ContentEncoding,
    body: &[u8],
    cx: &ApiContext,
    memory: &RequestMemory,
) -> Result<Vec<u8>, ApiError> {
    memory
        .reserve(ContentEncoding::inflated_bytes_max(body, BODY_BYTES_MAX))
        .await
        .map_err(ApiError::unavailable)?;
    let inflated = encoding.inflate(body, BODY_BYTES_MAX);

    // Rate limits count the work, also if it has ended at the limit.
    let bytes = inflated
        .as_ref()
        .map_or_else(|_| ContentEncoding::inflated_bytes_max(body, BODY_BYTES_MAX), Vec::len);
    cx.request.count_received(bytes.saturating_sub(body.len()) as u64);
    inflated
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn full_body(text: Bytes) -> HandlerBody {
    Full::new(text).map_err(|never| match never {}).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::request::RequestError;
    use rondel_dynamodb::TableError;

    #[test]
    fn an_overload_counts_against_availability_and_a_hot_item_does_not() {
        let progress = RequestProgress { is_admitted: true, ..RequestProgress::default() };
        let outcome_of = |error: TableError| progress.outcome_of(&error.into());

        assert!(matches!(outcome_of(RequestError::Overloaded.into()), Outcome::Failed));
        assert!(matches!(outcome_of(TableError::Throttled("too fast")), Outcome::Refused));
    }
}
