//! The voters of the consensus log in a cluster that uses registers: every restart counts as a possible rollback.

use super::*;
use rondel_core::{consensus::PropertySet, node::ChangeError};

async fn change(cluster: &TestCluster, node: u32, name: &str) -> Result<(), ChangeError> {
    let set = |_: Option<&PropertySet>| Ok(Some(PropertySet::new(1, vec![1])));
    cluster.node(node).await.properties_of("test").change(name, set).await
}

#[test]
fn an_undetected_rollback_does_not_fork_the_cluster_state() {
    run(3, async |cluster| {
        set(cluster, 0, 1).await;
        cluster.isolate(2);
        wait(cluster, DETECTED).await;
        let image = cluster.control().disk(1).snapshot();
        change(cluster, 0, "first").await.unwrap();
        cluster.kill(0);
        cluster.kill(1);
        cluster.control().disk(1).restore(&image);
        cluster.start(1);
        cluster.heal();
        wait(cluster, DETECTED).await;
        assert!(
            !cluster.node(1).await.operator().is_rolled_back(),
            "no running member knows of the rollback"
        );
        assert!(change(cluster, 2, "second").await.is_err());
    });
}

#[test]
fn the_voters_confirm_each_other_after_a_power_cut() {
    run(3, async |cluster| {
        set(cluster, 0, 1).await;
        cluster.nodes().into_iter().for_each(|node| cluster.restart(node));
        assert_eq!(get(cluster, 1).await, Ok(Some(1)));
        change(cluster, 2, "after").await.unwrap();
        wait(cluster, DETECTED).await;
        for node in cluster.nodes() {
            assert!(!cluster.node(node).await.operator().is_unconfirmed());
        }
    });
}

#[test]
fn an_operator_confirms_a_restarted_voter_while_another_is_down() {
    run(3, async |cluster| {
        set(cluster, 0, 1).await;
        cluster.kill(0);
        cluster.restart(1);
        wait(cluster, DETECTED).await;
        set(cluster, 1, 2).await;
        let blocked = change(cluster, 1, "blocked").await.unwrap_err();
        assert!(blocked.to_string().contains("rondel cluster confirm"), "{blocked}");
        assert_eq!(
            cluster.node(2).await.operator().confirm_voters().await.unwrap(),
            [cluster.node(1).await.node()]
        );
        change(cluster, 1, "confirmed").await.unwrap();
    });
}

#[test]
fn registers_are_enabled_only_while_all_members_are_up() {
    run(4, async |cluster| {
        cluster.kill(3);
        let written = numbers(cluster, 0).await.set(KEY, &number(1)).await;
        assert!(matches!(written, Err(RegisterError::NotEnabled(why)) if why.contains("node-3")));
        assert!(!cluster.node(0).await.uses_registers());
        cluster.start(3);
        wait(cluster, DETECTED).await;
        set(cluster, 0, 1).await;
    });
}

#[test]
fn restarted_voters_are_confirmed_while_another_keeps_proposing() {
    run(3, async |cluster| {
        set(cluster, 0, 1).await;
        cluster.kill(1);
        cluster.kill(2);

        // Each proposal fails for lack of confirmed voters, and raises the round that node 0 has promised.
        let proposers = ["a", "b", "c", "d", "e", "f", "g", "h"]
            .map(async |name| while change(cluster, 0, name).await.is_err() {});
        let restart = async {
            wait(cluster, DETECTED).await;
            cluster.start(1);
            cluster.start(2);
            wait(cluster, DETECTED).await;
            assert!(
                !cluster.node(1).await.operator().is_unconfirmed()
                    && !cluster.node(2).await.operator().is_unconfirmed()
            );
        };
        futures_util::future::join(futures_util::future::join_all(proposers), restart).await;
    });
}
