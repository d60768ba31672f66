//! Request metering for billing and bandwidth limits. It counts the bytes of keys and values in requests and responses,
//! whichever interface they use.

use crate::{guard::Guard, ledger::Ledger, quotas::Quotas};
use rondel_access::{Denied, On, Permission, Principal, Target, Traffic};
use std::sync::Arc;

/// Meters one request. Counts that are not [flushed](Self::settle) yet are flushed on drop, so failed requests count
/// too.
pub(crate) struct Meter {
    pub(crate) ledger: Ledger,
    pub(crate) quotas: Quotas,
    /// None for guests.
    pub(crate) user: Option<Arc<str>>,
    pub(crate) on: Target,
    /// The user's bandwidth limit in bytes per second, if any.
    pub(crate) bandwidth: Option<u64>,
    /// Whether the response is sent without its body.
    pub(crate) is_for_head: bool,
    pub(crate) asked: Traffic,
    /// Set for listings and queries, whose responses can outlast the client's permission.
    pub(crate) permit: Option<Box<Permit>>,
}

/// The permissions under which a streamed response is sent.
pub(crate) struct Permit {
    pub(crate) guard: Guard,
    pub(crate) who: Principal,
    pub(crate) needs: &'static [Permission],
}

impl Meter {
    /// Fails if the client has lost its permission since the request began.
    pub(crate) fn check_permit(&self) -> Result<(), Denied> {
        let on = match &self.on {
            Target::Any => On::Cluster,
            Target::Type(kind) => On::Type(kind),
            Target::Bucket(bucket) => On::Bucket(bucket),
        };
        self.permit.as_ref().map_or(Ok(()), |permit| permit.guard.may_on(&permit.who, permit.needs, on))
    }

    /// Counts bytes of the response.
    pub(crate) fn gives(&mut self, bytes: usize) {
        if !self.is_for_head {
            self.asked.bytes_out += bytes as u64;
        }
    }

    /// Flushes the counts so far.
    pub(crate) fn settle(&mut self) {
        let asked = std::mem::take(&mut self.asked);
        if asked == Traffic::default() {
            return;
        }
        if let Some(limit) = self.bandwidth {
            self.quotas.count(self.user.as_deref(), limit, asked.bytes_in + asked.bytes_out);
        }
        self.ledger.add((self.user.clone(), self.on.clone()), asked);
    }

    /// Discards the counts, because the request will be repeated.
    pub(crate) fn forget(mut self) {
        self.asked = Traffic::default();
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.settle();
    }
}

/// A response whose bytes are metered.
pub(crate) trait Metered: Sized {
    /// Counts the bytes, at once or as they are sent.
    fn metered(self, meter: Meter) -> Self;
}
