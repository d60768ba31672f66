//! MinIO's health checks, which probes and `mc ready` request without credentials.
//!
//! The answers come from this node's own view of the cluster, so a check sends no message.

use super::{Service, query::Query};
use http::{Method, Request, Response, StatusCode, header::AUTHORIZATION};
use s3s::Body;

pub(super) const PATH_PREFIX: &str = "/minio/health/";

impl Service {
    /// Answers a health check. Returns `None` for other requests, such as signed ones to a bucket named `minio`.
    pub(super) fn check_health<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let check = request.uri().path().strip_prefix(PATH_PREFIX)?;
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let is_signed = query.is_presigned() || request.headers().contains_key(AUTHORIZATION);
        if !is_read || is_signed || self.domain.bucket_of(request)? != "minio" {
            return None;
        }

        let status_of =
            |is_healthy| if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let mut response = Response::new(Body::empty());
        *response.status_mut() = match check {
            "live" => StatusCode::OK,
            "ready" => status_of(self.is_ready()),
            // A 200 would promise that this node can be stopped safely.
            "cluster" | "cluster/read" if query.get("maintenance") == Some("true") => {
                StatusCode::NOT_IMPLEMENTED
            }
            // Reads need the same majorities as writes.
            "cluster" | "cluster/read" => status_of(self.is_ready() && self.has_majorities()),
            _ => return None,
        };
        Some(response)
    }

    fn is_ready(&self) -> bool {
        self.store.is_enabled()
            && !*self.stop.borrow()
            && self.cluster.state().borrow().reason().is_none()
            && !self.cluster.operator().has_stepped_aside()
            && !self.gateway.has_wrong_clock()
    }

    fn has_majorities(&self) -> bool {
        let registers = self.cluster.operator().register_status();
        registers.unavailable.is_empty() && registers.lost.is_empty()
    }
}
