//! Clusters that lack CPU time or bandwidth: slowness makes no more work, and they recover by themselves.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]
#![expect(clippy::print_stdout, reason = "`--nocapture` shows the counts")]

use futures_util::future::join_all;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use rondel_core::{
    message,
    proto::Msg,
    request::{Need, Options, RequestError},
    ring::Bits,
    table::{Entry, Keyed, Update},
    testing::{Control, Link, RowKind, Shape, Sim, TestCluster},
    vnode::{Ctx, Refusal, Registry, Storage},
    wire,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
/// How soon after an overload a cluster must be as before.
const RECOVERY: Duration = Duration::from_secs(15);
const FLOOD_SECONDS: u32 = 15;

/// A value that is written once.
#[wire]
#[derive(Default, PartialEq)]
struct Blob(Vec<u8>);

#[message(id = 1, reply = (), write)]
struct Put(Vec<u8>);

impl Entry for Blob {
    const NAME: &'static str = "blob";

    fn merge(&mut self, other: Self) {
        self.0 = other.0.max(std::mem::take(&mut self.0));
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Put>();
    }
}

impl Update<Blob> for Put {
    fn update(put: &Msg<Self>, blob: &mut Blob, _: &mut Ctx<'_, Blob>) -> Result<(), Refusal> {
        blob.0 = put.0.to_vec();
        Ok(())
    }
}

/// The counters of all nodes, summed by name.
#[derive(Default)]
struct Counters(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Counters {
    fn get(&self, name: &str) -> u64 {
        self.0.lock().unwrap().get(name).map_or(0, |count| count.load(Ordering::Relaxed))
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.0.lock().unwrap().entry(key.name().into()).or_default().clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

struct Rig {
    cluster: TestCluster,
    control: Control,
    counters: Arc<Counters>,
}

/// What all nodes have done. Every node that hears of a suspicion counts it.
#[derive(Debug, Clone, Copy)]
struct Work {
    datagrams: u64,
    handshakes: u64,
    suspicions: u64,
}

/// A write of a flood.
struct Written {
    key: String,
    outcome: Result<(), RequestError>,
    /// The time since the flood began.
    answered_at: Duration,
}

fn run(nodes: u32, scenario: impl AsyncFnOnce(&Rig)) {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let counters = Arc::new(Counters::default());
    let recorder = counters.clone();
    let bits = Bits::of_count((2 * nodes).next_power_of_two().max(32)).unwrap();
    let cluster = TestCluster::with_config(
        &sim,
        Shape { bits, ..Shape::of(nodes) },
        move |node| node.table::<Blob>(Storage::Durable).recorder(recorder.clone()),
        |_, config| config.exchange_every = 10 * SECOND,
    );
    sim.run_until(scenario(&Rig { cluster, control: sim.control(), counters }));
}

impl Rig {
    fn limit_cpus(&self, cores: f64) {
        self.cluster.nodes().into_iter().for_each(|node| self.control.limit_cpu(node, Some(cores)));
    }

    fn work(&self) -> Work {
        let sent = Vec::from_iter(self.cluster.nodes().into_iter().map(|node| self.control.net().sent(node)));
        Work {
            datagrams: sent.iter().map(|sent| sent.datagrams).sum(),
            handshakes: self.control.activity().handshakes / 2,
            suspicions: self.counters.get("rondel_core_suspicions_total"),
        }
    }

    /// Returns and prints the work that is done until `phase` ends.
    async fn work_during(&self, name: &str, phase: impl Future<Output = ()>) -> Work {
        let before = self.work();
        phase.await;
        let after = self.work();

        let work = Work {
            datagrams: after.datagrams - before.datagrams,
            handshakes: after.handshakes - before.handshakes,
            suspicions: after.suspicions - before.suspicions,
        };
        println!("{:>7.1?} {name}: {work:?}", self.control.elapsed());
        work
    }

    async fn put(&self, node: u32, key: &str, bytes: usize, need: Need) -> Result<(), RequestError> {
        let service = self.cluster.node(node).await.service::<Keyed<Blob>>();
        let options = Options {
            need,
            durable: Some(need),
            retry_elsewhere: true,
            deadline: 60 * SECOND,
            ..Options::default()
        };
        service.update(key, Put(vec![7; bytes])).options(options).await
    }

    /// Sends `per_s` writes a second through `entries`, however late the earlier ones are.
    async fn flood(&self, entries: &[u32], bytes: usize, per_s: u32, need: Need) -> Vec<Written> {
        let began = self.control.elapsed();
        let write = async |(number, node): (u32, &u32)| {
            self.control.sleep(SECOND * number / per_s).await;
            let key = format!("{began:?}-{number}");
            let outcome = self.put(*node, &key, bytes, need).await;
            Written { key, outcome, answered_at: self.control.elapsed() - began }
        };
        join_all((0..FLOOD_SECONDS * per_s).zip(entries.iter().cycle()).map(write)).await
    }

    async fn assert_three_replicas(&self, written: &[Written]) {
        self.cluster.settle().await.unwrap();
        let mut replicas = BTreeMap::<Vec<u8>, usize>::new();
        for node in self.cluster.nodes() {
            let rows = self.cluster.rows(node).await.unwrap();
            for row in rows.iter().filter(|row| matches!(row.kind, RowKind::Item { owned: true, .. })) {
                *replicas.entry(row.key.to_vec()).or_default() += 1;
            }
        }

        for Written { key, outcome, .. } in written {
            match outcome {
                Ok(()) => assert_eq!(replicas.get(key.as_bytes()), Some(&3), "{key}"),
                Err(RequestError::Overloaded) => assert_eq!(replicas.get(key.as_bytes()), None, "{key}"),
                // The first coordinator was late, and the next one has refused.
                Err(RequestError::Unknown) => {
                    assert!(matches!(replicas.get(key.as_bytes()), None | Some(3)), "{key}")
                }
                Err(error) => panic!("{key} was neither stored nor refused: {error}"),
            }
        }
    }
}

/// Restarts all nodes on slow machines, and then starves them for a minute.
fn starve(nodes: u32) {
    run(nodes, async |rig| {
        let links = u64::from(nodes * (nodes - 1));
        let sleep = |seconds| rig.control.sleep(seconds * SECOND);
        rig.cluster.form().await;
        rig.limit_cpus(0.03);

        rig.cluster.nodes().into_iter().for_each(|node| rig.cluster.restart(node));
        let restart = rig.work_during("restart", sleep(30 + nodes / 2)).await;
        let idle = rig.work_during("idle", sleep(10)).await;

        rig.limit_cpus(0.001);
        let starved = rig.work_during("starved", sleep(60)).await;
        rig.limit_cpus(0.03);
        rig.work_during("recovering", rig.control.sleep(RECOVERY)).await;
        let after = rig.work_during("afterwards", sleep(10)).await;

        // A pair of nodes needs a connection in each direction, and some pairs two more for bulk transfers.
        assert!(restart.handshakes <= 3 * links && restart.suspicions <= links / 4, "{restart:?}");
        assert!(starved.handshakes <= links, "{starved:?}");
        assert!(after.datagrams <= 2 * idle.datagrams && after.suspicions == 0, "{after:?}");
        for node in rig.cluster.nodes() {
            assert_eq!(rig.cluster.seen_up_by(node).len(), rig.cluster.nodes().len());
        }
    });
}

#[test]
fn thirty_two_starved_nodes_recover() {
    starve(32);
}

#[test]
#[ignore = "part of the soak"]
fn many_starved_nodes_recover() {
    starve(std::env::var("STARVED_NODES").map_or(256, |nodes| nodes.parse().unwrap()));
}

/// Floods five nodes whose links carry about `capacity_per_s` writes a second.
fn flood(bytes: usize, capacity_per_s: u32, times: u32, need: Need) {
    run(5, async |rig| {
        rig.cluster.form().await;
        // A write crosses the network twice, and two of five are forwarded first.
        let write_bytes = (bytes as u64 * 21 / 20 + 300) * 24 / 10;
        let nodes = rig.cluster.nodes();
        for node in &nodes {
            rig.control.net().limit_bandwidth(*node, Some(write_bytes * u64::from(capacity_per_s) / 5));
        }

        let written = rig.flood(&nodes, bytes, capacity_per_s * times, need).await;
        rig.assert_three_replicas(&written).await;

        let stored = Vec::from_iter(written.iter().filter(|it| it.outcome.is_ok()).map(|it| it.answered_at));
        let drained_at = *stored.iter().max().unwrap();
        let stored_per_s = stored.len() as f64 / drained_at.as_secs_f64();
        let extra = ["hedged_writes", "repeated_forwards", "hints_written"];
        let extra_copies: u64 =
            extra.map(|name| rig.counters.get(&format!("rondel_core_{name}_total"))).iter().sum();
        println!(
            "{bytes} bytes, {times} times {capacity_per_s} a second, {need:?}: {stored_per_s:.0} a second until \
             {drained_at:.1?}, {extra_copies} hedges and hints",
        );
        let unknown = written.iter().filter(|it| it.outcome == Err(RequestError::Unknown)).count();
        assert!(stored_per_s >= 0.7 * f64::from(capacity_per_s));
        assert!(extra_copies < stored.len() as u64 && unknown <= stored.len() / 20, "{unknown} unknown");
        assert!(drained_at <= (FLOOD_SECONDS + 5) * SECOND);
    });
}

#[test]
fn a_flood_of_large_writes_is_refused_early_and_keeps_its_throughput() {
    flood(200 << 10, 25, 10, Need::Quorum);
}

#[test]
fn a_flood_of_small_writes_is_refused_early_and_keeps_its_throughput() {
    flood(1 << 10, 700, 2, Need::Quorum);
}

#[test]
fn writes_that_wait_for_no_other_node_are_refused_too() {
    flood(200 << 10, 25, 2, Need::Count(1));
}

#[test]
fn one_slow_node_fails_no_write_and_gets_hints_instead_of_a_queue() {
    for need in [Need::Quorum, Need::All] {
        run(5, async |rig| {
            rig.cluster.form().await;
            rig.control.net().limit_bandwidth(4, Some(200_000));

            let written = rig.flood(&[0, 1, 2, 3], 10 << 10, 100, need).await;
            let drained_at = written.iter().map(|it| it.answered_at).max().unwrap();
            let failed = Vec::from_iter(
                written.iter().filter_map(|it| Some((it.answered_at, it.outcome.as_ref().err()?))),
            );
            assert!(failed.is_empty(), "{need:?}: {} writes, first {:?}", failed.len(), failed[0]);
            assert!(drained_at <= (FLOOD_SECONDS + 5) * SECOND, "{need:?}: {drained_at:?}");

            rig.control.net().limit_bandwidth(4, None);
            rig.assert_three_replicas(&written).await;
        });
    }
}

#[test]
fn a_copy_that_expires_without_a_hedge_leaves_a_hint() {
    for stalls in [false, true] {
        run(3, async |rig| {
            rig.cluster.form().await;
            let service = rig.cluster.node(0).await.service::<Keyed<Blob>>();
            rig.control.disk(2).set_sync_delay(12 * SECOND);

            // The burst is far beyond the hedge budget, and ends before any copy is overdue.
            let options = Options { deadline: 6 * SECOND, ..Options::default() };
            let write = async |number: u32| {
                service.update(number.to_string(), Put(vec![7; 8 << 10])).options(options.clone()).await
            };
            join_all((0..500).map(write)).await.into_iter().for_each(Result::unwrap);

            // A coordinator that stalls learns of the failures before its own timers fire.
            rig.control.sleep(SECOND * 56 / 10).await;
            if stalls {
                rig.cluster.pause(0);
            }
            rig.control.sleep(SECOND * 6 / 10).await;
            rig.cluster.resume(0);

            rig.control.sleep(3 * SECOND).await;
            let holders = [0, 1].map(|node| rig.cluster.running(node).unwrap().status().hints);
            assert_eq!(holders.iter().flatten().map(|(_, hints)| hints).sum::<u64>(), 500, "{stalls}");
        });
    }
}
