//! Writes that one node accepted while the others were down are readable through every node, even before hinted
//! handoff.

use crate::counter::{Add, Count, Total};
use futures_util::future::join_all;
use rondel_core::{
    consensus::Wish,
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

const KEYS: u32 = 50;

fn counters(sim: &Sim, shape: Shape) -> TestCluster {
    TestCluster::new(sim, shape, |node| node.table::<Count>(Storage::Durable))
}

/// Increments every key once through one node, retrying while that node has not yet detected the failures.
async fn count_all(cluster: &TestCluster, node: u32) {
    let counts = cluster.node(node).await.table::<Count>();
    for key in 0..KEYS {
        let add = || counts.update(format!("key-{key}"), Add { amount: 1 });
        let id = counts.new_request_id();
        while add().request_id(id).await.is_err() {
            cluster.control().sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Reads all keys concurrently through a node, and counts those not found.
async fn not_found(cluster: &TestCluster, node: u32) -> usize {
    let counts = &cluster.node(node).await.table::<Count>();
    let is_missing = async |key: u32| {
        let read = async || counts.get(format!("key-{key}"), Total).await;
        let mut total = read().await;
        // A read may say that it does not know yet.
        while total.is_err() {
            cluster.control().sleep(Duration::from_millis(10)).await;
            total = read().await;
        }
        total == Ok(0)
    };
    join_all((0..KEYS).map(is_missing)).await.into_iter().filter(|is_missing| *is_missing).count()
}

/// How many keys read as absent through each node as soon as two of three are back that hung for some seconds. The
/// third, which took all writes, does not answer for another moment.
fn missing_after_a_pause(seconds: u64) -> Vec<usize> {
    let sim = Sim::new(5);
    let cluster = counters(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        for node in [1, 2] {
            cluster.pause(node);
        }
        tokio::join!(biased; count_all(&cluster, 0), sim.sleep(Duration::from_secs(seconds)));
        cluster.pause(0);
        for node in [1, 2] {
            cluster.resume(node);
        }
        let missing = not_found_while_another_hangs(&cluster, 2, 0).await;
        vec![missing, not_found(&cluster, 1).await, not_found(&cluster, 0).await]
    })
}

/// As [`not_found`], while another node does not answer for a moment.
async fn not_found_while_another_hangs(cluster: &TestCluster, node: u32, other: u32) -> usize {
    cluster.pause(other);
    let resumed = async {
        cluster.control().sleep(Duration::from_millis(800)).await;
        cluster.resume(other);
    };
    tokio::join!(biased; not_found(cluster, node), resumed).0
}

#[test]
fn two_that_hung_find_what_the_third_took_alone() {
    assert_eq!(missing_after_a_pause(4), [0, 0, 0]);
}

/// The number of acknowledged keys that read as absent after one half of the nodes has taken them and failed, and the
/// other half has returned.
fn missing_after_racks_fail_in_turn() -> usize {
    let sim = Sim::new(7);
    let cluster = counters(&sim, Shape::of(6));
    sim.run_until(async {
        let wait = || sim.sleep(Duration::from_secs(12));
        cluster.form().await;
        wait().await;
        (0..3).for_each(|node| cluster.kill(node));
        wait().await;
        count_all(&cluster, 5).await;
        (3..6).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node));
        wait().await;
        let counts = cluster.node(0).await.table::<Count>();
        let totals = join_all((0..KEYS).map(async |key| counts.get(format!("key-{key}"), Total).await)).await;
        (3..6).for_each(|node| cluster.start(node));
        wait().await;
        assert_eq!(not_found(&cluster, 0).await, 0, "all nodes are back");
        totals.into_iter().filter(|total| *total == Ok(0)).count()
    })
}

#[test]
fn a_key_on_a_rack_that_is_down_is_not_reported_absent() {
    assert_eq!(missing_after_racks_fail_in_turn(), 0);
}

/// Fallbacks without a slot take the writes, and all owners return at once.
#[test]
fn owners_that_were_all_away_find_what_their_stand_ins_took() {
    let sim = Sim::new(6);
    let cluster = counters(&sim, Shape::of(6));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        cluster.partition(&[&[0, 1, 2], &[3, 4, 5]]);
        sim.sleep(Duration::from_secs(12)).await;
        count_all(&cluster, 0).await;
        cluster.heal();
        // The two sides cannot query each other until they detect that the partition has healed.
        sim.sleep(Duration::from_secs(2)).await;
        for node in [5, 3, 0] {
            assert_eq!(not_found(&cluster, node).await, 0, "through node {node}");
        }
        cluster.settle().await.unwrap();
    });
}

