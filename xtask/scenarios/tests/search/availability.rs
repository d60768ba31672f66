//! Searches while an index changes, migrates or falls behind.

use super::{indexing::store, *};
use rondel_core::testing::DATA_DIR;
use rondel_search::SearchOptions;
use std::collections::BTreeSet;

#[test]
fn a_detached_bucket_leaves_a_saved_index() {
    simulate(0, 1, async |cluster, nodes| {
        let node = &nodes[0];
        node.set_props("films", json!({ "search_index": INDEX })).await;
        store(node, BOOKS, 0..10).await;
        store(node, "films", 0..3).await;
        cluster.control().sleep(QUIET).await;

        node.set_props("films", json!({ "search_index": "_dont_index_" })).await;
        assert_eq!(count(node, "*:*").await, Current(10));

        cluster.control().sleep(QUIET).await;
        cluster.restart(0);
        let node = Node::start(cluster, 0).await;
        assert_eq!(count(&node, "*:*").await, Current(10));
        assert_eq!(node.status().corrupt_segments, 0);
    });
}

#[test]
fn the_old_generation_answers_until_all_nodes_have_built_the_new_one() {
    simulate(0, 3, async |cluster, nodes| {
        let node = &nodes[0];
        let xml = use_own_schema(node).await;
        node.set_props("films", json!({ "search_index": INDEX })).await;
        store(node, BOOKS, 0..10).await;
        store(node, "films", 0..3).await;
        store(node, "songs", 0..20).await;
        cluster.control().sleep(QUIET).await;

        cluster.control().hold_threads(2, 2 * QUIET);
        put_schema(node, &with_new_field(&xml)).await;
        node.set_props("songs", json!({ "search_index": INDEX })).await;
        cluster.control().sleep(Duration::from_secs(6)).await;
        assert_eq!(count(node, "*:*").await, Stale(13));
        assert_ne!(node.status().unverified_cells, 0);

        // The old generation follows writes and detaches.
        store(node, BOOKS, 10..11).await;
        node.set_props("films", json!({ "search_index": "_dont_index_" })).await;
        cluster.control().sleep(Duration::from_secs(6)).await;
        assert_eq!(count(&nodes[1], "*:*").await, Stale(11));

        cluster.control().sleep(3 * QUIET).await;
        for node in &nodes {
            assert_eq!(count(node, "*:*").await, Current(31));
            assert_eq!(node.status().unverified_cells, 0);
            assert_eq!(file_stems(node).len(), 1);
        }
    });
}

#[test]
fn a_new_layout_needs_no_build_and_a_rollback_reports_no_corruption() {
    simulate(0, 1, async |cluster, nodes| {
        let node = &nodes[0];
        let xml = use_own_schema(node).await;
        node.put(BOOKS, "dune", json!({ "added": "yes" })).await;
        cluster.control().sleep(QUIET).await;
        let stems = file_stems(node);

        put_schema(node, &format!("{xml}\n<!-- a comment -->")).await;
        cluster.control().sleep(QUIET).await;
        assert_eq!(file_stems(node), stems);

        for pause in [Duration::ZERO, Duration::from_secs(3)] {
            put_schema(node, &with_new_field(&xml)).await;
            assert_eq!(count(node, "added:yes").await, Current(1));
            cluster.control().sleep(pause).await;

            put_schema(node, &xml).await;
            assert_eq!(count(node, "*:*").await, Current(1));
            assert_eq!(node.status().corrupt_segments, 0);
        }
    });
}

#[test]
fn an_index_has_the_previous_format_until_the_last_member_is_upgraded() {
    simulate(0, 3, async |cluster, nodes| {
        let has_previous_format =
            |node: &Node| file_stems(node).iter().map(|stem| stem.ends_with("-kv")).collect::<Vec<_>>();
        store(&nodes[0], BOOKS, 0..10).await;

        // Like an earlier release, a node that has not started search gossips no progress.
        cluster.restart(2);
        cluster.control().sleep(QUIET).await;
        cluster.restart(1);
        let node = Node::start(cluster, 1).await;
        cluster.control().sleep(QUIET).await;
        cluster.kill(2);
        cluster.control().sleep(QUIET).await;
        assert_eq!(has_previous_format(&node), [true]);

        cluster.start(2);
        let _upgraded = Node::start(cluster, 2).await;
        for _ in 0..40 {
            assert_eq!(count(&node, "*:*").await, Current(10));
            cluster.control().sleep(Duration::from_millis(250)).await;
        }
        assert_eq!(has_previous_format(&node), [false]);
    });
}

#[test]
fn a_stalled_indexer_delays_searches_and_only_the_writers_of_its_buckets() {
    simulate(0, 1, async |cluster, nodes| {
        let node = &nodes[0];
        store(node, BOOKS, 0..3).await;
        assert!(node.search.backpressure(&bucket(BOOKS)).is_none());

        cluster.control().hold_threads(0, Duration::from_secs(20));
        cluster.control().sleep(Duration::from_secs(2)).await;
        assert!(node.search.backpressure(&bucket("unindexed")).is_none());
        node.search.backpressure(&bucket(BOOKS)).unwrap().await;

        let stale_count = async || {
            let request = Request { rows: 0, ..request("*:*") };
            let mut options = SearchOptions::default();
            options.allows_stale = true;
            let results = node.search.query_with("", &request, &options).await.unwrap();
            (results.page.found, results.page.is_exact, results.is_stale)
        };
        assert_eq!(stale_count().await, (0, false, true));
        assert_eq!(count(node, "*:*").await, Current(3));
        assert_eq!(stale_count().await, (3, true, false));
        assert!(node.search.backpressure(&bucket(BOOKS)).is_none());
    });
}

/// A number of matches.
#[derive(Debug, PartialEq)]
enum Count {
    Current(u64),
    Stale(u64),
}
use Count::{Current, Stale};

/// Asks for no hits, so that quorum reads can't correct the owners' counts.
async fn count(node: &Node, query: &str) -> Count {
    let request = Request { rows: 0, ..request(query) };
    let results = node.search.query_with("", &request, &SearchOptions::default()).await.unwrap();
    if results.is_stale { Stale(results.page.found) } else { Current(results.page.found) }
}

/// Creates the index again with a copy of its schema that can be changed, and returns the XML.
async fn use_own_schema(node: &Node) -> String {
    let definitions = node.search.definitions();
    let xml = String::from_utf8(definitions.schema_xml("_yz_default").unwrap()).unwrap();
    put_schema(node, &xml).await;

    node.set_props(BOOKS, json!({ "search_index": "_dont_index_" })).await;
    definitions.delete_index(INDEX).await.unwrap();
    definitions.create_index(INDEX, Some("own"), None).await.unwrap();
    node.set_props(BOOKS, json!({ "search_index": INDEX })).await;
    xml
}

async fn put_schema(node: &Node, xml: &str) {
    node.search.definitions().put_schema("own", xml.as_bytes()).await.unwrap();
}

fn with_new_field(xml: &str) -> String {
    xml.replacen("<field ", r#"<field name="added" type="string" indexed="true"/><field "#, 1)
}

/// Returns one name for each generation that has files.
fn file_stems(node: &Node) -> BTreeSet<String> {
    let paths = node.cluster.env().disk().list(&Path::new(DATA_DIR).join("search")).unwrap();
    let names = paths.iter().map(|path| path.file_name().unwrap().to_str().unwrap());
    names.map(|name| name.split('.').next().unwrap().to_owned()).collect()
}
