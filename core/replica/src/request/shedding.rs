//! Admits the reads and writes that start on this node, or refuses them as overloaded.
//!
//! Only the first node refuses. Its requests' latency covers all later steps, and a later refusal would waste the earlier ones.

use super::{options::RequestError, read::RawFound, write::WriteSpec};
use crate::{
    dispatch::{Shared, SizeClass},
    overload::{LoadShedder, Ticket, weight_of},
};

/// A request that counts towards a node's load, unless it is exempt.
pub(super) struct AdmittedRequest<'a>(Option<Ticket<'a>>);

impl<'a> AdmittedRequest<'a> {
    pub(super) fn write(shared: &'a Shared, spec: &WriteSpec, body: &[u8]) -> Result<Self, RequestError> {
        // An import bounds its writes in flight by itself. One slow node makes all writes late that need more than a majority.
        if spec.bulk || spec.needs_more_than_majority() {
            return Ok(Self(None));
        }
        Self::admit(shared, spec.service, shared.overload.writes(SizeClass::of(body)), body.len())
    }

    /// Admits an update of a register. A small one is exempt: it is usually late because it waits for its key.
    pub(super) fn update(shared: &'a Shared, service: usize, body: &[u8]) -> Result<Self, RequestError> {
        match SizeClass::of(body) {
            SizeClass::Small => Ok(Self(None)),
            SizeClass::Large => {
                Self::admit(shared, service, shared.overload.writes(SizeClass::Large), body.len())
            }
        }
    }

    pub(super) fn read(shared: &'a Shared, service: usize, is_owner: bool) -> Result<Self, RequestError> {
        let (shedder, bytes) = shared.overload.reads(is_owner);
        Self::admit(shared, service, shedder, bytes)
    }

    fn admit(
        shared: &Shared,
        service: usize,
        shedder: &'a LoadShedder,
        bytes: usize,
    ) -> Result<Self, RequestError> {
        // A stream bounds its chunks in flight, and a refusal would waste all earlier ones.
        if shared.master.services[service].has_large_items {
            return Ok(Self(None));
        }

        let Some(ticket) = shedder.admit(weight_of(bytes)) else {
            shared.metrics.overload.shed_requests.increment(1);
            return Err(RequestError::Overloaded);
        };
        Ok(Self(Some(ticket)))
    }

    /// Records that the request has not timed out.
    pub(super) fn answered(self) {
        self.0.into_iter().for_each(Ticket::answered);
    }

    pub(super) fn finish<T>(self, outcome: &Result<T, RequestError>) {
        if !matches!(outcome, Err(RequestError::Timeout { .. } | RequestError::Unknown)) {
            self.answered();
        }
    }

    /// As [`Self::finish`], and learns the size of the items that other nodes send.
    pub(super) fn finish_read(self, shared: &Shared, is_owner: bool, found: &Result<RawFound, RequestError>) {
        if let (Some(_), Ok(found), false) = (&self.0, found, is_owner) {
            shared.overload.note_fetched(found.item.as_ref().map_or(0, |item| item.len()));
        }
        self.finish(found);
    }
}
