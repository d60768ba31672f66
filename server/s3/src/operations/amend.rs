//! Responses that s3s's typed outputs can't express. An operation attaches an [`Amendment`], and the listener applies it.

use super::{Reply, dto};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::BoxFuture, stream};
use http::{StatusCode, header::CONTENT_LENGTH};
use parking_lot::Mutex;
use rondel_core::env::Env;
use s3s::{Body, S3Response, S3Result, dto::StreamingBlob, xml};
use std::{convert::Infallible, sync::Arc, time::Duration};

/// How long an operation may take before its response begins. Clients commonly time out after 30 or 60 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The pause between the spaces that keep a client waiting.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const XML_DECLARATION: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;

#[derive(Clone)]
enum Amendment {
    Status(StatusCode),
    /// Extensions must be `Clone`, and a body is not.
    Body(Arc<Mutex<Body>>),
}

/// Applies what an operation has attached to its response.
pub(crate) fn amend_response(response: &mut http::Response<Body>) {
    match response.extensions_mut().remove::<Amendment>() {
        Some(Amendment::Status(status)) => *response.status_mut() = status,
        Some(Amendment::Body(body)) => {
            response.headers_mut().remove(CONTENT_LENGTH);
            *response.body_mut() = std::mem::take(&mut *body.lock());
        }
        None => {}
    }
}

pub(super) fn set_status<T>(response: &mut S3Response<T>, status: StatusCode) {
    response.extensions.insert(Amendment::Status(status));
}

/// Replaces the body of a response with an XML document that has no declaration yet.
pub(super) fn set_xml<T>(response: &mut S3Response<T>, xml: &str) {
    set_body(response, format!("{XML_DECLARATION}{xml}").into());
}

fn set_body<T>(response: &mut S3Response<T>, body: Body) {
    response.extensions.insert(Amendment::Body(Arc::new(Mutex::new(body))));
}

/// Runs an operation that may take minutes. If it is slow, the response is `early` with the status 200, white space, and
/// then the result or the error, as in S3.
pub(super) async fn keep_alive<T: Send + 'static, R: xml::Serialize + 'static>(
    env: &Env,
    mut work: BoxFuture<'static, S3Result<T>>,
    early: T,
    result_of: fn(T) -> R,
) -> Reply<T> {
    if let Ok(output) = env.timeout(SILENCE_MAX, &mut work).await {
        return output.map(S3Response::new);
    }
    let rest = stream::unfold(Some((env.clone(), work)), move |state| async move {
        let (env, mut work) = state?;
        let Ok(output) = env.timeout(KEEP_ALIVE_INTERVAL, &mut work).await else {
            return Some((Bytes::from_static(b" "), Some((env, work))));
        };
        let xml =
            output.and_then(|output| dto::to_xml(&result_of(output))).or_else(|error| dto::to_xml(&error));
        Some((xml.unwrap_or_default().into(), None))
    });
    let body = stream::iter([Bytes::from_static(XML_DECLARATION.as_bytes())]).chain(rest);
    let mut response = S3Response::new(early);
    set_body(&mut response, blob(body.map(Ok::<_, Infallible>).boxed()).into());
    Ok(response)
}

/// Makes a body of a stream that is not `Sync`.
pub(super) fn blob<E: std::error::Error + Send + Sync + 'static>(
    stream: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
) -> StreamingBlob {
    let mut stream = Mutex::new(stream);
    StreamingBlob::wrap(stream::poll_fn(move |context| stream.get_mut().poll_next_unpin(context)))
}
