//! Cross-cluster replication between two simulated clusters.

use crate::kv::harness::{FAR, Nodes, bucket, with_clusters};
use rondel_core::{
    node::{Carries, LinkChange, LinkError, LinkOffer, LinkWay, NodeConfig, Travels},
    request::Need,
    ring::{Bits, position_of},
    testing::Shape,
};
use rondel_kv::{Bucket, Client, Content, DeleteOptions, GetOptions, PropsChange, PutOptions};
use serde_json::json;
use std::{sync::Arc, time::Duration};

pub(crate) const REAP_AFTER: Duration = Duration::from_secs(60);
/// Long enough for some comparisons, also with an owner that is down.
pub(crate) const COMPARED: Duration = Duration::from_secs(40);
const KEYS: u32 = 60;

pub(crate) fn set_up(config: &mut NodeConfig) {
    config.exchange_every = Duration::from_secs(10);
    config.reap_after = REAP_AFTER;
    config.deadline_max = Duration::from_secs(10);
}

/// Different numbers of nodes, partitions and copies.
pub(crate) fn shapes() -> [Shape; 2] {
    [Shape::of(3), Shape { bits: Bits::of_count(64).unwrap(), replicas: 2, ..Shape::of(2) }]
}

struct Objects(Client);

impl Carries for Objects {
    fn settings(&self) -> &[&'static str] {
        &[rondel_buckets::SERVICE]
    }

    fn slots(&self, _: &str, key: &[u8]) -> Option<u8> {
        let [kind, name, _] = rondel_buckets::parts(key)?;
        let bucket = Bucket::typed(kind.to_vec(), name.to_vec()).ok()?;
        Some(self.0.buckets().props(&bucket).ok()?.n_val)
    }

    /// A part is a bucket.
    fn has(&self, part: &str, _: &str, key: &[u8]) -> bool {
        rondel_buckets::parts(key).is_some_and(|[_, name, _]| name == part.as_bytes())
    }

    /// These buckets have their names from it.
    fn travels(&self, _: &str, key: &[u8]) -> Travels {
        let name = rondel_buckets::parts(key).map(|[_, name, _]| name);
        Travels {
            at_once: ![Some(b"compared".as_slice()), Some(b"neither")].contains(&name),
            compared: ![Some(b"at once".as_slice()), Some(b"neither")].contains(&name),
        }
    }
}

/// Starts a node's links, as a server does at startup.
pub(crate) async fn keep(nodes: &Nodes, node: u32) {
    let carries = Objects(nodes.client(node).await);
    nodes.node(node).await.keep_links(Arc::new(carries));
}

/// Links two clusters, each by a name for the other.
pub(crate) async fn link(clusters: [&Nodes; 2], names: [&str; 2]) {
    link_for(clusters, names, LinkWay::BothWays).await;
}

pub(crate) async fn link_for(clusters: [&Nodes; 2], names: [&str; 2], way: LinkWay) {
    link_of(clusters, names, &LinkOffer { way, ..LinkOffer::default() }).await;
}

pub(crate) async fn link_of([east, west]: [&Nodes; 2], [to_west, to_east]: [&str; 2], offer: &LinkOffer) {
    for nodes in [east, west] {
        for node in nodes.nodes() {
            keep(nodes, node).await;
        }
    }
    let [offers, accepts] = [east, west].map(|nodes| nodes.node(nodes.nodes()[0]));
    let token = offers.await.operator().offer_link_of(to_west, offer).await.unwrap();
    accepts.await.operator().accept_link(to_east, &token).await.unwrap();
}

pub(crate) async fn put(nodes: &Nodes, by: u32, key: &str, text: &str) {
    put_into(nodes, by, &bucket(), key, text).await;
}

pub(crate) async fn put_into(nodes: &Nodes, by: u32, bucket: &Bucket, key: &str, text: &str) {
    let client = nodes.client(by).await;
    client.put(bucket, Some(key.as_bytes()), Content::text(text), PutOptions::default()).await.unwrap();
}

pub(crate) async fn delete(nodes: &Nodes, by: u32, key: &str) {
    nodes.client(by).await.delete(&bucket(), key.as_bytes(), DeleteOptions::default()).await.unwrap();
}

