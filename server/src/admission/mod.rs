//! The admission path of all listeners.
//!
//! 1. The listener authenticates the client, and checks the request's declared size.
//! 2. A large body is kept in [`RequestMemory`], which a client without any rights does not get.
//! 3. [`Guard::admit`] checks permissions and rate limits, audits and counts a refusal, and returns a [`RequestContext`].
//! 4. The context gives the request its turn, bills its traffic and the rows that it touches, and ends its work at a revocation or at the deadline.
//! 5. A large response waits for its client in the request's memory.
//! 6. The listener records the request's [`Outcome`] and latency in its [`ClientMetrics`], and in the [`SlowLog`].
//!
//! A listener cancels a request by dropping its future. It does so only for reads, so that no write stops midway.
//!
//! No route can skip admission. The client APIs reach data only through operations, and an S3 operation needs the caller that
//! admission attaches. `cli/tests/acceptance/admission.rs` walks all routes, and `operation_table.rs` beside it fails for an
//! operation that it does not list.

mod client_metrics;
mod context;
mod memory;
mod metrics;
mod outcome;
mod read_window;
mod row_gate;
mod slow_log;

pub use client_metrics::{Api, ClientMetrics, RequestKind, StreamOutcome};
pub(crate) use client_metrics::{CLIENT_REQUESTS, CLIENT_SECONDS};
pub use context::{Permit, RequestContext};
pub use memory::{BodyBuffer, RequestMemory};
pub(crate) use metrics::AdmissionMetrics;
pub use outcome::Outcome;
pub use read_window::{ReadSlot, ReadWindows};
pub use slow_log::{ObservedRequest, SlowLog, SlowReplica, SlowRequest};

use crate::{Guard, gateway::LimitError};
use rondel_access::{Denied, On, Permission, Principal};
use std::{collections::BTreeMap, time::Duration};

/// How long delegated work waits before it tries its owner's rate limit again.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(250);

/// Why a request was refused, or was ended after its admission.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AdmissionError {
    /// The client lacks a permission, or has lost it.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The user has exceeded a rate limit. A later retry can succeed.
    #[error(transparent)]
    RateLimited(#[from] LimitError),
    /// The request has reached its deadline.
    #[error("the request timed out")]
    Timeout,
    /// The client's earlier requests have long been waiting for the node's CPUs. Nothing was done.
    #[error("the node is overloaded: try again later, or with fewer requests at once")]
    Overloaded,
}

/// A response whose bytes are billed.
pub(crate) trait Metered: Sized {
    /// Counts the bytes, at once or as they are sent.
    fn metered(self, request: RequestContext) -> Self;
}

impl Guard {
    /// Admits a request that needs all of these permissions on a resource.
    ///
    /// # Errors
    /// [`AdmissionError::Denied`], [`AdmissionError::RateLimited`].
    pub fn admit(
        &self,
        who: &Principal,
        needs: &'static [Permission],
        on: On<'_>,
    ) -> Result<RequestContext, AdmissionError> {
        Ok(self.admit_step(who, needs, on)?.charged()?)
    }

    /// Admits a request that names its resource only in its body. The caller must [authorize](RequestContext::authorize)
    /// it before it touches any data.
    ///
    /// # Errors
    /// [`AdmissionError::Denied`] if the client has no rights at all; [`AdmissionError::RateLimited`].
    pub fn admit_unparsed(&self, who: &Principal) -> Result<RequestContext, AdmissionError> {
        self.screen(who)?;
        Ok(RequestContext::new(self, who).charged()?)
    }

    /// Returns the metrics in which the admin listener records its data routes.
    #[must_use]
    pub fn admin_metrics(&self) -> &ClientMetrics {
        &self.metrics().admin
    }

    /// Returns the used share of the fullest storage quota of each scope: `cluster`, `type`, `bucket` and `user`. It is 0
    /// for a scope without quotas, and up to two minutes old.
    #[must_use]
    pub fn quota_use(&self) -> BTreeMap<&'static str, f64> {
        self.quotas().fullest()
    }

    /// Admits a step of a request, which does not count as a request of its own.
    pub(crate) fn admit_step(
        &self,
        who: &Principal,
        needs: &'static [Permission],
        on: On<'_>,
    ) -> Result<RequestContext, Denied> {
        let request = RequestContext::new(self, who);
        request.authorize(needs, on)?;
        Ok(request)
    }

    /// Waits until a user's rate limits have room to spare for delegated work, and charges one request. Without the wait, a
    /// backlog would lock the user out. `admit` checks the user's rights before each attempt.
    pub(crate) async fn admit_background<E>(
        &self,
        admit: impl Fn() -> Result<RequestContext, E>,
    ) -> Result<RequestContext, E> {
        loop {
            let request = admit()?;
            if self.quotas().has_spare_rate(request.principal())
                && let Ok(request) = request.charged()
            {
                return Ok(request);
            }
            self.env().sleep(RATE_LIMIT_PAUSE).await;
        }
    }

    /// Refuses a client that is beyond its rate limits, before a large body is parsed.
    pub(crate) fn check_rate(&self, who: &Principal) -> Result<(), AdmissionError> {
        let checked = self.quotas().check_rate(who).map_err(LimitError);
        Ok(checked.inspect_err(|_| self.metrics().rate_limited.increment(1))?)
    }

    /// Refuses a client that every operation would refuse: a guest, in a cluster where guests may do nothing.
    pub(crate) fn screen(&self, who: &Principal) -> Result<(), Denied> {
        match self.access() {
            Some(access) if !access.guests_have_grants() => {
                access.knows(who).inspect_err(|_| self.note_denial(who, "request", None))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the name under which a client gets its share of a resource: by user, and for guests by address.
#[must_use]
pub fn client_name(who: &Principal) -> String {
    match who.user() {
        Some(user) => format!("user {user}"),
        None => format!("guest {:?}", who.from.map(|from| from.ip())),
    }
}

/// As [`client_name`], without an allocation. Clients with the same number share a resource.
fn client_number(who: &Principal) -> u32 {
    use std::hash::BuildHasher as _;

    let client = who.user().ok_or(who.from.map(|from| from.ip()));
    (rustc_hash::FxBuildHasher.hash_one(client) >> 32) as u32
}
