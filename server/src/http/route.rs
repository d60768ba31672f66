//! HTTP routing. A new resource needs a line in [`serve`], one in [`methods`], a path in `openapi.json`, and a line in the
//! list in `root`, from which clients detect features.

use super::{
    Http,
    asked::ParsedRequest,
    batch::{self, BatchResource, BatchVerb},
    body::{self, Upload},
    browsers, data_types,
    discovery::DiscoveryResource,
    feeds::FeedResource,
    index, lists,
    login::{self, ConnectionIdentity},
    map_reduce,
    metrics::Operation,
    object, preflist, props, range,
    refusal::Refusal,
    root,
    search::{self, SearchResource},
    stats, transaction, walk,
};
use crate::admission::{Api, Outcome, RequestKind, StreamOutcome};
use axum::{
    http::{HeaderValue, Method, Request, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use hyper::body::{Body as _, Incoming};
use rondel_core::request::take_row_memory;
use rondel_proto::riak::{
    ErrorCode,
    http::{BucketPath, Resource},
};
use std::{borrow::Cow, pin::pin};

/// Says why another node would serve the client better.
pub(super) const IMPAIRED_HEADER: hyper::header::HeaderName =
    hyper::header::HeaderName::from_static("x-rondel-impaired");

/// Under this prefix a path has `~` in place of `%`, so a reverse proxy finds nothing to decode or normalize.
const ESCAPED_PREFIX: &str = "/escaped/";

/// Handles one request.
pub(super) async fn answer(http: &Http, met: &ConnectionIdentity, request: Request<Incoming>) -> Response {
    let began = http.env.now();
    let (head, body) = request.into_parts();
    let mut body = Upload::new(&head.headers, body);
    let path = path_of(&head.uri);
    let is_escaped = head.uri.path().starts_with(ESCAPED_PREFIX);
    let resource = Resource::of(&path);
    let operation = Operation::of(resource.as_ref(), &head.method);
    let route = Route::of(resource, &path);
    let kind = route.as_ref().map_or(RequestKind::Other, |route| route.kind(operation));
    let is_batch = matches!(route, Some(Route::Batch(_)));
    let is_poll = matches!(route, Some(Route::Feed(FeedResource::Next(_))));

    let mut observed = http.guard.slow_log().observe(Api::Http, kind, began, Some(&head.headers));
    // A health check that fails is no failed request.
    if is_poll || matches!(route, Some(Route::Riak(Resource::Ping))) {
        observed.exempt();
    }

    let who = login::who(&http.guard, met, &head.headers).await;
    let has_login = who.as_ref().is_ok_and(|who| who.login.is_some());
    let who = who.and_then(|who| super::attempt::check(&head.headers).map(|()| who));
    let response = match (route, who.and_then(|who| ParsedRequest::new(http, who, head))) {
        (None, _) => {
            Err(Refusal::new(StatusCode::NOT_FOUND, "there is no such resource; GET / lists them\n"))
        }
        (_, Err(refusal)) => Err(refusal),
        (Some(route), Ok(asked)) => {
            met.cancellation.allow(route.is_read(&asked));
            observed.run(pin!(route.serve(&asked, &mut body))).await
        }
    };

    let outcome = match &response {
        // A batch that has run has recorded its items.
        Ok(_) if is_batch => None,
        Ok(response) => Some(Outcome::of_status(response.status())),
        Err(refusal) => Some(refusal.outcome()),
    };
    let error = response.as_ref().err().map(|refusal| refusal.code().name());
    let mut response = response.unwrap_or_else(Refusal::into_response);
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        super::error_code::insert_causes(response.headers_mut(), &http.cluster);
    }
    if let Some(impairment) = http.impairment.get(&http.cluster, began) {
        response.headers_mut().insert(IMPAIRED_HEADER, HeaderValue::from_static(impairment));
    }
    // An earlier release answers each escaped path with 404, which a client must not take for a missing key.
    if is_escaped {
        response.headers_mut().insert("x-rondel-escaped", HeaderValue::from_static("true"));
    }
    browsers::confine(&mut response, has_login);
    body.finish(http).await;

    let is_turn = response.extensions().get::<transaction::AwaitedTurn>().is_some();
    if (is_poll || is_turn)
        && let Some(outcome) = outcome
    {
        observed.exempt();
        http.metrics.clients.record_poll(outcome.given(response.status(), kind));
        return response;
    }

    let latency = http.env.now().saturating_duration_since(began);
    observed.finish(outcome.unwrap_or(Outcome::Ok), latency, error);
    http.metrics.answered(operation, response.status(), latency);
    if let Some(stream) = response.extensions_mut().remove::<StreamOutcome>() {
        http.metrics.clients.record_at_end(&stream, kind, latency);
    } else if let Some(outcome) = outcome {
        http.metrics.clients.record(kind, outcome.given(response.status(), kind), latency);
    }
    response
}

/// Returns the path of a request. URL libraries resolve the segments `.` and `..` even if they are percent-encoded, so with
/// `dots=escaped` a client writes those names as `~.` and `~..`.
/// Riak reads `+` as a space. Under the prefix `/v1` it is a plus sign, as in RFC 3986.
fn path_of(uri: &Uri) -> Cow<'_, str> {
    if let Some(rest) = uri.path().strip_prefix(ESCAPED_PREFIX) {
        return format!("/{}", rest.replace('~', "%")).into();
    }

    let path: Cow<'_, str> =
        match uri.path().strip_prefix("/v1").filter(|rest| rest.is_empty() || rest.starts_with('/')) {
            Some(rest) if rest.contains('+') => rest.replace('+', "%2B").into(),
            Some(rest) => rest.into(),
            None => uri.path().into(),
        };
    if !uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "dots=escaped")) {
        return path;
    }
    let segments = path.split('/').map(|segment| match segment {
        "~." | "~.." => &segment[1..],
        _ => segment,
    });
    segments.collect::<Vec<_>>().join("/").into()
}

