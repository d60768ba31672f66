//! Staleness prediction from sampled writes, compared with the reads that a simulated cluster really answers.

#![expect(clippy::unwrap_used, reason = "a failed request fails the test")]

use crate::counter::{Add, Count, Total};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_core::{
    Cluster,
    request::{Need, RequestError},
    staleness::{Prediction, QuorumPrediction, Selection},
    table::Keyed,
    testing::{Link, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

const TRIALS: usize = 300;
/// The pause between two trials. At this rate every write is sampled.
const PAUSE: Duration = Duration::from_millis(40);
/// The delays, in milliseconds, after which trials are read.
const DELAYS_MS: [u64; 12] = [0, 1, 2, 4, 7, 10, 15, 20, 30, 45, 65, 100];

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
    prediction.quorums.iter().find(|quorum| (quorum.r(), quorum.w()) == (r, w)).unwrap()
}

/// Returns four standard deviations of a share that was observed in this many trials.
fn sampling_error(probability: f64, trials: f64) -> f64 {
    4.0 * (probability * (1.0 - probability) / trials).sqrt()
}

/// Writes a key, and returns for each delay the share of the owners at which a read with R=1 misses it.
async fn trial(sim: &Sim, nodes: &[Cluster], number: usize, w: u8) -> Vec<f64> {
    let key = format!("w{w}-{number}");
    let counts = nodes[number % 3].table::<Count>();
    counts.update(&key, Add { amount: 1 }).strict().need(Need::Count(w)).await.unwrap();
    let (acknowledged, mut stale) = (sim.elapsed(), Vec::new());
    for delay in DELAYS_MS {
        // A write that all owners have stays visible.
        if stale.last() == Some(&0.0) {
            stale.push(0.0);
            continue;
        }
        sim.sleep((acknowledged + ms(delay)).saturating_sub(sim.elapsed())).await;
        let reads = nodes.iter().map(|node| node.table::<Count>().get(&key, Total).need(Need::Count(1)));
        let totals = join_all(reads.map(IntoFuture::into_future)).await;
        stale.push(totals.into_iter().filter(|total| *total.as_ref().unwrap() == 0).count() as f64 / 3.0);
    }
    stale
}

/// Compares observation with prediction, while `link` gives the delays from a trial's coordinator to the first and the
/// second other owner. Replies take 0.5 ms.
fn observation_agrees_with_prediction(seed: u64, link: impl Fn(usize, u32) -> Link) {
    let sim = Sim::new(seed);
    sim.run_until(async {
        let (_cluster, nodes) = start(&sim).await;
        let mut observed = [[0.0; DELAYS_MS.len()]; 2];
        for (number, w) in (0..TRIALS).flat_map(|number| [(number, 1), (number, 2)]) {
            let from = u32::try_from(number % 3).unwrap();
            sim.net().reset_links();
            (0..2).for_each(|other| sim.net().set_link(from, (from + other + 1) % 3, link(number, other)));
            let stale = trial(&sim, &nodes, number, w).await;
            let sums = observed[usize::from(w) - 1].iter_mut();
            sums.zip(stale).for_each(|(sum, stale)| *sum += stale / TRIALS as f64);
            sim.sleep(PAUSE).await;
        }
        let prediction = nodes[0].predict_staleness(Selection::new(3)).await.unwrap();
        assert_eq!((prediction.samples, prediction.hinted_share), (2 * TRIALS as u64, 0.0));
        assert!(observed[0][0] > 0.1, "the delays must cause stale reads: {observed:?}");
        for (w, observed) in (1..).zip(observed) {
            let predicted = quorum(&prediction, 1, w);
            for (delay, observed) in DELAYS_MS.map(ms).into_iter().zip(observed) {
                // The prediction is an upper bound. It may be late by 20 % plus a round trip without queueing.
                let [most, least] = [delay, delay * 6 / 5 + ms(1)].map(|delay| predicted.stale_after(delay));
                let error = |of| sampling_error(of, TRIALS as f64) + 1e-9;
                assert!(observed <= most + error(most), "W={w}, {delay:?}: {observed} above {most}");
                assert!(observed >= least - error(least), "W={w}, {delay:?}: {observed} below {least}");
            }
            // 300 trials can show a 95 % t-visibility, but not one of 99.9 %.
            let visible = observed.iter().position(|stale| *stale <= 0.05).unwrap();
            let (after, by) = (ms(DELAYS_MS[visible.saturating_sub(1)]), ms(DELAYS_MS[visible]));
            let predicted = predicted.visibility(0.95);
            assert!(
                (after * 4 / 5..=by * 6 / 5 + ms(1)).contains(&predicted),
                "W={w}: {predicted:?}, {observed:?}"
            );
        }
    });
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_constant_delays() {
    observation_agrees_with_prediction(1, |_, other| constant(ms([6, 18][other as usize])));
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_heavy_tailed_delays() {
    // Independent Pareto delays of shape 1, from 2 ms and cut off at 80 ms.
    let rng = std::cell::RefCell::new(rondel_core::env::Rng::from_seed(2));
    observation_agrees_with_prediction(2, |_, _| {
        constant(Duration::from_micros(2_000_000 / (25 + rng.borrow_mut().below(975))))
    });
}

#[test]
fn observed_staleness_agrees_with_the_prediction_under_correlated_delays() {
    // Both owners are slow at once, in bursts. With independent delays, a write with W=2 would often leave one behind.
    observation_agrees_with_prediction(3, |number, _| {
        constant(ms(if number / 10 % 3 == 0 { 40 } else { 3 }))
    });
}

#[test]
fn a_probe_sees_stale_reads_only_where_they_are_predicted() {
    let sim = Sim::new(4);
    sim.run_until(async {
        let (_cluster, nodes) = start(&sim).await;
        // Node 1 coordinates the writes, so that the reads that node 0 forwards avoid the slow link.
        sim.net().set_link(1, 2, constant(ms(30)));
        let counts = nodes[1].table::<Count>();
        let write = |trial: usize, w| {
            let key = Bytes::from(format!("probe-{trial}"));
            let update = counts.update(&key, Add { amount: 1 }).strict().need(Need::Count(w));
            async move { update.await.map(|_| key) }
        };
        let probe =
            nodes[0].probe_staleness::<Keyed<Count>, _>(3, Duration::from_secs(4), write).await.unwrap();
        let prediction = nodes[0].predict_staleness(Selection::new(3)).await.unwrap();
        assert_eq!((probe.failed, probe.observations.len()), (0, 18), "{:?}", probe.error);
        for seen in &probe.observations {
            let (predicted, reads) =
                (quorum(&prediction, seen.r, seen.w).stale_after(seen.delay), seen.reads as f64);
            assert!(
                seen.stale as f64 / reads <= predicted + sampling_error(predicted, reads),
                "{seen:?}: {predicted}"
            );
            let is_behind = seen.r == 1 && seen.w < 3 && seen.delay < ms(30);
            assert!(seen.stale > 0 || !is_behind, "node 2 lacks the write: {seen:?}");
        }
        let trials: u64 = probe.observations.iter().map(|seen| seen.reads).sum();
        assert!(prediction.samples < 100 && trials > 500, "{} of {trials}", prediction.samples);
        assert!(
            (0.5..2.0).contains(&(prediction.writes / trials as f64)),
            "{} of {trials}",
            prediction.writes
        );

        let other = nodes[0].predict_staleness(Selection::new(3).with_prefix("other")).await.unwrap();
        assert_eq!((other.samples, other.quorums.len()), (0, 0));
        let impossible = nodes[0].predict_staleness(Selection::new(4)).await;
        assert_eq!(impossible, Err(RequestError::TooFewReplicas { n: 4, replicas: 3 }));
    });
}

#[test]
fn a_sampled_write_waits_for_the_disks_and_a_hinted_one_is_reported_apart() {
    let sim = Sim::new(5);
    sim.run_until(async {
        let (cluster, nodes) = start(&sim).await;
        let counts = nodes[0].table::<Count>();
        // A sync takes at least two seconds.
        [1, 2].iter().for_each(|node| sim.disk(*node).set_slowness(25_000.0));
        let update = counts.update("slow", Add { amount: 1 }).strict().into_future();
        let mut update = std::pin::pin!(update);
        assert!(nodes[0].env().timeout(Duration::from_secs(1), &mut update).await.is_err());
        [1, 2].iter().for_each(|node| sim.disk(*node).set_slowness(1.0));
        update.await.unwrap();
        cluster.settle().await.unwrap();
        sim.sleep(Duration::from_secs(20)).await;

        cluster.kill(2);
        sim.sleep(Duration::from_secs(10)).await;
        counts.update("hinted", Add { amount: 1 }).await.unwrap();
        sim.sleep(Duration::from_secs(5)).await;
        let prediction = nodes[1].predict_staleness(Selection::new(3)).await.unwrap();
        assert_eq!((prediction.samples, prediction.hinted_share, prediction.silent.len()), (1, 0.5, 1));
        assert!(quorum(&prediction, 1, 2).write_latency(0.5) > Duration::from_secs(1));
        assert_eq!(
            quorum(&prediction, 1, 2).stale_after(Duration::ZERO),
            0.0,
            "all had it in memory by then"
        );
    });
}
