//! Workers that crash at any point resume their work, and lose nothing.

use rondel_core::{
    env::{Rng, WorkerHealth},
    prelude::*,
    request::Need,
    testing::{Control, Shape, Sim, TestCluster},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

const KEYS: u32 = 100;

#[wire]
#[derive(Default, Mergeable)]
struct Alarm {
    due_ms: Latest<Option<u64>>,
    rings: Counter,
}

#[table("alarm")]
impl Alarm {
    fn wakes_ms(&self) -> Option<u64> {
        self.due_ms.get().copied().flatten()
    }

    #[update(1)]
    fn arm(&mut self, after_ms: u64, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.due_ms.set(Some(ctx.unix_ms() + after_ms), ctx)
    }

    #[wake(2)]
    fn ring(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.rings.add(1, ctx)?;
        self.due_ms.set(None, ctx)
    }

    #[read]
    fn rings(&self) -> u64 {
        self.rings.get()
    }
}

async fn crash_repeatedly(control: &Control, nodes: u32, rng: &mut Rng) {
    for _ in 0..4 {
        control.sleep(rng.between(Duration::ZERO, Duration::from_secs(1))).await;
        (0..nodes).for_each(|node| control.crash_workers(node));
    }
}

#[test]
fn hints_slots_and_timers_survive_crashes_of_their_workers() {
    for seed in 0..3 {
        let sim = Sim::new(seed);
        let mut rng = Rng::from_seed(seed);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Alarm>(Durable));
        sim.run_until(async {
            cluster.form().await;
            cluster.kill(2);
            let alarms = cluster.node(0).await.table::<Alarm>();
            for key in 0..KEYS {
                alarms.arm(key.to_string(), rng.below(4_000)).await.unwrap();
            }

            cluster.start(2);
            crash_repeatedly(&sim, 3, &mut rng).await;
            cluster.settle().await.unwrap();

            cluster.join(3).await;
            cluster.commit().await.unwrap();
            crash_repeatedly(&sim, 4, &mut rng).await;
            cluster.settle().await.unwrap();

            for key in 0..KEYS {
                let rings = alarms.rings(key.to_string()).need(Need::All).await.unwrap();
                assert!(rings >= 1, "seed {seed}, key {key}");
            }
            let workers = cluster.node(0).await.env().workers();
            let health = |name| workers.iter().find(|worker| worker.name == name).unwrap().health;
            assert_eq!(
                ["hinted-handoff", "ownership-handoff", "timers"].map(health),
                [WorkerHealth::Restarted; 3]
            );
        });
    }
}

#[test]
fn an_applications_worker_is_restarted_until_its_node_shuts_down() {
    let sim = Sim::new(1);
    let runs = Arc::new(AtomicU32::new(0));
    let counter = runs.clone();
    let cluster = TestCluster::new(&sim, Shape::of(1), move |node| {
        let counter = counter.clone();
        node.table::<Alarm>(Durable).worker("poller", move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            std::future::pending()
        })
    });
    let crash = async || {
        sim.sleep(Duration::from_secs(1)).await;
        sim.crash_workers(0);
        sim.sleep(Duration::from_secs(5)).await;
        runs.load(Ordering::Relaxed)
    };

    sim.run_until(async {
        cluster.form().await;
        assert_eq!(crash().await, 2);

        cluster.node(0).await.shutdown().await;
        assert_eq!(crash().await, 2);
    });
}

#[test]
fn a_worker_that_hangs_is_reported_and_idle_ones_are_not() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), |builder| {
        builder.table::<Alarm>(Durable).worker("mailer", async |node| {
            node.env().worker("mailer").watch(std::future::pending::<()>()).await;
        })
    });
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let unhealthy = || {
            let workers =
                node.env().workers().into_iter().filter(|worker| worker.health != WorkerHealth::Healthy);
            Vec::from_iter(workers.map(|worker| (worker.name, worker.health)))
        };

        // A pause of the process is no hang.
        cluster.pause(0);
        cluster.control().sleep(Duration::from_mins(10)).await;
        cluster.resume(0);
        cluster.control().sleep(Duration::from_mins(1)).await;
        assert_eq!(unhealthy(), []);

        cluster.control().sleep(Duration::from_mins(10)).await;
        assert_eq!(unhealthy(), [("mailer", WorkerHealth::Hung)]);
    });
}
