//! The HTTP request context that every handler receives: everything but the body.

use super::{Http, query::Query, refusal::Refusal};
use crate::{
    admission::{Metered, RequestContext, RequestMemory},
    operations::{Error, Operation, Principal},
    riak,
};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_kv::{Bucket, Context};
use rondel_proto::riak::http::BucketPath;
use serde_json::Value;

/// A parsed request, with its client and its listener.
pub(super) struct ParsedRequest<'a> {
    pub(super) http: &'a Http,
    pub(super) who: Principal,
    pub(super) memory: RequestMemory,
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
    pub(super) query: Query,
}

impl<'a> ParsedRequest<'a> {
    pub(super) fn new(http: &'a Http, who: Principal, head: Parts) -> Result<Self, Refusal> {
        let query = Query::read(head.uri.query())?;
        let memory = RequestMemory::new(&http.guard, &who, &http.budget, http.limits.transfer);
        Ok(Self { http, who, memory, method: head.method, headers: head.headers, query })
    }

    /// Runs an operation on behalf of the client.
    pub(super) async fn call<O: Operation<Answer: Metered>>(&self, asked: O) -> Result<O::Answer, Refusal> {
        let (answer, meter) = self.ask(asked).await?;
        Ok(answer.metered(meter))
    }

    /// Runs an operation, and also returns the context that counts the bytes of its response.
    pub(super) async fn ask<O: Operation>(&self, asked: O) -> Result<(O::Answer, RequestContext), Error> {
        let (answer, mut meter) = self.http.server.ask(&self.who, asked).await?;
        meter.is_for_head = self.method == Method::HEAD;
        Ok((answer, meter))
    }

    /// Checks whether an operation would be admitted, before the body is read.
    pub(super) fn check<O: Operation>(&self, asked: &O) -> Result<(), Refusal> {
        Ok(self.http.server.check(&self.who, asked)?)
    }

    /// Whether the method is `GET` or `HEAD`.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    /// Whether the request body is JSON.
    pub(super) fn sends_json(&self) -> bool {
        self.sends("application/json")
    }

    /// Whether the request body has this media type.
    pub(super) fn sends(&self, wanted: &str) -> bool {
        let media_type = self.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let name = media_type.and_then(|media_type| media_type.split(';').next());
        name.is_some_and(|name| name.trim().eq_ignore_ascii_case(wanted))
    }

    /// Parses the causal context of an object from a header.
    pub(super) fn context(&self, name: &str) -> Result<Option<Context>, Refusal> {
        let Some(bytes) = self.bytes(name)? else { return Ok(None) };
        riak::context(Some(&bytes)).map(Some).map_err(|_| no_context(name))
    }

    /// Decodes a header with a causal context, of an object or of a CRDT.
    pub(super) fn bytes(&self, name: &str) -> Result<Option<Bytes>, Refusal> {
        let Some(text) = self.headers.get(name) else { return Ok(None) };
        let bytes = BASE64_STANDARD.decode(text.as_bytes()).map_err(|_| no_context(name))?;
        Ok(Some(bytes.into()))
    }
}

pub(super) fn no_context(name: &str) -> Refusal {
    Refusal::bad_request(format!(
        "{name} is not a causal context: send back exactly what an answer has given, or leave it out\n"
    ))
}

/// The bucket that a path names.
pub(super) fn bucket(path: &BucketPath) -> Result<Bucket, Refusal> {
    Ok(riak::bucket(path.kind.clone(), path.name.clone()).map_err(Error::from)?)
}

/// Returns `204 No Content`. As in Riak it has a `Content-Type`, because clients read that of every response.
pub(super) fn done(asked: &ParsedRequest<'_>) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let sent = asked.headers.get(header::CONTENT_TYPE).cloned();
    let media_type = sent.unwrap_or(HeaderValue::from_static("text/html"));
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response
}

/// Returns a response with a body of this media type.
pub(super) fn answer(media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

pub(super) fn json(value: &Value) -> Response {
    answer("application/json", value.to_string())
}
