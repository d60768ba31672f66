//! Search indexes and schemas in backups and over links.

use super::{Node, SETTLE, link, offer, with_clusters};
use rondel_core::{node::LinkOffer, testing::TestCluster};
use rondel_search::Definitions;

/// Attaches the index `people`, with the schema `mine`, to the bucket `users`, and the index `logs` to the bucket `events`.
async fn define(cluster: &TestCluster) -> Definitions {
    let node = Node::of(cluster, 0).await;
    let definitions = Definitions::new(&node.cluster);
    let xml = definitions.schema_xml("_yz_default").unwrap();
    for (bucket, index, schema) in [("users", "people", "mine"), ("events", "logs", "other")] {
        definitions.put_schema(schema, &xml).await.unwrap();
        definitions.create_index(index, Some(schema), None).await.unwrap();
        node.set_props(bucket, "search_index", index).await;
    }
    definitions
}

async fn definitions_of(cluster: &TestCluster) -> Definitions {
    Definitions::new(&Node::of(cluster, 0).await.cluster)
}

#[test]
fn a_restore_creates_indexes_and_schemas() {
    with_clusters(60, async |[old, new]| {
        let defined = define(old).await;
        let sets = Node::of(old, 0).await.backups.settings().sets;
        Node::of(new, 0).await.backups.adopt(&sets).await.unwrap();
        let restored = definitions_of(new).await;
        assert_eq!((restored.indexes(), restored.attachments("people").len()), (defined.indexes(), 1));
        assert_eq!(restored.schema_xml("mine").unwrap(), defined.schema_xml("mine").unwrap());
    });
}

#[test]
fn a_link_copies_definitions_but_does_not_bring_back_a_deleted_index() {
    with_clusters(61, async |[east, west]| {
        let (here, there) = (define(east).await, definitions_of(west).await);
        link(east, west).await;
        assert_eq!(there.indexes(), here.indexes());
        there.schema("mine").unwrap();

        Node::of(east, 0).await.set_props("events", "search_index", "_dont_index_").await;
        here.delete_index("logs").await.unwrap();
        // A change in the other cluster makes this one compare the settings again.
        there.create_index("later", None, None).await.unwrap();
        east.control().sleep(SETTLE).await;
        assert!(here.index("later").is_ok() && here.index("logs").is_err() && there.index("logs").is_ok());
        here.create_index("logs", Some("_auto"), None).await.unwrap();
    });
}

#[test]
fn a_partial_link_copies_only_the_definitions_that_its_buckets_use() {
    with_clusters(62, async |[east, west]| {
        define(east).await;
        // This starts replication on all nodes. Its own offer stays unused.
        offer(east, west).await;
        let partial = LinkOffer { only: vec!["default/users".to_owned()], ..LinkOffer::default() };
        let token = Node::of(east, 0).await.cluster.operator().offer_link_of("west", &partial).await.unwrap();
        Node::of(west, 0).await.cluster.operator().accept_link("east", &token).await.unwrap();
        east.control().sleep(SETTLE).await;
        let there = definitions_of(west).await;
        assert_eq!([there.index("people").is_ok(), there.index("logs").is_ok()], [true, false]);
        assert_eq!([there.schema("mine").is_ok(), there.schema("other").is_ok()], [true, false]);
    });
}
