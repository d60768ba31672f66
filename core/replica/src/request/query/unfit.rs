//! The partitions for which a node can't answer an index query.
//!
//! The refusal of a page names only one partition. The coordinator then asks for all of them, so that a node that
//! rebuilds or reindexes its whole store costs one more plan, and not one per partition.

use super::{Answer, Asking, Part, ask, refusals};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    topology::Topology,
    vnode::master::core_message,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, id::NodeId, wire};
use std::time::Instant;

/// Asks which parts a node would refuse. The reply is a list of partition indexes.
#[wire(crate = rondel_proto, released = none)]
struct AskUnfit {
    n: u8,
    parts: Vec<Part>,
}

impl Asking<'_> {
    /// Returns the partitions among `parts` that `node` refuses. `None` if it fails, or runs an earlier release.
    pub(super) async fn unfit_among(
        &self,
        node: NodeId,
        parts: Vec<Part>,
        until: Instant,
    ) -> Option<Vec<u16>> {
        let body = AskUnfit { n: self.n, parts }.encode();
        let reply = match node == self.shared.me {
            true => serve_unfit(self.shared, &*self.shared.topology()?, self.service, body),
            false => ask(self.shared, self.service, node, core_message::QUERY_UNFIT, body, until).await,
        };
        Some(Msg::<Vec<u16>>::from_bytes(reply.ok()?).ok()?.to_owned())
    }
}

/// Replies with the requested partitions whose rows or index entries this node lacks.
pub fn serve_unfit(shared: &Shared, topology: &Topology, service: usize, body: Bytes) -> Outcome {
    let asked =
        Msg::<AskUnfit>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let AskUnfit { n, parts } = asked.to_owned();

    let unfit = refusals(shared, topology, service, n, &parts).filter_map(|refusal| match refusal {
        Answer::Lacking { partition } => Some(partition),
        Answer::Page { .. } | Answer::Overtaken { .. } => None,
    });
    Ok(unfit.collect::<Vec<u16>>().encode())
}
