//! HTTP authentication, with Riak's response to a failed login.

use super::{disconnect::Cancellation, refusal::Refusal};
use crate::{guard::Guard, operations::error_code};
use axum::http::{HeaderMap, StatusCode, header};
use rondel_access::{ClientCertificate, LoginError, Principal};
use std::sync::Arc;

/// A client's identity as established by its connection.
#[derive(Clone)]
pub(crate) struct ConnectionIdentity {
    pub(crate) guest: Principal,
    pub(super) certificate: Option<Arc<ClientCertificate>>,
    pub(crate) is_tls: bool,
    pub(crate) cancellation: Cancellation,
}

/// Authenticates a request by its headers.
pub(super) async fn who(
    guard: &Guard,
    met: &ConnectionIdentity,
    headers: &HeaderMap,
) -> Result<Principal, Refusal> {
    let authorization = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes());
    let who = guard.authenticate_request(&met.guest, met.certificate.as_ref(), authorization).await;
    who.map_err(|error| match error {
        LoginError::Wrong => Refusal::unauthorized(""),
        LoginError::Busy => Refusal::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
            .with_code(error_code::of_login(error)),
    })
}
