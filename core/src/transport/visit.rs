//! A visit: a connection to somebody who is no member of the cluster, known by a certificate that somebody vouches for.

use super::{
    close,
    link::{self, Class, Link, Target},
    shared::Shared,
};
use crate::reply::{Outcome, ReplyTo};
use bytes::Bytes;
use rondel_proto::frame::Head;
use std::sync::Arc;

/// It ends when it is dropped, or when the other side has had enough of it.
pub(crate) struct Visit {
    shared: Arc<Shared>,
    link: Arc<Link>,
}

impl Visit {
    /// Begins to dial; requests may be made at once.
    pub(super) fn begin(shared: &Arc<Shared>, target: Target) -> Self {
        let link = Link::new(shared, Arc::default());
        shared.add_link(&link);
        let (visited, shared_by_task) = (link.clone(), shared.clone());
        shared.env.spawn("transport visit", async move {
            link::run(&shared_by_task, &visited, target).await;
            shared_by_task.remove_link(&visited);
        });
        Self { shared: shared.clone(), link }
    }

    /// Whether nobody answers here any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.link.ended()
    }

    /// Sends a request, and waits for its answer.
    pub(crate) async fn ask(&self, head: Head, key: &[u8], body: Bytes) -> Outcome {
        let (reply, answer) = ReplyTo::channel();
        self.shared.ask_link(&self.link, Class::Request, head, key, body, reply);
        answer.await
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.link.end(close::NORMAL, "the visit is over");
    }
}
