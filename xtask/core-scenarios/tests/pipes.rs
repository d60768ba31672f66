//! Pipes: each input yields one output, in order, while nodes fail and partitions move.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use crate::counter::{Add, Count};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::{
    env::Rng,
    message,
    pipe::{self, Input, Loaded, Stage, StageRunner},
    proto::Msg,
    request::RequestError,
    table::{Keyed, Read as _},
    testing::{Link, Shape, Sim, TestCluster},
    vnode::{Refusal, Storage},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const SCAN_SEEDS: u64 = 6;
const KEYS: u64 = 120;

/// Returns a key's total and this many bytes of padding. It refuses the total 13, and panics at 666.
#[message(id = 1, reply = (u64, Vec<u8>))]
struct Total {
    padding: u32,
}

impl Stage<Keyed<Count>> for Total {
    fn run(stage: &Msg<Self>, input: &Loaded<Count>) -> Result<(u64, Vec<u8>), Refusal> {
        match input.item.as_ref().map_or(0, |count| crate::counter::Total.read(&count.to_owned())) {
            13 => Err(Refusal::Because("unlucky".into())),
            666 => panic!("a stage with a bug"),
            total => Ok((total, vec![0; stage.padding.to_native() as usize])),
        }
    }

    fn combine(_: &Msg<Self>, outputs: Vec<(u64, Vec<u8>)>) -> Vec<(u64, Vec<u8>)> {
        vec![(outputs.iter().map(|(total, _)| total).sum(), Vec::new())]
    }
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

async fn add(cluster: &TestCluster, key: String, amount: u64) {
    cluster.node(0).await.table::<Count>().update(key, Add { amount }).await.unwrap();
}

/// Runs a scenario on a quiet cluster in which key `n` counts `100 + n`, and these nodes have the stage.
fn run<T>(staged: &[u32], scenario: impl AsyncFnOnce(&TestCluster) -> T) -> T {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(4), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        for number in 0..KEYS {
            add(&cluster, key(number), 100 + number).await;
        }
        for node in staged {
            cluster.node(*node).await.table::<Count>().stage::<Total>();
        }
        sim.sleep(Duration::from_secs(30)).await;
        scenario(&cluster).await
    })
}

async fn totals(cluster: &TestCluster, keys: Vec<String>, padding: u32) -> Result<Vec<u64>, RequestError> {
    let stage = cluster.node(0).await.table::<Count>().stage::<Total>();
    let pages = stage.pipe(pipe::keys(keys), &Total { padding });
    pages.map_ok(|page| page.into_iter().map(|(total, _)| total).collect::<Vec<_>>()).try_concat().await
}

/// Checks the totals of all keys, repeated to fill several pages.
async fn assert_exact(cluster: &TestCluster, times: u64, padding: u32) {
    let numbers = || (0..KEYS * times).map(|number| number % KEYS);
    let found = totals(cluster, numbers().map(key).collect(), padding).await.unwrap();
    assert_eq!(found, numbers().map(|number| 100 + number).collect::<Vec<_>>());
}

#[test]
fn outputs_keep_the_order_of_their_keys_even_if_a_node_lacks_the_stage() {
    run(&[1, 2], async |cluster| {
        assert_exact(cluster, 20, 0).await;
        assert_eq!(totals(cluster, vec![key(1), "absent".into()], 0).await.unwrap(), [101, 0]);
        assert_eq!(totals(cluster, Vec::new(), 0).await.unwrap(), [0; 0]);
    });
}

#[test]
fn owners_combine_their_outputs_and_stages_chain() {
    run(&[1, 2, 3], async |cluster| {
        let (stage, total) = (cluster.node(0).await.table::<Count>().stage::<Total>(), Total { padding: 0 });
        let sums: Vec<_> =
            stage.pipe_combined(pipe::keys((0..KEYS).map(key)), &total).try_concat().await.unwrap();
        assert_eq!(sums.len(), 4, "one output from each owner");
        assert_eq!(sums.iter().map(|(sum, _)| sum).sum::<u64>(), (100..100 + KEYS).sum::<u64>());
        let first = stage.pipe(pipe::keys([key(3), key(4)]), &total);
        let keys = first.map_ok(|page| page.into_iter().map(|(total, _)| Input::new(key(total))).collect());
        assert_eq!(stage.pipe(keys, &total).try_concat().await.unwrap(), [(203, vec![]), (204, vec![])]);
    });
}

