//! Bucket types that place groups of keys together: their listings and queries ask one preference list, and stay exact.

use crate::kv::harness::{Nodes, all, with_nodes};
use bytes::Bytes;
use futures_util::future::join;
use rondel_buckets::position;
use rondel_core::proto::id::Position;
use rondel_kv::{
    Bucket, Client, Content, DeleteOptions, Direction, GetOptions, KEY_INDEX, ListOptions, NAME_BYTES_MAX,
    Need, Placement, PropsChange, PutOptions, QueryOptions, RangeSpec, Terms,
};
use serde_json::{Value, json};
use std::{ops::Range, time::Duration};

/// Long enough for failure detection, and for the owners to learn of their hints.
const SETTLE: Duration = Duration::from_secs(20);
/// Shorter than any timeout for a member's answer, so a request that ends within it has not waited for a paused node.
const WITHOUT_TIMEOUT: Duration = Duration::from_millis(200);

fn change(json: &Value) -> PropsChange {
    PropsChange::from_json(json).unwrap()
}

/// Creates and activates a type that is named after its placement, and returns its bucket `b`.
async fn placed(nodes: &Nodes, placement: &'static str) -> Bucket {
    let client = nodes.client(0).await;
    client.create_type(placement.as_bytes(), &change(&json!({ "placement": placement }))).await.unwrap();
    client.activate_type(placement.as_bytes()).await.unwrap();
    nodes.come_to_rest().await;
    Bucket::typed(placement, "b").unwrap()
}

fn keys(numbers: Range<u32>) -> Vec<Bytes> {
    numbers.map(|number| format!("ada/{number:03}").into()).collect()
}

async fn put_all(client: &Client, bucket: &Bucket, keys: &[Bytes], options: &PutOptions) {
    for key in keys {
        let content =
            Content { indexes: vec![(b"tag_bin".into(), Some(b"red".into()))], ..Content::text("v") };
        client.put(bucket, Some(key), content, options.clone()).await.unwrap();
    }
}

async fn listed(client: &Client, bucket: &Bucket) -> Vec<Bytes> {
    all(client.list_keys(bucket, ListOptions::default())).await.unwrap()
}

/// Returns all matches, read in pages of 30. Unlike a listing, a query has no scan to fall back to.
async fn queried(client: &Client, bucket: &Bucket, index: &[u8], terms: &Terms) -> Vec<Bytes> {
    let (mut keys, mut options) = (Vec::new(), QueryOptions { limit: Some(30), ..QueryOptions::default() });
    loop {
        let page = client.query(bucket, index, terms, options.clone()).await.unwrap();
        keys.extend(page.matches.into_iter().map(|found| found.key));
        options.continuation = page.continuation;
        if options.continuation.is_none() {
            return keys;
        }
    }
}

async fn tagged(client: &Client, bucket: &Bucket) -> Vec<Bytes> {
    queried(client, bucket, b"tag_bin", &Terms::Is("red".into())).await
}

fn position_of_group(client: &Client, bucket: &Bucket) -> Position {
    position(&client.buckets().row(bucket, b"ada/").unwrap())
}

/// Runs a request while all nodes but the owners of `position` and the coordinator are paused. Returns its result if it
/// has waited for none of them.
async fn among_owners<T>(
    nodes: &Nodes,
    position: Position,
    coordinator: u32,
    request: impl Future<Output = T>,
) -> Option<T> {
    let env = nodes.node(coordinator).await.env().clone();
    let others = || nodes.outsiders_of(position).into_iter().filter(|node| *node != coordinator);
    let paused: Vec<u32> = others().collect();
    paused.iter().for_each(|node| nodes.pause(*node));
    let result = env.timeout(WITHOUT_TIMEOUT, request).await.ok();
    paused.iter().for_each(|node| nodes.resume(*node));
    env.sleep(Duration::from_secs(1)).await;
    result
}

