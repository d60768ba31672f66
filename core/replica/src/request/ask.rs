//! Node-to-node requests that are not about a single key.

use crate::{
    dispatch::{Outgoing, Shared},
    reply::Outcome,
};
use bytes::Bytes;
use rondel_proto::id::NodeId;
use std::{sync::Arc, time::Instant};

/// Sends one of core's own messages to another member and waits for its answer.
pub(super) async fn ask(
    shared: &Arc<Shared>,
    service: usize,
    node: NodeId,
    message: u16,
    body: Bytes,
    until: Instant,
) -> Outcome {
    let head = shared.head(service, message);
    shared.ask(node, service, Outgoing { head, key: Bytes::new(), body, deadline: until }).await
}
