//! Staleness prediction from sampled writes, compared with the reads that a simulated cluster really answers.

#![expect(clippy::unwrap_used, reason = "a failed request fails the test")]

use crate::counter::{Add, Count, Total};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_core::{
    Cluster,
    env::Rng,
    node::Probe,
    request::{Need, RequestError},
    staleness::{Prediction, QuorumPrediction, Selection},
    table::Keyed,
    testing::{Link, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

const TRIALS: usize = 90;
/// The pause between two trials. At this rate every write is sampled.
const PAUSE: Duration = Duration::from_millis(60);
/// The one-way latency of every link in a trial.
const LATENCY: Duration = Duration::from_millis(3);
/// The delays, in microseconds, after which trials are read. At these values the predictor's histogram does not round.
const DELAYS_US: [u64; 6] = [0, 1_000, 3_163, 10_000, 17_783, 31_623];
/// The writes of a trial: each has its W, whether it is read with R=1 at every delay, and the delay of its read with R=2.
/// A second read with R=2 would avoid the owner that the first still waits for.
const WRITES: [(u8, bool, Option<u64>); 3] = [(1, true, Some(0)), (2, true, None), (1, false, Some(10_000))];

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn constant(latency: Duration) -> Link {
    Link { latency_min: latency, latency_max: latency, ..Link::perfect() }
}

/// Forms a cluster of three nodes that sample their writes.
async fn start(sim: &Sim) -> (TestCluster, Vec<Cluster>) {
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::new(sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    cluster.form().await;
    sim.sleep(Duration::from_secs(5)).await;
    let nodes = join_all((0..3).map(|node| cluster.node(node))).await;
    nodes.iter().for_each(|node| node.sample_writes(&["count"]));
    (cluster, nodes)
}

fn quorum(prediction: &Prediction, r: u8, w: u8) -> &QuorumPrediction {
    prediction.quorum(r, w).unwrap()
}

/// Returns the standard deviation of a share that was observed in this many trials.
fn deviation(probability: f64, trials: f64) -> f64 {
    (probability * (1.0 - probability) / trials).sqrt()
}

/// Sends a read from node `from` to each owner after `delay`, and returns the share that miss the key.
async fn stale_share(sim: &Sim, nodes: &[Cluster], from: usize, key: &str, r: u8, delay: Duration) -> f64 {
    let reads = nodes.iter().enumerate().map(async |(index, node)| {
        sim.sleep(if index == from { delay } else { delay + LATENCY }).await;
        node.table::<Count>().get(key, Total).need(Need::Count(r)).await.unwrap()
    });
    join_all(reads).await.into_iter().filter(|total| *total == 0).count() as f64 / 3.0
}

/// Compares observation with prediction. `stalls` gives for each trial how long the two owners other than the
/// coordinator take to apply its write.
fn observation_agrees_with_prediction(seed: u64, mut stalls: impl FnMut(usize) -> [Duration; 2]) {
    let (sim, delays) = (Sim::new(seed), DELAYS_US.map(Duration::from_micros));
    sim.run_until(async {
        let (_cluster, nodes) = start(&sim).await;
        sim.net().set_links(constant(LATENCY));
        let mut observed = WRITES.map(|(w, has_single_reads, double_read_us)| {
            let single = delays.iter().filter(|_| has_single_reads).map(|delay| (1, w, *delay, 0.0));
            let double = double_read_us.map(|us| (2, w, Duration::from_micros(us), 0.0));
            single.chain(double).collect::<Vec<(u8, u8, Duration, f64)>>()
        });
        for number in 0..TRIALS {
            let (from, stalls) = (number % 3, stalls(number));
            for (write, (w, ..)) in WRITES.into_iter().enumerate() {
                for (other, stall) in (from + 1..).zip(stalls) {
                    sim.hold_threads(u32::try_from(other % 3).unwrap(), stall);
                }
                let (key, counts) = (format!("{write}-{number}"), nodes[from].table::<Count>());
                counts.update(&key, Add { amount: 1 }).strict().need(Need::Count(w)).await.unwrap();
                let reads = observed[write].iter_mut().map(async |(r, _, delay, sum)| {
                    *sum += stale_share(&sim, &nodes, from, &key, *r, *delay).await / TRIALS as f64;
                });
                join_all(reads).await;
                sim.sleep(PAUSE).await;
            }
        }
        let prediction = nodes[0].operator().predict_staleness(Selection::new(3)).await.unwrap();
        assert_eq!((prediction.samples, prediction.hinted_share), ((WRITES.len() * TRIALS) as u64, 0.0));
        let observed = observed.concat();
        assert!(observed[0].3 > 0.1, "the stalls must cause stale reads: {observed:?}");
        for (r, w, delay, observed) in observed.iter().copied() {
            let predicted = quorum(&prediction, r, w).stale_after(delay);
            // Both figures come from the same writes, so two standard deviations are ample.
            let error = 2.0 * deviation(predicted.max(observed), TRIALS as f64) + 1e-9;
            assert!(
                (observed - predicted).abs() <= error,
                "R={r} W={w}, {delay:?}: {observed}, not {predicted}"
            );
        }
        // So few trials can show a 90 % t-visibility, but not one of 99.9 %.
        for (r, w, delay, observed) in observed {
            let (visibility, error) =
                (quorum(&prediction, r, w).visibility(0.9), deviation(0.1, TRIALS as f64));
            let agrees = if delay < visibility { observed > 0.1 - error } else { observed < 0.1 + error };
            assert!(agrees, "R={r} W={w}: {observed} stale after {delay:?}, visible after {visibility:?}");
        }
    });
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_constant_delays() {
    observation_agrees_with_prediction(1, |_| [ms(12), ms(32)]);
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_heavy_tailed_delays() {
    // Independent Pareto delays of shape 1, from 3 ms and cut off at 75 ms.
    let mut rng = Rng::from_seed(2);
    observation_agrees_with_prediction(2, |_| {
        [(); 2].map(|()| Duration::from_micros(3_000_000 / (40 + rng.below(960))))
    });
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_correlated_delays() {
    // Both owners are slow at once, in bursts. With independent delays, a write with W=2 would often leave one behind.
    observation_agrees_with_prediction(3, |number| [ms(if number / 10 % 3 == 0 { 30 } else { 2 }); 2]);
}

/// Runs a probe on `node`, and calls `before_write` in each trial.
async fn probe(node: &Cluster, name: &str, duration: Duration, before_write: impl Fn()) -> Probe {
    let counts = node.table::<Count>();
    let write = |trial: usize, w| {
        before_write();
        let key = Bytes::from(format!("{name}-{trial}"));
        let update = counts.update(&key, Add { amount: 1 }).strict().need(Need::Count(w));
        async move { update.await.map(|_| key) }
    };
    let probe = node.probe_staleness::<Keyed<Count>, _>(Selection::new(3), duration, write).await.unwrap();
    assert_eq!((probe.failed, probe.observations.len()), (0, 18), "{:?}", probe.error);
    probe
}

#[test]
fn a_probe_agrees_with_the_writes_of_its_own_period() {
    let sim = Sim::new(4);
    sim.run_until(async {
        let (_cluster, nodes) = start(&sim).await;
        // Acknowledgements return far more slowly than writes and reads travel.
        [1, 2].iter().for_each(|node| sim.net().set_link(*node, 0, constant(ms(8))));
        // After 50 ms a write would count as a hint, and reads at node 2 would consult the coordinator.
        let stalled =
            probe(&nodes[0], "stalled", Duration::from_secs(6), || sim.hold_threads(2, ms(15))).await;
        let prediction = nodes[0].operator().predict_staleness(Selection::new(3)).await.unwrap();
        for seen in &stalled.observations {
            let (predicted, reads) = (seen.predicted.unwrap(), seen.reads as f64);
            let observed = seen.stale as f64 / reads;
            let error =
                [reads, prediction.samples as f64].map(|trials| deviation(predicted.max(observed), trials));
            assert!((observed - predicted).abs() <= 3.0 * error[0].hypot(error[1]), "{seen:?}");
            assert!(seen.real_delay >= seen.delay, "{seen:?}");
        }
        assert!(stalled.observations[0].stale > 0, "node 2 lacks the write");
        let trials: u64 = stalled.observations.iter().map(|seen| seen.reads).sum();
        assert!(prediction.samples < 100 && trials > 400, "{} of {trials}", prediction.samples);
        assert!(
            (0.5..2.0).contains(&(prediction.writes / trials as f64)),
            "{} of {trials}",
            prediction.writes
        );

        // A slow link delays a read as much as the write before it.
        sim.sleep(Duration::from_secs(5)).await;
        [1, 2].iter().for_each(|node| sim.net().set_link(0, *node, constant(ms(10))));
        for seen in probe(&nodes[0], "distant", Duration::from_secs(2), || ()).await.observations {
            assert_eq!((seen.stale, seen.predicted), (0, Some(0.0)), "{seen:?}");
        }

        let other =
            nodes[0].operator().predict_staleness(Selection::new(3).with_prefix("other")).await.unwrap();
        assert_eq!((other.samples, other.quorums.len()), (0, 0));
        let impossible = nodes[0].operator().predict_staleness(Selection::new(4)).await;
        assert_eq!(impossible, Err(RequestError::TooFewReplicas { n: 4, replicas: 3 }));
    });
}

#[test]
fn a_sampled_write_waits_for_the_disks_and_a_hinted_one_is_reported_apart() {
    let sim = Sim::new(5);
    sim.run_until(async {
        let (cluster, nodes) = start(&sim).await;
        let counts = nodes[0].table::<Count>();
        [1, 2].iter().for_each(|node| sim.disk(*node).set_sync_delay(Duration::from_secs(2)));
        let update = counts.update("slow", Add { amount: 1 }).strict().into_future();
        let mut update = std::pin::pin!(update);
        assert!(nodes[0].env().timeout(Duration::from_secs(1), &mut update).await.is_err());
        [1, 2].iter().for_each(|node| sim.disk(*node).set_sync_delay(Duration::ZERO));
        update.await.unwrap();
        cluster.settle().await.unwrap();
        sim.sleep(Duration::from_secs(20)).await;

        cluster.kill(2);
        sim.sleep(Duration::from_secs(10)).await;
        counts.update("hinted", Add { amount: 1 }).await.unwrap();
        sim.sleep(Duration::from_secs(5)).await;
        let prediction = nodes[1].operator().predict_staleness(Selection::new(3)).await.unwrap();
        assert_eq!((prediction.samples, prediction.hinted_share, prediction.silent.len()), (1, 0.5, 1));
        assert!(quorum(&prediction, 1, 2).write_latency(0.5) > Duration::from_secs(1));
        assert_eq!(
            quorum(&prediction, 1, 2).stale_after(Duration::ZERO),
            0.0,
            "all had it in memory by then"
        );
    });
}
