//! Hot keys: their detection, and the containment that keeps them from starving other keys.

#![expect(clippy::unwrap_used, reason = "a failed request fails the test")]

use crate::counter::{Add, Count, Total};
use futures_util::future::join_all;
use rondel_core::{
    request::{Need, RequestError, Table},
    testing::{Link, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

/// More updates than a mailbox holds.
const FLOOD: usize = 8_500;
/// How long a lane stands still. It is too short for a hedge or a suspicion.
const STALL: Duration = Duration::from_millis(800);

type Outcomes = Vec<Result<u64, RequestError>>;

fn cluster(sim: &Sim, shape: Shape) -> TestCluster {
    sim.net().set_links(Link::perfect());
    let application = |node: rondel_core::node::Builder| node.table::<Count>(Storage::Memory);
    TestCluster::new(sim, shape, application)
}

async fn add(counts: &Table<Count>, keys: impl Iterator<Item = String>, need: Need) -> Outcomes {
    join_all(keys.map(|key| counts.update(key, Add { amount: 1 }).strict().need(need).into_future())).await
}

fn hot(updates: usize) -> impl Iterator<Item = String> {
    std::iter::repeat_n("hot".to_owned(), updates)
}

fn others() -> impl Iterator<Item = String> {
    (0..50).map(|key| format!("other-{key}"))
}

fn succeeded(outcomes: &Outcomes) -> usize {
    outcomes.iter().filter(|outcome| outcome.is_ok()).count()
}

/// Floods one key of a node whose lane stands still, and then writes other keys. Returns how many of each succeed.
fn flood_by_clients() -> (usize, usize) {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape { replicas: 1, ..Shape::of(1) });
    sim.run_until(async {
        cluster.form().await;
        let counts = cluster.node(0).await.table::<Count>();
        cluster.control().hold_threads(0, STALL);
        // The lane takes this update and then stalls, so it frees no room during the flood.
        let first = counts.update("first", Add { amount: 1 }).into_future();
        cluster.control().spawn("first", async move { assert_eq!(first.await, Ok(1)) });
        cluster.control().sleep(Duration::from_millis(1)).await;
        let later = async {
            cluster.control().sleep(STALL / 2).await;
            add(&counts, others(), Need::All).await
        };
        let (flood, others) = tokio::join!(add(&counts, hot(FLOOD), Need::All), later);
        let mut errors = flood.iter().chain(&others).filter_map(|outcome| outcome.as_ref().err());
        assert!(errors.all(|error| *error == RequestError::Overloaded));
        assert_eq!(
            counts.get("hot", Total).await.unwrap(),
            succeeded(&flood) as u64,
            "a refusal has no effect"
        );
        assert_eq!(succeeded(&add(&counts, hot(600), Need::All).await), 600, "the key has cooled down");
        (succeeded(&flood), succeeded(&others))
    })
}

#[test]
fn flooding_one_key_causes_no_refusals_for_other_keys() {
    assert_eq!(flood_by_clients(), (4_096, 50));
}

#[test]
fn replication_of_a_hot_key_is_accepted_and_leaves_room_for_other_keys() {
    let sim = Sim::new(2);
    let cluster = cluster(&sim, Shape { replicas: 2, ..Shape::of(2) });
    sim.run_until(async {
        cluster.form().await;
        let [fast, slow] = [cluster.node(0).await, cluster.node(1).await].map(|node| node.table::<Count>());
        cluster.control().hold_threads(1, STALL);
        let wave = |number: u32| {
            let (fast, cluster) = (&fast, &cluster);
            async move {
                cluster.control().sleep(Duration::from_millis(20) * number).await;
                add(fast, hot(FLOOD / 10), Need::All).await
            }
        };
        let later = async {
            cluster.control().sleep(STALL * 3 / 4).await;
            add(&slow, others(), Need::All).await
        };
        let (waves, others) = tokio::join!(join_all((0..10).map(wave)), later);
        let replicated: usize = waves.iter().map(succeeded).sum();
        assert!((8_192..FLOOD).contains(&replicated), "only the full mailbox refuses: {replicated}");
        assert_eq!(succeeded(&others), 50);
    });
}

#[test]
fn hot_keys_of_all_nodes_are_reported_with_reads_from_memory_and_across_a_split() {
    let sim = Sim::new(3);
    let cluster = cluster(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        // Reads also ask the members that have just come up.
        cluster.control().sleep(Duration::from_secs(10)).await;
        let [reader, observer] = [cluster.node(0).await, cluster.node(2).await];
        let counts = reader.table::<Count>();
        counts.update("read", Add { amount: 1 }).need(Need::All).await.unwrap();
        for _ in 0..3_000 {
            counts.get("read", Total).need(Need::Count(1)).await.unwrap();
        }
        add(&counts, hot(500).chain(others()), Need::All).await;

        let before = observer.operator().hot_spots().await;
        let [read, written] = &before.keys[..] else { panic!("{before:?}") };
        assert_eq!((&*read.service, &*read.key, &*written.key), ("count", &b"read"[..], &b"hot"[..]));
        assert!(read.traffic.reads_per_s > 0.5 * before.total.per_s(), "{before:?}");
        assert!(written.traffic.writes_per_s > 0.2 * before.total.per_s(), "{before:?}");
        assert_eq!((before.partitions[0].0, &before.silent[..]), (read.partition, &[][..]));

        cluster.split(64).await.unwrap();
        cluster.kill(1);
        cluster.control().sleep(Duration::from_secs(1)).await;
        let after = observer.operator().hot_spots().await;
        let (busiest, _) = after.partitions[0];
        assert_eq!((busiest.bits().count(), busiest, after.silent.len()), (64, after.keys[0].partition, 1));
        assert!(read.partition.contains(busiest.first()), "{busiest}");
    });
}
