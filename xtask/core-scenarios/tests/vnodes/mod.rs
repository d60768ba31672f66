//! Vnodes as riak_core has them: their lifecycle, their commands, and the handoff of their own state.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod commands;
mod declarations;
mod lifecycle;
mod markers;
mod mistakes;
mod quorums;
mod repair;
mod replicas;
mod series;
mod state;

use rondel_core::{
    node::Builder,
    prelude::*,
    testing::{Link, Shape, Sim, TestCluster},
};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

/// What the vnodes of all nodes have heard and run.
#[derive(Clone, Default)]
struct Journal {
    node: String,
    entries: Arc<Mutex<JournalEntries>>,
}

#[derive(Default)]
struct JournalEntries {
    events: Vec<(String, Partition, VnodeEvent)>,
    /// The node and the number of each command.
    runs: Vec<(String, u64)>,
}

impl Journal {
    fn of(&self, node: &Builder) -> Self {
        Self { node: node.name().into(), ..self.clone() }
    }

    fn entries(&self) -> MutexGuard<'_, JournalEntries> {
        self.entries.lock().unwrap()
    }

    fn heard(&self, partition: Partition, event: VnodeEvent) {
        self.entries().events.push((self.node.clone(), partition, event));
    }

    fn ran(&self, command: u64) {
        self.entries().runs.push((self.node.clone(), command));
    }

    /// Forgets all events, and returns the partitions that have heard this one.
    fn take(&self, wanted: VnodeEvent) -> Vec<Partition> {
        let events = std::mem::take(&mut self.entries().events);
        events.into_iter().filter(|(.., event)| *event == wanted).map(|(_, partition, _)| partition).collect()
    }

    fn count(&self, wanted: VnodeEvent) -> usize {
        self.entries().events.iter().filter(|(.., event)| *event == wanted).count()
    }
}

/// Runs a scenario on a settled cluster whose nodes have the service `V`.
fn with_service<V: rondel_core::vnode::Vnode<Config = Journal>>(
    nodes: u32,
    scenario: impl AsyncFnOnce(&TestCluster, &Journal),
) {
    let journal = Journal::default();
    let shared = journal.clone();
    let release = move |node: Builder| {
        let journal = shared.of(&node);
        node.service::<V>(journal)
    };
    simulate(nodes, release, async |cluster| scenario(cluster, &journal).await);
}

fn simulate(
    nodes: u32,
    release: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    scenario: impl AsyncFnOnce(&TestCluster),
) {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::new(&sim, Shape::of(nodes), release);
    sim.run_until(Box::pin(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        scenario(&cluster).await;
    }));
}

async fn add_node(cluster: &TestCluster, node: u32) {
    cluster.join(node).await;
    cluster.commit().await.unwrap();
    cluster.settle().await.unwrap();
}

async fn remove_by_force(cluster: &TestCluster, node: u32) {
    let id = cluster.node(node).await.node();
    cluster.give_up(node);
    cluster.control().sleep(15 * SECOND).await;
    cluster.stage(rondel_core::consensus::Wish::Leave { node: id, forced: true }).await.unwrap();
    cluster.commit().await.unwrap();
    cluster.settle().await.unwrap();
}

/// Repeats `step` on four clients until `change` has ended.
async fn under_load(cluster: &TestCluster, step: impl AsyncFn(u32), change: impl Future<Output = ()>) {
    let is_done = std::cell::Cell::new(false);
    let client = async |number| {
        while !is_done.get() {
            step(number).await;
            cluster.control().sleep(Duration::from_millis(3)).await;
        }
    };
    let change = async {
        change.await;
        is_done.set(true);
    };
    tokio::join!(futures_util::future::join_all((0..4).map(client)), change);
}
