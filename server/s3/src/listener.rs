//! The HTTP layer in front of `s3s`: limits that `s3s` lacks, admission, CORS, request ids and metrics.
//!
//! `headers` and `routes` check a request before `s3s` sees it. `admission` runs after `s3s` has verified the signature,
//! and `two_pass` before it parses XML or unusual headers. `body` and `response` bound and meter the bodies. They share
//! the request's [`RequestState`].

mod admission;
mod audit;
mod body;
mod chunked;
mod headers;
mod health;
mod host;
mod metrics;
mod normalize;
mod pacer;
mod query;
mod replica;
mod response;
mod routes;
mod state;
mod two_pass;

pub(crate) use pacer::CopyPacer;

use crate::{
    Config,
    cors::{self, CorsRequest},
    error::{no_room, to_s3},
    gate::{DocumentCache, Gate},
    operations::{self, Operations},
    xml,
};
use admission::{Admission, Secrets};
use body::RequestBody;
use bytes::Bytes;
use headers::Encoding;
use host::Domain;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use hyper::body::{Body as _, Incoming};
use metrics::{Metrics, request_kind};
use query::Query;
use response::StreamedBody;
use rondel_access::Principal;
use rondel_core::request::measure_rows;
use rondel_core::{
    Cluster,
    env::{Env, Listener},
};
use rondel_s3::Store;
use rondel_server::{
    admission::{Api, Outcome, StreamOutcome},
    gateway::{FAILED_LOGIN_DELAY, Gateway, ListenerConfig, RequestHandler},
    http::is_passive_media,
    interfaces::ListenerContext,
};
use rondel_spool::Budget;
use routes::{BodyKind, Route};
use s3s::{
    Body, S3Error, S3Result,
    config::{S3Config, StaticConfigProvider},
    dto::CORSRule,
    region::Region,
    s3_error,
    service::{S3Service, S3ServiceBuilder},
};
use state::RequestState;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

/// The response to a client beyond the connection limit.
const OVERLOAD_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/xml\r\nContent-Length: 75\r\n\
      Connection: close\r\n\r\n<Error><Code>SlowDown</Code><Message>too many connections</Message></Error>";
/// Gives a stored page an origin of its own. Otherwise it could read other buckets from its viewer's address, and intercept
/// their presigned URLs. A browser has no login for S3, so the page may keep its scripts.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-modals allow-popups allow-popups-to-escape-sandbox allow-downloads";

/// The state that all connections of the listener share.
pub(crate) struct Service {
    env: Env,
    gateway: Gateway,
    gate: Gate,
    store: Store,
    cluster: Cluster,
    s3: S3Service,
    /// Has no limit for clock skew, which `s3s` would apply to the date of a form. A form expires with its policy.
    s3_for_forms: S3Service,
    operations: Operations,
    admission: Admission,
    domain: Domain,
    /// `None` if the configured region can't be named in a signature.
    region: Option<Region>,
    signature_2: bool,
    cors_rules: DocumentCache<Vec<CORSRule>>,
    budget: Arc<Budget>,
    metrics: Metrics,
    next_request_id: AtomicU64,
    dynamodb: Option<RequestHandler>,
    /// Fails the health checks at shutdown.
    stop: watch::Receiver<bool>,
}

