//! The data of members that were removed by force, or whose place an empty node has taken.

use crate::kv::{
    harness::{Nodes, bucket, with_config, with_nodes},
    links::{REAP_AFTER, put, put_into, set_up, texts},
};
use futures_util::StreamExt as _;
use rondel_core::{
    consensus::Wish,
    ring::position_of,
    testing::{CrashMode, TestCluster},
};
use rondel_kv::{Bucket, GetOptions, ListOptions, PropsChange};
use serde_json::json;
use std::time::Duration;

/// Longer than failure detection takes.
const NOTICED: Duration = Duration::from_secs(15);
/// The machine of an empty node that has another's name.
const NAMESAKE: u32 = 50;

async fn remove_by_force(nodes: &Nodes, node: u32) {
    let id = nodes.node(node).await.node();
    nodes.isolate(node);
    nodes.control().sleep(NOTICED).await;
    nodes.stage(Wish::Leave { node: id, forced: true }).await.unwrap();
    nodes.commit().await.unwrap();
    nodes.control().sleep(NOTICED).await;
}

/// Writes a key with one replica, on a node other than the first. Returns its bucket, its name and that node.
async fn write_sole_replica(nodes: &Nodes) -> (Bucket, String, u32) {
    let single = Bucket::new("single").unwrap();
    let one_replica = PropsChange::from_json(&json!({ "n_val": 1 })).unwrap();
    nodes.client(0).await.buckets().set_bucket_props(&single, &one_replica).await.unwrap();

    let owner_of =
        |key: &str| nodes.owners_of(position_of(&[single.kind(), single.name(), key.as_bytes()]))[0];
    let key = (0..100).map(|number| format!("k{number}")).find(|key| owner_of(key) != 0).unwrap();
    let owner = owner_of(&key);
    put_into(nodes, 0, &single, &key, "only").await;
    nodes.control().sleep(NOTICED).await;
    (single, key, owner)
}

#[test]
fn the_writes_of_a_node_whose_namesake_has_taken_its_place_come_home() {
    with_nodes(1, 3, |nodes| async move {
        let member = nodes.node(0).await;
        member.operator().finalize().await.unwrap();
        nodes.partition(&[&[2], &[0, 1, NAMESAKE]]);
        nodes.control().sleep(NOTICED).await;
        put(&nodes, 2, "alone", "kept").await;

        nodes.admit_namesake(NAMESAKE, 2).await.unwrap();
        nodes.node(NAMESAKE).await.serving().await.unwrap();
        assert_eq!(member.operator().removed().await.len(), 1);

        // It learns of its removal, but restarts before it can send anything.
        nodes.heal();
        for member in [0, 1, NAMESAKE] {
            nodes.control().net().cut_port(2, member, 7001);
            nodes.control().net().cut_port(member, 2, 7001);
        }
        nodes.control().sleep(NOTICED).await;
        assert!(nodes.refusal(2).is_some());
        nodes.restart(2);

        nodes.heal();
        nodes.control().sleep(2 * NOTICED).await;
        assert_eq!(texts(&nodes, 0, "alone").await, ["kept"]);
        assert_eq!(member.operator().forgettable().await, []);
    });
}

#[test]
fn no_empty_node_takes_the_place_of_one_with_sole_replicas_or_while_another_is_down() {
    with_nodes(2, 5, |nodes| async move {
        let member = nodes.node(0).await;
        let refusal = async |node| {
            let token = member.operator().new_join_token_for(&TestCluster::name_of(node)).await;
            token.unwrap_err().to_string()
        };
        [3, 4].into_iter().for_each(|node| nodes.kill(node));
        nodes.control().sleep(NOTICED).await;
        assert!(refusal(3).await.contains("node-4 is down"));

        [3, 4].into_iter().for_each(|node| nodes.start(node));
        nodes.settle().await.unwrap();
        let (_, _, owner) = write_sole_replica(&nodes).await;
        nodes.kill(owner);
        nodes.control().sleep(NOTICED).await;
        assert!(refusal(owner).await.contains("keys that have no other replica"));
    });
}

#[test]
fn a_key_whose_only_replica_is_removed_is_an_error_until_it_returns_or_is_given_up() {
    for returns in [true, false] {
        with_nodes(3, 4, |nodes| async move {
            let (single, key, owner) = write_sole_replica(&nodes).await;
            for other in 0..40 {
                put_into(&nodes, 0, &single, &format!("other {other}"), "v").await;
            }
            remove_by_force(&nodes, owner).await;

            let member = nodes.node(0).await;
            let client = nodes.client(0).await;
            let get = async || client.get(&single, key.as_bytes(), GetOptions::default()).await;
            assert!(get().await.unwrap_err().to_string().contains("may have had the only replica"));
            let first_batch = Box::pin(client.list_keys(&single, ListOptions::default())).next().await;
            let error = first_batch.unwrap().unwrap_err().to_string();
            assert!(
                error.contains(&format!("unavailable: {} was removed", TestCluster::name_of(owner))),
                "{error}"
            );
            let [missing] = member.operator().missing_data().try_into().unwrap();
            assert!(missing.sole_partitions > 0 && missing.member.name == TestCluster::name_of(owner));

            if returns {
                nodes.heal();
            } else {
                member.operator().forget_removed(missing.member.node).await.unwrap();
            }
            nodes.control().sleep(2 * NOTICED).await;
            assert_eq!(get().await.unwrap().is_some(), returns);
            assert_eq!(member.operator().missing_data(), []);
        });
    }
}

#[test]
fn the_wait_for_a_removed_node_spans_restarts_and_its_late_return_is_reported() {
    with_config(4, 4, set_up, |nodes| async move {
        remove_by_force(&nodes, 3).await;
        put_into(&nodes, 3, &bucket(), "late", "text").await;
        assert_eq!(nodes.node(0).await.operator().removed().await.len(), 1);

        for _ in 0..4 {
            for node in 0..3 {
                nodes.stop(node).await;
            }
            (0..3).for_each(|node| nodes.start(node));
            nodes.control().sleep(REAP_AFTER / 2).await;
        }
        let member = nodes.node(0).await;
        assert_eq!(member.operator().removed().await, []);
        assert_eq!(member.operator().missing_data(), []);

        nodes.heal();
        nodes.control().sleep(2 * NOTICED).await;
        let [missing] = member.operator().missing_data().try_into().unwrap();
        assert!(missing.has_returned && !missing.is_awaited);
    });
}

#[test]
fn the_hints_of_a_dead_member_are_remembered_across_a_power_cut() {
    with_nodes(5, 3, |nodes| async move {
        nodes.isolate(2);
        nodes.control().sleep(NOTICED).await;
        put(&nodes, 2, "alone", "text").await;

        // The others learn of the hints, which can't be delivered without the bulk port.
        nodes.heal();
        for node in [0, 1] {
            nodes.control().net().cut_port(2, node, 7001);
            nodes.control().net().cut_port(node, 2, 7001);
        }
        while nodes.seen_up_by(0).len() < 3 || nodes.seen_up_by(1).len() < 3 {
            nodes.control().sleep(Duration::from_millis(10)).await;
        }
        nodes.control().sleep(Duration::from_secs(2)).await;
        nodes.kill(2);
        nodes.control().sleep(2 * NOTICED).await;

        let get = async || nodes.client(0).await.get(&bucket(), b"alone", GetOptions::default()).await;
        get().await.unwrap_err();
        (0..2).for_each(|node| nodes.crash(node, CrashMode::LoseAll));
        (0..2).for_each(|node| nodes.start(node));
        nodes.control().sleep(NOTICED).await;
        get().await.unwrap_err();
    });
}
