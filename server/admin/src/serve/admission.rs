//! [Admission](rondel_server::admission) for the admin listener's data routes, which serve users and not only operators.
//!
//! The handler gets an [`Admitted`] request, and must authorize it for the resource that it names. Otherwise its response
//! is withheld.

use super::{
    authorization::{Authorizer, LOG_IN},
    cluster::ErrorResponse,
};
use axum::{
    Extension,
    body::{Body, HttpBody as _},
    extract::{Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::Response,
};
use futures_util::TryStreamExt as _;
use rondel_access::{Denied, Principal};
use rondel_server::{
    Guard,
    admission::{AdmissionError, RequestContext, RequestKind, RequestMemory},
    http::park,
};
use rondel_spool::{Budget, Spool};
use std::{sync::Arc, time::Duration};

/// Extracts the context of a data route's request.
pub(super) type Admitted = Extension<Arc<RequestContext>>;

/// The guard of a started node, and the listener's memory for large responses.
pub(super) struct DataAdmission {
    pub(super) guard: Guard,
    budget: Arc<Budget>,
}

impl DataAdmission {
    pub(super) fn new(guard: Guard, spool: Option<Spool>) -> Self {
        Self { budget: Arc::new(Budget::new(MEMORY_BYTES, spool)), guard }
    }

    /// Admits, serves and bills a request of an authenticated client.
    pub(super) async fn serve(
        &self,
        who: &Principal,
        request: Request,
        next: Next,
    ) -> Result<Response, ErrorResponse> {
        // A range read admits and bills itself and each of its values, so a context here would charge it twice.
        if request.uri().path() == "/v1/data/range" {
            return self.park(who, next.run(request).await).await;
        }

        let context = Arc::new(self.guard.admit_unparsed(who)?);
        let is_head = request.method() == Method::HEAD;
        let mut request = request.map(|body| metered(body, Arc::clone(&context)));
        request.extensions_mut().insert(Arc::clone(&context));

        let _turn = context.turn().await;
        let response = match request.method().is_safe() {
            true => context.run(next.run(request)).await?,
            false => context.charge_rows(Box::pin(next.run(request))).await,
        };
        if !response.status().is_success() {
            return Ok(response);
        }
        if !context.is_authorized() {
            let message = "the route has not authorized its request".into();
            return Err(ErrorResponse {
                status: StatusCode::INTERNAL_SERVER_ERROR,
                message,
                advice: "report this bug",
            });
        }

        if !is_head {
            context.count_sent(response.body().size_hint().lower());
        }
        self.park(who, response).await
    }

    async fn park(&self, who: &Principal, response: Response) -> Result<Response, ErrorResponse> {
        let memory = RequestMemory::new(&self.guard, who, &self.budget, Duration::ZERO);
        park(&memory, response).await.map_err(|error| ErrorResponse {
            status: StatusCode::SERVICE_UNAVAILABLE,
            message: error.to_string(),
            advice: ASK_FOR_LESS,
        })
    }
}

/// Counts a request to a route for all users against its client's rate limit, without billing it.
pub(super) async fn limit_rate(
    State(authorizer): State<Authorizer>,
    Extension(who): Extension<Principal>,
    request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    // The machine's owner has no name, but is not a guest. The console's page is static.
    let is_exempt = who.login.is_some() && who.user().is_none() || request.uri().path() == "/";
    if let Some(guard) = authorizer.guard().filter(|_| !is_exempt) {
        guard.admit_unparsed(&who)?;
    }
    Ok(next.run(request).await)
}

/// Returns the kind of a data route for the client metrics.
pub(super) fn request_kind(path: &str) -> RequestKind {
    match path {
        "/v1/object" | "/v1/data/dynamodb/item" => RequestKind::Read,
        "/v1/search/query" => RequestKind::Search,
        _ if path.starts_with("/v1/data/") => RequestKind::List,
        _ => RequestKind::Other,
    }
}

fn metered(body: Body, context: Arc<RequestContext>) -> Body {
    Body::from_stream(
        body.into_data_stream().inspect_ok(move |data| context.count_received(data.len() as u64)),
    )
}

impl From<AdmissionError> for ErrorResponse {
    fn from(error: AdmissionError) -> Self {
        let (status, advice) = match error {
            AdmissionError::Denied(denied) => return denied.into(),
            AdmissionError::RateLimited(_) => (
                StatusCode::TOO_MANY_REQUESTS,
                "slow down, or raise the user's quota with `rondel quota set --user`",
            ),
            _ => (StatusCode::SERVICE_UNAVAILABLE, ASK_FOR_LESS),
        };
        Self { status, message: error.to_string(), advice }
    }
}

impl From<Denied> for ErrorResponse {
    fn from(denied: Denied) -> Self {
        let (status, advice) = match denied {
            Denied::Lacks { .. } => {
                (StatusCode::FORBIDDEN, "an administrator can allow it with `rondel security grant`")
            }
            Denied::NeedsLogin | Denied::NeedsTls => (StatusCode::UNAUTHORIZED, LOG_IN),
        };
        Self { status, message: denied.to_string(), advice }
    }
}

const MEMORY_BYTES: usize = 64 << 20;
const ASK_FOR_LESS: &str = "try again, or ask for less";
