//! Version vector pruning: when a frequently written key may drop the actors of restarted nodes.

use crate::kv::harness::{Nodes, alone_texts, bucket, insist, read, with_all};
use rondel_core::{node::NodeConfig, ring::position_of, testing::Shape};
use std::{future::Future, time::Duration};

const REAP_AFTER: Duration = Duration::from_secs(60);
/// Longer than failure detection takes.
const MISSED: Duration = Duration::from_secs(12);
/// More than a vector may have for long.
const RESTARTS: u32 = 20;

fn set_up(config: &mut NodeConfig) {
    config.exchange_every = Duration::from_secs(10);
    config.reap_after = REAP_AFTER;
    config.deadline_max = Duration::from_secs(10);
}

fn with<F: Future<Output = ()>>(nodes: u32, test: impl FnOnce(Nodes) -> F) {
    with_all(321, Shape::of(nodes), set_up, test);
}

/// Reads and rewrites the key, and returns the size of the causal context.
async fn go_on(nodes: &Nodes, by: u32, text: &str) -> usize {
    let client = nodes.client(by).await;
    let seen = read(nodes, &client).await;
    insist(nodes, &client, text, seen.as_ref()).await;
    seen.map_or(0, |read| read.context.to_bytes().len())
}

/// Restarts the coordinator before each write.
async fn go_on_through_restarts(nodes: &Nodes, these: &[u32]) {
    for number in 0..RESTARTS {
        these.iter().for_each(|node| nodes.restart(*node));
        go_on(nodes, these[0], &format!("restart {number}")).await;
    }
}

/// Long enough for two looks and what lies between them, without a rest of half as long as it takes an item to settle.
async fn go_on_for_long(nodes: &Nodes, these: &[u32]) -> usize {
    let mut bytes = 0;
    for number in 0..30 {
        bytes = go_on(nodes, these[number % these.len()], &format!("write {number}")).await;
        nodes.control().sleep(REAP_AFTER / 6).await;
    }
    bytes
}

#[test]
fn a_key_that_is_written_all_the_time_forgets_who_wrote_it_long_ago() {
    with(3, |nodes| async move {
        go_on_through_restarts(&nodes, &[0, 1, 2]).await;
        let long = go_on(&nodes, 0, "long").await;
        let short = go_on_for_long(&nodes, &[0, 1, 2]).await;
        assert!(short + 16 * 8 < long, "{short} bytes; there were {long}");
        nodes.come_to_rest().await;
        for node in 0..3 {
            assert_eq!(alone_texts(&nodes, node).await, ["write 29"]);
        }
    });
}

/// A fallback holds an old value, and is cut off while the key is rewritten repeatedly.
async fn a_stand_in_is_cut_off(nodes: Nodes) -> Vec<String> {
    let owners = nodes.owners_of(position_of(&[bucket().kind(), bucket().name(), b"k"]));
    nodes.kill(owners[0]);
    nodes.control().sleep(MISSED).await;
    go_on(&nodes, owners[1], "old").await;
    // Two owners form a quorum, so the write to the fallback may still be in flight.
    nodes.control().sleep(MISSED).await;
    let mut keeper = None;
    for node in (0..5).filter(|node| !owners.contains(node)) {
        if !alone_texts(&nodes, node).await.is_empty() {
            keeper = Some(node);
        }
    }
    nodes.isolate(keeper.expect("somebody stands in"));
    nodes.start(owners[0]);
    nodes.control().sleep(MISSED).await;
    go_on_through_restarts(&nodes, &owners).await;
    go_on_for_long(&nodes, &owners).await;
    nodes.heal();
    nodes.come_to_rest().await;
    alone_texts(&nodes, owners[0]).await
}

#[test]
fn nothing_is_forgotten_that_somebody_has_an_older_copy_of() {
    with(5, async |nodes| assert_eq!(a_stand_in_is_cut_off(nodes).await, ["write 29"]));
}
