//! The message of a descending index query. Earlier releases lack it, so the coordinator asks other owners instead.

use super::{
    Ask, AskSince, Asking, Direction, answer_since, ask, fields::decode, is_of_earlier_program,
    within::answer_if_current,
};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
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
    pub(super) async fn ask_descending(
        &self,
        node: NodeId,
        query: Ask,
        if_current: bool,
        until: Instant,
    ) -> Outcome {
        let Self { shared, service, entries, .. } = *self;
        let body = DescendingQuery { query: AskSince { entries, ask: query }, if_current }.encode();
        if node == shared.me {
            return serve_descending(shared, service, body).await;
        }

        match ask(shared, service, node, core_message::QUERY_DESCENDING, body, until).await {
            Err(failure) if is_of_earlier_program(&failure) => {
                let member = shared.topology().map(|topology| topology.name_of(node)).unwrap_or_default();
                let why = format!("{member} can't read a range in reverse: finish the rolling upgrade first");
                Err(Failure::because(FailureCode::Refused, why))
            }
            outcome => outcome,
        }
    }
}

/// Serves a page in descending order.
pub(crate) async fn serve_descending(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let DescendingQuery { query, if_current } = decode(body)?;
    match if_current {
        true => answer_if_current(shared, service, &query, Direction::Descending).await,
        false => answer_since(shared, service, &query, Direction::Descending).await,
    }
}