impl Service {
    pub(crate) fn new(context: &ListenerContext<'_>, store: Store, config: Config) -> Self {
        let node = &context.node;
        let env = node.cluster.env().clone();
        let gateway = Gateway::from_context(context);
        let gate = Gate::new(gateway.clone(), store.clone());
        let domain = Domain::new(config.domain.as_deref());
        let region = Region::new(config.region.as_str().into()).ok();
        let mut limits = S3Config::default();
        limits.xml_max_body_size = body::DOCUMENT_BYTES_MAX;
        limits.post_object_max_file_size = body::FORM_FILE_BYTES_MAX as u64;
        limits.form_max_fields_size = body::FORM_FIELDS_BYTES_MAX;
        // The listener applies its own limits, also to the first of two passes, which is a custom route.
        limits.put_object_max_size = None;
        limits.custom_route_max_body_size = None;
        // The listener decides which requests may use version 2, and which operation a request names.
        limits.enable_sig_v2 = true;
        limits.operation_id_routing = false;
        let mut form_limits = limits.clone();
        form_limits.presigned_url_max_skew_time_secs = u32::MAX;

        let operations = Operations::new(store.clone(), gate.clone(), env.clone(), config.region);
        let admission = Admission { gateway: gateway.clone(), gate: gate.clone() };
        let [s3, s3_for_forms] = [limits, form_limits].map(|limits| {
            let mut s3 = S3ServiceBuilder::new(operations.clone());
            s3.set_config(Arc::new(StaticConfigProvider::new(Arc::new(limits))));
            s3.set_auth(Secrets(gateway.clone()));
            s3.set_access(admission.clone());
            s3.set_route(two_pass::SignatureCheck);
            if config.domain.is_some() {
                s3.set_host(domain.clone());
            }
            s3.build()
        });

        Self {
            next_request_id: AtomicU64::new(env.random_u64()),
            env,
            gateway,
            gate,
            store,
            cluster: node.cluster.clone(),
            s3,
            s3_for_forms,
            operations,
            admission,
            domain,
            region,
            signature_2: config.signature_2,
            cors_rules: DocumentCache::new("cors"),
            budget: node.transfer_budget(body::MEMORY_BYTES),
            metrics: Metrics::new(context.recorder),
            dynamodb: context.dynamodb.clone(),
            stop: watch::channel(false).1,
        }
    }

    /// Serves clients until `stop` turns true, and then until all requests are answered.
    pub(crate) async fn serve(self, listener: Listener, stop: watch::Receiver<bool>) {
        let mut config = ListenerConfig::new("S3 connection", Bytes::from_static(OVERLOAD_RESPONSE));
        (config.connections, config.refused) =
            (self.metrics.connections.clone(), self.metrics.refused.clone());
        config.is_bulk = |headers| headers.contains_key(s3s::header::X_AMZ_COPY_SOURCE);
        let gateway = self.gateway.clone();
        let service = Arc::new(Self { stop: stop.clone(), ..self });
        let respond = move |guest, request| Arc::clone(&service).respond(guest, request);
        gateway.serve(listener, stop, config, respond).await;
    }

    async fn respond(
        self: Arc<Self>,
        guest: Principal,
        request: Request<Incoming>,
    ) -> Response<StreamedBody> {
        if let Some(dynamodb) = &self.dynamodb
            && request
                .headers()
                .get("x-amz-target")
                .is_some_and(|target| target.as_bytes().starts_with(b"DynamoDB"))
        {
            let response = dynamodb(guest, request).await;
            return response.map(|body| StreamedBody::new(Box::pin(BodyDataStream::new(body)), None));
        }

        let started = self.env.now();
        let has_body = !request.body().is_end_stream();
        // Old versions of botocore misread the next response on a connection if they got no `100 Continue`.
        let skips_continue = !has_body && request.headers().contains_key(header::EXPECT);
        let state = Arc::new(RequestState::new(guest, has_body, self.gateway.guard(), &self.budget));
        let claims = self.claims(&request);
        let is_read = request.method().is_safe();
        let has_health_path = request.uri().path().starts_with(health::PATH_PREFIX);

        let slow_log = self.gateway.guard().slow_log();
        let mut observed =
            slow_log.observe(Api::S3, request_kind(None, is_read), started, Some(request.headers()));
        let outcome = {
            let routed = pin!(self.route(&state, request));
            let routed = measure_rows(routed, |bytes| state.count_touched(bytes));
            tokio::select! {
                biased;
                outcome = observed.run(routed) => outcome,
                error = state.interruption(), if is_read => Err(error),
            }
        };
        state.end_turn();
        state.release_memory();

        let mut response = outcome.unwrap_or_else(error_response);
        if let Some(error) = state.take_failure().filter(|_| !response.status().is_success()) {
            let (mut parts, _) = response.into_parts();
            let (replacement, body) = error_response(error).into_parts();
            parts.status = replacement.status;
            parts.headers.extend(replacement.headers);
            response = Response::from_parts(parts, body);
        }
        if self.audit_refusal(&state, &claims, &response) {
            self.env.sleep_until(started + FAILED_LOGIN_DELAY).await;
        }
        if response.status() == StatusCode::SERVICE_UNAVAILABLE
            && let Some(faults) = self.gateway.member_faults()
        {
            add_cause(response.body_mut(), &faults);
        }
        add_details(
            &mut response,
            self.next_request_id.fetch_add(1, Ordering::Relaxed),
            self.region.as_ref(),
        );

        let (parts, body) = response.into_parts();
        let mut response = match StreamedBody::parked(body, &state).await {
            Ok(body) => Response::from_parts(parts, body),
            Err(error) if is_read => error_response(no_room(error)).map(StreamedBody::of),
            Err(_) => error_response(to_s3(rondel_s3::Error::Unknown)).map(StreamedBody::of),
        };
        if skips_continue || state.has_unread_body() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }

        let metrics = self.metrics.of(state.admitted().map(|admitted| admitted.operation));
        let latency = self.env.now().saturating_duration_since(started);
        metrics.record(response.status(), latency, state.received());

        // A health check has no route, and its 503 is an answer and not a failure.
        let route = state.route.get().map(|route| route.name);
        let kind = request_kind(route, is_read);
        observed.kind = kind;
        let has_data = is_read && response.status().is_success();
        if has_data && route.is_some() {
            let outcome = StreamOutcome::default();
            self.metrics.clients.record_at_end(&outcome, kind, latency);
            observed.finish(Outcome::Ok, latency, None);
            response = response.map(|body| body.observed(outcome));
        } else if route.is_some() || !has_health_path {
            let outcome = match state.is_rate_limited.load(Ordering::Relaxed) {
                true => Outcome::Refused,
                false => Outcome::of_status(response.status()).given(response.status(), kind),
            };
            self.metrics.clients.record(kind, outcome, latency);
            observed.finish(outcome, latency, response.status().canonical_reason());
        } else {
            observed.exempt();
        }

        response.map(|body| body.metered(&self.env, state, metrics.sent.clone(), has_data))
    }

    /// Answers health checks and preflight requests, and adds CORS headers to the responses to others.
    async fn route(&self, state: &Arc<RequestState>, request: Request<Incoming>) -> S3Result<Response<Body>> {
        if let Some(response) = self.check_health(&request) {
            return Ok(response);
        }

        self.store.replicas().map_err(to_s3)?;
        let is_preflight = request.method() == Method::OPTIONS;
        let Some(cors) = CorsRequest::parse(request.method(), request.headers()) else {
            if is_preflight {
                let needed = "Origin and Access-Control-Request-Method";
                return Err(s3_error!(InvalidRequest, "a preflight request needs the headers {needed}"));
            }
            return self.call(state, request).await;
        };
        let bucket = match self.domain.bucket_of(&request) {
            Some(name) => self.store.bucket(&name).await,
            None => Err(rondel_s3::Error::NoSuchBucket),
        };
        if is_preflight {
            let rules = self.cors_rules.get(&*bucket.map_err(to_s3)?, cors::from_document);
            let mut response = Response::new(Body::empty());
            return match rules.is_some_and(|rules| cors.apply(&rules, response.headers_mut())) {
                true => Ok(response),
                false => Err(s3_error!(AccessDenied, "no CORS rule of the bucket allows this request")),
            };
        }
        let mut response = self.call(state, request).await.unwrap_or_else(error_response);
        if let Some(rules) = bucket.ok().and_then(|bucket| self.cors_rules.get(&bucket, cors::from_document))
        {
            cors.apply(&rules, response.headers_mut());
        }
        Ok(response)
    }

    async fn call(&self, state: &Arc<RequestState>, request: Request<Incoming>) -> S3Result<Response<Body>> {
        let (mut parts, body) = request.into_parts();
        let query = Query::parse(parts.uri.query().unwrap_or_default());
        if (parts.headers.contains_key(header::AUTHORIZATION) || query.is_presigned())
            && self.gateway.has_wrong_clock()
        {
            return Err(s3_error!(
                ServiceUnavailable,
                "this node's clock is wrong, so it can't check signatures"
            ));
        }

        let encoding = headers::check(&mut parts, &query, self.signature_2, self.env.unix_time())?;
        let route = Route::of(&parts, self.domain.target_of(&parts), &query)?;
        state.route.get_or_init(|| route);
        if encoding == Encoding::Form && !matches!(route.body, BodyKind::Form) {
            return Err(s3_error!(MethodNotAllowed, "{} takes no form", route.name));
        }

        self.domain.restore_signed_slash(&mut parts);
        parts.extensions.insert((Arc::clone(state), route));
        let body = match body.is_end_stream() {
            true => Body::empty(),
            false => {
                RequestBody::new(body, &parts, &query, encoding, Arc::clone(state), &self.env).into_s3s()
            }
        };

        let shares_origin = !self.domain.is_virtual_host(&parts.headers);
        let hoisted = headers::hoisted(&parts.headers, &query);
        let request = Request::from_parts(parts, body);
        let mut response = match route.body {
            BodyKind::Form => {
                let request = operations::prepare_form(request).await?;
                if let Some(credential) = operations::form_credential(&request) {
                    state.form_credential.get_or_init(|| credential.to_owned());
                }
                self.call_s3s(route, request).await?
            }
            BodyKind::Xml(_) | BodyKind::Replica => {
                Box::pin(self.call_twice(state, route, request, &hoisted, None)).await?
            }
            _ => match normalize::headers(request.headers()) {
                None if hoisted.is_empty() => self.call_s3s(route, request).await?,
                normalized => Box::pin(self.call_twice(state, route, request, &hoisted, normalized)).await?,
            },
        };

        operations::amend_response(&mut response);
        if response.status().is_success() {
            if !route.is_download() {
                xml::escape::result(response.body_mut());
            } else if shares_origin && !is_passive_media(response.headers()) {
                response
                    .headers_mut()
                    .insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
            }
        }
        Ok(response)
    }

    async fn call_s3s(&self, route: &Route, request: Request<Body>) -> S3Result<Response<Body>> {
        let s3 = if matches!(route.body, BodyKind::Form) { &self.s3_for_forms } else { &self.s3 };
        s3.call(request).await.map_err(|error| {
            tracing::warn!(?error, "cannot encode an S3 response");
            s3_error!(InternalError, "the response could not be encoded")
        })
    }
}