/// The handler that a path names.
pub(super) enum Route {
    Riak(Resource),
    Search(SearchResource),
    Batch(BatchResource),
    Range(BucketPath),
    Transaction,
    Feed(FeedResource),
    Discovery(DiscoveryResource),
}

impl Route {
    pub(super) fn of(resource: Option<Resource>, path: &str) -> Option<Self> {
        resource
            .map(Self::Riak)
            .or_else(|| SearchResource::of(path).map(Self::Search))
            .or_else(|| BatchResource::of(path).map(Self::Batch))
            .or_else(|| range::bucket_of(path).map(Self::Range))
            .or_else(|| (path.trim_matches('/') == "transaction").then_some(Self::Transaction))
            .or_else(|| FeedResource::of(path).map(Self::Feed))
            .or_else(|| DiscoveryResource::of(path).map(Self::Discovery))
    }

    fn kind(&self, operation: Operation) -> RequestKind {
        match self {
            Self::Riak(Resource::Index(..) | Resource::Walk(..)) | Self::Range(_) => RequestKind::List,
            Self::Riak(Resource::MapReduce) => RequestKind::MapReduce,
            Self::Search(SearchResource::Query(_)) => RequestKind::Search,
            Self::Batch(batch) if batch.verb != BatchVerb::Get => RequestKind::Write,
            Self::Batch(_) => RequestKind::Read,
            Self::Transaction => RequestKind::Transaction,
            _ => operation.kind(),
        }
    }

    /// Whether the request changes nothing.
    fn is_read(&self, asked: &ParsedRequest<'_>) -> bool {
        match self {
            Self::Riak(Resource::MapReduce) | Self::Search(SearchResource::Query(_)) | Self::Range(_) => true,
            Self::Batch(batch) => batch.verb == BatchVerb::Get,
            // An interrupted acknowledgement only causes another delivery.
            Self::Feed(FeedResource::Next(_)) => true,
            _ => asked.is_read(),
        }
    }

    /// Returns the bucket from which the route may read many rows.
    fn bucket_of_rows(&self) -> Option<&[u8]> {
        match self {
            Self::Batch(BatchResource { path, .. }) | Self::Range(path) => Some(&path.name),
            _ => None,
        }
    }

