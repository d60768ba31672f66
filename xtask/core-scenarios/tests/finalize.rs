//! Finalizing an upgrade, and which new clusters begin finalized.

use crate::counter::Count;
use rondel_core::{
    consensus::FORMAT_OF_DELIVERY,
    node::{Builder, ChangeError},
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

/// Every member has heard of a release or a committed change by then.
const GOSSIPED: Duration = Duration::from_secs(5);

fn current(node: Builder) -> Builder {
    node.table::<Count>(Storage::Durable)
}

fn previous(node: Builder) -> Builder {
    current(node).with_previous_formats()
}

/// Forms a cluster of `nodes`, of which `old` run the previous release.
fn run(nodes: u32, old: &[u32], scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), current);
    old.iter().for_each(|node| cluster.install(*node, previous));

    sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await;
    });
}

async fn assert_finalized(cluster: &TestCluster, expected: bool) {
    for node in cluster.nodes() {
        assert_eq!(cluster.node(node).await.is_finalized(), expected, "node {node}");
    }
}

#[test]
fn a_new_cluster_is_finalized_when_it_first_serves() {
    for nodes in [1, 3, 7] {
        run(nodes, &[], async |cluster| {
            assert_finalized(cluster, true).await;
            assert!(!cluster.node(0).await.operator().can_finalize());
        });
    }
}

#[test]
fn a_cluster_with_an_initial_member_of_the_previous_release_forms_unfinalized() {
    for old in [&[0][..], &[2], &[1, 2]] {
        run(3, old, async |cluster| {
            cluster.control().sleep(GOSSIPED).await;
            assert_finalized(cluster, false).await;
        });
    }
}

#[test]
fn an_earlier_format_ends_by_itself_and_leaves_a_downgrade_possible() {
    run(3, &[0, 1, 2], async |cluster| {
        assert!(!cluster.node(1).await.has_format(FORMAT_OF_DELIVERY));

        cluster.upgrade(0, current).await.unwrap();
        cluster.control().sleep(GOSSIPED * 4).await;
        assert!(cluster.node(1).await.has_format(FORMAT_OF_DELIVERY));

        cluster.upgrade(0, previous).await.unwrap();
        assert_finalized(cluster, false).await;
    });
}

#[test]
fn finalize_names_the_members_that_are_not_upgraded_and_then_lasts() {
    run(3, &[0, 1, 2], async |cluster| {
        for node in [0, 1, 2] {
            cluster.upgrade(node, current).await.unwrap();
        }
        cluster.upgrade(1, previous).await.unwrap();
        cluster.control().sleep(GOSSIPED).await;
        let node = cluster.node(0).await;

        assert!(!node.operator().can_finalize());
        let refusal = node.operator().finalize().await.unwrap_err();
        assert!(matches!(&refusal, ChangeError::Refused(why) if why.contains(": node-1.")), "{refusal}");

        cluster.upgrade(1, current).await.unwrap();
        cluster.control().sleep(GOSSIPED).await;
        assert!(node.operator().can_finalize());
        assert_finalized(cluster, false).await;

        // A member that has reported its release need not be up.
        cluster.kill(2);
        for _ in 0..2 {
            node.operator().finalize().await.unwrap();
            assert!(node.is_finalized());
        }
        cluster.nodes().into_iter().for_each(|node| cluster.restart(node));
        cluster.settle().await.unwrap();
        assert_finalized(cluster, true).await;
    });
}

#[test]
fn a_member_that_missed_finalizing_learns_nothing_until_it_runs_this_release() {
    run(3, &[0, 1, 2], async |cluster| {
        for node in [0, 1, 2] {
            cluster.upgrade(node, current).await.unwrap();
        }
        cluster.control().sleep(GOSSIPED).await;
        cluster.kill(2);
        cluster.node(0).await.operator().finalize().await.unwrap();

        cluster.install(2, previous);
        cluster.start(2);
        cluster.control().sleep(GOSSIPED * 6).await;
        assert!(!cluster.running(2).unwrap().is_finalized());

        cluster.upgrade(2, current).await.unwrap();
        cluster.settle().await.unwrap();
        assert_finalized(cluster, true).await;
    });
}

#[test]
fn a_finalized_cluster_refuses_a_node_of_the_previous_release() {
    run(3, &[], async |cluster| {
        cluster.install(3, previous);
        cluster.admit(3).await.unwrap();
        cluster.control().sleep(GOSSIPED).await;

        let refusal = cluster.refusal(3).unwrap();
        assert!(
            refusal.contains("writes format 12 and this node reads up to 11: upgrade the node"),
            "{refusal}"
        );
    });
}

#[test]
fn a_recovered_cluster_stays_finalized() {
    run(3, &[], async |cluster| {
        cluster.give_up(1);
        cluster.give_up(2);
        cluster.control().sleep(Duration::from_secs(60)).await;

        cluster.node(0).await.operator().recover().await.unwrap();
        assert_finalized(cluster, true).await;
    });
}
