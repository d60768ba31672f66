//! How an index follows its rows: through restarts, corruption and changes of its definition.

use super::*;
use futures_util::{StreamExt as _, stream};
use rondel_core::testing::{CrashMode, DATA_DIR, Link, Spoil};
use std::cell::Cell;

pub(super) async fn store(node: &Node, name: &'static str, keys: std::ops::Range<u32>) {
    for key in keys {
        node.put(name, &format!("{name}-{key}"), json!({ "n_i": key, "tag_s": name })).await;
    }
}

#[test]
fn every_owner_indexes_bulk_puts() {
    simulate(0, 3, async |cluster, nodes| {
        let loader = Node { client: nodes[0].client.clone().with_bulk_puts(), ..nodes[0].clone() };
        store(&loader, BOOKS, 0..10).await;
        assert_eq!(nodes[1].find("tag_s:books").await.len(), 10);

        cluster.control().sleep(QUIET).await;
        assert!(nodes.iter().all(|node| node.status().documents == 10));
    });
}

#[test]
fn a_restart_keeps_the_saved_segments_and_catches_up() {
    simulate(0, 1, async |cluster, nodes| {
        store(&nodes[0], BOOKS, 0..30).await;
        store(&nodes[0], "unindexed", 0..30).await;
        cluster.control().sleep(QUIET).await;
        // These changes are only in segments in memory.
        store(&nodes[0], BOOKS, 30..35).await;
        nodes[0].put(BOOKS, "books-0", json!({ "n_i": 99 })).await;
        nodes[0].client.delete(&bucket(BOOKS), b"books-1", DeleteOptions::default()).await.unwrap();
        assert_eq!(nodes[0].find("n_i:[0 TO 34]").await.len(), 33);
        cluster.crash(0, CrashMode::LoseAll);
        cluster.start(0);
        let node = Node::start(cluster, 0).await;
        assert_eq!(node.find("n_i:[0 TO 34]").await.len(), 33);
        assert_eq!(node.find("n_i:99").await, ["books-0"]);
        let status = node.status();
        assert!(status.segments > 1, "the saved segment was not used: {status:?}");
        assert_eq!((status.documents, status.corrupt_segments), (34, 0));
    });
}

#[test]
fn a_corrupt_index_is_rebuilt() {
    simulate(0, 1, async |cluster, mut nodes| {
        store(&nodes[0], BOOKS, 0..30).await;
        let (mut node, disk) = (nodes.remove(0), cluster.control().disk(0));
        for how in Spoil::ALL {
            for filter in [is_segment_file, is_index_file] {
                cluster.control().sleep(QUIET).await;
                cluster.kill(0);
                assert!(!disk.spoil(how, filter).is_empty());
                cluster.start(0);
                node = Node::start(cluster, 0).await;
                node.cluster.serving().await.unwrap();
                assert_eq!(node.find("tag_s:books").await.len(), 30, "{how:?}");
            }
        }
        cluster.control().sleep(QUIET).await;
        let before = node.status().corrupt_segments;
        assert_eq!(disk.spoil(Spoil::Garble, is_segment_file).len(), 1);
        // Earlier searches have not cached this part of the file.
        assert_eq!(node.find("n_i:[0 TO *]").await.len(), 30);
        assert_eq!(node.status().corrupt_segments, before + 1);
    });
}

#[test]
fn an_index_follows_its_attachments_and_leaves_no_files() {
    simulate(0, 3, async |cluster, nodes| {
        let node = &nodes[0];
        store(node, BOOKS, 0..10).await;
        store(node, "films", 0..20).await;
        cluster.control().sleep(QUIET).await;
        assert_eq!(node.find("*:*").await.len(), 10);
        node.set_props("films", json!({ "search_index": INDEX })).await;
        assert_eq!(node.find("*:*").await.len(), 30);
        node.set_props(BOOKS, json!({ "search_index": "_dont_index_" })).await;
        assert_eq!((node.find("tag_s:books").await.len(), node.find("*:*").await.len()), (0, 20));

        let files = || node.cluster.env().disk().list(&Path::new(DATA_DIR).join("search")).unwrap().len();
        assert!(files() > 0);
        node.set_props("films", json!({ "search_index": "_dont_index_" })).await;
        node.search.definitions().delete_index(INDEX).await.unwrap();
        cluster.control().sleep(QUIET).await;
        assert_eq!((files(), node.search.status()), (0, Vec::new()));
    });
}

