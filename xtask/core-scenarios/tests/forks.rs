//! Voters that are restored from older disks: they abstain if they find that out, and otherwise the fork is detected and
//! can be resolved.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use crate::counter::{Add, Count, Total};
use rondel_core::{
    consensus::{PropertySet, Wish},
    node::ChangeError,
    request::Need,
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::time::Duration;

const KEYS: u32 = 40;
/// Long enough for failure detection, gossip and a survey.
const SETTLE: Duration = Duration::from_secs(20);

fn run(seed: u64, test: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(seed);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(SETTLE).await;
        decide(&cluster, 0, "shared").await.unwrap();
        test(&cluster).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

async fn settle(cluster: &TestCluster) {
    cluster.control().sleep(SETTLE).await;
}

async fn decide(cluster: &TestCluster, node: u32, name: &str) -> Result<(), ChangeError> {
    let set = |_: Option<&PropertySet>| Ok(Some(PropertySet::new(1, vec![1])));
    cluster.node(node).await.properties_of("test").change(name, set).await
}

/// The names that a node holds for decided.
async fn decided(cluster: &TestCluster, node: u32) -> Vec<String> {
    let sets = cluster.node(node).await.properties_of("test").current();
    let mut names: Vec<String> = sets.iter().map(|(name, _)| name.to_owned()).collect();
    names.sort();
    names
}

async fn count_all(cluster: &TestCluster, node: u32) {
    let counts = cluster.node(node).await.table::<Count>();
    for key in 0..KEYS {
        counts.update(format!("key-{key}"), Add { amount: 1 }).await.unwrap();
    }
}

async fn assert_totals(cluster: &TestCluster, expected: u64) {
    let counts = cluster.node(0).await.table::<Count>();
    for key in 0..KEYS {
        let total = counts.get(format!("key-{key}"), Total).need(Need::All).await.unwrap();
        assert_eq!(total, expected, "key {key}");
    }
}

/// Nodes 0 and 1 decide `first` while node 2 is down. Node 0 then stops, and node 1 is restored to a disk from before
/// that decision. If `is_witnessed`, node 2 has seen node 1 run later than that disk.
async fn roll_back_a_voter_that_stays_down(cluster: &TestCluster, is_witnessed: bool) {
    let disk = cluster.control().disk(1);
    settle(cluster).await;
    cluster.kill(1);
    if !is_witnessed {
        cluster.kill(2);
    }
    let image = disk.snapshot();
    cluster.start(1);
    settle(cluster).await;
    count_all(cluster, 0).await;
    settle(cluster).await;
    if is_witnessed {
        // Long enough for node 2 to write what it has heard to its disk.
        cluster.control().sleep(Duration::from_secs(120)).await;
        cluster.kill(2);
        settle(cluster).await;
    }
    decide(cluster, 0, "first").await.unwrap();
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    disk.restore(&image);
}

/// As [`roll_back_a_voter_that_stays_down`], and then starts nodes 1 and 2.
async fn roll_back_a_voter(cluster: &TestCluster, is_witnessed: bool) {
    roll_back_a_voter_that_stays_down(cluster, is_witnessed).await;
    [2, 1].into_iter().for_each(|node| cluster.start(node));
    settle(cluster).await;
}

/// Forks the state: node 0 has `first`, and nodes 1 and 2 have `names`.
async fn fork(cluster: &TestCluster, names: &[&str]) {
    roll_back_a_voter(cluster, false).await;
    for name in names {
        decide(cluster, 2, name).await.unwrap();
    }
    cluster.start(0);
    settle(cluster).await;
}

async fn assert_forked(cluster: &TestCluster) {
    for node in 0..3 {
        assert!(cluster.node(node).await.operator().fork().is_some(), "node {node}");
        let why = decide(cluster, node, "meanwhile").await.unwrap_err().to_string();
        assert!(why.contains("resolve-fork"), "node {node}: {why}");
    }
}

async fn assert_one_state(cluster: &TestCluster, names: &[&str]) {
    settle(cluster).await;
    for node in 0..3 {
        assert_eq!(decided(cluster, node).await, names, "node {node}");
        let member = cluster.node(node).await;
        assert_eq!(
            (member.operator().fork(), member.operator().is_unconfirmed(), cluster.refusal(node)),
            (None, false, None)
        );
    }
}

#[test]
fn a_voter_that_learns_of_its_rollback_abstains_until_it_has_caught_up() {
    run(1, async |cluster| {
        roll_back_a_voter(cluster, true).await;
        assert!(cluster.node(1).await.operator().is_unconfirmed());
        decide(cluster, 2, "second").await.unwrap_err();
        cluster.restart(1);
        settle(cluster).await;
        decide(cluster, 1, "second").await.unwrap_err();
        cluster.start(0);
        assert_one_state(cluster, &["first", "shared"]).await;
        cluster.kill(0);
        settle(cluster).await;
        decide(cluster, 2, "third").await.expect("the confirmed voter is part of the majority");
    });
}

#[test]
fn a_voter_that_starts_alone_asks_a_witness_before_it_votes() {
    for (seed, proposer) in [(11, 1), (12, 1), (13, 2), (14, 2)] {
        run(seed, async |cluster| {
            roll_back_a_voter_that_stays_down(cluster, true).await;
            cluster.isolate(1);
            [2, 1].into_iter().for_each(|node| cluster.start(node));
            settle(cluster).await;

            cluster.heal();
            while !cluster.seen_up_by(proposer).contains(&(3 - proposer)) {
                cluster.control().sleep(Duration::from_millis(5)).await;
            }
            decide(cluster, proposer, "second").await.unwrap_err();

            assert!(cluster.node(1).await.operator().is_rolled_back());
            cluster.start(0);
            assert_one_state(cluster, &["first", "shared"]).await;
        });
    }
}

#[test]
fn a_majority_of_rolled_back_voters_is_confirmed_by_a_unanimous_ballot() {
    run(2, async |cluster| {
        let control = cluster.control();
        let images = [1, 2].map(|node| (node, control.disk(node).snapshot()));
        count_all(cluster, 0).await;
        decide(cluster, 0, "first").await.unwrap();
        settle(cluster).await;
        for (node, image) in &images {
            cluster.kill(*node);
            control.disk(*node).restore(image);
        }
        [1, 2].into_iter().for_each(|node| cluster.start(node));
        settle(cluster).await;
        decide(cluster, 1, "second").await.unwrap();
        assert_one_state(cluster, &["first", "second", "shared"]).await;
    });
}

#[test]
fn a_fork_is_detected_at_equal_and_unequal_epochs_and_after_restarts() {
    for (seed, names) in [(3, &["a"][..]), (4, &["a", "b", "c"])] {
        run(seed, async |cluster| {
            fork(cluster, names).await;
            assert_forked(cluster).await;
            count_all(cluster, 2).await;
            (0..3).for_each(|node| cluster.kill(node));
            [1, 2].into_iter().for_each(|node| cluster.start(node));
            settle(cluster).await;
            assert!(
                cluster.node(1).await.operator().fork().is_some(),
                "the other branch is down, and not forgotten"
            );
            cluster.start(0);
            settle(cluster).await;
            assert_forked(cluster).await;
        });
    }
}

#[test]
fn a_fork_is_resolved_in_either_branch_and_the_dropped_changes_are_listed() {
    for (keep, asked, kept, dropped) in [(0, 2, "first", "second"), (1, 0, "second", "first")] {
        run(5, async |cluster| {
            fork(cluster, &["second"]).await;
            count_all(cluster, 2).await;
            let (operator, keep) = (cluster.node(asked).await, cluster.node(keep).await.node());
            let planned = operator.operator().resolve_fork(keep, true).await.unwrap();
            assert_forked(cluster).await;

            let resolution = operator.operator().resolve_fork(keep, false).await.unwrap();
            assert_eq!(resolution, planned);
            let [branch] = &resolution.dropped[..] else { panic!("{resolution:?}") };
            let lost = branch.differences.iter().filter(|difference| difference.kept.is_none());
            assert_eq!(lost.map(|it| it.name.clone()).collect::<Vec<_>>(), [format!("test/{dropped}")]);
            assert_one_state(cluster, &[kept, "shared"]).await;
            decide(cluster, 0, "then").await.unwrap();
            assert_one_state(cluster, &[kept, "shared", "then"]).await;
            cluster.settle().await.unwrap();
            assert_totals(cluster, 2).await;
            let needless =
                cluster.node(0).await.operator().resolve_fork(keep, false).await.unwrap_err().to_string();
            assert!(needless.contains("no fork to resolve"), "{needless}");
        });
    }
}

#[test]
fn a_node_that_is_down_during_the_resolution_adopts_the_state_when_it_returns() {
    run(6, async |cluster| {
        fork(cluster, &["second"]).await;
        cluster.kill(0);
        let operator = cluster.node(1).await;
        let resolution = operator.operator().resolve_fork(operator.node(), false).await.unwrap();
        assert_eq!(resolution.pending, [TestCluster::name_of(0)]);
        cluster.start(0);
        assert_one_state(cluster, &["second", "shared"]).await;
    });
}

#[test]
fn branches_that_place_data_differently_lose_no_write() {
    run(7, async |cluster| {
        // The first change of members raises the state's format, which needs all of them.
        let first = cluster.node(0).await;
        first.operator().stage(Wish::SetCapacity { node: first.node(), capacity: 200 }).await.unwrap();
        first.operator().clear_staged().await.unwrap();
        drop(first);
        roll_back_a_voter(cluster, false).await;
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        settle(cluster).await;
        count_all(cluster, 3).await;
        cluster.start(0);
        settle(cluster).await;
        let why = cluster.refusal(0).expect("its ring is not the majority's");
        assert!(why.contains("resolve-fork"), "{why}");
        assert_eq!(cluster.refusal(1), None);

        let operator = cluster.node(2).await;
        let resolution = operator.operator().resolve_fork(operator.node(), false).await.unwrap();
        assert_eq!(resolution.to_restart, [TestCluster::name_of(0)]);
        cluster.restart(0);
        assert_one_state(cluster, &["shared"]).await;
        cluster.settle().await.unwrap();
        assert_totals(cluster, 2).await;
    });
}