#[test]
fn each_key_counts_once_while_a_node_dies_and_while_one_joins() {
    run(&[1, 2, 3], async |cluster| {
        let (control, latency) = (cluster.control(), Duration::from_millis(5));
        control.net().set_links(Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
        cluster.join(4).await;
        let grow = async {
            cluster.commit().await.unwrap();
            cluster.settle().await.unwrap();
        };
        tokio::join!(grow, assert_exact(cluster, 400, 0));
        control.sleep(Duration::from_secs(30)).await;
        let kill = async {
            control.sleep(latency * 7).await;
            cluster.kill(2);
        };
        // The outputs are so large that each owner answers in several parts.
        tokio::join!(kill, assert_exact(cluster, 9, 5_000));
    });
}

#[test]
fn a_pipe_fails_if_it_can_not_answer_for_a_key() {
    run(&[1, 2, 3], async |cluster| {
        for (amount, why) in [(13, "unlucky"), (666, "the stage has panicked: a stage with a bug")] {
            add(cluster, why.into(), amount).await;
            let outcome = totals(cluster, vec![key(0), why.into()], 0).await;
            assert_eq!(outcome, Err(RequestError::Refused(why.into())));
        }
        assert_exact(cluster, 1, 0).await;
        cluster.kill(1);
        cluster.kill(2);
        cluster.control().sleep(Duration::from_secs(15)).await;
        totals(cluster, (0..KEYS).map(key).collect(), 0).await.unwrap_err();
    });
}

#[test]
fn a_stage_does_not_run_on_an_owner_that_lacks_a_write() {
    run(&[0, 1, 2], async |cluster| {
        // Node 3 is up, but has no room for the writes.
        let stage = cluster.node(3).await.table::<Count>().stage::<Total>();
        cluster.control().disk(3).set_capacity(0);
        cluster.control().sleep(Duration::from_secs(5)).await;
        let keys: Vec<String> = (KEYS..KEYS + 20).map(key).collect();
        for key in &keys {
            add(cluster, key.clone(), 1).await;
        }
        let found: Vec<_> = stage.pipe(pipe::keys(keys), &Total { padding: 0 }).try_concat().await.unwrap();
        assert_eq!(found, vec![(1, vec![]); 20]);
    });
}

#[test]
fn a_reader_that_stops_stops_the_pipe() {
    run(&[1, 2, 3], async |cluster| {
        let taken = Arc::new(AtomicU64::new(0));
        let counter = taken.clone();
        let endless =
            stream::repeat_with(move || Ok(vec![Input::new(key(counter.fetch_add(1, Relaxed) % KEYS))]));
        let stage = cluster.node(0).await.table::<Count>().stage::<Total>();
        let mut pages = stage.pipe::<RequestError>(endless, &Total { padding: 0 });
        assert_eq!(pages.next().await.unwrap().unwrap(), [(100, vec![])]);
        cluster.control().sleep(Duration::from_secs(120)).await;
        assert!(taken.load(Relaxed) <= 5, "{taken:?} pages were taken");
        assert_eq!(pages.next().await.unwrap().unwrap(), [(101, vec![])]);
    });
}

/// Returns a key, with so much padding that an owner answers for only three.
#[message(id = 2, reply = (Vec<u8>, String))]
struct PaddedKey {}

impl StageRunner<Keyed<Count>> for PaddedKey {
    type Stage = Self;

    async fn run(&self, _: &Msg<Self>, inputs: &[Loaded<Count>]) -> Result<Vec<(Vec<u8>, String)>, Refusal> {
        Ok(vec![(inputs[0].key.to_vec(), " ".repeat(350_000))])
    }
}

/// The model is a set: whenever a scan ends, each key was either returned once or is unscanned.
#[test]
fn each_key_is_scanned_once_or_unscanned_whatever_interrupts_the_scan() {
    run(&[], async |cluster| {
        add(cluster, "other".into(), 1).await;
        // Node 3 lacks the stage.
        for node in 1..3 {
            cluster.node(node).await.table::<Count>().stage_with(PaddedKey {});
        }
        let stage = cluster.node(0).await.table::<Count>().stage_with(PaddedKey {});

        for seed in 0..SCAN_SEEDS {
            let interrupt_at = 1 + Rng::from_seed(seed).below(12);
            let mut scan = match seed {
                0 | 2 => stage.scan_after(None, "key-".into(), 3, &PaddedKey {}),
                _ => stage.scan("key-".into(), 3, &PaddedKey {}),
            };
            let mut found = Vec::new();
            for page in 0.. {
                if page == interrupt_at {
                    match seed {
                        0 | 1 => break,
                        2 => {
                            scan = stage.scan_after(
                                found.last().map(String::as_bytes),
                                "key-".into(),
                                3,
                                &PaddedKey {},
                            )
                        }
                        3 => {
                            cluster.split(32).await.unwrap();
                            cluster.settle().await.unwrap();
                            cluster.control().sleep(Duration::from_secs(30)).await;
                        }
                        4 => cluster.kill(1),
                        _ => {}
                    }
                }
                let Some(outputs) = scan.next().await.unwrap() else { break };
                found.extend(outputs.into_iter().map(|(key, _)| String::from_utf8(key).unwrap()));
            }
            assert_eq!(
                found.is_empty(),
                seed == 5,
                "seed {seed}: only a member that is down prevents a scan"
            );

            let unscanned = scan.into_unscanned();
            assert_eq!(unscanned.is_none(), matches!(seed, 2 | 3), "seed {seed}");
            let mut all: Vec<_> = (0..KEYS).map(key).collect();
            if let Some(unscanned) = unscanned {
                found.extend(all.iter().filter(|key| unscanned.contains(key.as_bytes())).cloned());
            }
            found.sort();
            all.sort();
            assert_eq!(found, all, "seed {seed}");
        }
    });
}
