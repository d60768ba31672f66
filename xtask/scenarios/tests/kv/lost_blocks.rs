//! Damage on all owners at once: they rebuild what any of them has, and report the rest as lost.

use crate::kv::{
    harness::{Nodes, all, bucket, texts, with_nodes},
    lost_files::{key, lacks, read_one, spoil, stop, value, write},
};
use futures_util::future::join_all;
use rondel_core::testing::{Spoil, StoredRow};
use rondel_kv::{ListOptions, PropsChange};
use std::time::Duration;

/// Enough for several blocks in each data file.
const KEYS: u32 = 300;
/// Longer than the first scrub and a rebuild take.
const REBUILT: Duration = Duration::from_secs(40);

/// Writes the keys, and restarts all nodes after `damage`, which gets each node and the rows in ring order.
async fn damage_all(nodes: &Nodes, damage: impl Fn(u32, &[StoredRow])) {
    let client = nodes.client(0).await;
    join_all((0..KEYS).map(async |number| write(&client, number, &value(number)).await)).await;
    nodes.come_to_rest().await;
    let rows = nodes.rows(0).await.unwrap();

    for node in nodes.nodes() {
        stop(nodes, node).await;
        damage(node, &rows);
    }
    nodes.nodes().into_iter().for_each(|node| nodes.start(node));
    nodes.control().sleep(REBUILT).await;
}

/// Returns how many keys read as not found, and how many as lost.
async fn absent_and_lost(nodes: &Nodes) -> (usize, usize) {
    let client = nodes.client(0).await;
    let mut counts = (0, 0);
    for number in 0..KEYS {
        match read_one(&client, number).await {
            Ok(Some(found)) => assert_eq!(texts(Some(&found)), [value(number)]),
            Ok(None) => counts.0 += 1,
            Err(error) => {
                assert!(error.to_string().contains("lost data"), "{}: {error}", key(number));
                counts.1 += 1;
            }
        }
    }
    counts
}

async fn listed(nodes: &Nodes) -> Option<usize> {
    let listing = nodes.client(0).await.list_keys(&bucket(), ListOptions::default());
    all(listing).await.ok().map(|keys| keys.len())
}

fn reporting_nodes(nodes: &Nodes) -> usize {
    nodes
        .nodes()
        .into_iter()
        .filter(|node| !nodes.running(*node).unwrap().operator().lost_ranges().is_empty())
        .count()
}

#[test]
fn owners_that_lose_different_blocks_of_one_file_rebuild_each_other() {
    with_nodes(1, 3, |nodes| async move {
        // Two nodes lose the same block, and the third the adjacent one.
        damage_all(&nodes, |node, rows| {
            let disk = nodes.control().disk(node);
            let intact = disk.snapshot();
            assert!(nodes.corrupt_block(node, &rows[50], 2));
            if node == 2 {
                let adjacent = rows[50..].iter().find(|row| nodes.corrupt_block(node, row, 0)).unwrap();
                disk.restore(&intact);
                assert!(nodes.corrupt_block(node, adjacent, 2));
            }
        })
        .await;

        assert_eq!(absent_and_lost(&nodes).await, (0, 0));
        for node in nodes.nodes() {
            assert_eq!(nodes.running(node).unwrap().status().store.set_aside.len(), 1);
            assert_eq!((lacks(&nodes, node), nodes.rows(node).await.unwrap().len()), (0, KEYS as usize));
        }
    });
}

#[test]
fn a_block_lost_on_all_owners_is_reported_until_one_accepts_the_loss() {
    with_nodes(2, 3, |nodes| async move {
        damage_all(&nodes, |node, rows| assert!(nodes.corrupt_block(node, &rows[50], 2))).await;
        let (absent, lost) = absent_and_lost(&nodes).await;
        assert!(absent == 0 && (1..110).contains(&lost), "{absent} absent, {lost} lost");
        assert_eq!((reporting_nodes(&nodes), listed(&nodes).await), (3, None));

        nodes.accept_loss(1).await;
        nodes.come_to_rest().await;
        assert_eq!(absent_and_lost(&nodes).await, (lost, 0));
        assert_eq!((reporting_nodes(&nodes), listed(&nodes).await), (0, Some(KEYS as usize - lost)));
    });
}

#[test]
fn a_file_lost_on_all_owners_never_reads_as_not_found() {
    with_nodes(3, 3, |nodes| async move {
        damage_all(&nodes, |node, _| spoil(&nodes, node, 1, Spoil::Remove)).await;
        let (absent, lost) = absent_and_lost(&nodes).await;
        assert!(absent == 0 && lost > 100, "{absent} absent, {lost} lost");
        assert_eq!(reporting_nodes(&nodes), 3);

        nodes.accept_loss(1).await;
        nodes.come_to_rest().await;
        assert_eq!((absent_and_lost(&nodes).await, reporting_nodes(&nodes)), ((lost, 0), 0));
    });
}

#[test]
fn a_single_node_restores_lost_index_entries_from_its_rows() {
    with_nodes(4, 1, |nodes| async move {
        damage_all(&nodes, |_, _| ()).await;
        let entries = nodes.index_entries(0, nodes.rows(0).await.unwrap()[0].service, 75).await;
        stop(&nodes, 0).await;
        assert!(nodes.corrupt_block_at(0, &entries[74], 2));

        nodes.start(0);
        assert!(listed(&nodes).await.is_none_or(|keys| keys == KEYS as usize));
        nodes.control().sleep(REBUILT).await;
        assert_eq!(nodes.running(0).unwrap().status().store.set_aside.len(), 1);
        assert_eq!((lacks(&nodes, 0), listed(&nodes).await), (0, Some(KEYS as usize)));
    });
}

#[test]
fn owners_of_higher_slots_do_not_complete_keys_with_one_replica() {
    with_nodes(5, 3, |nodes| async move {
        let client = nodes.client(1).await;
        let one_replica = PropsChange::from_json(&serde_json::json!({ "n_val": 1 })).unwrap();
        client.set_bucket_props(&bucket(), &one_replica).await.unwrap();
        for number in 0..40 {
            write(&client, number, "only").await;
        }
        stop(&nodes, 0).await;
        spoil(&nodes, 0, 1, Spoil::Remove);
        nodes.start(0);
        nodes.control().sleep(REBUILT).await;

        assert_eq!(reporting_nodes(&nodes), 1);
        for number in 0..40 {
            assert!(!matches!(read_one(&client, number).await, Ok(None)), "{number}");
        }
    });
}

#[test]
fn the_only_key_with_one_replica_is_reported_as_lost() {
    with_nodes(6, 3, |nodes| async move {
        let one_replica = PropsChange::from_json(&serde_json::json!({ "n_val": 1 })).unwrap();
        nodes.client(0).await.set_bucket_props(&bucket(), &one_replica).await.unwrap();
        write(&nodes.client(0).await, 0, "only").await;
        nodes.come_to_rest().await;

        for node in nodes.nodes() {
            if let Some(row) = nodes.rows(node).await.unwrap().first() {
                stop(&nodes, node).await;
                assert!(nodes.corrupt_block(node, row, 2));
                nodes.start(node);
            }
        }
        nodes.control().sleep(REBUILT).await;

        assert_eq!(reporting_nodes(&nodes), 1);
        assert!(read_one(&nodes.client(0).await, 0).await.is_err());
    });
}
