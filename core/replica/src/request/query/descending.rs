//! The message of a descending index query. Earlier releases lack it, so the coordinator asks other owners instead.

use super::{
    AskSince, Asking, Direction, answer_since, ask, fields::decode, is_of_earlier_program,
    within::answer_if_current,
};
use crate::{
    caspaxos::Quorums,
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    request::RequestError,
    topology::Topology,
    vnode::master::core_message,
};
use bytes::Bytes;
use rondel_proto::{Wire as _, id::NodeId, wire};
use std::{sync::Arc, time::Instant};

#[wire(crate = rondel_proto, released = none)]
struct DescendingQuery {
    query: AskSince,
    /// Whether an owner refuses if it may have missed writes.
    if_current: bool,
}

impl Asking<'_> {
    /// Refuses a descending query of registers if a partition has no majority of upgraded owners. Retries would not help.
    pub(super) fn check_direction(&self, topology: &Topology) -> Result<(), RequestError> {
        let service = &self.shared.master.services[self.service];
        if self.direction != Direction::Descending || !service.holds_registers() {
            return Ok(());
        }

        let message = (service.code, core_message::QUERY_DESCENDING);
        let earlier: Vec<NodeId> = self.shared.members_without(topology, message).collect();
        let is_asked =
            |partition| self.within.is_none_or(|position| topology.partition(position) == partition);
        let is_blocked = !earlier.is_empty()
            && topology.placement().iter().any(|(partition, slots)| {
                is_asked(partition)
                    && !Quorums::new(slots, self.n).can_promise(|node| !earlier.contains(&node))
            });
        if is_blocked {
            Err(RequestError::Refused(not_upgraded(&topology.names_of(&earlier))))
        } else {
            Ok(())
        }
    }

    pub(super) async fn ask_descending(
        &self,
        node: NodeId,
        query: AskSince,
        if_current: bool,
        until: Instant,
    ) -> Outcome {
        let Self { shared, service, .. } = *self;
        let body = DescendingQuery { query, if_current }.encode();
        if node == shared.me {
            return serve_descending(shared, service, body).await;
        }

        match ask(shared, service, node, core_message::QUERY_DESCENDING, body, until).await {
            Err(failure) if is_of_earlier_program(&failure) => {
                let member = shared.topology().map(|topology| topology.name_of(node)).unwrap_or_default();

                Err(Failure::because(FailureCode::Refused, not_upgraded(&member)))
            }
            outcome => outcome,
        }
    }
}

fn not_upgraded(members: &str) -> String {
    format!("{members} can't read a range in reverse: finish the rolling upgrade first")
}

/// Serves a page in descending order.
pub async fn serve_descending(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let DescendingQuery { query, if_current } = decode(body)?;
    match if_current {
        true => answer_if_current(shared, service, &query, Direction::Descending).await,
        false => answer_since(shared, service, &query, Direction::Descending).await,
    }
}
