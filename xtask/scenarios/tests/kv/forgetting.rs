//! The rules of tombstone garbage collection and anti-entropy: each schedule resurrects a deleted value or loses a write if
//! one rule is broken.

use crate::kv::{
    harness::{Nodes, bucket, with_all},
    lost_files::{spoil, stop},
};
use futures_util::future::join_all;
use rondel_core::{
    node::NodeConfig,
    request::Need,
    ring::position_of,
    testing::{Link, RowKind, Shape, Spoil},
    vnode::Vnode as _,
};
use rondel_kv::{Content, DeleteOptions, GetOptions, KvVnode, PutOptions};
use std::{cell::RefCell, collections::BTreeSet, future::Future, time::Duration};

const REAP_AFTER: Duration = Duration::from_secs(60);
/// The pause between the two checks of tombstone garbage collection.
const PAUSE: Duration = Duration::from_secs(20);
/// The time within which a collectable tombstone is found.
const NOTICED: Duration = Duration::from_secs(9);
/// Long enough for tombstone garbage collection.
const REAPED: Duration = Duration::from_secs(120);
/// Longer than failure detection takes.
const MISSED: Duration = Duration::from_secs(12);

fn set_up(config: &mut NodeConfig) {
    config.exchange_every = Duration::from_secs(10);
    config.reap_after = REAP_AFTER;
    config.deadline_max = PAUSE / 2;
}

/// Returns what a schedule finds.
fn found<F: Future<Output = Vec<String>>>(nodes: u32, schedule: impl Fn(Nodes) -> F) -> Vec<String> {
    let found = RefCell::default();
    with_all(311, Shape::of(nodes), set_up, |nodes| async {
        *found.borrow_mut() = schedule(nodes).await;
    });
    found.into_inner()
}

async fn put(nodes: &Nodes, by: u32, key: &str, text: &str) {
    let client = nodes.client(by).await;
    client.put(&bucket(), Some(key.as_bytes()), Content::text(text), PutOptions::default()).await.unwrap();
}

async fn delete(nodes: &Nodes, by: u32, key: &str) {
    nodes.client(by).await.delete(&bucket(), key.as_bytes(), DeleteOptions::default()).await.unwrap();
}

/// What all owners together say of these keys.
async fn texts(nodes: &Nodes, keys: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut texts = Vec::new();
    let client = nodes.client(0).await;
    for key in keys {
        let options = GetOptions { r: Some(Need::All), ..GetOptions::default() };
        let read = client.get(&bucket(), key.as_bytes(), options).await.unwrap();
        let siblings = read.iter().flat_map(|read| &read.siblings).filter(|sibling| !sibling.is_deleted());
        texts.extend(siblings.map(|sibling| String::from_utf8(sibling.content.value.clone()).unwrap()));
    }
    texts.sort();
    texts
}

/// The keys that a node has a row of.
async fn keys_at(nodes: &Nodes, node: u32) -> BTreeSet<Vec<u8>> {
    let rows = nodes.rows(node).await.unwrap().into_iter();
    let is_object = |row: &rondel_core::testing::StoredRow| {
        row.service == KvVnode::NAME && matches!(row.kind, RowKind::Item { .. })
    };
    rows.filter(is_object).map(|row| row.key.to_vec()).collect()
}

/// The nodes that no longer have the row.
async fn without(nodes: &Nodes) -> Vec<String> {
    let mut without = Vec::new();
    for node in 0..3 {
        if keys_at(nodes, node).await.is_empty() {
            without.push(node.to_string());
        }
    }
    without
}

/// The nodes that have dropped a tombstone at half its minimum age.
async fn a_tombstone_is_young(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "k", "a").await;
    delete(&nodes, 1, "k").await;
    nodes.control().sleep(REAP_AFTER / 2).await;
    without(&nodes).await
}

#[test]
fn a_tombstone_stays_until_nothing_older_can_be_on_its_way() {
    assert_eq!(found(3, a_tombstone_is_young), [] as [&str; 0]);
}

/// The same after the first check, when writes that were in flight may not have arrived.
async fn a_tombstone_was_asked_about(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "k", "a").await;
    delete(&nodes, 1, "k").await;
    nodes.control().sleep(REAP_AFTER + NOTICED).await;
    without(&nodes).await
}

#[test]
fn a_tombstone_stays_until_what_was_on_its_way_has_arrived() {
    assert_eq!(found(3, a_tombstone_was_asked_about), [] as [&str; 0]);
}

/// A fallback holds an old value for an owner, and is cut off from that owner or from all nodes while the key is
/// deleted.
async fn a_stand_in_is_cut_off(nodes: Nodes, from_all: bool) -> Vec<String> {
    let owners = nodes.owners_of(position_of(&[bucket().kind(), bucket().name(), b"k"]));
    let away = owners[0];
    nodes.kill(away);
    nodes.control().sleep(MISSED).await;
    put(&nodes, owners[1], "k", "a").await;
    let mut keeper = None;
    for node in (0..5).filter(|node| !owners.contains(node)) {
        if !keys_at(&nodes, node).await.is_empty() {
            keeper = Some(node);
        }
    }
    let keeper = keeper.expect("somebody stands in");
    if from_all {
        nodes.isolate(keeper);
    } else {
        let net = nodes.control().net();
        net.block_ephemeral_ports();
        net.cut(keeper, away);
        net.cut(away, keeper);
    }
    nodes.start(away);
    nodes.client(away).await;
    nodes.control().sleep(MISSED).await;
    delete(&nodes, owners[1], "k").await;
    nodes.control().sleep(REAPED * 3).await;
    nodes.heal();
    nodes.control().sleep(REAP_AFTER / 2).await;
    texts(&nodes, ["k".to_owned()]).await
}

