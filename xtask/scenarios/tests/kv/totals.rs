//! Bucket totals stay correct across updates and node failures.

use crate::kv::harness::{Nodes, bucket, with_nodes};
use rondel_core::request::Total;
use rondel_kv::{Bucket, Client, Content, DeleteOptions, GetOptions, PutOptions};
use std::time::Duration;

async fn write(client: &Client, bucket: &Bucket, number: u32, bytes: usize) {
    let key = format!("{number:03}").into_bytes();
    let read = client.get(bucket, &key, GetOptions::default()).await.unwrap();
    let options =
        PutOptions { context: read.map(|read| read.context).unwrap_or_default(), ..PutOptions::default() };
    client.put(bucket, Some(&key), Content::text("x".repeat(bytes)), options).await.unwrap();
}

/// The totals of two buckets, once a node knows them.
async fn totals(nodes: &Nodes, node: u32, buckets: [&Bucket; 2]) -> [Total; 2] {
    let client = nodes.client(node).await;
    for _ in 0..100 {
        if let Ok(totals) = client.totals(&buckets.map(Bucket::prefix)).await {
            return totals.try_into().unwrap();
        }
        nodes.control().sleep(Duration::from_millis(100)).await;
    }
    panic!("nobody has counted for ten seconds");
}

#[test]
fn each_object_counts_once_for_as_long_as_it_is_there() {
    with_nodes(71, 4, |nodes| async move {
        let (own, other) = (bucket(), Bucket::new("other").unwrap());
        let client = nodes.client(0).await;
        for number in 0..40 {
            write(&client, &own, number, 1000).await;
        }
        for number in 0..7 {
            write(&client, &other, number, 10).await;
        }
        nodes.come_to_rest().await;
        let [first, small] = totals(&nodes, 1, [&own, &other]).await;
        assert_eq!([first.items, small.items], [40, 7]);
        assert!((40_000..50_000).contains(&first.bytes) && small.bytes < 7 * 300, "{first:?} {small:?}");
        for number in 0..10 {
            write(&client, &own, number, 3000).await;
            client
                .delete(&own, format!("{:03}", number + 20).as_bytes(), DeleteOptions::default())
                .await
                .unwrap();
        }
        nodes.come_to_rest().await;
        let [after, _] = totals(&nodes, 2, [&own, &other]).await;
        assert_eq!(after.items, 30);
        // Ten have grown by 2,000 bytes each, and ten of some 1,100 are gone.
        assert!(after.bytes.abs_diff(first.bytes + 20_000 - 11_000) < 2_000, "{first:?} {after:?}");
        for node in 0..4 {
            nodes.restart(node);
        }
        nodes.come_to_rest().await;
        assert_eq!(totals(&nodes, 3, [&own, &other]).await, [after, small]);
    });
}

#[test]
fn where_one_node_has_all_slots_an_object_counts_once_too() {
    with_nodes(72, 1, |nodes| async move {
        write(&nodes.client(0).await, &bucket(), 1, 1000).await;
        let [one, _] = totals(&nodes, 0, [&bucket(), &bucket()]).await;
        assert_eq!(one.items, 1);
        assert!((1000..1300).contains(&one.bytes), "{one:?}");
    });
}

#[test]
fn expired_objects_leave_the_totals_and_count_again_when_rewritten() {
    with_nodes(73, 3, |nodes| async move {
        let (own, other, client) = (bucket(), Bucket::new("other").unwrap(), nodes.client(0).await);
        let ttl = Duration::from_secs(100);
        write(&client, &own, 99, 10).await;
        nodes.come_to_rest().await;
        let [lasting, _] = totals(&nodes, 1, [&own, &other]).await;
        for (bucket, ttl) in [(&own, ttl), (&other, 10 * ttl)] {
            for number in 0..20 {
                let (key, options) =
                    (format!("{number:03}"), PutOptions { ttl: Some(ttl), ..PutOptions::default() });
                client.put(bucket, Some(key.as_bytes()), Content::text("x"), options).await.unwrap();
            }
        }
        nodes.come_to_rest().await;
        let [before, unexpired] = totals(&nodes, 1, [&own, &other]).await;
        assert_eq!([before.items, unexpired.items], [21, 20]);
        nodes.control().sleep(ttl).await;
        assert_eq!(totals(&nodes, 2, [&own, &other]).await, [lasting, unexpired]);
        write(&client, &own, 0, 10).await;
        nodes.come_to_rest().await;
        assert_eq!(totals(&nodes, 0, [&own, &other]).await[0].items, 2);
    });
}
