//! What a request is counted for: how much it brings, and how much its answer has. Both are the bytes of keys and values,
//! whichever interface they come through.

use crate::{guard::Guard, ledger::Ledger, quotas::Quotas};
use rondel_access::{Asked, Denied, On, Permission, Target, Who};
use std::sync::Arc;

/// Counts one request. What is not [written down](Self::settle) yet is so when this is dropped, so also if the request
/// fails.
pub(crate) struct Meter {
    pub(crate) ledger: Ledger,
    pub(crate) quotas: Quotas,
    /// None for guests.
    pub(crate) user: Option<Arc<str>>,
    pub(crate) on: Target,
    /// How many bytes a second he may have, if that is limited.
    pub(crate) bandwidth: Option<u64>,
    /// The answer leaves without its body.
    pub(crate) is_for_head: bool,
    pub(crate) asked: Asked,
    /// Set for listings and queries, whose responses can outlast the client's permission.
    pub(crate) permit: Option<Box<Permit>>,
}

/// The permissions under which a streamed response is sent.
pub(crate) struct Permit {
    pub(crate) guard: Guard,
    pub(crate) who: Who,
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

    /// Counts bytes of the answer.
    pub(crate) fn gives(&mut self, bytes: usize) {
        if !self.is_for_head {
            self.asked.bytes_out += bytes as u64;
        }
    }

    /// Writes down what was counted until now.
    pub(crate) fn settle(&mut self) {
        let asked = std::mem::take(&mut self.asked);
        if asked == Asked::default() {
            return;
        }
        if let Some(limit) = self.bandwidth {
            self.quotas.count(self.user.as_deref(), limit, asked.bytes_in + asked.bytes_out);
        }
        self.ledger.add((self.user.clone(), self.on.clone()), asked);
    }

    /// Counts nothing: the same is asked for once more.
    pub(crate) fn forget(mut self) {
        self.asked = Asked::default();
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.settle();
    }
}

/// An answer whose bytes are counted.
pub(crate) trait Metered: Sized {
    /// Has them counted: at once, or as they are sent.
    fn metered(self, meter: Meter) -> Self;
}
