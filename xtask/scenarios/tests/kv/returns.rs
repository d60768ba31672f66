//! Reads soon after an owner has returned, when it may still lack writes.

use crate::kv::harness::{Nodes, all, bucket, with_nodes};
use futures_util::future::join_all;
use rondel_kv::{Client, Content, GetOptions, ListOptions, Need, PutOptions, QueryOptions};
use std::time::Duration;

const KEYS: u32 = 40;
const DETECTED: Duration = Duration::from_secs(15);
const REQUEST_MAX: Duration = Duration::from_millis(300);
const WRITE_EVERY: Duration = Duration::from_millis(20);

async fn write(client: &Client, key: &str, options: PutOptions) {
    client.put(&bucket(), Some(key.as_bytes()), Content::text("x"), options).await.unwrap();
}

/// Writes new keys through a node, for ever.
async fn keep_writing(nodes: &Nodes, node: u32) {
    let client = nodes.client(node).await;
    for key in 0..u64::MAX {
        let key = format!("new-{key}");
        // A write may be in flight to a node that fails.
        _ = client.put(&bucket(), Some(key.as_bytes()), Content::text("x"), PutOptions::default()).await;
        nodes.control().sleep(WRITE_EVERY).await;
    }
}

/// Reads the keys with this prefix at once, and describes each read that fails, is late, or does not give `is_found`.
async fn bad_reads(
    nodes: &Nodes,
    node: u32,
    prefix: &str,
    options: GetOptions,
    is_found: bool,
) -> Vec<String> {
    let client = nodes.client(node).await;
    let read = async |key| {
        let began = nodes.control().elapsed();
        let read = client.get(&bucket(), format!("{prefix}-{key}").as_bytes(), options.clone()).await;
        let took = nodes.control().elapsed() - began;

        let found = read.map(|found| found.is_some());
        let is_good = found.as_ref().is_ok_and(|found| *found == is_found) && took <= REQUEST_MAX;
        (!is_good).then(|| format!("{prefix}-{key} through node {node}: {found:?} after {took:?}"))
    };
    join_all((0..KEYS).map(read)).await.into_iter().flatten().collect()
}

/// Keeps a node down while it misses the keys `missed-*`. They leave no hints, so only anti-entropy delivers them.
async fn miss_keys(nodes: &Nodes, node: u32) {
    nodes.kill(node);
    nodes.control().sleep(DETECTED).await;

    let client = nodes.client(0).await;
    let strict = PutOptions { strict: true, ..PutOptions::default() };
    for key in 0..KEYS {
        write(&client, &format!("missed-{key}"), strict.clone()).await;
    }
}

/// Starts a node, and waits until `may-stop` agrees for `next`.
async fn start_before_stop_of(nodes: &Nodes, node: u32, next: u32) {
    nodes.start(node);
    nodes.client(node).await;

    let next = nodes.node(next).await;
    while next.operator().may_stop(next.node()).await.is_err() {
        nodes.control().sleep(Duration::from_millis(50)).await;
    }
}

/// Kills node 2, and reads through the other two before they have noticed.
async fn kill_and_read(nodes: &Nodes) -> Vec<String> {
    nodes.kill(2);
    let reads = [(0, "missed", true), (1, "missed", true), (0, "absent", false), (1, "absent", false)];
    let reads =
        reads.map(|(node, prefix, is_found)| bad_reads(nodes, node, prefix, GetOptions::default(), is_found));
    join_all(reads).await.concat()
}

#[test]
fn reads_do_not_wait_for_a_node_that_dies_just_after_another_has_returned() {
    with_nodes(1, 3, async |nodes| {
        miss_keys(&nodes, 1).await;
        start_before_stop_of(&nodes, 1, 2).await;
        assert_eq!(kill_and_read(&nodes).await, [] as [String; 0]);
    });
}

#[test]
fn may_stop_waits_until_one_of_two_restarted_owners_is_up_to_date() {
    with_nodes(2, 3, async |nodes| {
        miss_keys(&nodes, 1).await;
        nodes.restart(0);
        start_before_stop_of(&nodes, 1, 2).await;
        assert_eq!(kill_and_read(&nodes).await, [] as [String; 0]);
    });
}

#[test]
fn a_read_of_all_owners_finds_a_key_that_a_restarted_owner_lacks() {
    with_nodes(3, 3, async |nodes| {
        miss_keys(&nodes, 1).await;
        nodes.start(1);
        // The other owners are possibly stale for a moment too, and a read then waits for all of them anyway.
        nodes.client(1).await;
        nodes.control().sleep(Duration::from_millis(300)).await;

        let all = GetOptions { r: Some(Need::All), ..GetOptions::default() };
        assert_eq!(bad_reads(&nodes, 1, "missed", all, true).await, [] as [String; 0]);
    });
}

