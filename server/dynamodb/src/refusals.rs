//! The updates that this node has refused, so that their retries count as first attempts.
//!
//! After its coordinator has changed, a busy item can't tell whether a retried increment has run, and refuses it. But that is
//! also when nodes answer with status 503 or throttle, and clients rely on retries.

use crate::{dispatch::THROTTLING, error::ApiError};
use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use rondel_core::{proto::id::RequestId, request::RequestOrigin};

/// About 4 MiB when full.
const CALLS_MAX: usize = 50_000;

/// For each call of which this node has refused all attempts, the number of the last one.
pub(crate) struct RefusedCalls(Mutex<Cache<RequestId, u16>>);

/// An attempt that no other attempt of its call can have preceded with an effect.
#[derive(Clone, Copy)]
pub(crate) struct FirstAttempt {
    call: RequestId,
    number: u16,
}

impl RefusedCalls {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Cache::new(CALLS_MAX)))
    }

    /// Returns the request's attempt if it is the first, or if this node has refused all earlier ones.
    pub(crate) fn first_attempt(&self, origin: &RequestOrigin) -> Option<FirstAttempt> {
        let (call, number) = origin.attempt()?;
        let attempt = FirstAttempt { call, number: number.get() };
        if attempt.number == 1 {
            return Some(attempt);
        }

        let refused = self.0.lock().remove(&call);
        refused.filter(|(_, number)| *number == attempt.number - 1).map(|_| attempt)
    }

    /// Remembers the attempt if its error says that nothing was changed, and makes an SDK retry.
    pub(crate) fn record(&self, attempt: FirstAttempt, error: &ApiError) {
        if error.kind == THROTTLING || error.status == 503 {
            self.0.lock().insert(attempt.call, attempt.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends attempts of one call with these errors, and returns whether each has counted as the first.
    fn are_first(attempts: &[(u32, &ApiError)]) -> Vec<bool> {
        let calls = RefusedCalls::new();
        let mut verdicts = Vec::new();
        for (number, error) in attempts {
            let origin = RequestOrigin::default().with_id(Some(RequestId(7))).with_attempt(*number);
            let first = calls.first_attempt(&origin);
            if let Some(first) = first {
                calls.record(first, error);
            }
            verdicts.push(first.is_some());
        }
        verdicts
    }

    #[test]
    fn a_retry_is_first_only_if_this_node_has_refused_every_earlier_attempt() {
        let throttled = &ApiError::new(THROTTLING, "");
        let unavailable = &ApiError::unavailable("");
        let unknown = &ApiError::internal(String::new());

        assert_eq!(are_first(&[(1, throttled), (2, unavailable), (3, unknown)]), [true; 3]);
        assert_eq!(are_first(&[(1, unknown), (2, throttled), (3, throttled)]), [true, false, false]);
        assert_eq!(are_first(&[(1, throttled), (2, unknown), (3, throttled)]), [true, true, false]);
        // Another node has got the missing attempt.
        assert_eq!(are_first(&[(1, throttled), (3, throttled)]), [true, false]);
        assert_eq!(are_first(&[(2, throttled), (3, throttled)]), [false, false]);
    }
}
