//! Timestamps and TTLs under wrong clocks.

use super::harness::{Nodes, bucket, get, put, texts, with_config, with_nodes};
use rondel_kv::{Content, PropsChange, PutOptions};
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);
const YEAR: Duration = Duration::from_hours(365 * 24);
/// Long enough for every node to poll the voters.
const POLLED: Duration = Duration::from_secs(12);
const TOLERANCE: Duration = Duration::from_secs(3);

fn set_clocks(nodes: &Nodes, numbers: &[u32], wrong: fn(Duration) -> Duration) {
    for number in numbers {
        nodes.control().set_unix_time(*number, wrong(nodes.control().true_time()));
    }
}

/// Writes a key with a TTL, and returns whether its timestamp and its expiry are right.
async fn stamps_rightly(nodes: &Nodes, node: u32, key: &str) -> bool {
    let options = PutOptions { ttl: Some(HOUR), return_body: true, ..PutOptions::default() };
    let client = nodes.client(node).await;
    let stored = client.put(&bucket(), Some(key.as_bytes()), Content::text("a"), options).await.unwrap();

    let sibling = &stored.object.unwrap().siblings[0];
    let written = Duration::from_micros(sibling.last_modified_us());
    let expires = Duration::from_millis(sibling.content.expires_at_ms.unwrap());
    [written, expires - HOUR].iter().all(|time| time.abs_diff(nodes.control().true_time()) <= TOLERANCE)
}

async fn lag_of_passed(nodes: &Nodes, node: u32) -> Duration {
    let passed = Duration::from_millis(nodes.node(node).await.env().passed_ms());
    nodes.control().true_time().checked_sub(passed).expect("the time has truly passed")
}

#[test]
fn one_wrong_clock_stamps_nothing_at_once_or_after_a_restart() {
    for wrong in [|now| now + YEAR, |now| now - 2 * HOUR] as [fn(Duration) -> Duration; 2] {
        with_nodes(1, 3, |nodes| async move {
            set_clocks(&nodes, &[2], wrong);
            assert!(stamps_rightly(&nodes, 2, "at once").await);

            nodes.restart(2);
            assert!(stamps_rightly(&nodes, 2, "restarted").await);
            assert!(lag_of_passed(&nodes, 2).await <= TOLERANCE);
        });
    }
}

#[test]
fn a_fast_clock_hides_and_replaces_nothing_while_a_voter_is_down() {
    for restarted in [&[1][..], &[0, 1]] {
        with_nodes(7, 3, move |nodes| async move {
            nodes.control().sleep(POLLED).await;
            let options = PutOptions { ttl: Some(HOUR), ..PutOptions::default() };
            let client = nodes.client(0).await;
            client.put(&bucket(), Some(b"k"), Content::text("expiring"), options).await.unwrap();
            drop(client);

            for number in restarted.iter().chain(&[2]) {
                nodes.node(*number).await.shutdown().await;
            }
            set_clocks(&nodes, &[1], |now| now + 2 * HOUR);
            restarted.iter().for_each(|number| nodes.restart(*number));
            nodes.control().sleep(POLLED).await;
            assert!(stamps_rightly(&nodes, 1, "other").await);

            let client = nodes.client(1).await;
            put(&client, "sibling", None).await.unwrap();
            assert_eq!(texts(get(&client).await.as_ref()), ["expiring", "sibling"]);
        });
    }
}

#[test]
fn the_only_voter_of_two_nodes_does_not_decide_the_time() {
    with_nodes(2, 2, |nodes| async move {
        set_clocks(&nodes, &[0], |now| now + YEAR);
        nodes.control().sleep(POLLED).await;
        assert!(stamps_rightly(&nodes, 0, "k").await);
    });
}

#[test]
fn a_slow_majority_shortens_no_lifetime() {
    with_nodes(3, 3, |nodes| async move {
        set_clocks(&nodes, &[0, 1, 2], |now| now - YEAR);
        nodes.control().sleep(POLLED).await;
        assert!(stamps_rightly(&nodes, 0, "k").await);
    });
}

#[test]
fn a_future_timestamp_reaches_no_other_key_even_from_disk() {
    with_nodes(4, 3, |nodes| async move {
        set_clocks(&nodes, &[0, 1, 2], |now| now + YEAR);
        nodes.control().sleep(POLLED).await;
        assert!(!stamps_rightly(&nodes, 0, "k").await);
        nodes.control().sleep(TOLERANCE).await;

        set_clocks(&nodes, &[0, 1, 2], |now| now);
        nodes.restart(0);
        nodes.control().sleep(POLLED).await;
        for node in 0..3 {
            let client = nodes.client(node).await;
            let text = node.to_string();
            put(&client, &text, get(&client).await.as_ref()).await.unwrap();

            assert!(stamps_rightly(&nodes, node, &text).await);
            assert_eq!(texts(get(&client).await.as_ref()), [text]);
        }
    });
}

#[test]
fn an_isolated_node_with_a_fast_clock_is_writable_and_loses_to_a_later_write() {
    with_nodes(5, 3, |nodes| async move {
        let client = nodes.client(0).await;
        let mut change = PropsChange::default();
        change.set_text("allow_mult", "false").unwrap();
        client.buckets().set_bucket_props(&bucket(), &change).await.unwrap();

        nodes.isolate(2);
        set_clocks(&nodes, &[2], |now| now + YEAR);
        nodes.control().sleep(POLLED).await;
        put(&nodes.client(2).await, "older", None).await.unwrap();
        nodes.control().sleep(TOLERANCE).await;
        put(&client, "newer", None).await.unwrap();

        nodes.heal();
        nodes.come_to_rest().await;
        assert_eq!(texts(get(&client).await.as_ref()), ["newer"]);
    });
}

#[test]
fn a_single_node_believes_a_suspension_at_once_and_an_outage_after_two_periods() {
    const PERIOD: Duration = Duration::from_secs(60);
    with_config(
        6,
        1,
        |config| config.reap_after = PERIOD,
        |nodes| async move {
            nodes.control().skip_time(HOUR);
            assert!(lag_of_passed(&nodes, 0).await <= TOLERANCE);

            nodes.node(0).await.shutdown().await;
            nodes.control().skip_time(HOUR);
            nodes.restart(0);
            assert!(stamps_rightly(&nodes, 0, "k").await);
            assert!(lag_of_passed(&nodes, 0).await.abs_diff(HOUR) <= TOLERANCE);

            nodes.control().sleep(2 * PERIOD + POLLED).await;
            assert!(lag_of_passed(&nodes, 0).await <= TOLERANCE);
        },
    );
}

#[test]
fn a_crash_after_a_suspension_does_not_set_steady_time_back() {
    with_nodes(8, 1, |nodes| async move {
        nodes.control().skip_time(HOUR);
        nodes.control().sleep(TOLERANCE).await;

        nodes.restart(0);
        assert!(lag_of_passed(&nodes, 0).await <= POLLED);
    });
}
