//! Tests of exchanges that begin with a summary.

use super::*;
use crate::membership::forming::FORMAT_READ;
use rondel_proto::id::StoreId;

fn facts_of(index: usize) -> Facts {
    Facts { store: StoreId(index as u128), format: FORMAT_READ, ..facts(1, index as u64, 1) }
}

/// Returns members that know each other's facts.
fn converged(count: usize) -> Vec<Gossip> {
    let member = |index: usize| {
        let mut gossip = Gossip::new(NodeId(index as u128), facts_of(index)).unwrap();
        gossip.set_members((0..count as u128).map(NodeId));
        gossip
    };
    let mut nodes: Vec<Gossip> = (0..count).map(member).collect();
    for at in 0..2 * count {
        summarized(&mut nodes, at % count, (at + 1) % count);
    }
    assert!(nodes.iter().all(|node| node.iter().count() == count));
    nodes
}

/// Runs an exchange, and returns the number of stamps sent; `None` if it ended with the summary.
fn summarized(nodes: &mut [Gossip], from: usize, to: usize) -> Option<usize> {
    let (from, to) = pair(nodes, from, to);
    let reply = to.handle_summary(&travel(&from.summary()), 0);
    let digest = from.handle_summary_reply(&travel(&reply))?;
    let answer = to.handle_partial_digest(&travel(&digest), 0);
    if let Some(delta) = from.handle_answer(travel(&answer)) {
        to.handle_delta(travel(&delta));
    }
    Some(digest.stamps.len())
}

#[test]
fn only_the_shard_of_a_changed_member_is_compared() {
    let mut nodes = converged(64);
    assert_eq!(summarized(&mut nodes, 0, 1), None);
    nodes[1].update_own(Facts { epoch: Epoch(2), ..facts_of(1) }, 0).unwrap();
    for (from, to) in [(0, 1), (1, 2)] {
        assert_eq!(summarized(&mut nodes, from, to), Some(16));
        assert_eq!(view(&nodes[from]), view(&nodes[to]));
    }
}

#[test]
fn batch_counts_are_relayed_without_changing_the_facts() {
    let mut nodes = converged(16);
    nodes[0].update_own(facts_of(0), 77).unwrap();
    for at in 0..15 {
        assert_eq!(summarized(&mut nodes, at, at + 1), None);
    }
    let count = BatchCount { store: StoreId(0), boot: 1, batches: 77 };
    assert!(nodes.iter().all(|node| node.summary().batches.contains(&count)));
}

#[test]
fn batch_counts_stay_in_the_facts_while_a_member_runs_an_earlier_release() {
    let mut nodes = converged(3);
    nodes[2].set_own(Facts { format: 6, ..facts_of(2) }).unwrap();
    summarized(&mut nodes, 0, 2);
    nodes[0].update_own(facts_of(0), 77).unwrap();
    let answer = nodes[0].handle_digest(&Digest { stamps: Vec::new() }, 0);
    assert_eq!(answer.delta.iter().find(|entry| entry.node == NodeId(0)).unwrap().batches(), Some(77));
}

#[test]
fn a_listening_node_reports_nothing_and_learns_of_its_earlier_run() {
    let mut nodes = converged(3);
    nodes[0].update_own(Facts { epoch: Epoch(2), ..facts_of(0) }, 77).unwrap();
    summarized(&mut nodes, 0, 1);
    nodes[0] = Gossip::new(NodeId(0), Facts { boot: 2, ..facts_of(0) }).unwrap();
    nodes[0].set_members((0..3).map(NodeId));
    nodes[0].listen(true);
    assert_eq!((nodes[0].summary().own, nodes[0].summary().batches), (None, Vec::new()));
    summarized(&mut nodes, 0, 1);
    assert_eq!((nodes[0].batches_before(), nodes[1].facts(NodeId(0)).unwrap().boot), (77, 1));
}

#[test]
fn a_new_hinted_owner_is_published_at_once_and_a_new_count_later() {
    let mut nodes = converged(32);
    let mut publish = |hints: &[(NodeId, u64)]| {
        nodes[0].update_own(Facts { hints: hints.to_vec(), ..facts_of(0) }, 0).unwrap();
        nodes[0].own().facts.hints == hints
    };
    assert!(publish(&[(A, 1)]));
    assert_eq!((1..100).find(|_| publish(&[(A, 9)])), Some(16));
    assert!(publish(&[(A, 9), (B, 1)]) && publish(&[]));
}

#[test]
fn a_clash_spreads_between_nodes_with_equal_digests() {
    let mut nodes = converged(3);
    let clone = Entry { node: NodeId(0), version: 1, facts: Facts { nonce: 99, ..facts_of(0) } };
    nodes[1].handle_delta(Delta { entries: vec![clone] });
    assert_eq!(nodes[1].summary().hash, nodes[2].summary().hash);
    summarized(&mut nodes, 2, 1);
    assert!(events(&mut nodes[2]).contains(&Event::Clash { node: NodeId(0), boot: 1, nonce: 99 }));
}

#[test]
fn impossible_shard_counts_are_harmless() {
    let mut nodes = converged(2);
    let reply = SummaryReply { shards: vec![1; 65], own: None, batches: Vec::new(), clock_ms: 0 };
    assert_eq!(nodes[0].handle_summary_reply(&reply), None);
    for shard_count in [0, u8::MAX] {
        let digest = PartialDigest { shard_count, shards: u64::MAX, stamps: Vec::new() };
        assert_eq!(nodes[0].handle_partial_digest(&digest, 0).delta.len(), 2);
    }
}

#[test]
fn no_member_is_ignored_however_many_there_are() {
    let mut gossip = Gossip::new(NodeId(0), facts_of(0)).unwrap();
    gossip.set_members((0..2_000).map(NodeId));
    gossip
        .handle_delta(Delta { entries: vec![Entry { node: NodeId(1_999), version: 1, facts: facts_of(1) }] });
    assert!(gossip.facts(NodeId(1_999)).is_some());
}
