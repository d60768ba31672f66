//! Requests that are rewritten between their signature check and their parsing.
//!
//! `s3s` must verify the bytes that the client sent, but may parse only [canonical XML](crate::xml) and
//! [normalized headers](super::normalize), and has no hook between these steps. So such a request passes it twice. The
//! first pass checks the signature, and ends in [`SignatureCheck`]. The second pass has the rewritten request, and the
//! admitted caller in place of the signature. A [replica](super::replica) takes only the first pass.

use super::{
    Service,
    body::DOCUMENT_BYTES_MAX,
    query,
    routes::{BodyKind, Route},
    state::RequestState,
};
use crate::{
    error,
    operations::OriginalHeaders,
    xml::{self, schema::Element},
};
use http::{Extensions, HeaderMap, HeaderName, Method, Request, Response, Uri, header, request::Parts};
use rondel_core::env::Env;
use rondel_server::admission::RequestMemory;
use s3s::{Body, S3Error, S3Request, S3Response, S3Result, TrailingHeaders, route::S3Route, s3_error};

/// Ends the first pass. Its response has the request's body, which verifies the signed hash while it is read.
pub(super) struct SignatureCheck;

/// The extension that marks a request's first pass.
#[derive(Clone)]
struct FirstPass;

/// The extension of the response to a first pass that has succeeded.
#[derive(Clone)]
struct VerifiedRequest {
    /// The access key that has signed the request, unless the request is anonymous.
    key_id: Option<String>,
    /// Present if the body is `aws-chunked`.
    trailers: Option<TrailingHeaders>,
}

#[async_trait::async_trait]
impl S3Route for SignatureCheck {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, extensions: &mut Extensions) -> bool {
        extensions.get::<FirstPass>().is_some()
    }

    /// Anonymous requests pass too: the operation authorizes them.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let mut response = S3Response::new(request.input);
        response.extensions.insert(VerifiedRequest {
            key_id: request.credentials.map(|credentials| credentials.access_key),
            trailers: request.trailing_headers,
        });
        Ok(response)
    }
}

impl Service {
    /// Runs an operation with the canonical form of its XML body, if it takes one, and with any `normalized` headers.
    /// The signature check does not see the `hoisted` headers, which it verifies as parameters of the URL.
    pub(super) async fn call_twice(
        &self,
        state: &RequestState,
        route: &Route,
        request: Request<Body>,
        hoisted: &[HeaderName],
        normalized: Option<HeaderMap>,
    ) -> S3Result<Response<Body>> {
        let bucket = self.domain.bucket_of(&request);
        let (mut parts, body) = request.into_parts();
        let mut first_pass = Request::from_parts(parts.clone(), body);
        first_pass.extensions_mut().insert(FirstPass);
        for name in hoisted {
            first_pass.headers_mut().remove(name);
        }
        let mut response = self.call_s3s(route, first_pass).await?;
        let Some(verified) = response.extensions_mut().remove::<VerifiedRequest>() else {
            return Ok(response);
        };

        let key_id = verified.key_id.as_deref();
        let admitted = self.admission.admit(state, route, key_id, bucket.as_deref(), &parts.headers).await?;
        let mut body = response.into_body();
        if let BodyKind::Replica = route.body {
            parts.extensions.insert(admitted.caller.clone());
            return self.receive_replica(state, bucket.unwrap_or_default(), parts, body).await;
        }
        if let BodyKind::Xml(root) = route.body {
            let document = read_canonical(&self.env, body, root).await?;
            parts.headers.insert(header::CONTENT_LENGTH, document.len().into());
            body = document.into();
        }

        if let Some(trailers) = verified.trailers {
            // Nothing verifies the checksums of a chunked document.
            let is_document = matches!(route.body, BodyKind::Xml(_) | BodyKind::Json);
            if is_document && body.bytes().is_none_or(|document| !document.is_empty()) {
                return Err(s3_error!(InvalidRequest, "only object data may be aws-chunked"));
            }
            parts.extensions.insert(trailers);
        }
        if let Some(normalized) = normalized {
            parts.extensions.insert(OriginalHeaders(std::mem::replace(&mut parts.headers, normalized)));
        }

        remove_signature(&mut parts)?;
        self.call_s3s(route, Request::from_parts(parts, body)).await
    }
}

async fn read_canonical(env: &Env, mut body: Body, root: &'static Element) -> S3Result<String> {
    let document = body.store_all_limited(DOCUMENT_BYTES_MAX).await.map_err(error::of_body)?;
    match document.len() {
        0 => Ok(String::new()),
        1..=RequestMemory::SMALL_BYTES => xml::canonicalize(&document, root),
        _ => env.block(move || xml::canonicalize(&document, root)).await.map_err(S3Error::internal_error)?,
    }
}

fn remove_signature(request: &mut Parts) -> S3Result<()> {
    let query = query::without_signature(request.uri.query().unwrap_or_default());
    request.uri =
        format!("{}?{query}", request.uri.path()).parse::<Uri>().map_err(S3Error::internal_error)?;
    request.headers.remove(header::AUTHORIZATION);
    Ok(())
}