fn error_response(error: S3Error) -> Response<Body> {
    error.to_http_response().unwrap_or_else(|_| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
}

/// Appends a cause to the message in the document of an error.
fn add_cause(body: &mut Body, cause: &str) {
    let Some(xml) = body.bytes() else { return };
    let Some((start, end)) = str::from_utf8(&xml).ok().and_then(|xml| xml.rsplit_once("</Message>")) else {
        return;
    };
    *body = format!("{start} ({})</Message>{end}", quick_xml::escape::escape(cause)).into();
}

/// Adds the request's id to the headers. Adds it to the document of an error too, and to a 400 also the node's region.
fn add_details(response: &mut Response<Body>, id: u64, region: Option<&Region>) {
    let id = format!("{id:016X}");
    if response.status().as_u16() >= 400
        && let Some(xml) = response.body().bytes()
        && let Some(start) = xml.strip_suffix(b"</Error>")
    {
        let region = region.filter(|_| response.status() == StatusCode::BAD_REQUEST);
        let region = region.map(|region| format!("<Region>{}</Region>", region.as_str())).unwrap_or_default();
        let end = format!("{region}<RequestId>{id}</RequestId></Error>");
        *response.body_mut() = [start, end.as_bytes()].concat().into();
        xml::escape::error(response.body_mut());
    }
    if let Ok(id) = HeaderValue::try_from(id) {
        response.headers_mut().insert(s3s::header::X_AMZ_REQUEST_ID, id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_response_declares_its_length() {
        let (head, body) = str::from_utf8(OVERLOAD_RESPONSE).unwrap().split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{}", body.len());
    }
}
