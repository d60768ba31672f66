//! Counters on simulated clusters: an acknowledged increment counts once, and one with an unknown outcome at most once.

#![expect(deprecated, reason = "the deprecated counters keep working")]

use rondel_core::{
    env::Rng,
    request::{Need, Options},
    testing::{CrashMode, Shape, Sim, TestCluster},
    vnode::Storage,
};
use rondel_dt::{CountError, Counter, Counters};
use std::{ops::RangeInclusive, time::Duration};

const KEYS: [&str; 4] = ["visits", "likes", "stock", "balance"];

fn counters_on(sim: &Sim, nodes: u32) -> TestCluster {
    TestCluster::new(sim, Shape::of(nodes), |node| node.table::<Counter>(Storage::Durable))
}

/// The possible values of one counter, given the outcomes of the clients' updates.
#[derive(Debug, Clone, Copy, Default)]
struct ExpectedCount {
    acknowledged: i128,
    /// The sum of the increments with an unknown outcome.
    perhaps_up: i128,
    /// The sum of the decrements with an unknown outcome.
    perhaps_down: i128,
}

impl ExpectedCount {
    fn note(&mut self, by: i128, outcome: &Result<i128, CountError>) {
        match outcome {
            Ok(_) => self.acknowledged += by,
            Err(CountError::NotCounted(_)) => {}
            Err(CountError::Unknown(_)) if by > 0 => self.perhaps_up += by,
            Err(CountError::Unknown(_)) => self.perhaps_down -= by,
        }
    }

    fn range(&self) -> RangeInclusive<i128> {
        self.acknowledged - self.perhaps_down..=self.acknowledged + self.perhaps_up
    }

    fn is_exact(&self) -> bool {
        self.perhaps_up == 0 && self.perhaps_down == 0
    }
}

/// Makes `steps` random increments and decrements, each through a random client, and records the outcomes.
async fn count(counters: &[Counters], steps: usize, rng: &mut Rng, known: &mut [ExpectedCount]) {
    for step in 0..steps {
        let counters = &counters[rng.index(counters.len())];
        let (at, by) = (step % KEYS.len(), rng.below(9) + 1);
        if rng.below(3) == 0 {
            let outcome = counters.decrement(KEYS[at], by).await;
            known[at].note(-i128::from(by), &outcome);
        } else {
            let outcome = counters.increment(KEYS[at], by).await;
            known[at].note(i128::from(by), &outcome);
        }
    }
}

async fn counters_of(cluster: &TestCluster, nodes: &[u32]) -> Vec<Counters> {
    let mut counters = Vec::new();
    for node in nodes {
        counters.push(Counters::of(&cluster.node(*node).await));
    }
    counters
}

/// Reads a counter, with retries: a connection attempt that began while the peer was down can still fail
/// the requests that wait for it after the peer is back.
async fn value_of(cluster: &TestCluster, counters: &Counters, key: &str) -> i128 {
    let mut last = None;
    for _ in 0..10 {
        match counters.value(key).await {
            Ok(value) => return value,
            Err(error) => last = Some(error),
        }
        cluster.control().sleep(Duration::from_secs(1)).await;
    }
    panic!("{key} can't be read on a settled cluster: {last:?}");
}

/// Checks that a read of all replicas through each node matches the expected values.
async fn check(cluster: &TestCluster, known: &[ExpectedCount]) {
    for counters in counters_of(cluster, &cluster.nodes()).await {
        let counters = counters.with_options(Options { need: Need::All, ..Options::default() });
        for (key, known) in KEYS.iter().zip(known) {
            let value = value_of(cluster, &counters, key).await;
            assert!(known.range().contains(&value), "{key} is {value}, expected {known:?}");
        }
    }
}

#[test]
fn steps_through_all_nodes_are_counted_exactly_over_the_death_and_return_of_one() {
    for seed in 0..4 {
        let sim = Sim::new(seed);
        let cluster = counters_on(&sim, 3);
        sim.run_until(async {
            cluster.form().await;
            cluster.settle().await.unwrap();
            let (mut rng, mut known) = (sim.rng("steps"), [ExpectedCount::default(); KEYS.len()]);
            count(&counters_of(&cluster, &[0, 1, 2]).await, 30, &mut rng, &mut known).await;
            cluster.kill(1);
            count(&counters_of(&cluster, &[0, 2]).await, 30, &mut rng, &mut known).await;
            cluster.start(1);
            cluster.node(1).await.serving().await.unwrap();
            count(&counters_of(&cluster, &[0, 1, 2]).await, 30, &mut rng, &mut known).await;
            assert!(known.iter().all(ExpectedCount::is_exact), "an update has an unknown outcome: {known:?}");
            cluster.settle().await.unwrap();
            check(&cluster, &known).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

/// Two of the five nodes own no replica of a given key, and forward its updates to a coordinator. The test
/// crashes coordinators while such updates are in flight.
#[test]
fn a_step_whose_coordinator_was_lost_is_unknown_and_counted_at_most_once() {
    let mut unknown = 0;
    for seed in 0..20 {
        // Routing avoids a dead coordinator, so only a crash within an update leaves an outcome unknown.
        if seed >= 3 && unknown > 0 {
            break;
        }

        let sim = Sim::new(seed);
        let cluster = counters_on(&sim, 5);
        let known = sim.run_until(async {
            cluster.form().await;
            cluster.settle().await.unwrap();
            let (mut rng, mut known) = (sim.rng("steps"), [ExpectedCount::default(); KEYS.len()]);
            let short = Options { deadline: Duration::from_secs(5), ..Options::default() };
            let through = counters_of(&cluster, &[0]).await.remove(0).with_options(short);
            let power_cuts = async {
                for node in [1, 2, 3, 4, 1, 2, 3, 4] {
                    sim.sleep(Duration::from_millis(500)).await;
                    cluster.crash(node, CrashMode::LoseAll);
                    sim.sleep(Duration::from_millis(1500)).await;
                    cluster.start(node);
                    cluster.node(node).await.serving().await.unwrap();
                }
            };
            let (through, known_now) = ([through], &mut known);
            let clients = async {
                for _ in 0..40 {
                    count(&through, 20, &mut rng, known_now).await;
                    sim.sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::join!(biased; power_cuts, clients);
            cluster.settle().await.unwrap();
            check(&cluster, &known).await;
            known
        });
        unknown += known.iter().filter(|known| !known.is_exact()).count();
        assert_eq!(sim.panicked_work(), 0);
    }
    assert!(unknown > 0, "no coordinator crashed during an update");
}
