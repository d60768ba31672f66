//! Leases and singletons on simulated clusters.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::future::join_all;
use rondel_core::{
    Cluster,
    lease::LeaseError,
    node::Builder,
    testing::{CrashMode, Shape, Sim, TestCluster},
};
use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

const TTL: Duration = Duration::from_secs(10);

/// The critical sections of all nodes.
#[derive(Default)]
struct Sections {
    /// The node's name and the token of each section, in order.
    entered: Mutex<Vec<(String, u64)>>,
    /// Has a clone for each section that is open.
    open: Arc<()>,
    has_overlapped: Mutex<bool>,
}

impl Sections {
    /// Opens a section until the result is dropped.
    fn enter(&self, node: &Cluster, token: u64) -> Arc<()> {
        *self.has_overlapped.lock().unwrap() |= Arc::strong_count(&self.open) > 1;
        self.entered.lock().unwrap().push((node.name().into(), token));
        self.open.clone()
    }

    /// Checks mutual exclusion and the order of tokens, and returns the number of sections so far.
    fn count(&self) -> usize {
        let entered = self.entered.lock().unwrap();
        assert!(!*self.has_overlapped.lock().unwrap(), "{entered:?}");
        assert!(entered.is_sorted_by(|earlier, later| earlier.1 < later.1), "{entered:?}");
        entered.len()
    }

    fn last_node(&self, cluster: &TestCluster) -> u32 {
        let (name, _) = self.entered.lock().unwrap().last().cloned().unwrap();
        cluster.nodes().into_iter().find(|node| TestCluster::name_of(*node) == name).unwrap()
    }
}

fn run(
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    scenario: impl AsyncFnOnce(&Sim, &TestCluster),
) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), build);
    sim.run_until(async {
        cluster.form().await;
        scenario(&sim, &cluster).await;
    });
}

/// Runs a singleton that panics in its first `panics` terms, and otherwise never returns.
fn with_singleton(panics: usize, scenario: impl AsyncFnOnce(&Sim, &TestCluster, &Sections)) {
    let sections = Arc::new(Sections::default());
    let shared = sections.clone();
    let lead = move |node: Cluster, token| {
        let sections = shared.clone();
        async move {
            let _section = sections.enter(&node, token);
            assert!(sections.count() > panics, "a planned panic");
            pending().await
        }
    };

    run(
        move |node| node.singleton("leader", lead.clone()),
        async |sim, cluster| {
            sim.sleep(2 * TTL).await;
            assert_eq!(sections.count(), panics + 1, "renewals keep the leader in office");
            scenario(sim, cluster, &sections).await;
        },
    );
}

#[test]
fn a_holder_takes_no_step_after_a_suspension() {
    run(Builder::leases, async |sim, cluster| {
        let node = cluster.node(0).await;
        let work = async |_| {
            sim.skip_time(TTL * 10);
            sim.sleep(Duration::from_millis(1)).await;
        };

        let outcome = node.lease("report").acquire().await.unwrap().hold(work).await;
        assert!(matches!(outcome, Err(LeaseError::Lost)), "{outcome:?}");
    });
}

#[test]
fn a_contended_lease_has_one_holder_at_a_time_and_rising_tokens() {
    run(Builder::leases, async |sim, cluster| {
        let sections = Sections::default();
        let contenders = (0..9).map(async |number| {
            let node = cluster.node(number % 3).await;
            let work = async |token| {
                let _section = sections.enter(&node, token);
                assert!(node.lease("report").try_acquire().await.unwrap().is_none());
                sim.sleep(Duration::from_millis(300)).await;
            };
            node.lease("report").acquire().await.unwrap().hold(work).await.unwrap();
        });

        join_all(contenders).await;
        assert_eq!(sections.count(), 9);
        assert_eq!(cluster.node(0).await.lease("report").holder().await, Ok(None));
    });
}

#[test]
fn an_abandoned_lease_expires_but_not_early_whatever_the_wall_clocks() {
    run(Builder::leases, async |sim, cluster| {
        let successor = cluster.node(1).await;
        let sent_at = sim.now();
        let first = cluster.node(0).await.lease("shard").ttl(2 * TTL).acquire().await.unwrap();

        let now = successor.env().unix_time();
        sim.set_unix_time(1, now + Duration::from_hours(1));
        sim.set_unix_time(2, now - Duration::from_hours(1));

        let second = successor.lease("shard").acquire().await.unwrap();
        assert!(sim.now() >= sent_at + 2 * TTL);
        assert!(second.token() > first.token());
        assert_eq!(first.hold(async |_| ()).await, Err(LeaseError::Lost));
    });
}

#[test]
fn a_lease_ends_one_ttl_after_a_power_cut() {
    run(Builder::leases, async |sim, cluster| {
        // A crash sets the uptime clock back by most of this time.
        sim.sleep(Duration::from_secs(50)).await;
        let _held = cluster.node(0).await.lease("shard").ttl(TTL).acquire().await.unwrap();
        (0..3).for_each(|node| cluster.crash(node, CrashMode::LoseAll));
        (0..3).for_each(|node| cluster.start(node));

        let started_at = sim.now();
        let successor = cluster.node(1).await;
        successor.serving().await.unwrap();
        let _taken = successor.lease("shard").acquire().await.unwrap();
        assert!((TTL..2 * TTL).contains(&(sim.now() - started_at)), "{:?}", sim.now() - started_at);
    });
}

#[test]
fn unused_leases_enable_no_registers_and_a_bad_ttl_is_refused() {
    run(Builder::leases, async |_, cluster| {
        let node = cluster.node(0).await;
        for ttl in [Duration::ZERO, Duration::MAX] {
            assert_eq!(node.lease("a").ttl(ttl).acquire().await.unwrap_err(), LeaseError::InvalidTtl(ttl));
        }
        assert_eq!(node.lease("a").holder().await, Ok(None));
        assert!(!node.uses_registers());
    });
}

#[test]
fn a_singleton_that_is_cut_off_stops_before_its_successor_starts() {
    with_singleton(0, async |sim, cluster, sections| {
        cluster.isolate(sections.last_node(cluster));
        sim.sleep(2 * TTL).await;
        assert_eq!(sections.count(), 2);

        let node = cluster.node(sections.last_node(cluster)).await;
        assert_eq!(node.lease("leader").holder().await.unwrap().as_deref(), Some(node.name()));
    });
}

#[test]
fn a_singleton_survives_panics_and_releases_its_lease_on_shutdown() {
    with_singleton(4, async |sim, cluster, sections| {
        cluster.node(sections.last_node(cluster)).await.shutdown().await;
        sim.sleep(TTL / 5).await;
        assert_eq!(sections.count(), 6);
    });
}

#[test]
fn a_singleton_outlasts_a_join_and_a_split_and_resumes_after_kills() {
    with_singleton(0, async |sim, cluster, sections| {
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        cluster.split(32).await.unwrap();
        cluster.settle().await.unwrap();
        assert_eq!(sections.count(), 1);

        cluster.kill(sections.last_node(cluster));
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!(sections.count(), 2);

        cluster.nodes().into_iter().for_each(|node| cluster.restart(node));
        sim.sleep(4 * TTL).await;
        assert_eq!(sections.count(), 3);
    });
}