/// What all owners together say of a key.
pub(crate) async fn texts(nodes: &Nodes, by: u32, key: &str) -> Vec<String> {
    texts_of(nodes, by, &bucket(), key).await
}

pub(crate) async fn texts_of(nodes: &Nodes, by: u32, bucket: &Bucket, key: &str) -> Vec<String> {
    let options = GetOptions { r: Some(Need::All), ..GetOptions::default() };
    let read = nodes.client(by).await.get(bucket, key.as_bytes(), options).await.unwrap();
    let siblings = read.iter().flat_map(|read| &read.siblings).filter(|sibling| !sibling.is_deleted());
    let mut texts: Vec<String> =
        siblings.map(|sibling| String::from_utf8(sibling.content.value.clone()).unwrap()).collect();
    texts.sort();
    texts
}

#[test]
fn clusters_of_other_shapes_have_everything_of_each_other_though_a_node_is_lost() {
    with_clusters(7, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        for key in 0..KEYS {
            put(east, 0, &format!("east {key}"), "e").await;
            put(west, FAR, &format!("west {key}"), "w").await;
            put(east, 1, &format!("both {key}"), "e").await;
            put(west, FAR + 1, &format!("both {key}"), "w").await;
        }
        link([east, west], ["west", "east"]).await;
        east.kill(1);
        for key in 0..KEYS / 2 {
            put(east, 0, &format!("late {key}"), "e").await;
            put(west, FAR, &format!("late {key}"), "w").await;
            delete(west, FAR, &format!("west {key}")).await;
        }
        east.control().sleep(COMPARED).await;
        east.start(1);
        keep(east, 1).await;
        east.control().sleep(COMPARED).await;
        for (nodes, by) in [(east, 0), (west, FAR)] {
            for key in 0..KEYS {
                let is_late = key < KEYS / 2;
                assert_eq!(texts(nodes, by, &format!("east {key}")).await, ["e"], "{by}: east {key}");
                let west: &[&str] = if is_late { &[] } else { &["w"] };
                assert_eq!(texts(nodes, by, &format!("west {key}")).await, west, "{by}: west {key}");
                assert_eq!(texts(nodes, by, &format!("both {key}")).await, ["e", "w"], "{by}: both {key}");
                let late: &[&str] = if is_late { &["e", "w"] } else { &[] };
                assert_eq!(texts(nodes, by, &format!("late {key}")).await, late, "{by}: late {key}");
            }
        }
    });
}

#[test]
fn a_write_does_not_wait_for_the_next_comparison() {
    with_clusters(10, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        link([east, west], ["west", "east"]).await;
        east.control().sleep(COMPARED).await;
        for key in 0..KEYS {
            put(east, key % 3, &format!("east {key}"), "e").await;
            put(west, FAR + key % 2, &format!("west {key}"), "w").await;
        }
        // Differing hash tree leaves are compared again after two seconds.
        east.control().sleep(Duration::from_secs(1)).await;
        for key in 0..KEYS {
            assert_eq!(texts(west, FAR, &format!("east {key}")).await, ["e"], "{key}");
            assert_eq!(texts(east, 0, &format!("west {key}")).await, ["w"], "{key}");
        }
    });
}

#[test]
fn a_token_opens_one_link_to_another_cluster() {
    with_clusters(9, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        link([east, west], ["west", "east"]).await;
        let (east, west) = (east.node(0).await, west.node(FAR).await);
        assert!(west.operator().remove_link("east").await.unwrap(), "the other side hears of it");
        assert!(east.operator().links().await.is_empty() && west.operator().links().await.is_empty());
        let token = east.operator().offer_link("west").await.unwrap();
        let refused = east.operator().accept_link_again("oneself", &token).await.unwrap_err();
        assert!(refused.to_string().contains("issued by this cluster"), "{refused}");
        let newer = east.operator().offer_link("west").await.unwrap();
        let refused = west.operator().accept_link_again("east", &token).await.unwrap_err();
        assert!(refused.to_string().contains("no such offer"), "{refused}");
        west.operator().accept_link_again("east", &newer).await.unwrap();
    });
}

