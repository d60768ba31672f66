//! Writes that one node acknowledges alone, while another's disk hangs and the third is down.

use crate::kv::harness::{all, bucket, put, texts, with_nodes};
use rondel_kv::{Content, GetOptions, ListOptions, PutOptions};
use std::time::Duration;

const DETECTED: Duration = Duration::from_secs(15);
/// No node knows of the hints that a member has stored just before it fails.
const GOSSIPED: Duration = Duration::from_secs(5);
const HANG: Duration = Duration::from_secs(40);

#[test]
fn the_other_owners_do_not_call_the_key_absent_while_that_node_is_down() {
    for seed in 1..=4 {
        with_nodes(seed, 3, async |nodes| {
            let control = nodes.control();
            let writer = nodes.client(0).await;
            control.disk(1).set_sync_delay(HANG);
            let first = Content::text("starts a sync");
            writer.put(&bucket(), Some(b"other"), first, PutOptions::default()).await.unwrap();
            nodes.kill(2);
            control.sleep(DETECTED).await;

            put(&writer, "alone", None).await.unwrap();
            control.sleep(GOSSIPED).await;
            nodes.kill(0);
            control.disk(1).set_sync_delay(Duration::ZERO);
            nodes.start(2);

            for round in 0..8 {
                control.sleep(Duration::from_secs(10)).await;
                for node in [1, 2] {
                    let client = nodes.client(node).await;
                    let read = client.get(&bucket(), b"k", GetOptions::default()).await;
                    assert!(!matches!(read, Ok(None)), "seed {seed}, round {round}, node {node}: {read:?}");
                    let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
                    let lacks_key = listed.as_ref().is_ok_and(|keys| !keys.iter().any(|key| key == "k"));
                    assert!(!lacks_key, "seed {seed}, round {round}, node {node}: {listed:?}");
                }
            }

            nodes.start(0);
            nodes.come_to_rest().await;
            let read = nodes.client(1).await.get(&bucket(), b"k", GetOptions::default()).await.unwrap();
            assert_eq!(texts(read.as_ref()), ["alone"]);
        });
    }
}

#[test]
fn a_write_that_waits_for_a_disk_succeeds_once_the_hang_is_detected() {
    with_nodes(1, 3, async |nodes| {
        nodes.kill(2);
        nodes.control().sleep(DETECTED).await;

        // The hang outlasts the write's timeout.
        nodes.control().disk(1).set_sync_delay(Duration::from_mins(5));
        let writer = nodes.client(0).await;
        let later = async {
            nodes.control().sleep(Duration::from_secs(4)).await;
            put(&writer, "second", None).await
        };
        let outcomes = tokio::join!(put(&writer, "first", None), later);
        assert!(matches!(outcomes, (Ok(_), Ok(_))), "{outcomes:?}");
    });
}