#[test]
fn listing_a_placed_bucket_asks_only_its_three_owners_at_any_cluster_size() {
    // Two members must be paused, since any query does without one.
    for size in [6, 8] {
        with_nodes(size.into(), size, async |nodes| {
            let bucket = placed(&nodes, "bucket").await;
            let group = position_of_group(&nodes.client(0).await, &bucket);
            assert_eq!(nodes.owners_of(group).len(), 3);
            let coordinator = nodes.outsiders_of(group)[0];
            let client = nodes.client(coordinator).await;
            put_all(&client, &bucket, &keys(0..100), &PutOptions::default()).await;
            nodes.come_to_rest().await;
            let listing = among_owners(&nodes, group, coordinator, listed(&client, &bucket));
            assert_eq!(listing.await, Some(keys(0..100)));
            let query = among_owners(&nodes, group, coordinator, tagged(&client, &bucket));
            assert_eq!(query.await, Some(keys(0..100)));
            let spread = Bucket::new("b").unwrap();
            assert_eq!(among_owners(&nodes, group, coordinator, listed(&client, &spread)).await, None);
        });
    }
}

#[test]
fn only_a_range_within_one_prefix_is_limited_to_its_owners() {
    with_nodes(1, 5, async |nodes| {
        let bucket = placed(&nodes, "prefix").await;
        let group = position_of_group(&nodes.client(0).await, &bucket);
        let coordinator = nodes.owners_of(group)[0];
        let client = nodes.client(coordinator).await;
        let others = ["ada", "ada-1", "ada0", "bob/1", "eve/1"].map(Bytes::from);
        let mut everything = [&keys(0..5), &others[..]].concat();
        everything.sort();
        put_all(&client, &bucket, &everything, &PutOptions::default()).await;
        nodes.come_to_rest().await;

        let range = async |from: &'static str, to: &[u8]| {
            queried(&client, &bucket, KEY_INDEX, &Terms::Between(from.into(), to.to_vec().into())).await
        };
        let beyond_every_key = [b"ada/", &vec![0xFF; NAME_BYTES_MAX][..]].concat();
        for to in [&b"ada/9"[..], &beyond_every_key] {
            assert_eq!(among_owners(&nodes, group, coordinator, range("ada/", to)).await, Some(keys(0..5)));
        }
        let mut latest = RangeSpec::default();
        latest.bounds.prefix = Some("ada/".into());
        latest.direction = Direction::Descending;
        let mut scan = client.range(&bucket, &latest).unwrap();
        for key in keys(0..5).into_iter().rev() {
            let page = among_owners(&nodes, group, coordinator, scan.next_page(&client, 1)).await;
            assert_eq!(page.unwrap().unwrap().matches[0].key, key);
        }

        assert_eq!(range("ada", b"ada0").await, everything[..8]);
        assert_eq!(listed(&client, &bucket).await, everything);
        assert_eq!(tagged(&client, &bucket).await, everything);
        assert_eq!(all(client.list_buckets(b"prefix", ListOptions::default())).await.unwrap(), ["b"]);
    });
}

#[test]
fn no_acknowledged_key_is_missed_while_an_owner_is_down_or_catching_up() {
    with_nodes(2, 5, async |nodes| {
        let bucket = placed(&nodes, "bucket").await;
        let group = position_of_group(&nodes.client(0).await, &bucket);
        let (owner, client) = (nodes.owners_of(group)[0], nodes.client(nodes.outsiders_of(group)[0]).await);
        put_all(&client, &bucket, &keys(0..20), &PutOptions::default()).await;
        nodes.kill(owner);
        assert_eq!(listed(&client, &bucket).await, keys(0..20));
        nodes.control().sleep(SETTLE).await;
        put_all(&client, &bucket, &keys(20..40), &PutOptions::default()).await;
        client.delete(&bucket, &keys(0..1)[0], DeleteOptions::default()).await.unwrap();
        assert_eq!(tagged(&client, &bucket).await, keys(1..40));

        nodes.start(owner);
        let returned = nodes.client(owner).await;
        for _ in 0..10 {
            assert_eq!(listed(&returned, &bucket).await, keys(1..40));
            nodes.control().sleep(Duration::from_millis(300)).await;
        }
    });
}

#[test]
fn keys_that_only_fallbacks_have_taken_are_listed_once_the_owners_are_back() {
    with_nodes(3, 6, async |nodes| {
        let bucket = placed(&nodes, "bucket").await;
        let group = position_of_group(&nodes.client(0).await, &bucket);
        let (owners, fallbacks) = (nodes.owners_of(group), nodes.outsiders_of(group));
        let [writer, reader] = [nodes.client(fallbacks[0]).await, nodes.client(owners[0]).await];
        nodes.partition(&[&owners, &fallbacks]);
        nodes.control().sleep(SETTLE).await;
        put_all(&writer, &bucket, &keys(0..10), &PutOptions::default()).await;
        nodes.heal();
        // A query may fail until the hints are delivered, but must never return too little.
        let mut pages = 0;
        while pages < 5 {
            let terms = Terms::Is("red".into());
            if let Ok(page) = writer.query(&bucket, b"tag_bin", &terms, QueryOptions::default()).await {
                assert_eq!(page.matches.len(), 10);
                pages += 1;
            }
            nodes.control().sleep(Duration::from_millis(50)).await;
        }
        nodes.come_to_rest().await;
        assert_eq!(listed(&reader, &bucket).await, keys(0..10));
    });
}

