//! The application's background work, which runs from when the node serves until it shuts down.

use crate::{
    env::BoxFuture,
    node::{Builder, Cluster},
    vnode::ErasedService,
};
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

/// Work that waits for its node to start.
pub(super) struct Background {
    name: &'static str,
    /// The mutex only keeps [`Builder`] `Sync`.
    role: Role,
    start: Mutex<Box<dyn FnOnce(Cluster) -> BoxFuture + Send>>,
}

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
    #[must_use]
    pub fn background<Fut>(
        self,
        name: &'static str,
        work: impl FnOnce(Cluster) -> Fut + Send + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.background_as(Role::Plain, name, work)
    }

    pub(crate) fn background_as<Fut>(
        mut self,
        role: Role,
        name: &'static str,
        work: impl FnOnce(Cluster) -> Fut + Send + 'static,
    ) -> Self
    where
        Fut: Future<Output = ()> + Send + 'static,
    {
        let start = move |node| -> BoxFuture { Box::pin(work(node)) };
        self.background.push(Background { name, role, start: Mutex::new(Box::new(start)) });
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
        let start = self.start.into_inner().unwrap_or_else(PoisonError::into_inner);
        let node = cluster.clone();
        cluster.0.keep(cluster.env().spawn(self.name, async move {
            if node.serving().await.is_ok() {
                start(node).await;
            }
        }));
    }
}
