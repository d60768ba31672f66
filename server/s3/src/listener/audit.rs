//! Audits the refusals that the gate does not see: those of signatures, presigned URLs and the policies of forms.

use super::{Service, query::Query, state::RequestState};
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::AUTHORIZATION};
use rondel_server::{audit::Event, s3_error::error_field};
use s3s::Body;
use serde_json::json;

/// The parts of a request that name its client and its bucket. Nothing has verified them.
pub(super) struct Claims {
    authorization: Option<HeaderValue>,
    uri: Uri,
    bucket: Option<String>,
}

impl Claims {
    fn key_id(&self, state: &RequestState) -> Option<String> {
        let query = Query::parse(self.uri.query().unwrap_or_default());
        let header = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        let credential = header
            .and_then(|text| text.split("Credential=").nth(1).or(text.strip_prefix("AWS ")))
            .or(query.get("X-Amz-Credential"))
            .or(query.get("AWSAccessKeyId"))
            .or(state.form_credential.get().map(String::as_str))?;
        Some(credential.split(['/', ':', ',']).next()?.chars().take(KEY_ID_CHARS_MAX).collect())
    }
}

impl Service {
    pub(super) fn claims<B>(&self, request: &Request<B>) -> Claims {
        Claims {
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            uri: request.uri().clone(),
            bucket: self.domain.bucket_of(request),
        }
    }

    /// Audits a response that denies access, unless the gate has. Returns whether the credentials were wrong.
    pub(super) fn audit_refusal(
        &self,
        state: &RequestState,
        claims: &Claims,
        response: &Response<Body>,
    ) -> bool {
        let caller = state.admitted().map(|admitted| &admitted.caller);
        if response.status() != StatusCode::FORBIDDEN || caller.is_some_and(|caller| caller.was_denied()) {
            return false;
        }

        // `s3s` shows the cause only in its response.
        let xml = response.body().bytes().unwrap_or_default();
        let key_id = claims.key_id(state);
        // The response to a HEAD has no document. Before admission, only its signature can have been refused.
        let is_refused_head = xml.is_empty() && caller.is_none() && key_id.is_some();
        let code = error_field(&xml, "Code");
        match code.as_deref().or(is_refused_head.then_some("SignatureDoesNotMatch")) {
            Some("QuotaExceeded") => false,
            Some("SignatureDoesNotMatch" | "InvalidAccessKeyId") => {
                self.gate.audit_failed_login(&state.guest, key_id.as_deref());
                true
            }
            _ => {
                let reason = error_field(&xml, "Message")
                    .map(|text| String::from_iter(text.chars().take(REASON_CHARS_MAX)));
                self.gateway.audit(&Event {
                    who: caller.map_or(&state.guest, |caller| &caller.who),
                    what: &format!("s3:{}", state.route.get().map_or("Request", |route| route.name)),
                    on: claims.bucket.as_ref().map(|bucket| format!("s3/{bucket}")),
                    result: "denied",
                    more: Some(json!({ "access_key": key_id, "reason": reason })),
                });
                false
            }
        }
    }
}

/// No access key has a longer id.
const KEY_ID_CHARS_MAX: usize = 128;
/// An error's message may quote the request.
const REASON_CHARS_MAX: usize = 200;