#[test]
fn a_write_that_one_owner_has_acknowledged_is_listed() {
    with_nodes(4, 4, async |nodes| {
        let bucket = placed(&nodes, "bucket").await;
        let owners = nodes.owners_of(position_of_group(&nodes.client(0).await, &bucket));
        let [writer, reader] = [nodes.client(owners[0]).await, nodes.client(owners[1]).await];
        let one = PutOptions { w: Some(Need::Count(1)), dw: Some(Need::Count(1)), ..PutOptions::default() };
        // The replicas are lost on the way, and sent again only after the listing has begun.
        owners[1..].iter().for_each(|owner| nodes.control().net().cut(owners[0], *owner));
        put_all(&writer, &bucket, &keys(0..1), &one).await;
        nodes.heal();
        assert_eq!(listed(&reader, &bucket).await, keys(0..1));
    });
}

#[test]
fn queries_stay_exact_through_a_ring_split_and_ownership_handoff() {
    with_nodes(5, 4, async |nodes| {
        let bucket = placed(&nodes, "bucket").await;
        let group = position_of_group(&nodes.client(0).await, &bucket);
        let (leaver, client) = (nodes.owners_of(group)[0], nodes.client(nodes.outsiders_of(group)[0]).await);
        put_all(&client, &bucket, &keys(0..35), &PutOptions::default()).await;
        let has_left = std::cell::Cell::new(false);
        let changes = async {
            nodes.split(64).await.unwrap();
            nodes.come_to_rest().await;
            nodes.leave(leaver).await.unwrap();
            nodes.left(leaver).await;
            has_left.set(true);
        };
        let queries = async {
            while !has_left.get() {
                assert_eq!(tagged(&client, &bucket).await, keys(0..35));
                nodes.control().sleep(Duration::from_millis(250)).await;
            }
        };
        join(changes, queries).await;
        assert!(client.get(&bucket, b"ada/007", GetOptions::default()).await.unwrap().is_some());
    });
}

#[test]
fn the_total_of_a_placed_bucket_does_not_depend_on_which_node_is_down() {
    with_nodes(6, 4, async |nodes| {
        let bucket = placed(&nodes, "bucket").await;
        let group = position_of_group(&nodes.client(0).await, &bucket);
        let owners = nodes.owners_of(group);
        let client = nodes.client(owners[0]).await;
        put_all(&client, &bucket, &keys(0..12), &PutOptions::default()).await;
        for down in [None, Some(nodes.outsiders_of(group)[0]), Some(owners[1])] {
            down.into_iter().for_each(|node| nodes.kill(node));
            nodes.control().sleep(SETTLE).await;
            assert_eq!(client.totals(&[bucket.prefix()]).await.unwrap()[0].items, 12, "{down:?}");
        }
    });
}

#[test]
fn placement_is_fixed_when_the_type_is_created() {
    with_nodes(7, 1, async |nodes| {
        let (client, bucket) = (nodes.client(0).await, placed(&nodes, "bucket").await);
        let [by_key, by_bucket] = ["key", "bucket"].map(|word| change(&json!({ "placement": word })));
        for refused in [
            client.set_type_props(b"bucket", &by_key).await,
            client.set_bucket_props(&bucket, &by_key).await,
            client.set_type_props(b"default", &by_bucket).await,
            client.set_bucket_props(&Bucket::new("b").unwrap(), &by_bucket).await,
        ] {
            assert!(refused.unwrap_err().to_string().starts_with("placement is fixed"));
        }
        let written_back = change(&client.bucket_props(&bucket).unwrap().to_json().into());
        client.set_bucket_props(&bucket, &written_back).await.unwrap();
        client.reset_type_props(b"bucket").await.unwrap();
        client.reset_bucket_props(&bucket).await.unwrap();
        assert_eq!(client.bucket_props(&bucket).unwrap().placement(), Placement::Bucket);
    });
}
