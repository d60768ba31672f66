//! Rolling upgrades in a simulated cluster: graceful stops, and nodes that run another release of the application.

use super::{FORM_MAX, LOOK_EVERY, TestCluster};
use crate::node::Builder;
use std::sync::Arc;

/// A node has refused to start, or has not become ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("node {node} does not start: {reason}")]
#[non_exhaustive]
pub struct StartRefusedError {
    /// The node's number.
    pub node: u32,
    /// The message that an operator would get.
    pub reason: String,
}

impl TestCluster {
    /// Stops a node gracefully, as SIGTERM does. It does nothing if the node is not running.
    pub async fn stop(&self, node: u32) {
        if let Some(running) = self.running(node) {
            // The shutdown runs in the node's own process, so that a pause delays it and a crash ends it.
            let (stopped, has_stopped) = tokio::sync::oneshot::channel();
            running.env().clone().spawn("shutdown", async move {
                running.shutdown().await;
                _ = stopped.send(());
            });
            _ = has_stopped.await;
        }
        self.kill(node);
    }

    /// Installs a release of the application on a node, which runs it from its next start on.
    pub fn install(&self, node: u32, release: impl Fn(Builder) -> Builder + Send + Sync + 'static) {
        self.0.releases.lock().insert(node, Arc::new(release));
    }

    /// [Stops](Self::stop) a node, starts it with another release, and waits until it is ready. With the earlier release,
    /// this is a rollback.
    ///
    /// # Errors
    /// [`StartRefusedError`], for example if the release can't read the node's data.
    pub async fn upgrade(
        &self,
        node: u32,
        release: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<(), StartRefusedError> {
        self.install(node, release);
        self.stop(node).await;
        self.start(node);

        let control = self.control();
        let until = control.elapsed() + FORM_MAX;
        while !self.is_serving(node) {
            let late = || (control.elapsed() >= until).then(|| format!("it is not ready after {FORM_MAX:?}"));
            if let Some(reason) = self.refusal(node).or_else(late) {
                return Err(StartRefusedError { node, reason });
            }
            control.sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