#[test]
fn whoever_links_two_clusters_again_is_told_what_may_return() {
    with_clusters(12, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        link([east, west], ["west", "east"]).await;
        let (east, west) = (east.node(0).await, west.node(FAR).await);
        west.operator().remove_link("east").await.unwrap();
        for (offers, accepts) in [(&east, &west), (&west, &east)] {
            let token = offers.operator().offer_link("again").await.unwrap();
            let refused = accepts.operator().accept_link("other", &token).await.unwrap_err();
            assert!(matches!(refused, LinkError::Before), "{refused}");
        }
        let token = east.operator().offer_link("again").await.unwrap();
        west.operator().accept_link_again("other", &token).await.unwrap();
        assert_eq!(west.operator().links().await.len(), 2, "and the offer that nobody has taken up");
    });
}

#[test]
fn a_link_carries_only_the_parts_that_it_is_for() {
    with_clusters(13, shapes(), set_up, |clusters| async move {
        let ([east, west], other) = (&clusters, Bucket::new("other").unwrap());
        let offer = LinkOffer { only: vec!["b".to_owned()], ..LinkOffer::default() };
        put(east, 0, "before", "e").await;
        put_into(east, 0, &other, "before", "e").await;
        link_of([east, west], ["west", "east"], &offer).await;
        for (nodes, by) in [(east, 0), (west, FAR)] {
            assert_eq!(nodes.node(by).await.operator().links().await[0].only, offer.only);
        }
        east.control().sleep(COMPARED).await;
        put(east, 0, "after", "e").await;
        put(west, FAR, "west", "w").await;
        put_into(east, 0, &other, "after", "e").await;
        put_into(west, FAR, &other, "west", "w").await;
        east.control().sleep(COMPARED).await;
        for key in ["before", "after"] {
            assert_eq!(texts(west, FAR, key).await, ["e"], "{key}");
            assert_eq!(texts_of(west, FAR, &other, key).await, [] as [&str; 0], "{key}");
        }
        assert_eq!(texts(east, 0, "west").await, ["w"]);
        assert_eq!(texts_of(east, 0, &other, "west").await, [] as [&str; 0]);
    });
}

#[test]
fn what_is_not_compared_arrives_at_once_or_never() {
    with_clusters(14, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        let buckets = ["at once", "compared", "neither"].map(|name| Bucket::new(name).unwrap());
        for bucket in &buckets {
            put_into(east, 0, bucket, "before", "e").await;
        }
        link([east, west], ["west", "east"]).await;
        east.control().sleep(COMPARED).await;
        for bucket in &buckets {
            put_into(east, 0, bucket, "after", "e").await;
        }
        east.control().sleep(COMPARED).await;
        let mut arrived = Vec::new();
        for bucket in &buckets {
            for key in ["before", "after"] {
                arrived.push(!texts_of(west, FAR, bucket, key).await.is_empty());
            }
        }
        assert_eq!(arrived, [false, true, true, true, false, false]);
    });
}

/// Its keys can't be brought, and hold nothing up.
#[test]
fn what_belongs_to_a_lost_node_alone_does_not_hold_up_the_rest() {
    with_clusters(15, shapes(), set_up, |clusters| async move {
        let ([west, east], one) = (&clusters, Bucket::new("one").unwrap());
        for (nodes, by) in [(west, 0), (east, FAR)] {
            let props = PropsChange::from_json(&json!({ "n_val": 1 })).unwrap();
            nodes.client(by).await.set_bucket_props(&one, &props).await.unwrap();
        }
        link([east, west], ["west", "east"]).await;
        let net = west.control().net();
        let lines = (0..3).flat_map(|node| [(node, FAR), (node, FAR + 1), (FAR, node), (FAR + 1, node)]);
        lines.for_each(|(from, to)| net.cut(from, to));
        west.kill(1);
        for key in 0..KEYS {
            put_into(east, FAR, &one, &format!("one {key}"), "e").await;
            put(east, FAR, &format!("all {key}"), "e").await;
        }
        // Nobody tells any more what was written then.
        west.control().sleep(Duration::from_secs(200)).await;
        net.heal();
        west.control().sleep(COMPARED * 2).await;
        for key in 0..KEYS {
            assert_eq!(texts(west, 0, &format!("all {key}")).await, ["e"], "{key}");
        }
        let links = west.node(0).await.operator().links().await;
        assert!(links[0].errors.iter().any(|(_, error)| error.contains("owners are down")), "{links:?}");
    });
}

