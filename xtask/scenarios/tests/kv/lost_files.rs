//! Lost data files: their keys are unknown, never "not found", until they are rebuilt from the other owners.

use crate::kv::harness::{
    Nodes, all, alone_texts, bucket, put, texts, values_in_log, with_nodes, with_stores,
};
use rondel_core::{store::StoreConfig, testing::Spoil};
use rondel_kv::{
    Client, Content, DeleteOptions, Fetched, GetError, GetOptions, ListError, ListOptions, Need, PutOptions,
};
use std::{path::Path, time::Duration};

pub(crate) const KEYS: u32 = 60;
/// Longer than failure detection takes.
const GIVEN_UP: Duration = Duration::from_secs(12);

pub(crate) fn key(number: u32) -> String {
    format!("key {number}")
}

pub(crate) fn value(number: u32) -> String {
    format!("value of {number:04}")
}

fn keys() -> Vec<String> {
    let mut keys: Vec<_> = (0..KEYS).map(key).collect();
    keys.sort();
    keys
}

pub(crate) async fn write(client: &Client, number: u32, text: &str) {
    let (bucket, key) = (bucket(), key(number));
    let content = Content::text(text);
    client.put(&bucket, Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
}

pub(crate) async fn load(nodes: &Nodes) {
    let client = nodes.client(0).await;
    for number in 0..KEYS {
        write(&client, number, &value(number)).await;
    }
    nodes.come_to_rest().await;
}

/// Reads as one replica has it, whichever is asked first.
pub(crate) async fn read_one(client: &Client, number: u32) -> Result<Option<Fetched>, GetError> {
    let one = GetOptions { r: Some(Need::Count(1)), ..GetOptions::default() };
    client.get(&bucket(), key(number).as_bytes(), one).await
}

/// Stops a node cleanly to flush it, and once more so that the rows leave its log.
pub(crate) async fn stop(nodes: &Nodes, node: u32) {
    nodes.node(node).await.shutdown().await;
    nodes.restart(node);
    nodes.node(node).await.shutdown().await;
    nodes.kill(node);
}

fn is_file(number: u32) -> impl Fn(&Path) -> bool {
    let name = format!("rows-{number:03}.redb");
    move |path| path.file_name().is_some_and(|file| file == name.as_str())
}

pub(crate) fn spoil(nodes: &Nodes, node: u32, number: u32, how: Spoil) {
    let spoilt = nodes.control().disk(node).spoil(how, is_file(number));
    assert_eq!(spoilt.len(), 1, "file {number} of node {node} is there");
}

/// Garbles a data file's manifest and all of its runs.
fn garble_with_runs(nodes: &Nodes, node: u32, number: u32) {
    let stem = format!("rows-{number:03}");
    let spoilt =
        nodes.control().disk(node).spoil(Spoil::Garble, |path| path.to_string_lossy().contains(&stem));
    assert!(spoilt.len() > 1, "{spoilt:?}");
}

fn manifests_set_aside(nodes: &Nodes, node: u32) -> usize {
    let set_aside = nodes.running(node).unwrap().status().store.set_aside;
    set_aside.iter().filter(|path| Path::new(path).to_string_lossy().contains(".redb")).count()
}

async fn lose(nodes: &Nodes, node: u32, number: u32, how: Spoil) {
    stop(nodes, node).await;
    spoil(nodes, node, number, how);
}

pub(crate) fn lacks(nodes: &Nodes, node: u32) -> u64 {
    nodes.running(node).map_or(0, |cluster| cluster.status().store.stats.gap_ppm)
}

pub(crate) async fn start(nodes: &Nodes, node: u32) -> Client {
    nodes.start(node);
    nodes.client(node).await
}

/// Every node has every key again, and nothing else.
pub(crate) async fn assert_all_have_all(nodes: &Nodes) {
    nodes.come_to_rest().await;
    for node in nodes.nodes() {
        assert_eq!(nodes.rows(node).await.unwrap().len(), keys().len(), "node {node}");
    }
}

/// What a node has by itself.
pub(crate) async fn assert_has_alone(nodes: &Nodes, node: u32, expected: impl Fn(u32) -> Vec<String>) {
    nodes.nodes().into_iter().filter(|other| *other != node).for_each(|other| nodes.kill(other));
    nodes.control().sleep(GIVEN_UP).await;
    let client = nodes.client(node).await;
    for number in 0..KEYS {
        assert_eq!(texts(read_one(&client, number).await.unwrap().as_ref()), expected(number));
    }
}

/// A store that rebuilds slowly.
pub(crate) fn slow(refill_bytes_per_s: u64) -> impl Fn(&mut StoreConfig) + Send + Sync {
    move |config| config.refill_bytes_per_s = refill_bytes_per_s
}

/// A file has 128 ranges. A scan of each at both other owners would alone take 256 requests.
#[test]
fn the_adjacent_ranges_of_a_lost_file_share_their_scans() {
    with_stores(61, 3, slow(1 << 30), |nodes| async move {
        load(&nodes).await;
        let datagrams_of_a_start = async || {
            let before = nodes.control().net().sent(0).datagrams;
            start(&nodes, 0).await;
            nodes.control().sleep(Duration::from_secs(5)).await;
            assert_eq!(lacks(&nodes, 0), 0);
            nodes.control().net().sent(0).datagrams - before
        };

        stop(&nodes, 0).await;
        let intact = datagrams_of_a_start().await;
        lose(&nodes, 0, 0, Spoil::Cut).await;
        let rebuilt = datagrams_of_a_start().await;

        assert!(rebuilt < intact + 256, "{rebuilt} datagrams instead of {intact}");
        assert_all_have_all(&nodes).await;
    });
}

#[test]
fn a_file_that_is_lost_comes_back_from_the_other_owners() {
    for (how, number) in Spoil::ALL.into_iter().flat_map(|how| [(how, 0), (how, 1)]) {
        with_stores(61, 3, slow(2_000), |nodes| async move {
            load(&nodes).await;
            lose(&nodes, 0, number, how).await;
            let client = start(&nodes, 0).await;
            assert!(lacks(&nodes, 0) > 0, "{how:?} of file {number}");
            for key_number in 0..KEYS {
                let read = read_one(&client, key_number).await.unwrap();
                assert_eq!(texts(read.as_ref()), [value(key_number)]);
            }
            let listed = all(client.list_keys(&bucket(), ListOptions::default())).await.unwrap();
            assert_eq!(listed, keys());
            nodes.come_to_rest().await;
            assert_eq!(lacks(&nodes, 0), 0);
            assert_eq!(manifests_set_aside(&nodes, 0), usize::from(how != Spoil::Remove));
            assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
        });
    }
}

/// For an isolated node that has lost a file, counts the keys that read as absent and the reads that fail.
fn alone(members: u32) -> (usize, usize) {
    let mut answers = (0, 0);
    with_nodes(62, members, |nodes| async {
        let nodes = nodes;
        load(&nodes).await;
        lose(&nodes, 0, 1, Spoil::Cut).await;
        (1..members).for_each(|other| nodes.kill(other));
        let client = start(&nodes, 0).await;
        nodes.control().sleep(GIVEN_UP).await;
        for number in 0..KEYS {
            match read_one(&client, number).await {
                Ok(Some(read)) => assert_eq!(texts(Some(&read)), [value(number)]),
                Ok(None) => answers.0 += 1,
                Err(_) => answers.1 += 1,
            }
        }
        let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
        assert!(matches!(listed, Err(ListError::Request(_))), "a damaged owner can't list: {listed:?}");
    });
    answers
}

#[test]
fn what_is_absent_in_a_gap_is_unknown() {
    assert_eq!(alone(3).0, 0);

    // With two members down, the node refuses for that reason alone. With one, only the lost range makes it refuse.
    let (absent, unknown) = alone(2);
    assert_eq!(absent, 0);
    assert!(unknown > 10, "{unknown}");
}

/// Two owners have the deletes. One loses that file, and the other dies. The third was down and still has the deleted
/// keys, which it must not list.
#[test]
fn who_was_away_does_not_tell_for_an_owner_that_has_lost_its_rows() {
    with_stores(67, 3, slow(200), |nodes| async move {
        load(&nodes).await;
        nodes.isolate(1);
        nodes.control().sleep(GIVEN_UP).await;
        let client = nodes.client(0).await;
        for number in 0..KEYS {
            client.delete(&bucket(), key(number).as_bytes(), DeleteOptions::default()).await.unwrap();
        }
        lose(&nodes, 2, 0, Spoil::Cut).await;
        start(&nodes, 2).await;
        nodes.kill(0);
        assert!(lacks(&nodes, 2) > 0, "it is another schedule: all has come back");
        nodes.heal();
        let client = nodes.client(1).await;
        nodes.control().sleep(GIVEN_UP).await;
        let listed = all(client.list_keys(&bucket(), ListOptions::default())).await;
        assert!(listed.as_ref().is_ok_and(Vec::is_empty) || listed.is_err(), "all are deleted: {listed:?}");
        nodes.start(0);
        nodes.come_to_rest().await;
        let listed = all(nodes.client(1).await.list_keys(&bucket(), ListOptions::default())).await;
        assert_eq!(listed.unwrap(), [""; 0]);
    });
}

/// Written while the file is being filled: what was there stays beside it.
#[test]
fn nobody_coordinates_on_what_is_lost_before_it_has_come_back() {
    with_stores(63, 3, slow(200), |nodes| async move {
        load(&nodes).await;
        lose(&nodes, 0, 1, Spoil::Garble).await;
        let client = start(&nodes, 0).await;
        for number in 0..KEYS {
            write(&client, number, "later").await;
        }
        assert!(lacks(&nodes, 0) > 0, "it is still being filled");
        assert_all_have_all(&nodes).await;
        assert_has_alone(&nodes, 0, |number| vec!["later".to_owned(), value(number)]).await;
    });
}

#[test]
fn a_restart_goes_on_filling_where_it_was() {
    with_stores(64, 3, slow(400), |nodes| async move {
        load(&nodes).await;
        lose(&nodes, 0, 1, Spoil::Remove).await;
        start(&nodes, 0).await;
        while lacks(&nodes, 0) > 300_000 {
            nodes.control().sleep(Duration::from_millis(100)).await;
        }
        let before = lacks(&nodes, 0);
        assert!(before > 0);
        nodes.kill(0);
        start(&nodes, 0).await;
        let after = lacks(&nodes, 0);
        assert!(0 < after && after <= before, "{after} after {before}");
        assert_all_have_all(&nodes).await;
    });
}

/// Only one owner still has what it acknowledged together with the damaged node, so the rebuild waits for it.
#[test]
fn an_owner_that_is_down_is_waited_for() {
    with_nodes(65, 3, |nodes| async move {
        load(&nodes).await;
        nodes.kill(1);
        nodes.control().sleep(GIVEN_UP).await;
        let client = nodes.client(0).await;
        for number in 0..KEYS {
            write(&client, number, "later").await;
        }
        nodes.kill(2);
        lose(&nodes, 0, 1, Spoil::Cut).await;
        start(&nodes, 0).await;
        start(&nodes, 1).await;
        nodes.control().sleep(Duration::from_secs(100)).await;
        assert_eq!(lacks(&nodes, 0), 500_000, "the third owner has not been asked");
        start(&nodes, 2).await;
        assert_all_have_all(&nodes).await;
        assert_has_alone(&nodes, 0, |number| vec!["later".to_owned(), value(number)]).await;
    });
}

/// The first replica that a damaged owner gets back is older than what it had acknowledged. That owner and the one that
/// was down must not satisfy PR = 2.
#[test]
fn a_read_of_owners_does_not_count_one_that_has_lost_rows() {
    with_stores(70, 3, slow(1), |nodes| async move {
        load(&nodes).await;
        nodes.kill(2);
        nodes.control().sleep(GIVEN_UP).await;
        let client = nodes.client(0).await;
        for number in 0..KEYS {
            write(&client, number, "later").await;
        }
        nodes.kill(1);
        lose(&nodes, 0, 1, Spoil::Cut).await;
        start(&nodes, 2).await;
        let client = start(&nodes, 0).await;
        for number in 0..KEYS {
            // It repairs what it finds unequal.
            let _ = read_one(&client, number).await;
        }
        nodes.control().sleep(GIVEN_UP).await;
        let two_owners = GetOptions { pr: Some(Need::Count(2)), ..GetOptions::default() };
        let mut unmet = 0;
        for number in 0..KEYS {
            match client.get(&bucket(), key(number).as_bytes(), two_owners.clone()).await {
                Ok(read) => assert!(texts(read.as_ref()).contains(&"later".to_owned()), "{number}"),
                Err(_) => unmet += 1,
            }
        }
        assert!((10..50).contains(&unmet), "{unmet}");
    });
}

#[test]
fn one_node_after_the_other_loses_files() {
    with_nodes(66, 3, |nodes| async move {
        load(&nodes).await;
        for (node, number) in [(0, 0), (1, 0), (2, 1), (0, 1)] {
            lose(&nodes, node, number, Spoil::Garble).await;
            start(&nodes, node).await;
            assert_all_have_all(&nodes).await;
        }
    });
}

/// Nothing shows that the file is damaged until something is read from it.
#[test]
fn a_file_that_is_damaged_while_its_node_serves_is_replaced_and_filled() {
    let forgetful = |config: &mut StoreConfig| {
        (config.cache_bytes, config.page_cache_bytes, config.filter_bytes) = (0, 0, 0);
    };
    with_stores(67, 3, forgetful, |nodes| async move {
        load(&nodes).await;
        stop(&nodes, 0).await;
        let client = start(&nodes, 0).await;
        garble_with_runs(&nodes, 0, 1);
        let all_owners = GetOptions { r: Some(Need::All), pr: Some(Need::All), ..GetOptions::default() };
        for number in 0..KEYS {
            // It fails until the node has got the key back.
            if let Ok(read) = client.get(&bucket(), key(number).as_bytes(), all_owners.clone()).await {
                assert_eq!(texts(read.as_ref()), [value(number)]);
            }
        }
        assert_eq!(nodes.refusal(0), None);
        assert_all_have_all(&nodes).await;
        assert!(!nodes.running(0).unwrap().status().store.set_aside.is_empty());
        nodes.restart(0);
        assert_all_have_all(&nodes).await;
    });
}

/// What memory has of the file's rows is not in the new one yet, however equal it is to what the others send.
#[test]
fn rows_that_only_memory_has_left_are_written_anew() {
    let forgetful = |config: &mut StoreConfig| config.page_cache_bytes = 0;
    with_stores(73, 3, forgetful, |nodes| async move {
        load(&nodes).await;
        stop(&nodes, 0).await;
        let client = start(&nodes, 0).await;
        for number in 0..KEYS {
            read_one(&client, number).await.unwrap();
        }
        garble_with_runs(&nodes, 0, 1);
        // The scrubber begins after ten seconds, and bypasses the caches.
        nodes.control().sleep(Duration::from_secs(16)).await;
        assert_all_have_all(&nodes).await;
        assert!(!nodes.running(0).unwrap().status().store.set_aside.is_empty());
        nodes.restart(0);
        assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
    });
}

/// A store that has lost all of its files is none, and fills nothing by itself.
#[test]
fn a_node_that_has_lost_every_file_stays_out() {
    for how in Spoil::ALL {
        with_nodes(68, 3, |nodes| async move {
            load(&nodes).await;
            stop(&nodes, 0).await;
            for number in [0, 1] {
                spoil(&nodes, 0, number, how);
            }
            for _ in 0..2 {
                nodes.start(0);
                nodes.control().sleep(GIVEN_UP).await;
                assert!(nodes.refusal(0).is_some(), "{how:?}");
            }
        });
    }
}

/// Only the scrubber reads the row.
#[test]
fn a_row_that_rots_unread_is_found_and_filled() {
    let diligent = |config: &mut StoreConfig| {
        values_in_log(config);
        config.scrub_pause = Duration::from_secs(60);
    };
    with_stores(69, 3, diligent, |nodes| async move {
        load(&nodes).await;
        stop(&nodes, 0).await;
        let flipped = nodes.control().disk(0).flip_bits_of(value(7).as_bytes(), is_of_store);
        assert!(flipped > 0, "the store has it");
        start(&nodes, 0).await;
        nodes.control().sleep(Duration::from_secs(90)).await;
        assert_eq!(nodes.running(0).unwrap().status().store.stats.damaged_rows, 0);
        assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
    });
}

#[test]
fn a_corrupt_row_stays_queued_when_the_rebuild_worker_panics() {
    with_stores(69, 3, values_in_log, |nodes| async move {
        let scrubs_and_corrupt_rows = || {
            let stats = nodes.running(0).unwrap().status().store.stats;
            (stats.scrub_rounds, stats.damaged_rows)
        };
        load(&nodes).await;
        stop(&nodes, 0).await;
        assert!(nodes.control().disk(0).flip_bits_of(value(7).as_bytes(), is_of_store) > 0);

        // The repair waits for the other owners.
        nodes.kill(1);
        nodes.kill(2);
        start(&nodes, 0).await;
        nodes.control().sleep(Duration::from_secs(30)).await;
        assert_eq!(scrubs_and_corrupt_rows(), (1, 1));

        nodes.control().crash_workers(0);
        nodes.start(1);
        nodes.start(2);
        // The restarted scrubber rests for ten seconds.
        nodes.control().sleep(Duration::from_secs(9)).await;
        assert_eq!(scrubs_and_corrupt_rows(), (1, 0), "no second scrub may be needed");
        assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
    });
}

/// Each is back only when it is on disk, which takes a while; they do not wait for each other.
#[test]
fn many_rows_that_rot_come_back_together() {
    with_stores(71, 3, values_in_log, |nodes| async move {
        load(&nodes).await;
        stop(&nodes, 0).await;
        for number in 0..KEYS {
            let flipped = nodes.control().disk(0).flip_bits_of(value(number).as_bytes(), is_of_store);
            assert!(flipped > 0, "the store has {number}");
        }
        start(&nodes, 0).await;
        // The scrubber begins after ten seconds.
        nodes.control().sleep(Duration::from_secs(16)).await;
        let stats = nodes.running(0).unwrap().status().store.stats;
        assert_eq!((stats.scrub_rounds, stats.damaged_rows), (1, 0));
        assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
    });
}

/// The row is cached before it becomes corrupt on disk, which reads would not notice until it is evicted.
#[test]
fn a_row_that_rots_while_memory_has_it_is_written_anew() {
    let forgetful = |config: &mut StoreConfig| {
        values_in_log(config);
        config.scrub_pause = Duration::from_secs(60);
        config.page_cache_bytes = 0;
    };
    with_stores(70, 3, forgetful, |nodes| async move {
        load(&nodes).await;
        stop(&nodes, 0).await;
        start(&nodes, 0).await;
        let (client, one) = (nodes.client(0).await, Some(Need::Count(1)));
        let options = GetOptions { r: one, ..GetOptions::default() };
        client.get(&bucket(), key(7).as_bytes(), options).await.unwrap();
        assert!(
            nodes.control().disk(0).flip_bits_of(value(7).as_bytes(), is_of_store) > 0,
            "the store has it"
        );
        nodes.control().sleep(Duration::from_secs(90)).await;
        stop(&nodes, 0).await;
        start(&nodes, 0).await;
        assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
    });
}

/// A log segment that no start reads is lost, with the values of rows whose keys are in the data files. The isolated
/// node reports none of them as absent, and rebuilds all from the others.
#[test]
fn values_that_are_lost_with_a_file_of_the_log_are_unknown_until_they_have_come_back() {
    for how in Spoil::ALL {
        // The scrubber is at once there for a file that is missing, and in its turn for one that is damaged.
        let short_log = |config: &mut StoreConfig| {
            values_in_log(config);
            config.log.segment_bytes = 16 << 10;
            config.scrub_pause = Duration::from_secs(60);
        };
        with_stores(71, 3, short_log, |nodes| async move {
            load(&nodes).await;
            stop(&nodes, 0).await;
            let one_of_the_log = |path: &Path| path.file_name().is_some_and(|file| file == "log-000001");
            assert_eq!(nodes.control().disk(0).spoil(how, one_of_the_log).len(), 1);
            [1, 2].into_iter().for_each(|other| nodes.kill(other));
            nodes.start(0);
            nodes.control().sleep(GIVEN_UP).await;
            let client = nodes.client(0).await;
            let mut unknown = 0;
            for number in 0..KEYS {
                match read_one(&client, number).await {
                    Ok(read) => assert_eq!(texts(read.as_ref()), [value(number)], "{how:?}, key {number}"),
                    Err(_) => unknown += 1,
                }
            }
            assert!((1..KEYS).contains(&unknown), "{how:?}: {unknown} of {KEYS}");
            [1, 2].into_iter().for_each(|other| nodes.start(other));
            nodes.come_to_rest().await;
            nodes.control().sleep(Duration::from_secs(90)).await;
            assert_eq!(nodes.running(0).unwrap().status().store.stats.damaged_rows, 0, "{how:?}");
            assert_has_alone(&nodes, 0, |number| vec![value(number)]).await;
        });
    }
}

/// A killed node's log holds its only copy of acknowledged writes. After losing it, the node reports nothing as absent
/// until it has rebuilt them.
#[test]
fn what_is_lost_with_the_log_comes_back_from_the_other_owners() {
    // Of a segment that still grows, the first half looks like one whose newest writes were cut off by the power.
    for how in [Spoil::Garble, Spoil::Remove] {
        with_stores(74, 3, slow(2_000), |nodes| async move {
            load(&nodes).await;
            stop(&nodes, 0).await;
            let client = start(&nodes, 0).await;
            for number in (0..KEYS).step_by(2) {
                write(&client, number, "later").await;
            }
            nodes.kill(0);
            let is_of_the_log =
                |path: &Path| path.parent().is_some_and(|parent| parent.ends_with("store/log"));
            assert!(!nodes.control().disk(0).spoil(how, is_of_the_log).is_empty());
            let client = start(&nodes, 0).await;
            assert_eq!(lacks(&nodes, 0), 1_000_000, "{how:?}");
            for number in 0..KEYS {
                let read = read_one(&client, number).await.unwrap();
                assert!(texts(read.as_ref()).contains(&value(number)), "{how:?}, key {number}");
            }
            assert_all_have_all(&nodes).await;
            assert_eq!(lacks(&nodes, 0), 0);
            assert_has_alone(&nodes, 0, |number| match number % 2 {
                0 => vec!["later".to_owned(), value(number)],
                _ => vec![value(number)],
            })
            .await;
        });
    }
}

/// Tables and log: a value is in either.
fn is_of_store(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "store")
}