#[test]
fn buckets_with_different_n_vals_share_an_index() {
    simulate(0, 5, async |cluster, nodes| {
        nodes[0].set_props("films", json!({ "search_index": INDEX, "n_val": 1 })).await;
        cluster.control().sleep(QUIET).await;
        store(&nodes[0], BOOKS, 0..20).await;
        store(&nodes[0], "films", 0..30).await;
        for node in &nodes {
            assert_eq!(
                (node.find("tag_s:books").await.len(), node.find("tag_s:films").await.len()),
                (20, 30)
            );
        }
        cluster.control().sleep(QUIET).await;
        assert_eq!(nodes.iter().map(|node| node.status().documents).sum::<u64>(), 3 * 20 + 30);
        for node in &nodes {
            // A page that is too short for all matches takes the count from the owners.
            assert_eq!(node.search.query(&Request { rows: 1, ..request("*:*") }).await.unwrap().found, 50);
        }
    });
}

#[test]
fn a_low_n_val_does_not_hide_writes_to_other_buckets() {
    simulate(0, 3, async |cluster, nodes| {
        nodes[0].set_props("films", json!({ "search_index": INDEX, "n_val": 1 })).await;
        cluster.control().sleep(QUIET).await;
        // Node 1 is the first owner of a third of the keys, and gets each write long after its acknowledgement.
        let latency = Duration::from_millis(150);
        cluster.control().net().set_link(
            0,
            1,
            Link { latency_min: latency, latency_max: latency, ..Link::perfect() },
        );
        for key in 0..12 {
            nodes[0].put(BOOKS, &key.to_string(), json!({ "n_i": key })).await;
            assert_eq!(nodes[2].find(&format!("n_i:{key}")).await, [key.to_string()]);
        }
    });
}

#[test]
fn changes_that_overflow_the_queue_are_found() {
    simulate(0, 1, async |_, nodes| {
        // The queue holds 16 MiB, which is 280 of these keys.
        let (node, padding, has_overflowed) = (&nodes[0], "k".repeat(60_000), Cell::new(false));
        let puts = stream::iter(0..320).for_each_concurrent(32, async |number| {
            node.put(BOOKS, &format!("{number}-{padding}"), json!({ "n_i": number })).await;
            has_overflowed.set(has_overflowed.get() || node.status().unverified_cells > 0);
        });
        puts.await;
        assert!(has_overflowed.get());
        assert_eq!(node.search.query(&Request { rows: 1, ..request("n_i:*") }).await.unwrap().found, 320);
    });
}

#[test]
fn merges_keep_the_number_of_segments_low_and_lose_nothing() {
    simulate(0, 1, async |cluster, nodes| {
        let node = &nodes[0];
        // Each search makes a segment, and each pause a file.
        for round in 0..200_u32 {
            let key = format!("k{}", round % 50);
            node.put(BOOKS, &key, json!({ "round_i": round })).await;
            assert_eq!(node.find(&format!("round_i:{round}")).await, [key]);
            if round % 17 == 0 {
                cluster.control().sleep(QUIET).await;
            }
        }
        assert_eq!(node.find("*:*").await.len(), 50);
        assert_eq!(node.find("round_i:[150 TO *]").await.len(), 50);
        assert!(node.status().segments < 20, "{:?}", node.status());
    });
}

#[test]
fn an_index_that_cannot_be_saved_says_so_and_still_answers() {
    simulate(0, 1, async |cluster, _| {
        cluster.restart(0);
        let node = Node::start_with_reserve(cluster, 0, u64::MAX).await;
        store(&node, BOOKS, 0..10).await;
        cluster.control().sleep(QUIET).await;
        assert_eq!(node.find("tag_s:books").await.len(), 10);
        assert_eq!(node.status().error.unwrap(), "the index can't be written: the disk is full");
        assert!(cluster.control().disk(0).spoil(Spoil::Remove, is_segment_file).is_empty());
    });
}
