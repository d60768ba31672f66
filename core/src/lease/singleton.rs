//! Singletons: leader election, in which the leader is the holder of a lease.

use crate::{
    Cluster,
    handler::{backoff, run_handler},
    node::{Builder, Role},
    vnode::BoxError,
};
use std::{sync::Arc, time::Duration};

/// The longest pause before a node is a candidate again. Work that has lasted this long resets the backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

impl Builder {
    /// Adds work that runs on one node at a time: the holder of the [lease](crate::lease) `name`. The work gets the
    /// lease's fencing token.
    ///
    /// A node drops the work when it loses the lease or shuts down. If the work returns or panics, the node releases the
    /// lease and backs off, and any node starts the work again.
    #[doc(alias = "leader election")]
    #[must_use]
    pub fn singleton<Fut>(
        self,
        name: &'static str,
        work: impl Fn(Cluster, u64) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        Fut: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let work = Arc::new(work);
        self.leases().worker_as(Role::Singleton, name, move |node| campaign(node, name, work.clone()))
    }
}

async fn campaign<Fut>(
    node: Cluster,
    name: &'static str,
    work: Arc<impl Fn(Cluster, u64) -> Fut + Send + Sync + 'static>,
) where
    Fut: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let _delay = node.delay_shutdown();
    let env = node.env();
    let request = node.lease(name);
    let callback = env.callback(name, "singleton");
    let lead = |token| {
        let leader = node.clone();
        let work = work.clone();
        node.unless_stopping(run_handler(&callback, String::new(), async move { work(leader, token).await }))
    };

    let mut restarts = 0_u32;
    while let Some(acquired) = node.unless_stopping(request.acquire()).await {
        let began = env.now();
        match async { acquired?.hold(lead).await }.await {
            Ok(None | Some(Ok(()))) => {}
            Ok(Some(Err(error))) => tracing::warn!(singleton = name, error, "a singleton has failed"),
            Err(error) => tracing::warn!(singleton = name, %error, "this node cannot run a singleton"),
        }

        restarts = if env.now() < began + BACKOFF_MAX { restarts.saturating_add(1) } else { 1 };
        node.unless_stopping(env.sleep(backoff(env, restarts, BACKOFF_MAX))).await;
    }
}
