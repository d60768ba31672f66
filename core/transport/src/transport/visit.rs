//! Connections to non-members (visits): the remote node is identified only by a pinned certificate.

use super::{
    close,
    dial::Detours,
    link::{self, Class, Link, Target},
    shared::Shared,
};
use crate::reply::{Outcome, ReplyTo};
use bytes::Bytes;
use rondel_proto::frame::Head;
use std::sync::Arc;

/// An outbound connection to a non-member. It closes on drop, or when the remote node closes it.
pub struct Visit {
    shared: Arc<Shared>,
    link: Arc<Link>,
}

impl Visit {
    /// Starts dialling. Requests can be queued at once.
    pub(super) fn begin(shared: &Arc<Shared>, target: Target) -> Self {
        let link = Link::new(shared, Arc::default());
        shared.add_link(&link);
        let (visited, shared_by_task) = (link.clone(), shared.clone());
        shared.env.spawn("transport visit", async move {
            link::run(&shared_by_task, &visited, target, Detours::FreshPort).await;
            shared_by_task.remove_link(&visited);
        });
        Self { shared: shared.clone(), link }
    }

    /// Whether the connection has closed.
    pub fn has_ended(&self) -> bool {
        self.link.ended()
    }

    /// Sends a request, and waits for its answer.
    pub async fn ask(&self, head: Head, key: &[u8], body: Bytes) -> Outcome {
        let (reply, answer) = ReplyTo::channel();
        self.shared.ask_link(&self.link, Class::Request, head, key, body.into(), reply);
        answer.await
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.link.end(close::NORMAL, "the visit is over");
    }
}
