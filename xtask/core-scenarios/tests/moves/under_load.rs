//! Ownership handoff under load and faults: every acknowledged update counts exactly once.

use super::counters;
use crate::counter::{Add, Count, Total};
use rondel_core::{
    request::{Need, RequestError},
    testing::{Link, Sim, TestCluster},
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const KEYS: usize = 24;
/// Longer than it takes until a dead node is seen to be down by all others.
const SEEN_DOWN: Duration = Duration::from_secs(4);
/// Longer than it takes to bring a node what it has missed.
const CAUGHT_UP: Duration = Duration::from_secs(8);

/// A counter's acknowledged total, and the additional amount with an unknown outcome.
#[derive(Debug, Clone, Copy, Default)]
struct Known {
    done: u64,
    unknown: u64,
}

#[derive(Default)]
struct Clients {
    known: Mutex<[Known; KEYS]>,
    refused: Mutex<Vec<(u32, RequestError)>>,
    stop: AtomicBool,
}

/// A client of each of these nodes, which adds to one counter after the other.
fn load(cluster: &TestCluster, nodes: &[u32]) -> Arc<Clients> {
    let clients = Arc::new(Clients::default());
    for (first, node) in nodes.iter().copied().enumerate() {
        let (cluster, clients) = (cluster.clone(), clients.clone());
        let control = cluster.control().clone();
        control.spawn("client", async move {
            for at in first.. {
                if clients.stop.load(Ordering::Relaxed) {
                    return;
                }
                let Some(handle) = cluster.running(node).filter(|_| cluster.is_serving(node)) else {
                    cluster.control().sleep(Duration::from_millis(50)).await;
                    continue;
                };
                let counts = handle.table::<Count>();
                drop(handle);
                let update = counts.update(format!("key-{}", at % KEYS), Add { amount: 1 });
                clients.note(node, at % KEYS, update.deadline(Duration::from_secs(10)).await.map(drop));
                cluster.control().sleep(Duration::from_millis(20)).await;
            }
        });
    }
    clients
}

impl Clients {
    fn note(&self, node: u32, key: usize, outcome: Result<(), RequestError>) {
        let known = &mut self.known.lock().unwrap()[key];
        let Err(error) = outcome else {
            known.done += 1;
            return;
        };
        known.unknown += u64::from(!error.nothing_was_done());
        self.refused.lock().unwrap().push((node, error));
    }

    async fn finish(&self, cluster: &TestCluster) -> [Known; KEYS] {
        self.stop.store(true, Ordering::Relaxed);
        cluster.control().sleep(Duration::from_secs(12)).await;
        *self.known.lock().unwrap()
    }
}

async fn check(cluster: &TestCluster, known: [Known; KEYS]) {
    for node in cluster.nodes() {
        let counts = cluster.node(node).await.table::<Count>();
        for (key, Known { done, unknown }) in known.into_iter().enumerate() {
            let total = counts.get(format!("key-{key}"), Total).need(Need::All).await.unwrap();
            let range = done..=done + unknown;
            assert!(range.contains(&total), "key {key} at node {node}: {total}, not in {range:?}");
        }
    }
}

#[test]
fn nobody_notices_a_join_or_a_leave() {
    for seed in 1..=3 {
        let sim = Sim::new(seed);
        let cluster = counters(&sim, 3);
        sim.run_until(async {
            cluster.form().await;
            let clients = load(&cluster, &[0, 1, 2]);
            cluster.join(3).await;
            cluster.commit().await.unwrap();
            cluster.control().sleep(Duration::from_secs(5)).await;
            cluster.leave(1).await.unwrap();
            cluster.left(1).await;
            let known = clients.finish(&cluster).await;
            // The node that leaves sends its clients away in the end; whatever it had begun is done.
            let refused = clients.refused.lock().unwrap().clone();
            let sent_away = |(node, error): &(u32, RequestError)| {
                *node == 1 && matches!(error, RequestError::NotServing(_))
            };
            let failed: Vec<_> = refused.iter().filter(|refused| !sent_away(refused)).take(5).collect();
            assert!(failed.is_empty(), "seed {seed}: {failed:?}");
            cluster.settle().await.unwrap();
            check(&cluster, known).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

#[test]
fn no_update_is_lost_when_nodes_die_in_the_middle_of_moves() {
    for seed in 1..=4 {
        let sim = Sim::new(100 + seed);
        let cluster = counters(&sim, 3);
        sim.run_until(async {
            cluster.form().await;
            let clients = load(&cluster, &[0, 1, 2, 3]);
            cluster.join(3).await;
            cluster.commit().await.unwrap();
            for round in 0..6u64 {
                let victim = u32::try_from((seed + round) % 4).unwrap();
                cluster
                    .control()
                    .sleep(Duration::from_millis(100 + 170 * ((seed * 7 + round * 3) % 11)))
                    .await;
                cluster.restart(victim);
                cluster.node(victim).await.serving().await.unwrap();
            }
            let known = clients.finish(&cluster).await;
            cluster.settle().await.unwrap();
            check(&cluster, known).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

/// The hint for a slow new owner names that node, not the slot's previous owner. So the previous owner may answer "not
/// found".
#[test]
fn that_a_key_is_not_there_can_be_said_while_a_slow_node_joins() {
    let sim = Sim::new(31);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        super::add(&cluster, 0, 0..500).await;
        cluster.join(3).await;
        let slow = Link {
            latency_min: Duration::from_millis(70),
            latency_max: Duration::from_millis(90),
            ..Link::default()
        };
        for other in 0..3 {
            cluster.control().net().set_link(3, other, slow.clone());
            cluster.control().net().set_link(other, 3, slow.clone());
        }
        (0..4).for_each(|node| cluster.running(node).unwrap().operator().limit_transfers(2_000));
        let clients = load(&cluster, &[0, 1, 2, 3]);
        cluster.commit().await.unwrap();
        let counts = cluster.node(0).await.table::<Count>();
        let mut denied = Vec::new();
        for key in 0..600 {
            if let Err(error) = counts.get(format!("absent-{key}"), Total).await {
                denied.push((key, error));
            }
            cluster.control().sleep(Duration::from_millis(10)).await;
        }
        assert!(denied.is_empty(), "{} of 600, first {:?}", denied.len(), denied[0]);
        clients.finish(&cluster).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// The reads that failed through healthy nodes while another node was killed and restarted.
async fn failed_reads(cluster: &TestCluster, away: u32, comes_back: impl AsyncFnOnce()) -> Vec<String> {
    let failed = Arc::new(Mutex::new(Vec::new()));
    let stop = Arc::new(AtomicBool::new(false));
    for node in cluster.nodes().into_iter().filter(|node| *node != away) {
        let counts = cluster.node(node).await.table::<Count>();
        let (control, failed, stop) = (cluster.control().clone(), failed.clone(), stop.clone());
        cluster.control().spawn("reader", async move {
            for at in 0.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                if let Err(error) = counts.get(format!("key-{}", at % KEYS), Total).await {
                    failed.lock().unwrap().push(format!("{:?} at {node}: {error}", control.elapsed()));
                }
                control.sleep(Duration::from_millis(1)).await;
            }
        });
    }
    cluster.kill(away);
    cluster.control().sleep(SEEN_DOWN).await;
    comes_back().await;
    cluster.node(away).await.serving().await.unwrap();
    cluster.control().sleep(CAUGHT_UP).await;
    stop.store(true, Ordering::Relaxed);
    failed.lock().unwrap().clone()
}

#[test]
fn no_reader_notices_that_a_node_dies_and_comes_back_with_its_disk_or_without() {
    for is_wiped in [false, true] {
        let sim = Sim::new(201);
        let cluster = counters(&sim, 4);
        sim.run_until(async {
            cluster.form().await;
            cluster.control().sleep(Duration::from_secs(10)).await;
            let clients = load(&cluster, &[0, 1, 2, 3]);
            cluster.control().sleep(Duration::from_secs(2)).await;
            let failed = failed_reads(&cluster, 3, async || match is_wiped {
                true => cluster.rejoin(3).await,
                false => cluster.start(3),
            });
            let failed = failed.await;
            assert!(failed.is_empty(), "{} failed, the first: {}", failed.len(), failed[0]);
            clients.finish(&cluster).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}