    async fn serve(self, asked: &ParsedRequest<'_>, upload: &mut Upload) -> Result<Response, Refusal> {
        let is_read = self.is_read(asked);
        let slot = match self.bucket_of_rows().filter(|_| is_read) {
            Some(bucket) => Some(asked.http.reads.enter(&asked.who, bucket, b"").await),
            None => None,
        };

        let mut row_charge = None;
        let response = match self {
            Self::Riak(resource @ (Resource::Object(..) | Resource::DataType(..))) if is_read => {
                let response;
                (response, row_charge) = take_row_memory(pin!(serve(asked, resource, upload))).await;
                response
            }
            Self::Riak(resource) => serve(asked, resource, upload).await,
            // Boxed, so that a search or a batch does not enlarge the future of every request.
            Self::Search(resource) => Box::pin(search::serve(asked, resource, upload)).await,
            Self::Batch(resource) => Box::pin(batch::serve(asked, resource, upload)).await,
            Self::Range(path) => Box::pin(range::serve(asked, path, upload)).await,
            Self::Transaction => Box::pin(transaction::serve(asked, upload)).await,
            Self::Feed(resource) => Box::pin(resource.serve(asked, upload)).await,
            Self::Discovery(resource) => resource.serve(asked),
        };
        if let Some(slot) = &slot {
            let sent = response.as_ref().map_or(0, |response| response.body().size_hint().lower());
            slot.observe(asked.memory.reserved_bytes().max(usize::try_from(sent).unwrap_or(usize::MAX)));
        }

        let response = response?;
        if asked.method == Method::HEAD {
            return Ok(response);
        }

        asked.memory.hold_row(row_charge);
        let parked = body::park(&asked.memory, response).await;
        asked.memory.hold_row(None);
        parked.map_err(|error| match is_read {
            true => Refusal::from(error),
            false => Refusal::from(error).with_code(ErrorCode::OutcomeUnknown),
        })
    }
}

async fn serve(
    asked: &ParsedRequest<'_>,
    resource: Resource,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    check_method(asked, methods(&resource))?;
    let is_post = asked.method == Method::POST;
    match resource {
        Resource::Root => Ok(root::get(asked)),
        Resource::Ping => root::ping(asked),
        Resource::Stats => stats::get(asked),
        Resource::Object(path, key) => object::serve(asked, &path, key, body).await,
        Resource::Keys(path) | Resource::Bucket(path) if is_post => {
            object::put(asked, &path, None, body).await
        }
        Resource::Keys(path) => lists::keys(asked, &path).await,
        Resource::Buckets(kind) => lists::buckets(asked, kind).await,
        Resource::Bucket(path) if asked.is_read() => lists::bucket_and_keys(asked, &path).await,
        Resource::Bucket(path) | Resource::Props(path) => props::bucket_props(asked, &path, body).await,
        Resource::TypeProps(kind) => props::type_props(asked, kind, body).await,
        Resource::Preflist(path, key) => preflist::get(asked, &path, key).await,
        Resource::Walk(path, key, steps) => walk::get(asked, &path, key, &steps).await,
        Resource::Index(path, pieces) => index::get(asked, &path, &pieces).await,
        Resource::MapReduce => map_reduce::serve(asked, body).await,
        Resource::DataType(path, key) => data_types::serve(asked, &path, key, body).await,
        Resource::Counter(path, key) => data_types::counter(asked, &path, key, body).await,
    }
}

/// Refuses a method that is not among `methods`, and a write from a foreign web page.
pub(super) fn check_method(asked: &ParsedRequest<'_>, methods: &'static str) -> Result<(), Refusal> {
    if !methods.split(", ").any(|method| method == asked.method.as_str()) {
        let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, format!("this resource has {methods}\n"));
        return Err(refusal.with(header::ALLOW, HeaderValue::from_static(methods)));
    }
    browsers::check(asked)
}

/// The methods of a resource, as the header `Allow` lists them.
fn methods(resource: &Resource) -> &'static str {
    match resource {
        Resource::Object(..) => "GET, HEAD, POST, PUT, DELETE",
        Resource::Props(_) => "GET, HEAD, PUT, DELETE",
        Resource::TypeProps(_) => "GET, HEAD, PUT",
        Resource::Bucket(_) => "GET, HEAD, POST, PUT",
        Resource::DataType(_, None) => "POST",
        Resource::Keys(_) | Resource::DataType(..) | Resource::Counter(..) | Resource::MapReduce => {
            "GET, HEAD, POST"
        }
        _ => "GET, HEAD",
    }
}