/// With one-way replication, a key deleted at the destination differs permanently, and is sent again whenever a nearby
/// key is written.
#[test]
fn what_was_deleted_at_the_end_of_a_link_does_not_count_as_copied_again() {
    with_clusters(16, shapes(), set_up, |clusters| async move {
        let ([east, west], bucket) = (&clusters, bucket());
        let part_of = |key: &u32| {
            let position = position_of(&[bucket.kind(), bucket.name(), key.to_string().as_bytes()]);
            position.0 >> 48
        };
        let mut near = (0..).filter(|key| part_of(key) == part_of(&0)).take(7).map(|key| key.to_string());
        let written = near.next().unwrap();
        link_for([east, west], ["west", "east"], LinkWay::Gives).await;
        for key in near {
            put(east, 0, &key, "e").await;
            east.control().sleep(Duration::from_secs(5)).await;
            delete(west, FAR, &key).await;
        }
        let rows = async || west.node(FAR).await.operator().links().await[0].rows;
        let before = rows().await;
        for round in 0..20 {
            put(east, 0, &written, &format!("{round}")).await;
            east.control().sleep(Duration::from_secs(8)).await;
        }
        let news = rows().await - before;
        assert!((20..=40).contains(&news), "{news} rows for 20 writes");
    });
}

#[test]
fn nothing_travels_while_a_link_is_paused() {
    with_clusters(11, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        link([east, west], ["west", "east"]).await;
        east.node(1).await.operator().change_link("west", LinkChange::Pause).await.unwrap();
        put(east, 0, "east", "e").await;
        put(west, FAR, "west", "w").await;
        east.control().sleep(COMPARED).await;
        assert_eq!(texts(west, FAR, "east").await, [] as [&str; 0]);
        assert_eq!(texts(east, 0, "west").await, [] as [&str; 0]);
        let links = east.node(0).await.operator().links().await;
        assert!(links[0].is_paused && links[0].cluster.is_some(), "{links:?}");
        east.node(2).await.operator().change_link("west", LinkChange::Resume).await.unwrap();
        east.node(2).await.operator().change_link("west", LinkChange::Limit(Some(1 << 20))).await.unwrap();
        east.control().sleep(COMPARED).await;
        assert_eq!(texts(west, FAR, "east").await, ["e"]);
        assert_eq!(texts(east, 0, "west").await, ["w"]);
        let refused =
            east.node(0).await.operator().change_link("north", LinkChange::Pause).await.unwrap_err();
        assert!(refused.to_string().contains("no link `north`"), "{refused}");
    });
}

#[test]
fn a_pause_and_a_limit_that_meet_both_take_effect() {
    with_clusters(12, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        link([east, west], ["west", "east"]).await;
        let changes =
            [(1, LinkChange::Pause), (2, LinkChange::Limit(Some(7)))].map(async |(node, change)| {
                east.node(node).await.operator().change_link("west", change).await.unwrap()
            });
        futures_util::future::join_all(changes).await;

        let status = east.node(0).await.operator().links().await.remove(0);
        assert_eq!((status.is_paused, status.bytes_per_s), (true, Some(7)));
    });
}

#[test]
fn the_lag_does_not_trust_an_owner_that_has_missed_writes() {
    with_clusters(13, [Shape::of(3), Shape::of(1)], set_up, |clusters| async move {
        let [east, west] = &clusters;
        let control = east.control();
        link([east, west], ["west", "east"]).await;
        control.sleep(COMPARED).await;

        // West reaches only node 0, which has none of these writes.
        control.net().partition(&[&[0, FAR], &[1, 2]]);
        control.sleep(COMPARED).await;
        put(east, 1, "missed", "e").await;
        control.sleep(COMPARED).await;

        assert_eq!(texts(west, FAR, "missed").await, [] as [&str; 0]);
        let status = west.node(FAR).await.operator().links().await.remove(0);
        assert!(status.lag.is_some_and(|lag| lag >= COMPARED), "{status:?}");
    });
}
