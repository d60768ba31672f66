//! Counts the requests that admission refuses or ends, on all listeners together.

use super::{Api, ClientMetrics};
use metrics::{Counter, Recorder, Unit, counter, describe_counter};

#[derive(Clone)]
pub(crate) struct AdmissionMetrics {
    pub(crate) denied: Counter,
    pub(crate) rate_limited: Counter,
    pub(crate) quota_exceeded: Counter,
    pub(crate) no_memory: Counter,
    pub(crate) timed_out: Counter,
    pub(crate) shed: Counter,
    /// The requests to the admin listener's data routes.
    pub(crate) admin: ClientMetrics,
}

impl AdmissionMetrics {
    pub(crate) fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            let name = "rondel_admission_refusals_total";
            describe_counter!(name, Unit::Count, "Requests that admission has refused or ended");
            let shed = "rondel_admission_shed_requests_total";
            describe_counter!(
                shed,
                Unit::Count,
                "Requests refused because their client's queue for the CPUs was too long"
            );

            let of = |reason: &'static str| counter!(name, "reason" => reason);
            Self {
                denied: of("denied"),
                rate_limited: of("rate_limited"),
                quota_exceeded: of("quota_exceeded"),
                no_memory: of("no_memory"),
                timed_out: of("timeout"),
                shed: counter!(shed),
                admin: ClientMetrics::new(recorder, Api::Admin),
            }
        })
    }
}
