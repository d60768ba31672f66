//! Bucket types with a placement, in backups and over links.

use super::{Node, all, link, services, with_clusters};
use rondel_buckets::{SERVICE, placement_of};
use rondel_core::{
    consensus::PropertySet,
    node::ChangeError,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::Key;
use rondel_kv::{Bucket, Content, GetOptions, Placement, PropsChange, PutOptions, Restored};
use rondel_server::usage::Usage;
use serde_json::json;

const TYPES: [&str; 3] = ["objects", "counters", "locks"];

impl Node {
    async fn create_types(&self, placement: &str) {
        let own = [json!({}), json!({ "datatype": "counter" }), json!({ "consistent": true })];
        for (kind, mut props) in TYPES.into_iter().zip(own) {
            props["placement"] = placement.into();
            self.kv.create_type(kind.as_bytes(), &PropsChange::from_json(&props).unwrap()).await.unwrap();
            self.kv.activate_type(kind.as_bytes()).await.unwrap();
        }
    }

    /// Writes `key` in each type.
    async fn write_all(&self, key: &str) {
        for kind in ["objects", "locks"] {
            let bucket = Bucket::typed(kind, "b").unwrap();
            self.kv
                .put(&bucket, Some(key.as_bytes()), Content::text("v"), PutOptions::default())
                .await
                .unwrap();
        }
        self.dt.counter(Key::new("counters", "b", key).unwrap()).add(7).await.unwrap();
    }

    async fn has_object(&self, kind: &'static str, key: &str) -> bool {
        let bucket = Bucket::typed(kind, "b").unwrap();
        self.kv.get(&bucket, key.as_bytes(), GetOptions::default()).await.unwrap().is_some()
    }

    async fn has_counter(&self, key: &str) -> bool {
        self.dt.counter(Key::new("counters", "b", key).unwrap()).value().await.unwrap() == 7
    }
}

/// Asserts that every stored row of the types is encoded for `placement`.
async fn assert_rows_have(cluster: &TestCluster, placement: Placement) {
    for node in cluster.nodes() {
        let rows = cluster.rows(node).await.unwrap();
        let placements = rows.iter().filter(|row| row.key.ends_with(b"/1")).map(|row| placement_of(&row.key));
        assert_eq!(placements.collect::<std::collections::BTreeSet<_>>(), [Some(placement)].into());
    }
}

#[test]
fn a_restore_creates_placed_types_and_encodes_rows_for_the_types_that_exist() {
    with_clusters(70, async |[old, empty, spread]| {
        let source = Node::of(old, 0).await;
        source.create_types("bucket").await;
        source.write_all("ada/1").await;
        let (rows, settings) = (all(&mut source.backups.rows(0)).await, source.backups.settings());
        Node::of(spread, 0).await.create_types("key").await;

        for (cluster, placement) in [(empty, Placement::Bucket), (spread, Placement::Key)] {
            let target = Node::of(cluster, 0).await;
            target.backups.adopt(&settings.sets).await.unwrap();
            assert_eq!(target.restore(&rows, false, true).await, [Restored::Done; 3]);
            assert_eq!(target.restore(&rows, true, false).await, [Restored::Stays; 3]);
            assert!(target.has_object("objects", "ada/1").await && target.has_object("locks", "ada/1").await);
            assert!(target.has_counter("ada/1").await);
            cluster.settle().await.unwrap();
            assert_rows_have(cluster, placement).await;
        }

        // In the other direction, keys that were spread join their group. Listings and totals find them there.
        let target = Node::of(spread, 0).await;
        target.write_all("bob/1").await;
        source.restore(&all(&mut target.backups.rows(0)).await, false, true).await;
        old.settle().await.unwrap();
        assert_rows_have(old, Placement::Bucket).await;
        let totals = Usage::new(&source.cluster, source.kv.clone()).of_all_buckets().await.unwrap();
        assert_eq!(totals.iter().map(|(_, total)| total.items).collect::<Vec<_>>(), [2; 3]);
    });
}

#[test]
fn a_link_creates_placed_types_and_carries_their_keys() {
    with_clusters(71, async |[east, west]| {
        let (here, there) = (Node::of(east, 0).await, Node::of(west, 0).await);
        here.create_types("prefix").await;
        here.write_all("ada/1").await;
        link(east, west).await;
        assert!(there.has_object("objects", "ada/1").await && there.has_counter("ada/1").await);
        assert_rows_have(west, Placement::Prefix).await;
    });
}

#[test]
fn a_link_reports_a_type_with_different_placements_and_carries_none_of_its_keys() {
    with_clusters(72, async |[east, west]| {
        for (cluster, placement) in [(east, "bucket"), (west, "key")] {
            let node = Node::of(cluster, 0).await;
            node.create_types(placement).await;
            node.write_all(&format!("{placement}/1")).await;
        }
        link(east, west).await;
        for (cluster, placement, remark) in [
            (east, Placement::Bucket, "objects has placement=bucket here and placement=key there"),
            (west, Placement::Key, "objects has placement=key here and placement=bucket there"),
        ] {
            assert_rows_have(cluster, placement).await;
            let remarks = Node::of(cluster, 0).await.cluster.operator().links().await.remove(0).remarks;
            assert!(remarks.iter().any(|text| text.contains(remark)), "{remarks:?}");
        }
    });
}

/// An earlier release copies a set as it is, and does not raise the format of the cluster state.
#[test]
fn a_placed_type_that_an_earlier_release_has_copied_is_unusable_until_it_is_activated() {
    let sim = Sim::new(73);
    let cluster = TestCluster::new(&sim, Shape::of(3), |builder| services(builder.unfinalized()));
    sim.run_until(async {
        cluster.form().await;
        let node = Node::of(&cluster, 0).await;
        let json =
            json!({ "active": false, "props": {}, "placed": { "active": true, "placement": "bucket" } });
        let set = PropertySet::new(3, json.to_string().into_bytes());
        let copy = |_: Option<&PropertySet>| Ok::<_, ChangeError>(Some(set.clone()));
        node.cluster.properties_of(SERVICE).change("type/carts", copy).await.unwrap();
        assert!(node.kv.props(b"carts").is_err());
        node.kv.activate_type(b"carts").await.unwrap();
        assert_eq!(node.kv.props(b"carts").unwrap().placement(), Placement::Bucket);
    });
}
