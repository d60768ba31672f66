//! Splits between simulated owners. The model is the plain difference of their rows.

use super::placed::{self, DIGESTS_COMPUTED, LEAF, Placed, spread};
use crate::{
    anti_entropy::{
        compare::{Part, Source},
        split::{FANOUT, fetch, serve},
    },
    handoff::transfer::{Transfer, TransferKind},
    reply::FailureCode,
    ring::REPLICAS_MAX,
    testing::{Shape, Sim, TestCluster},
    vnode::master::core_message,
};
use futures_util::future::join_all;
use rondel_proto::{frame::Head, id::Position};
use std::time::Duration;

/// Runs a scenario on two nodes that have rows at `common`, and whose anti-entropy runs only when asked.
fn simulate(can_split: bool, common: &[u64], scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(2), move |node| {
        let node = node.service::<Placed>(()).without_anti_entropy();
        if can_split { node } else { node.without_message(core_message::SPLIT_LEAF) }
    });
    sim.run_until(async {
        cluster.form().await;
        join_all([0, 1].map(|node| placed::write(&cluster, node, common, 1))).await;
        // The first comparison opens the connection.
        assert_eq!(fetch_leaves(&cluster).await, 0);
        scenario(&cluster).await;
    });
}

/// Makes node 0 fetch the last two leaves from node 1.
async fn fetch_leaves(cluster: &TestCluster) -> u64 {
    let node = cluster.node(0).await;
    let shared = node.shared();
    let topology = shared.topology().unwrap();
    let partition = topology.partition(Position(LEAF));
    let other = topology.slots(partition).owners(REPLICAS_MAX).find(|owner| owner.node != shared.me);

    let transfer = Transfer {
        shared,
        topology: &topology,
        from: Source::owner(&topology, partition, other.unwrap()),
        part: Part { service: 0, partition, slot: 1 },
        first: Position(LEAF),
        last: Position(u64::MAX),
        own_slots: topology.my_slots(partition),
        why: TransferKind::Exchange,
    };
    fetch(&transfer).await.unwrap()
}

/// Returns the bytes that both nodes send to repair one of a leaf's `rows` rows.
fn bytes_to_repair_one_of(rows: usize, can_split: bool) -> u64 {
    let common = spread(rows);
    let mut bytes = 0;
    simulate(can_split, &common, async |cluster| {
        let sent = || cluster.control().net().sent(0).bytes + cluster.control().net().sent(1).bytes;
        cluster.control().sleep(Duration::from_secs(2)).await;
        placed::write(cluster, 1, &common[..1], 2).await;

        let before = sent();
        DIGESTS_COMPUTED.set(0);
        assert_eq!(fetch_leaves(cluster).await, 1);
        bytes = sent() - before;
        assert!(DIGESTS_COMPUTED.get() < 10, "equal rows are compared by their stored digests");
    });
    bytes
}

#[test]
fn one_differing_key_in_a_leaf_of_15_000_rows_costs_less_than_4_kb() {
    let bytes = bytes_to_repair_one_of(15_000, true);
    assert!(bytes < 4_000, "{bytes}");
}

#[test]
fn a_peer_of_an_earlier_release_gets_all_digests() {
    let bytes = bytes_to_repair_one_of(1_000, false);
    assert!(bytes > 8_000, "{bytes}");
}

#[test]
fn splits_find_exactly_the_rows_that_differ() {
    // Distances of every magnitude make deep splits, down to the 300 keys at the ring's last position.
    let mut rng = fastrand::Rng::with_seed(7);
    let mut skewed = || u64::MAX - (rng.u64(..) >> rng.u32(15..64));
    let mut common = spread(400);
    common.extend((0..600).map(|_| skewed()).chain([u64::MAX; 300]));

    simulate(true, &common, async |cluster| {
        let edges = (42..=48).step_by(6).flat_map(|bits| [LEAF + (1 << bits) - 1, LEAF + (1 << bits)]);
        let mut rounds = vec![edges.chain([LEAF, u64::MAX]).collect(), spread(200)];
        rounds.extend((1..12).map(|count| (0..count).map(|_| skewed()).collect()));

        for (bytes, changed) in (2..).zip(rounds) {
            placed::write(cluster, 1, &changed, bytes).await;
            assert_eq!(fetch_leaves(cluster).await, changed.len() as u64, "{changed:x?}");
        }
    });
}

#[test]
fn a_split_of_a_bad_range_or_another_partition_version_is_refused() {
    simulate(true, &[], async |cluster| {
        let node = cluster.node(0).await;
        let topology = node.shared().topology().unwrap();
        let ver = topology.ver(topology.partition(Position(LEAF)));
        let mut head = Head { ver, position: Position(LEAF + 1), ..Head::of(0, core_message::SPLIT_LEAF) };
        let ask = async |head: Head, last: u64| {
            let body = [&last.to_le_bytes()[..], &[0]].concat().into();
            serve(node.shared(), 0, &head, body).await.map(|sums| sums.len()).map_err(|failure| failure.code)
        };

        assert_eq!(ask(head, LEAF + 1).await, Ok(8 * FANOUT));
        assert_eq!(ask(head, LEAF).await, Err(FailureCode::BadRequest));
        assert_eq!(ask(head, u64::MAX).await, Err(FailureCode::BadRequest));
        head.ver.0 += 1;
        assert_eq!(ask(head, LEAF + 1).await, Err(FailureCode::NotReady));
    });
}