#[test]
fn whoever_may_have_something_older_is_asked() {
    let cut_off = |from_all| move |nodes| a_stand_in_is_cut_off(nodes, from_all);
    assert_eq!(found(5, cut_off(true)), [] as [&str; 0]);
    assert_eq!(found(5, cut_off(false)), [] as [&str; 0]);
}

/// Deleted keys are written again while their tombstones go. Gives those that are missing.
async fn keys_are_written_as_they_go(nodes: Nodes) -> Vec<String> {
    let keys: Vec<String> = (0..600).map(|number| format!("k{number:03}")).collect();
    join_all(keys.iter().map(|key| put(&nodes, 0, key, "old"))).await;
    join_all(keys.iter().map(|key| delete(&nodes, 0, key))).await;
    nodes.control().sleep(REAP_AFTER + PAUSE - Duration::from_secs(3)).await;
    let latency = Duration::from_millis(200);
    let slow = Link { latency_min: latency, latency_max: latency, ..Link::perfect() };
    nodes.control().net().set_links(slow);
    for some in keys.chunks(20) {
        join_all(some.iter().map(|key| put(&nodes, 1, key, key))).await;
    }
    nodes.control().net().reset_links();
    nodes.control().sleep(REAPED).await;
    let there = texts(&nodes, keys.clone()).await;
    keys.into_iter().filter(|key| !there.contains(key)).collect()
}

#[test]
fn what_was_written_meanwhile_stays() {
    assert_eq!(found(3, keys_are_written_as_they_go), [] as [&str; 0]);
}

/// A disk loses a row. Returns the nodes that lack it a minute later.
async fn a_disk_forgets_a_row(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "k", "a").await;
    nodes.come_to_rest().await;
    for row in nodes.rows(1).await.unwrap() {
        if row.service == KvVnode::NAME && matches!(row.kind, RowKind::Item { .. }) {
            nodes.node(1).await.forget_row(&row).unwrap();
        }
    }
    nodes.control().sleep(REAP_AFTER).await;
    let is_there = !keys_at(&nodes, 1).await.is_empty();
    if is_there { Vec::new() } else { vec!["1".to_owned()] }
}

#[test]
fn owners_look_whether_they_hold_the_same() {
    assert_eq!(found(3, a_disk_forgets_a_row), [] as [&str; 0]);
}

/// A disk is put back to before two keys were deleted, one of which was written again since.
async fn a_disk_is_put_back(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "gone", "a").await;
    put(&nodes, 0, "again", "b").await;
    nodes.come_to_rest().await;
    let image = nodes.control().disk(2).snapshot();
    delete(&nodes, 0, "gone").await;
    delete(&nodes, 0, "again").await;
    nodes.control().sleep(REAPED * 2).await;
    put(&nodes, 0, "again", "c").await;
    nodes.come_to_rest().await;
    nodes.kill(2);
    nodes.control().disk(2).restore(&image);
    // Only their disks know how far its store had got.
    [0, 1].into_iter().for_each(|node| nodes.kill(node));
    [0, 1].into_iter().for_each(|node| nodes.start(node));
    nodes.client(0).await;
    nodes.client(1).await;
    nodes.start(2);
    nodes.client(2).await;
    nodes.come_to_rest().await;
    nodes.control().sleep(REAP_AFTER).await;
    texts(&nodes, ["gone", "again"].map(str::to_owned)).await
}

#[test]
fn an_old_copy_brings_nothing_back() {
    assert_eq!(found(3, a_disk_is_put_back), ["c"]);
}

/// The same, and a file of the old copy can't be read.
#[test]
fn an_old_copy_that_has_lost_a_file_brings_nothing_back() {
    let schedule = async |nodes: Nodes| {
        for key in 0..20 {
            put(&nodes, 0, &format!("gone {key}"), "a").await;
        }
        nodes.come_to_rest().await;
        stop(&nodes, 2).await;
        let image = nodes.control().disk(2).snapshot();
        nodes.start(2);
        nodes.client(2).await;
        for key in 0..20 {
            delete(&nodes, 0, &format!("gone {key}")).await;
        }
        nodes.control().sleep(REAPED * 2).await;
        nodes.kill(2);
        nodes.control().disk(2).restore(&image);
        spoil(&nodes, 2, 0, Spoil::Remove);
        // The first start meets its own later run.
        nodes.start(2);
        nodes.control().sleep(Duration::from_secs(20)).await;
        nodes.restart(2);
        nodes.client(2).await;
        nodes.come_to_rest().await;
        nodes.control().sleep(REAP_AFTER).await;
        texts(&nodes, (0..20).map(|key| format!("gone {key}"))).await
    };
    assert_eq!(found(3, schedule), [] as [&str; 0]);
}

