//! The hooks that `s3s` calls around its signature check: secrets before it, and admission after it.

use super::{
    body::DOCUMENT_BYTES_MAX,
    metrics,
    pacer::CopyPacer,
    routes::{BodyKind, Route},
    state::{Admitted, RequestState},
};
use crate::gate::{self, Gate};
use http::HeaderMap;
use rondel_access::{On, S3_TYPE};
use rondel_s3::PUT_BYTES_MAX;
use rondel_server::gateway::Gateway;
use s3s::{
    S3Result,
    access::{S3Access, S3AccessContext},
    auth::{S3Auth, SecretKey},
    s3_error,
};
use std::sync::{Arc, atomic::Ordering};

/// Looks up the secrets of access keys.
pub(super) struct Secrets(pub(super) Gateway);

#[async_trait::async_trait]
impl S3Auth for Secrets {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let secret = self.0.access().and_then(|access| access.key_secret(id));
        secret
            .map(SecretKey::from)
            .ok_or_else(|| s3_error!(InvalidAccessKeyId, "the access key does not exist"))
    }
}

/// Identifies the caller, and applies size and rate limits. Anonymous requests pass: the operation authorizes them.
#[derive(Clone)]
pub(super) struct Admission {
    pub(super) gateway: Gateway,
    pub(super) gate: Gate,
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let context = request.extensions_mut().remove::<(Arc<RequestState>, &'static Route)>();
        let (state, route) =
            context.ok_or_else(|| s3_error!(InternalError, "the request has bypassed the listener"))?;
        // The listener has checked the request only for the operation of its route.
        let operation = request.s3_op().name();
        if operation != route.name {
            return Err(s3_error!(NotImplemented, "{operation} is not supported"));
        }

        // A request that takes two passes was admitted after the first.
        let admitted = match state.admitted() {
            Some(admitted) => admitted,
            None => {
                let key_id = request.credentials().map(|credentials| credentials.access_key.as_str());
                self.admit(&state, route, key_id, request.s3_path().get_bucket_name(), request.headers())
                    .await?
            }
        };
        request.extensions_mut().insert(admitted.caller.clone());
        request.extensions_mut().insert(Arc::clone(&admitted.context));
        request.extensions_mut().insert(CopyPacer(state));
        Ok(())
    }
}

impl Admission {
    /// Admits a request, and waits for its turn. The signature by `key_id` must have been verified.
    pub(super) async fn admit<'a>(
        &self,
        state: &'a RequestState,
        route: &Route,
        key_id: Option<&str>,
        bucket: Option<&str>,
        headers: &HeaderMap,
    ) -> S3Result<&'a Admitted> {
        let caller = self.gate.identify(&state.guest, key_id)?;

        let is_upload = matches!(route.body, BodyKind::Data | BodyKind::Replica);
        let length = headers.get(http::header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
        if matches!(route.body, BodyKind::Data) && length > PUT_BYTES_MAX {
            return Err(s3_error!(EntityTooLarge, "a put or a part has at most {PUT_BYTES_MAX} bytes"));
        }
        if !is_upload && length > DOCUMENT_BYTES_MAX as u64 {
            return Err(s3_error!(
                MaxMessageLengthExceeded,
                "the body has more than {DOCUMENT_BYTES_MAX} bytes"
            ));
        }

        let bucket = bucket.and_then(gate::target);
        let on = bucket.as_ref().map_or(On::Type(S3_TYPE), On::Bucket);
        let context = self.gateway.admit_request(&caller.who, on, self.gate.permit(&caller));
        state.is_rate_limited.store(context.is_err(), Ordering::Relaxed);
        let context = Arc::new(context.map_err(|limit| s3_error!(SlowDown, "{limit}"))?);

        let turn = context.first_turn().await.map_err(|error| s3_error!(SlowDown, "{error}"))?;
        let operation = metrics::operation_index(route.name);
        Ok(state.admit(Admitted { operation, is_upload, caller, context }, turn))
    }
}
