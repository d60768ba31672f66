//! The counterexamples for the rules of registers on moving slots and partition versions.

use super::*;
use rondel_core::{consensus::Wish, ring::Position, testing::Link};
use std::{cell::Cell, collections::BTreeSet, path::Path};

const SHORT: Duration = Duration::from_millis(100);
/// The node that joins a cluster of three.
const NEWCOMER: u32 = 3;

fn delayed(latency: Duration) -> Link {
    Link { latency_min: latency, latency_max: latency, ..Link::perfect() }
}

/// Starts moving the slots of `old` to the newcomer, which has joined.
async fn replace(cluster: &TestCluster, old: u32) {
    let (old, new) = (cluster.node(old).await.node(), cluster.node(NEWCOMER).await.node());
    cluster.stage(Wish::Replace { old, new, forced: false }).await.unwrap();
    cluster.commit().await.unwrap();
}

#[test]
fn a_write_during_a_move_reaches_the_new_owner() {
    run(3, async |cluster| {
        let ([a, b, c], net) = (owners(cluster), cluster.control().net());
        set(cluster, a, 0).await;
        cluster.join(NEWCOMER).await;
        // The coordinator's writes miss b, and take longer to reach the newcomer than its copy and switch take.
        net.set_link(a, NEWCOMER, delayed(SHORT * 5));
        net.set_link(NEWCOMER, c, delayed(SHORT / 4));
        replace(cluster, c).await;
        net.block_ephemeral_ports();
        net.cut(a, b);
        let (numbers, mut acknowledged) = (numbers(cluster, a).await.timeout(SHORT), 0);
        while cluster.owners_of(Number::position(KEY.as_bytes())).contains(&c) {
            acknowledged = numbers.alter(KEY, &Increment {}).await.unwrap_or(acknowledged);
            wait(cluster, SHORT / 10).await;
        }
        cluster.kill(a);
        cluster.restart(NEWCOMER);
        wait(cluster, DETECTED).await;
        assert!(get(cluster, b).await.unwrap() >= Some(acknowledged));
    });
}

#[test]
fn a_ballot_from_before_a_move_loses_to_later_ones() {
    run(3, async |cluster| {
        let ([a, b, c], net) = (owners(cluster), cluster.control().net());
        set(cluster, a, 1).await;
        cluster.join(NEWCOMER).await;
        cluster.isolate(b);
        // After its restart, a uses rounds far above those of b. Only c promises one, and only a accepts its value.
        cluster.restart(a);
        wait(cluster, DETECTED).await;
        numbers(cluster, a).await.set("other", &number(0)).await.unwrap();
        net.set_link(a, c, delayed(SHORT * 2));
        let written = numbers(cluster, a).await.timeout(SHORT * 3).alter(KEY, &Increment {}).await;
        assert_eq!(written, Err(RegisterError::Unknown));
        cluster.kill(a);
        cluster.restart(c);
        net.reset_links();
        cluster.heal();
        cluster.node(c).await.serving().await.unwrap();
        wait(cluster, DETECTED).await;
        cluster.node(b).await.operator().confirm_voters().await.unwrap();
        replace(cluster, c).await;
        wait(cluster, DETECTED * 2).await;
        for expected in [2, 3] {
            assert_eq!(numbers(cluster, b).await.alter(KEY, &Increment {}).await, Ok(expected));
        }
        cluster.start(a);
        wait(cluster, DETECTED).await;
        cluster.kill(NEWCOMER);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, b).await, Ok(Some(3)));
    });
}

/// The new version is what ends the ballots that count the lost vote. Tokens show it in their upper half.
#[test]
fn a_repair_raises_the_partition_version() {
    run_with_values_in_log(3, async |cluster| {
        const VALUE: u64 = 0x5eed_f00d_cafe_d00d;
        let [a, b, _] = owners(cluster);
        let before = set(cluster, a, VALUE).await;
        wait(cluster, SHORT).await;
        cluster.node(b).await.shutdown().await;
        cluster.kill(b);
        let is_of_store = |path: &Path| path.iter().any(|part| part == "store");
        assert!(cluster.control().disk(b).flip_bits_of(&VALUE.to_le_bytes(), is_of_store) > 0);
        cluster.start(b);
        assert_eq!(get(cluster, b).await, Ok(Some(VALUE)));
        wait(cluster, DETECTED).await;
        assert!(set(cluster, a, 2).await >> 32 > before >> 32);
    });
}

#[test]
fn no_node_holds_two_replicas_of_a_partition_while_a_member_leaves() {
    for leaver in 0..4 {
        run(4, async |cluster| {
            let observer = cluster.node((leaver + 1) % 4).await;
            let (has_left, mut fewest) = (Cell::new(false), 3);
            let leave = async {
                cluster.leave(leaver).await.unwrap();
                cluster.left(leaver).await;
                has_left.set(true);
            };
            let watch = async {
                while !has_left.get() {
                    for partition in 0..16 {
                        let owners = observer.owners_of(Position(partition << 60));
                        fewest = owners.into_iter().collect::<BTreeSet<_>>().len().min(fewest);
                    }
                    wait(cluster, Duration::from_millis(1)).await;
                }
            };
            tokio::join!(leave, watch);
            assert_eq!(fewest, 3, "while node {leaver} leaves");
        });
    }
}