/// A request does not wait for a node that is marked down.
#[test]
fn a_question_to_one_replica_or_to_all_is_answered_when_a_node_dies() {
    let sim = Sim::new(7);
    let cluster = counters(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        count_all(&cluster, 0).await;
        let counts = cluster.node(0).await.table::<Count>();
        cluster.pause(2);
        let began = cluster.control().elapsed();
        let all = counts.all("key-1", Add { amount: 0 }).await.unwrap();
        let took = cluster.control().elapsed() - began;
        assert_eq!(all.len(), 3);
        assert!(took < Duration::from_secs(4), "simulated time: {took:?}");
    });
}

/// How many keys read as absent through the nodes that were cut off, although one owner has them all. The fallbacks
/// have lost their disks, and with them the hints.
fn missing_after_hints_were_lost(seed: u64) -> Vec<usize> {
    let sim = Sim::new(seed);
    let cluster = counters(&sim, Shape::of(5));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        cluster.partition(&[&[0, 1, 4], &[2, 3]]);
        sim.sleep(Duration::from_secs(12)).await;
        count_all(&cluster, 0).await;
        let members = cluster.node(0).await.status().members;
        [1, 4].into_iter().for_each(|node| cluster.wipe(node));
        cluster.heal();
        sim.sleep(Duration::from_secs(3)).await;
        let early = not_found_while_another_hangs(&cluster, 2, 0).await;
        for lost in [1, 4] {
            let member = members.iter().find(|member| member.name == TestCluster::name_of(lost));
            let node = member.expect("it was one").node;
            cluster.stage(Wish::Leave { node, forced: true }).await.expect("three of five decide");
        }
        cluster.commit().await.expect("three of five decide");
        [1, 4].into_iter().for_each(|lost| cluster.give_up(lost));
        while behind(&cluster, 2).await || behind(&cluster, 3).await {
            sim.sleep(Duration::from_secs(1)).await;
        }
        vec![early, not_found(&cluster, 2).await, not_found(&cluster, 3).await]
    })
}

/// Whether a node says that it may lack what it has missed.
async fn behind(cluster: &TestCluster, node: u32) -> bool {
    let name = TestCluster::name_of(node);
    cluster.node(node).await.status().members.iter().any(|member| member.name == name && member.behind)
}

#[test]
fn owners_whose_hints_were_lost_ask_the_others_until_they_have_been_compared() {
    // Whether both copies are asked before the one that has it depends on chance.
    for seed in 1..=5 {
        assert_eq!(missing_after_hints_were_lost(seed), [0, 0, 0], "seed {seed}");
    }
}

/// The machine that runs a clone of a node.
const COPY: u32 = 100;

/// The clone counts as a later run of the node, which goes out of service. The clone is unreachable, since the node
/// holds its address.
#[test]
fn two_nodes_answer_while_the_third_is_out_and_a_copy_of_it_runs() {
    let sim = Sim::new(9);
    let cluster = counters(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        count_all(&cluster, 0).await;
        sim.sleep(Duration::from_secs(5)).await;
        let control = cluster.control();
        control.disk(COPY).restore(&control.disk(2).snapshot());
        cluster.start_copy(COPY, 2);
        sim.sleep(Duration::from_secs(30)).await;
        assert!(!cluster.is_serving(2), "it has heard of the copy");
        let mut refused = Vec::new();
        for node in [0, 1] {
            let counts = cluster.node(node).await.table::<Count>();
            for key in 0..KEYS {
                let total = counts.get(format!("key-{key}"), Total).await;
                refused.extend(total.err().map(|error| format!("{node}, {key}: {error}")));
            }
        }
        assert_eq!(refused, [] as [String; 0]);
    });
}

/// No third node is left whose gossip would trigger another check.
#[test]
fn one_node_goes_on_when_the_other_is_out_because_of_a_copy_that_is_gone() {
    let sim = Sim::new(10);
    let cluster = counters(&sim, Shape::of(2));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(5)).await;
        let control = cluster.control();
        control.disk(COPY).restore(&control.disk(1).snapshot());
        cluster.start_copy(COPY, 1);
        sim.sleep(Duration::from_secs(6)).await;
        cluster.kill(COPY);
        sim.sleep(Duration::from_secs(30)).await;
        assert!(!cluster.is_serving(1), "it has heard of the copy");
        count_all(&cluster, 0).await;
    });
}
