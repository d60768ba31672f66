//! Heads, conditions and touches of large values move only their outlines.

use crate::kv::harness::{Nodes, alone_texts, bucket, get, put, texts, with_nodes};
use rondel_core::testing::Link;
use rondel_kv::{Client, Condition, Content, GetOptions, Need, PutError, PutOptions, Writes};
use std::time::Duration;

const VALUE_BYTES: usize = 1 << 20;
const TTL: Duration = Duration::from_secs(3_600);

fn large(letter: &str) -> String {
    letter.repeat(VALUE_BYTES)
}

/// Returns how many copies of a value the nodes send while `work` runs, and soon after.
async fn copies_sent(nodes: &Nodes, work: impl Future<Output = ()>) -> u64 {
    let sent = || (0..4).map(|node| nodes.control().net().sent(node).bytes).sum::<u64>();
    nodes.control().sleep(Duration::from_secs(1)).await;

    let before = sent();
    work.await;
    nodes.control().sleep(Duration::from_secs(1)).await;
    (sent() - before) / VALUE_BYTES as u64
}

async fn lengths(client: &Client) -> Vec<u64> {
    let of_all = GetOptions { r: Some(Need::All), ..GetOptions::default() };
    client.head(&bucket(), b"k", of_all).await.unwrap().unwrap().1
}

#[test]
fn heads_and_conditions_send_no_value_and_touches_only_replicate_it() {
    with_nodes(1, 4, |nodes| async move {
        // Losses would cause hedges, which send further copies.
        nodes.control().net().set_links(Link::perfect());
        put(&nodes.client(0).await, &large("a"), None).await.unwrap();

        // One of the nodes is no owner.
        for node in 0..4 {
            let client = nodes.client(node).await;
            let head = async { assert_eq!(lengths(&client).await, [VALUE_BYTES as u64]) };
            assert_eq!(copies_sent(&nodes, head).await, 0);

            let options = PutOptions { condition: Condition::Absent, ..PutOptions::default() };
            let create = async {
                let created = client.put(&bucket(), Some(b"k"), Content::text("b"), options).await;
                assert_eq!(created, Err(PutError::MatchFound));
            };
            assert_eq!(copies_sent(&nodes, create).await, 0);

            let touch =
                async { assert_eq!(client.touch(&bucket(), b"k", TTL, Writes::default()).await, Ok(true)) };
            assert_eq!(copies_sent(&nodes, touch).await, 2, "through node {node}");
        }

        let touched = get(&nodes.client(0).await).await.unwrap();
        assert!(texts(Some(&touched)) == [large("a")]);
        assert!(touched.siblings[0].content.expires_at_ms.is_some());
    });
}

#[test]
fn a_put_returns_its_object_without_sending_the_value_back() {
    with_nodes(4, 4, |nodes| async move {
        nodes.control().net().set_links(Link::perfect());
        let mut options = PutOptions { return_body: true, ..PutOptions::default() };
        let mut copies = 0;

        for (node, letter) in (0..).zip(["a", "b", "c", "d"]) {
            let client = nodes.client(node).await;
            let mut returned = None;
            let write = async {
                let stored =
                    client.put(&bucket(), Some(b"k"), Content::text(large(letter)), options.clone()).await;
                returned = stored.unwrap().object;
            };
            copies += copies_sent(&nodes, write).await;

            assert!(texts(returned.as_ref()) == [large(letter)]);
            assert!(returned == get(&client).await);
            options.context = returned.unwrap().context;
        }
        assert_eq!(copies, 4 * 2 + 1, "each put has two other replicas, and one is forwarded");

        let client = nodes.client(0).await;
        let blind = PutOptions { return_body: true, ..PutOptions::default() };
        let stored = client.put(&bucket(), Some(b"k"), Content::text(large("e")), blind).await.unwrap();
        assert!(texts(stored.object.as_ref()) == [large("d"), large("e")]);
    });
}

#[test]
fn a_replica_that_has_missed_a_write_stores_no_outline_and_touches_the_newest_value() {
    with_nodes(2, 3, |nodes| async move {
        let [current, stale] = [nodes.client(0).await, nodes.client(2).await];
        put(&current, &large("a"), None).await.unwrap();
        nodes.control().sleep(Duration::from_secs(1)).await;

        nodes.control().net().isolate(2, [0, 1]);
        nodes.control().sleep(Duration::from_secs(20)).await;
        put(&current, &large("bb"), None).await.unwrap();

        // The write's hint travels on the slow link, and is still on its way.
        for node in 0..2 {
            nodes.control().net().limit_bandwidth(node, Some(1 << 20));
        }
        nodes.control().net().heal();
        let lengths_at_stale = async || {
            let of_all = GetOptions { r: Some(Need::All), pr: Some(Need::All), ..GetOptions::default() };
            stale.head(&bucket(), b"k", of_all).await
        };
        while lengths_at_stale().await.is_err() {
            nodes.control().sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(lengths(&stale).await, [2 * VALUE_BYTES as u64, VALUE_BYTES as u64]);
        assert!(alone_texts(&nodes, 2).await == [large("a")]);

        assert_eq!(stale.touch(&bucket(), b"k", TTL, Writes::default()).await, Ok(true));
        nodes.control().sleep(Duration::from_secs(60)).await;
        for node in 0..3 {
            assert!(alone_texts(&nodes, node).await == [large("a"), large("bb")]);
        }
        let siblings = get(&stale).await.unwrap().siblings;
        assert!(siblings[0].content.expires_at_ms.is_some() && siblings[1].content.expires_at_ms.is_none());
    });
}

#[test]
fn a_head_with_large_metadata_reads_the_whole_object() {
    with_nodes(3, 3, |nodes| async move {
        let client = nodes.client(0).await;
        let user_metadata = vec![(b"name".to_vec(), Some(large("m").into_bytes()))];
        let content = Content { user_metadata: user_metadata.clone(), ..Content::text("value") };
        client.put(&bucket(), Some(b"k"), content, PutOptions::default()).await.unwrap();

        let (head, lengths) = client.head(&bucket(), b"k", GetOptions::default()).await.unwrap().unwrap();
        assert!(head.siblings[0].content.user_metadata == user_metadata);
        assert_eq!(lengths, [5]);
    });
}
