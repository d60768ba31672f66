//! Durability levels: an in-memory write is acknowledged at once without a guarantee, and a durable one survives.

#![expect(clippy::unwrap_used, reason = "in a test, what must be there must be there")]

use crate::counter::{Add, Count, Total};
use rondel_core::{
    proto::id::RequestId,
    request::{Need, Options, RequestError, Service},
    store::StoreConfig,
    table::Keyed,
    testing::{CrashMode, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

const KEY: &str = "k";
const ALL: [u32; 3] = [0, 1, 2];
/// A sync takes at least two seconds.
const SLOW: f64 = 25_000.0;
/// Less than that, and longer than the network needs.
const SOON: Duration = Duration::from_millis(500);

fn cluster(sim: &Sim) -> TestCluster {
    TestCluster::new(sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable))
}

/// The counters at a node, once those of earlier updates are durable and the disks of these nodes are slow.
async fn counters(cluster: &TestCluster, node: u32, slow: &[u32]) -> Service<Keyed<Count>> {
    let counts = cluster.node(node).await.table::<Count>();
    counts.update("warm", Add { amount: 1 }).need(Need::All).await.unwrap();
    cluster.control().sleep(Duration::from_secs(5)).await;
    slow.iter().for_each(|node| cluster.control().disk(*node).set_slowness(SLOW));
    counts
}

/// Occupies every disk with a slow sync, so that later writes wait in memory.
async fn keep_disks_busy(cluster: &TestCluster, counts: &Service<Keyed<Count>>) {
    let counts = counts.clone();
    cluster.control().spawn("busy", async move {
        // Whether it is done before the power goes is all the same.
        let _ = counts.update("warm", Add { amount: 1 }).need(Need::All).await;
    });
    cluster.control().sleep(Duration::from_millis(100)).await;
}

/// How long an update takes.
async fn time<T>(
    cluster: &TestCluster,
    update: impl IntoFuture<Output = Result<T, RequestError>>,
) -> Duration {
    let began = cluster.control().elapsed();
    update.await.unwrap();
    cluster.control().elapsed() - began
}

/// Cuts the power of all nodes, and returns what survives their restart.
async fn left_after_a_blackout(cluster: &TestCluster) -> u64 {
    for node in ALL {
        cluster.crash(node, CrashMode::LoseAll);
        cluster.control().disk(node).set_slowness(1.0);
    }
    ALL.iter().for_each(|node| cluster.start(*node));
    cluster.settle().await.unwrap();
    let counts = cluster.node(0).await.table::<Count>();
    counts.get(KEY, Total).need(Need::All).await.unwrap()
}

#[test]
fn an_update_that_asks_for_memory_alone_waits_for_no_disk_and_can_be_lost() {
    let sim = Sim::new(71);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &ALL).await;
        keep_disks_busy(&cluster, &counts).await;
        let update = counts.update(KEY, Add { amount: 5 }).need(Need::All).durable(Need::Count(0));
        assert!(time(&cluster, update).await < SOON);
        assert_eq!(left_after_a_blackout(&cluster).await, 0);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn what_nobody_waits_for_is_in_memory_alone_for_a_bounded_time() {
    let within = StoreConfig::default().lazy_sync_within;
    for (later, left) in [(Duration::ZERO, 0), (within / 2, 0), (within + Duration::from_millis(100), 5)] {
        let sim = Sim::new(72);
        let cluster = cluster(&sim);
        sim.run_until(async {
            cluster.form().await;
            let counts = counters(&cluster, 0, &[]).await;
            counts.update(KEY, Add { amount: 5 }).need(Need::All).durable(Need::Count(0)).await.unwrap();
            cluster.control().sleep(later).await;
            assert_eq!(left_after_a_blackout(&cluster).await, left, "{later:?} later");
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

#[test]
fn what_nobody_waits_for_becomes_durable_with_what_somebody_waits_for() {
    let sim = Sim::new(79);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &[]).await;
        counts.update(KEY, Add { amount: 5 }).need(Need::All).durable(Need::Count(0)).await.unwrap();
        counts.update("other", Add { amount: 1 }).need(Need::All).await.unwrap();
        assert_eq!(left_after_a_blackout(&cluster).await, 5);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn updates_that_wait_for_no_disk_share_its_syncs() {
    let sim = Sim::new(80);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &[]).await;
        let syncs = || ALL.map(|node| cluster.control().disk(node).syncs());
        let taken = async |durable| {
            let before = syncs();
            for _ in 0..50 {
                counts.update(KEY, Add { amount: 1 }).need(Need::All).durable(durable).await.unwrap();
            }
            cluster.control().sleep(Duration::from_secs(2)).await;
            syncs().into_iter().zip(before).map(|(after, before)| after - before).collect::<Vec<_>>()
        };
        let lazily = taken(Need::Count(0)).await;
        assert!(lazily.iter().all(|syncs| *syncs <= 10), "{lazily:?}");
        let kept = ALL.map(|node| cluster.running(node).unwrap().status().hints.len());
        assert_eq!(kept, [0; 3], "nobody took a replica for one that hangs");
        let durably = taken(Need::All).await;
        assert!(durably.iter().all(|syncs| *syncs >= 50), "{durably:?}");
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn one_durable_copy_is_waited_for_and_kept_wherever_the_slow_disks_are() {
    for slow in [[1, 2], [0, 2], [0, 1]] {
        let sim = Sim::new(73);
        let cluster = cluster(&sim);
        sim.run_until(async {
            cluster.form().await;
            let counts = counters(&cluster, 0, &slow).await;
            let update = counts.update(KEY, Add { amount: 5 }).need(Need::All).durable(Need::Count(1));
            assert!(time(&cluster, update).await < SOON, "slow: {slow:?}");
            assert_eq!(left_after_a_blackout(&cluster).await, 5);
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

#[test]
fn an_update_that_does_not_say_waits_for_as_many_disks_as_replicas() {
    let sim = Sim::new(74);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &[1, 2]).await;
        // There is no other node for a hedged request.
        assert!(time(&cluster, counts.update(KEY, Add { amount: 5 })).await > SOON);
        assert_eq!(left_after_a_blackout(&cluster).await, 5);
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// All have it in memory, and the power goes as soon as one is said to have it on its disk.
async fn a_blackout_follows_the_first_durable_copy(cluster: TestCluster) -> u64 {
    let counts = counters(&cluster, 0, &ALL).await;
    keep_disks_busy(&cluster, &counts).await;
    let update = counts.update(KEY, Add { amount: 5 }).need(Need::Quorum).durable(Need::Count(1));
    update.deadline(Duration::from_secs(60)).await.unwrap();
    left_after_a_blackout(&cluster).await
}

#[test]
fn what_is_in_memory_is_not_counted_as_durable() {
    let sim = Sim::new(75);
    let cluster = cluster(&sim);
    let left = sim.run_until(async {
        cluster.form().await;
        a_blackout_follows_the_first_durable_copy(cluster.clone()).await
    });
    assert_eq!(sim.panicked_work(), 0);
    assert_eq!(left, 5);
}

#[test]
fn a_retry_waits_for_what_it_asks_for_itself() {
    let sim = Sim::new(76);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &ALL).await;
        let update = || counts.update(KEY, Add { amount: 5 }).request_id(RequestId(9)).need(Need::All);
        assert!(time(&cluster, update().durable(Need::Count(0))).await < SOON);
        assert!(
            time(&cluster, update()).await > SOON,
            "it is in memory everywhere, and that is not asked for now"
        );
        assert_eq!(left_after_a_blackout(&cluster).await, 5, "it was counted once, and is there");
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Two of three replicas refuse the write but count as up, and receive it later. Reporting a failure would make the
/// client count it twice.
#[test]
fn an_increment_that_has_run_is_never_said_to_have_failed() {
    let sim = Sim::new(98);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &[]).await;
        counts.update(KEY, Add { amount: 1 }).need(Need::All).await.unwrap();
        // More than the disks have room for.
        [1, 2].iter().for_each(|node| cluster.control().disk(*node).set_capacity(0));
        cluster.control().sleep(Duration::from_secs(5)).await;
        // Any other update would be refused before it runs, since the full disks are known by now.
        let frees_room = Options { frees_room: true, ..Options::default() };
        let update = counts.update(KEY, Add { amount: 5 }).options(frees_room).strict().need(Need::All);
        assert_eq!(update.await.unwrap_err(), RequestError::Unknown);
        let impossible = counts.update(KEY, Add { amount: 5 }).strict().need(Need::All);
        cluster.kill(1);
        cluster.control().sleep(Duration::from_secs(5)).await;
        assert!(matches!(impossible.await, Err(RequestError::Unmet { .. })), "that never ran");
        cluster.start(1);
        [1, 2].iter().for_each(|node| cluster.control().disk(*node).set_capacity(1 << 40));
        cluster.settle().await.unwrap();
        assert_eq!(counts.get(KEY, Total).need(Need::All).await.unwrap(), 6);
    });
}

/// A write fails once too many replicas have failed. With a quorum, one that acknowledged from memory may still be
/// silent then. If one replica suffices, all have failed.
#[test]
fn a_store_that_fails_after_its_word_for_memory_is_no_durable_copy() {
    for (need, silent) in [(Need::Quorum, 1), (Need::Count(1), 0)] {
        for seed in 77..97 {
            let sim = Sim::new(seed);
            let cluster = cluster(&sim);
            sim.run_until(async {
                cluster.form().await;
                let counts = counters(&cluster, 0, &[]).await;
                ALL.iter().for_each(|node| cluster.control().disk(*node).set_write_error_chance(1.0));
                // Treat the update as idempotent. The other case is tested below.
                let options = Options { retry_elsewhere: true, ..Options::default() };
                let update = counts.update(KEY, Add { amount: 5 }).options(options).strict().need(need);
                let error =
                    update.durable(Need::Count(1)).deadline(Duration::from_secs(3)).await.unwrap_err();
                assert!(!error.nothing_was_done(), "nobody can say that: {error}");
                assert!(
                    matches!(error, RequestError::Unmet { have, .. } if have <= silent),
                    "{seed}: {error}"
                );
            });
        }
    }
}

#[test]
fn more_durable_copies_than_answers_may_be_asked_for_but_not_more_than_there_are() {
    let sim = Sim::new(81);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = counters(&cluster, 0, &[]).await;
        let update = || counts.update(KEY, Add { amount: 5 }).need(Need::Count(1));
        update().durable(Need::All).await.unwrap();
        [1, 2].into_iter().for_each(|node| cluster.control().disk(node).set_slowness(SLOW));
        assert!(time(&cluster, update()).await < SOON);
        let env = cluster.node(0).await.env().clone();
        let waited = env.timeout(SOON, update().durable(Need::All).into_future()).await;
        assert!(waited.is_err(), "it waits for the slow disks");
        let refused = update().durable(Need::Count(4)).await.unwrap_err();
        assert_eq!(refused, RequestError::Unsatisfiable { asked: 4, n: 3 });
    });
}