/// All clocks lead by a day for a while, as after a power cut at a site with one time server.
#[test]
fn clocks_that_are_ahead_for_a_while_delete_nothing_for_good() {
    let schedule = async |nodes: Nodes| {
        let options = PutOptions { ttl: Some(Duration::from_secs(3_600)), ..PutOptions::default() };
        nodes.client(0).await.put(&bucket(), Some(b"k"), Content::text("a"), options).await.unwrap();
        nodes.control().sleep(REAP_AFTER * 2).await;
        let lead = |ahead: bool| {
            for node in 0..3 {
                let now = Duration::from_millis(nodes.control().node_env(node).unix_ms());
                let day = Duration::from_secs(24 * 3_600);
                nodes.control().set_unix_time(node, if ahead { now + day } else { now - day });
            }
        };
        lead(true);
        nodes.control().sleep(REAP_AFTER - Duration::from_secs(5)).await;
        lead(false);
        // The nodes must notice the correction, and poll each other.
        nodes.control().sleep(Duration::from_secs(1)).await;
        texts(&nodes, ["k".to_owned()]).await
    };
    assert_eq!(found(3, schedule), ["a"]);
}

/// An owner was down for longer than tombstones are kept, and its clock is behind. It would resurrect what the others
/// collect without it.
#[test]
fn owners_let_go_together_of_what_expired_while_one_was_away() {
    let schedule = async |nodes: Nodes| {
        let options = PutOptions { ttl: Some(REAP_AFTER * 2), ..PutOptions::default() };
        for key in 0..10 {
            let key = format!("{key}");
            let client = nodes.client(0).await;
            client.put(&bucket(), Some(key.as_bytes()), Content::text("a"), options.clone()).await.unwrap();
        }
        // All have held them for long enough before they expire.
        nodes.control().sleep(REAP_AFTER * 3 / 2).await;
        nodes.kill(2);
        nodes.control().sleep(REAP_AFTER * 10).await;
        nodes.start(2);
        nodes.client(2).await;
        let mut different = Vec::new();
        for _ in 0..120 {
            nodes.control().sleep(Duration::from_secs(3)).await;
            let held = [keys_at(&nodes, 0).await, keys_at(&nodes, 1).await, keys_at(&nodes, 2).await];
            different.extend((held[0] != held[1] || held[1] != held[2]).then(|| format!("{held:?}")));
        }
        different.extend(without(&nodes).await);
        different
    };
    assert_eq!(found(3, schedule), ["0", "1", "2"], "all go, and at one time");
}

/// The same, but the node stops while its stale replica check waits for a peer.
async fn an_old_copy_is_interrupted(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "gone", "a").await;
    nodes.come_to_rest().await;
    let image = nodes.control().disk(2).snapshot();
    delete(&nodes, 0, "gone").await;
    nodes.control().sleep(REAPED * 2).await;
    nodes.kill(2);
    nodes.control().disk(2).restore(&image);
    nodes.kill(1);
    nodes.start(2);
    nodes.control().sleep(Duration::from_secs(20)).await;
    nodes.kill(2);
    nodes.start(1);
    nodes.client(1).await;
    nodes.start(2);
    nodes.client(2).await;
    nodes.come_to_rest().await;
    nodes.control().sleep(REAP_AFTER).await;
    texts(&nodes, ["gone".to_owned()]).await
}

#[test]
fn an_old_copy_that_is_interrupted_begins_again() {
    assert_eq!(found(3, an_old_copy_is_interrupted), [] as [&str; 0]);
}

/// Two of three disks are rolled back to before a delete. Neither node knows the key's fate, and each would wait for
/// the other.
async fn two_disks_are_put_back(nodes: Nodes) -> Vec<String> {
    put(&nodes, 0, "gone", "a").await;
    put(&nodes, 0, "stays", "b").await;
    nodes.come_to_rest().await;
    let images = [1, 2].map(|node| nodes.control().disk(node).snapshot());
    delete(&nodes, 0, "gone").await;
    nodes.control().sleep(REAPED * 2).await;
    [1, 2].into_iter().for_each(|node| nodes.kill(node));
    for (node, image) in [1, 2].into_iter().zip(&images) {
        nodes.control().disk(node).restore(image);
        nodes.start(node);
    }
    nodes.control().sleep(REAPED).await;
    // They may have met a later run of themselves.
    for node in [1, 2].into_iter().filter(|node| nodes.refusal(*node).is_some()) {
        nodes.restart(node);
    }
    nodes.control().sleep(REAPED).await;
    if !(0..3).all(|node| nodes.is_serving(node)) {
        return vec!["they wait".to_owned()];
    }
    nodes.control().sleep(REAP_AFTER).await;
    texts(&nodes, ["gone", "stays"].map(str::to_owned)).await
}

#[test]
fn two_old_copies_do_not_wait_for_each_other() {
    assert_eq!(found(3, two_disks_are_put_back), ["b"]);
}
