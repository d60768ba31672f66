//! Entities in simulated clusters. `ENTITY_SEEDS=20` runs each test with that many seeds.

#![cfg(test)]

mod account;
mod calls;
mod costs;
mod instances;
mod limits;
mod operating;
mod outboxes;
mod request_ids;
mod sends;
mod timers;

use account::{Account, AccountCalls as _, Rejected, Step, Step::*, WOKE, World, text};
use futures_util::future::{LocalBoxFuture, join, join_all};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    entity::{Call, Entities, Entity as _},
    node::Builder,
    prelude::*,
    task::{TaskFilter, TaskStatus},
    testing::{Control, CrashMode, Shape, Sim, TestCluster},
};
use std::{convert::identity, fmt::Debug, sync::Arc, time::Duration};

/// Long enough for requests to reach their mailbox.
const MOMENT: Duration = Duration::from_secs(1);
/// Ends a wait for something that must happen eventually.
const LIVENESS_MAX: Duration = Duration::from_secs(400);

/// A cluster with accounts.
struct Bank {
    sim: Control,
    cluster: TestCluster,
    world: Arc<Mutex<World>>,
    /// The counters of all nodes together.
    metrics: PrometheusHandle,
}

fn simulate(scenario: impl AsyncFn(&Bank)) {
    simulate_with(3, identity, scenario);
}

fn simulate_with(nodes: u32, configure: fn(Builder) -> Builder, scenario: impl AsyncFn(&Bank)) {
    for seed in 0..std::env::var("ENTITY_SEEDS").map_or(1, |seeds| seeds.parse().unwrap()) {
        let sim = Sim::new(seed);
        let bank = Bank::new(&sim, nodes, configure);
        let run: LocalBoxFuture<'_, ()> = Box::pin(async {
            bank.cluster.form().await;
            scenario(&bank).await;
        });
        sim.run_until(run);
    }
}

impl Bank {
    /// Nodes from number 10 on await a restore.
    fn new(sim: &Control, nodes: u32, configure: fn(Builder) -> Builder) -> Self {
        let world = Arc::<Mutex<World>>::default();
        let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
        let metrics = recorder.handle();

        let context = world.clone();
        let application = move |node: Builder| {
            configure(node.recorder(recorder.clone()).context(context.clone()).entity::<Account>())
        };
        let cluster = TestCluster::with_config(sim, Shape::of(nodes), application, |node, config| {
            if node >= 10 {
                config.found_for_restore();
            }
        });
        Self { sim: sim.clone(), cluster, world, metrics }
    }

    /// Returns a node that no fault affects.
    fn node(&self) -> Cluster {
        self.cluster.operator().unwrap()
    }

    fn accounts(&self) -> Entities<Account> {
        self.node().entities()
    }

    fn accounts_at(&self, node: u32) -> Entities<Account> {
        self.cluster.running(node % 3).unwrap().entities()
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }

    fn host(&self, key: &str) -> u32 {
        let hosts = self.world().hosts(key);
        assert_eq!(hosts.len(), 1, "{key} is live on {hosts:?}");
        hosts[0]
    }

    fn count(&self, metric: &str) -> u64 {
        let prefix = format!("rondel_core_entity_{metric} ");
        self.metrics.render().lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }

    fn bytes_sent(&self) -> u64 {
        (0..3).map(|node| self.sim.net().sent(node).bytes).sum()
    }

    async fn run(&self, key: &str, script: &[Step]) -> u64 {
        self.accounts().run(key, script.to_vec()).await.unwrap().unwrap()
    }

    /// Repeats a call through faults, as an application would.
    async fn run_once(&self, key: &str, id: impl ToString, script: &[Step]) -> u64 {
        loop {
            self.until(true, async || self.cluster.operator().is_some()).await;
            let node = self.node();
            let call = node.entities::<Account>().run(key, script.to_vec()).request_id(id.to_string());
            let (respond, reply) = tokio::sync::oneshot::channel();
            node.env().spawn("client", async move { _ = respond.send(call.await) });

            match reply.await {
                Err(_) | Ok(Err(EntityError::Unknown | EntityError::Unavailable)) => {
                    self.sim.sleep(MOMENT).await
                }
                Ok(reply) => return reply.unwrap().unwrap(),
            }
        }
    }

    async fn entries(&self, key: &str) -> Vec<i64> {
        self.accounts().entries(key).await.unwrap()
    }

    async fn stored_keys(&self) -> Vec<String> {
        self.accounts().states().stored_keys().await.unwrap()
    }

    async fn tasks(&self, filter: TaskFilter) -> Vec<TaskStatus<()>> {
        self.node().task_type(Account::NAME).unwrap().list(filter, None).await.unwrap().tasks
    }

    /// Waits until no timer or send is left.
    async fn drain(&self) {
        self.until(Vec::new(), async || self.tasks(TaskFilter::All).await).await;
    }

    async fn until<T: PartialEq + Debug>(&self, expected: T, probe: impl AsyncFn() -> T) {
        let began = self.sim.elapsed();
        loop {
            let found = probe().await;
            if found == expected {
                return;
            }

            let waited = self.sim.elapsed() - began;
            assert!(waited < LIVENESS_MAX, "seed {}: {found:?} is not {expected:?}", self.sim.seed());
            self.sim.sleep(Duration::from_millis(1) + waited / 2).await;
        }
    }

    /// Performs `event` while a turn of `calls` waits at the gate.
    async fn at_gate<F: IntoFuture>(&self, calls: F, event: impl Future<Output = ()>) -> F::Output {
        let arrivals = self.world().arrivals;
        self.world().is_gate_closed = true;

        let open = async {
            self.until(true, async || self.world().arrivals > arrivals).await;
            event.await;
            self.world().is_gate_closed = false;
        };
        join(calls.into_future(), open).await.0
    }

    /// Puts `calls` into the mailbox of `key` in this order, before any of them runs.
    async fn queued<T>(&self, key: &str, calls: Vec<Call<T>>) -> Vec<<Call<T> as IntoFuture>::Output>
    where
        Call<T>: IntoFuture,
    {
        const SPACING: Duration = Duration::from_millis(20);

        let arrived = MOMENT * 2 + SPACING * u32::try_from(calls.len()).unwrap();
        let calls = join_all(calls.into_iter().zip(0..).map(async |(call, index)| {
            self.sim.sleep(MOMENT + SPACING * index).await;
            call.await
        }));

        self.run(key, &[]).await;
        let blocker = self.accounts().run_slowly(key, vec![]).into_future();
        self.at_gate(join(blocker, calls), self.sim.sleep(arrived)).await.1
    }
}

fn credit(to: &str, entry: i64) -> Step {
    Credit(to.into(), entry)
}

#[track_caller]
fn assert_fails<T>(reply: Result<T, EntityError>, reason: &str) {
    let error = reply.err();
    assert!(matches!(&error, Some(EntityError::Failed(why)) if why.contains(reason)), "{error:?}");
}

/// Counts the consecutive attempts at these entries that share a call id.
fn attempts_by_call_id(bank: &Bank, entries: &[i64]) -> Vec<usize> {
    let mut attempts = bank.world().attempts.clone();
    attempts.retain(|(entry, _)| entries.contains(entry));
    attempts.chunk_by(|one, next| one.1 == next.1).map(<[_]>::len).collect()
}
