//! Requests and responses with an XML body.
//!
//! `s3s` must verify the bytes that the client sent, but may parse only their [canonical form](crate::xml), and has no
//! hook between these steps. So a request passes it twice. The first pass checks the signature, and ends in
//! [`SignatureCheck`]. The second pass has the canonical body, and the admitted caller in place of the signature.

use super::{Service, body::DOCUMENT_BYTES_MAX, query, routes::Route, state::RequestState};
use crate::{
    error,
    xml::{self, schema::Element},
};
use http::{Extensions, HeaderMap, Method, Request, Response, Uri, header, request::Parts};
use s3s::{Body, S3Error, S3Request, S3Response, S3Result, route::S3Route, s3_error};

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
    is_chunked: bool,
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
            is_chunked: request.trailing_headers.is_some(),
        });
        Ok(response)
    }
}

impl Service {
    /// Runs an operation whose body is empty, or an XML document with the element `root`.
    pub(super) async fn call_with_xml(
        &self,
        state: &RequestState,
        route: &Route,
        root: &Element,
        request: Request<Body>,
    ) -> S3Result<Response<Body>> {
        let bucket = self.domain.bucket_of(&request);
        let (mut parts, body) = request.into_parts();
        let mut first_pass = Request::from_parts(parts.clone(), body);
        first_pass.extensions_mut().insert(FirstPass);
        let mut response = self.call_s3s(first_pass).await?;
        let Some(verified) = response.extensions_mut().remove::<VerifiedRequest>() else {
            return Ok(response);
        };

        let key_id = verified.key_id.as_deref();
        let caller = self.admission.admit(state, route, key_id, bucket.as_deref(), &parts.headers).await?;
        let document = read_canonical(response.into_body(), root).await?;
        // Nothing verifies the checksums of a chunked document.
        if verified.is_chunked && !document.is_empty() {
            return Err(s3_error!(InvalidRequest, "only object data may be aws-chunked"));
        }

        remove_signature(&mut parts)?;
        parts.headers.insert(header::CONTENT_LENGTH, document.len().into());
        parts.extensions.insert(caller);
        self.call_s3s(Request::from_parts(parts, document.into())).await
    }
}

/// Escapes the carriage returns in an XML response. A client would read them as line feeds, and so see other keys.
pub(super) fn escape_carriage_returns(body: &mut Body) {
    if let Some(xml) = body.bytes().filter(|xml| xml.starts_with(b"<?xml") && xml.contains(&b'\r')) {
        *body = String::from_utf8_lossy(&xml).replace('\r', "&#13;").into();
    }
}

async fn read_canonical(mut body: Body, root: &Element) -> S3Result<String> {
    let document = body.store_all_limited(DOCUMENT_BYTES_MAX).await.map_err(error::of_body)?;
    if document.is_empty() { Ok(String::new()) } else { xml::canonicalize(&document, root) }
}

fn remove_signature(request: &mut Parts) -> S3Result<()> {
    let query = query::without_signature(request.uri.query().unwrap_or_default());
    request.uri =
        format!("{}?{query}", request.uri.path()).parse::<Uri>().map_err(S3Error::internal_error)?;
    request.headers.remove(header::AUTHORIZATION);
    Ok(())
}
