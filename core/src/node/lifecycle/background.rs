//! The application's background work, which runs from when the node serves until it shuts down.

use crate::{
    env::{TaskHandle, Worker},
    node::{Builder, Cluster},
    vnode::ErasedService,
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// Work that waits for its node to start.
pub(super) struct Background {
    name: &'static str,
    role: Role,
    /// The mutex only keeps [`Builder`] `Sync`.
    spawn: Mutex<SpawnFn>,
}

type SpawnFn = Box<dyn FnOnce(Worker, Cluster) -> TaskHandle + Send>;

/// What a piece of background work is for. Singletons and change handlers are identified by their names.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Plain,
    Singleton,
    ChangeHandler { service: &'static str },
}

impl Builder {
    /// Adds work that this node starts once it serves, and aborts when it shuts down.
    ///
    /// The work is spawned through the node's [`Env`](crate::env::Env), so a `TestCluster` runs it too, after each start.
    /// If it panics, the node reports a stopped worker and keeps serving. For a loop, prefer [`Builder::worker`].
    #[must_use]
    pub fn background<Fut>(
        mut self,
        name: &'static str,
        work: impl FnOnce(Cluster) -> Fut + Send + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        let callback = self.env().callback(name, "background");
        let guarded = async move |node| callback.run_supervised(async move { work(node).await }).await;
        let spawn = move |worker: Worker, node| worker.spawn_once(once_serving(node, guarded));
        self.background.push(Background { name, role: Role::Plain, spawn: Mutex::new(Box::new(spawn)) });
        self
    }

    /// As [`Builder::background`], for work that the node starts again after each panic, with a backoff of up to a
    /// minute. The node's status, log and metrics report the panics under `name`.
    #[must_use]
    pub fn worker<Fut>(
        self,
        name: &'static str,
        work: impl Fn(Cluster) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        let work = Arc::new(work);
        self.worker_as(Role::Plain, name, move |node| {
            let callback = node.env().callback(name, "worker");
            let work = work.clone();
            async move { callback.run_supervised(async move { work(node).await }).await }
        })
    }

    pub(crate) fn worker_as<Fut>(
        mut self,
        role: Role,
        name: &'static str,
        work: impl Fn(Cluster) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        let spawn = move |worker: Worker, node| {
            worker.spawn((node, Arc::new(work)), |(node, work)| once_serving(node, move |node| work(node)))
        };
        self.background.push(Background { name, role, spawn: Mutex::new(Box::new(spawn)) });
        self
    }
}

impl Background {
    /// Panics if some work would silently never run, or miss changes.
    pub(super) fn validate(all: &[Self], services: &[ErasedService]) {
        let mut singletons = BTreeSet::new();
        let mut handlers = BTreeSet::new();
        for Self { name, role, .. } in all {
            match *role {
                Role::Plain => {}
                Role::Singleton => assert!(singletons.insert(name), "two singletons have the name `{name}`"),
                Role::ChangeHandler { service } => {
                    assert!(handlers.insert(name), "two change handlers have the name `{name}`");
                    assert!(
                        services.iter().any(|added| added.name == service && added.is_durable()),
                        "the change handler `{name}` needs `{service}` as a durable table or a register type"
                    );
                }
            }
        }
    }

    pub(super) fn spawn(self, cluster: &Cluster) {
        let spawn = self.spawn.into_inner();
        cluster.0.abort_at_shutdown(spawn(cluster.env().worker(self.name), cluster.clone()));
    }
}

async fn once_serving<Fut: Future<Output = ()>>(node: Cluster, work: impl FnOnce(Cluster) -> Fut) {
    if node.serving().await.is_ok() {
        node.restored().await;
        work(node).await;
    }
}