#[test]
fn all_owners_take_a_write_as_soon_as_a_restarted_one_is_ready() {
    with_nodes(5, 3, async |nodes| {
        let control = nodes.control();
        let clients = [nodes.client(0).await, nodes.client(2).await];
        let all = PutOptions { pw: Some(Need::All), ..PutOptions::default() };

        // The outages end in different phases of the others' attempts to reconnect.
        for outage_ms in (2_500..7_000).step_by(400) {
            nodes.kill(1);
            control.sleep(Duration::from_millis(outage_ms)).await;
            nodes.start(1);
            nodes.client(1).await;

            let began = control.elapsed();
            join_all(clients.iter().map(|client| write(client, "k", all.clone()))).await;
            let took = control.elapsed() - began;
            assert!(took <= REQUEST_MAX, "{took:?} of simulated time, after an outage of {outage_ms} ms");
        }
    });
}

#[test]
fn reads_do_not_wait_for_a_connection_to_a_node_that_has_resumed() {
    with_nodes(6, 3, async |nodes| {
        for pause_ms in (3_000..6_000).step_by(500) {
            nodes.pause(2);
            nodes.control().sleep(Duration::from_millis(pause_ms)).await;
            nodes.resume(2);
            nodes.control().sleep(Duration::from_millis(20)).await;

            let bad = bad_reads(&nodes, 0, "absent", GetOptions::default(), false).await;
            assert_eq!(bad, [] as [String; 0], "after a pause of {pause_ms} ms");
            nodes.come_to_rest().await;
        }
    });
}

async fn count_keys(client: &Client) -> usize {
    client.keys_from(&bucket(), b"", QueryOptions::default()).await.unwrap().matches.len()
}

#[test]
fn a_query_does_not_rely_on_an_owner_that_has_just_resumed() {
    with_nodes(7, 3, async |nodes| {
        let control = nodes.control();
        let client = nodes.client(0).await;
        let strict = PutOptions { strict: true, ..PutOptions::default() };

        nodes.pause(1);
        control.sleep(DETECTED).await;
        for key in 0..KEYS {
            write(&client, &format!("missed-{key}"), strict.clone()).await;
        }

        // Node 1 learns of its absence only at the end of a round, which waits for a relay to node 2.
        control.net().isolate(1, [2]);
        nodes.resume(1);
        let query = async |delay_ms| {
            control.sleep(Duration::from_millis(delay_ms)).await;
            assert_eq!(count_keys(&client).await, KEYS as usize);
        };
        join_all((0..2_000).step_by(20).map(query)).await;
    });
}

#[test]
fn a_query_does_not_wait_until_a_dead_member_is_marked_down() {
    for members in [3, 5] {
        with_nodes(8, members, async |nodes| {
            let client = nodes.client(0).await;
            for key in 0..KEYS {
                write(&client, &format!("key-{key}"), PutOptions::default()).await;
            }
            nodes.control().sleep(DETECTED).await;

            nodes.kill(1);
            let began = nodes.control().elapsed();
            assert_eq!(count_keys(&client).await, KEYS as usize);
            let took = nodes.control().elapsed() - began;
            assert!(took <= REQUEST_MAX, "{took:?} of simulated time with {members} members");
        });
    }
}

#[test]
fn a_listing_fails_at_once_if_its_owners_have_long_been_down() {
    with_nodes(8, 3, async |nodes| {
        let client = nodes.client(0).await;
        nodes.kill(1);
        nodes.kill(2);
        nodes.control().sleep(DETECTED).await;

        let began = nodes.control().elapsed();
        all(client.list_keys(&bucket(), ListOptions::default())).await.unwrap_err();
        let took = nodes.control().elapsed() - began;
        assert!(took <= REQUEST_MAX, "{took:?} of simulated time");
    });
}

/// Node 0 acknowledges writes alone, with hints for both others. The hints of the dead node are for node 1 only.
#[test]
fn an_absent_key_is_not_found_while_one_disk_hangs_and_another_node_is_down() {
    with_nodes(4, 3, async |nodes| {
        let control = nodes.control();
        let faults = async {
            control.disk(1).set_sync_delay(Duration::from_mins(5));
            control.sleep(DETECTED).await;
            let writer = nodes.client(2).await;
            for key in 0..4 * KEYS {
                write(&writer, &format!("hinted-{key}"), PutOptions::default()).await;
            }

            // The restart makes node 1 ask who holds hints for it.
            nodes.restart(2);
            control.sleep(Duration::from_secs(5)).await;
            nodes.kill(2);
            control.sleep(DETECTED).await;
            bad_reads(&nodes, 0, "absent", GetOptions::default(), false).await
        };

        tokio::select! {
            biased;
            bad = faults => assert_eq!(bad, [] as [String; 0]),
            () = keep_writing(&nodes, 0) => {}
        }
    });
}
