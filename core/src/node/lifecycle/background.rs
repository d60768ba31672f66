//! The application's background work, which runs from when the node serves until it shuts down.

use crate::{
    env::BoxFuture,
    node::{Builder, Cluster},
};
use std::sync::{Mutex, PoisonError};

/// Work that waits for its node to start.
pub(super) struct Background {
    name: &'static str,
    /// The mutex only keeps [`Builder`] `Sync`.
    start: Mutex<Box<dyn FnOnce(Cluster) -> BoxFuture + Send>>,
}

impl Builder {
    /// Adds work that this node starts once it serves, and aborts when it shuts down.
    ///
    /// The work is spawned through the node's [`Env`](crate::env::Env), so a `TestCluster` runs it too, after each start.
    #[must_use]
    pub fn background<Fut>(
        mut self,
        name: &'static str,
        work: impl FnOnce(Cluster) -> Fut + Send + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        let start = move |node| -> BoxFuture { Box::pin(work(node)) };
        self.background.push(Background { name, start: Mutex::new(Box::new(start)) });
        self
    }
}

impl Background {
    pub(super) fn spawn(self, cluster: &Cluster) {
        let start = self.start.into_inner().unwrap_or_else(PoisonError::into_inner);
        let node = cluster.clone();
        cluster.0.keep(cluster.env().spawn(self.name, async move {
            if node.serving().await.is_ok() {
                start(node).await;
            }
        }));
    }
}