/// Two owners have x, and the third has missed it. x becomes corrupt on one of the two, which then receives a
/// concurrent write through the third.
#[test]
fn a_damaged_row_is_not_whole_again_with_the_first_copy_that_comes() {
    let forgetful = |config: &mut StoreConfig| {
        values_in_log(config);
        (config.cache_bytes, config.page_cache_bytes) = (0, 0);
    };
    with_stores(75, 3, forgetful, |nodes| async move {
        nodes.kill(2);
        nodes.control().sleep(GIVEN_UP).await;
        let first = "the first value, which one owner misses";
        let without_hints = PutOptions { strict: true, ..PutOptions::default() };
        let client = nodes.client(0).await;
        client.put(&bucket(), Some(b"k"), Content::text(first), without_hints).await.unwrap();
        stop(&nodes, 0).await;
        nodes.kill(1);
        assert!(nodes.control().disk(0).flip_bits_of(first.as_bytes(), is_of_store) > 0, "the store has it");
        start(&nodes, 0).await;
        let client = start(&nodes, 2).await;
        put(&client, "later", None).await.unwrap();
        assert_eq!(alone_texts(&nodes, 0).await, ["later"]);
        start(&nodes, 1).await;
        nodes.come_to_rest().await;
        nodes.control().sleep(GIVEN_UP).await;
        // No read has repaired it meanwhile.
        assert_eq!(alone_texts(&nodes, 0).await, ["later", first]);
        assert_eq!(nodes.running(0).unwrap().status().store.stats.damaged_rows, 0);
    });
}
