//! The last replicas of registers after an accepted loss: on removed nodes, and as strays of members.

use super::*;
use rondel_core::{consensus::Wish, node::SalvageError};

/// Kills these nodes, removes them by force through `operator`, and accepts the loss.
async fn lose(cluster: &TestCluster, lost: [u32; 2], operator: u32) {
    let ids = [cluster.node(lost[0]).await.node(), cluster.node(lost[1]).await.node()];
    lost.into_iter().for_each(|node| cluster.give_up(node));
    cluster.heal();
    wait(cluster, DETECTED).await;

    let operator = cluster.node(operator).await;
    for node in ids {
        operator.operator().stage(Wish::Leave { node, forced: true }).await.unwrap();
    }
    cluster.commit().await.unwrap_err();
    operator.operator().commit_accepting_loss(None).await.unwrap();
    cluster.settle().await.unwrap();
}

#[test]
fn a_returning_node_keeps_its_registers_for_a_salvage() {
    run(5, async |cluster| {
        let [a, b, c] = owners(cluster);
        set(cluster, a, 1).await;
        set_without(cluster, a, c, 2).await;
        lose(cluster, [a, b], c).await;

        cluster.start(a);
        wait(cluster, DETECTED * 2).await;
        cluster.node(a).await.handed_over().await;
        cluster.give_up(a);
        assert_eq!(get(cluster, c).await, Ok(Some(1)));

        cluster.node(c).await.operator().salvage(vec![cluster.copy_data_dir(a, c)]).await.unwrap();
        assert_eq!(get(cluster, c).await, Ok(Some(2)));
    });
}

#[test]
fn a_salvage_takes_the_newest_of_several_directories_and_keeps_later_writes() {
    run(5, async |cluster| {
        let [a, b, c] = owners(cluster);
        set(cluster, a, 1).await;
        set_without(cluster, a, c, 2).await;
        wait(cluster, DETECTED).await;
        let older = cluster.copy_data_dir(a, c);
        let operator = cluster.node(c).await;
        for refused in [older.clone(), "/missing".into()] {
            assert!(matches!(
                operator.operator().salvage(vec![refused]).await,
                Err(SalvageError::Directory { .. })
            ));
        }
        set_without(cluster, a, c, 3).await;
        lose(cluster, [a, b], c).await;

        let directories = vec![older, cluster.copy_data_dir(b, c)];
        assert_eq!(operator.operator().salvage(directories).await.unwrap().restored, 1);
        assert_eq!(get(cluster, c).await, Ok(Some(3)));

        numbers(cluster, c).await.delete(KEY).await.unwrap();
        let identical = vec![cluster.copy_data_dir(a, c), cluster.copy_data_dir(b, c)];
        assert_eq!(operator.operator().salvage(identical).await.unwrap().superseded, 1);
        assert_eq!(get(cluster, c).await, Ok(None));
    });
}

#[test]
fn a_stray_register_with_a_lost_write_is_quarantined_and_can_be_restored() {
    const NEWCOMER: u32 = 5;
    const STALE: u32 = 4;
    run(5, async |cluster| {
        let owners_of = |key: &String| cluster.owners_of(Number::position(key.as_bytes()));
        cluster.node(0).await.enable_registers(3).await.unwrap();
        cluster.join(NEWCOMER).await;
        cluster.isolate(STALE);
        wait(cluster, DETECTED).await;
        let mut keys: Vec<String> = (0..100).map(|key| key.to_string()).collect();
        for key in &keys {
            numbers(cluster, 0).await.set(key, &number(1)).await.unwrap();
        }

        cluster.commit().await.unwrap();
        wait(cluster, DETECTED * 6).await;
        keys.retain(|key| [NEWCOMER, STALE].iter().all(|node| owners_of(key).contains(node)));
        let third = owners_of(&keys[0]).into_iter().min().unwrap();
        keys.retain(|key| owners_of(key).contains(&third));
        lose(cluster, [third, NEWCOMER], STALE).await;

        let restored: u64 =
            cluster.node(STALE).await.operator().restore_quarantined().await.into_values().sum();
        assert!(restored > 0);
        for key in &keys {
            assert!(numbers(cluster, STALE).await.get(key).await.unwrap().is_some(), "key {key}");
        }
    });
}
