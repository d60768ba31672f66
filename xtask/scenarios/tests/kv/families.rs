//! Tombstone garbage collection across linked clusters: all collect together, and no deleted value is resurrected,
//! whichever nodes were down (`core/src/gc/agreeing.rs`). Each schedule fails if a rule is broken.

use crate::kv::{
    harness::{FAR, Nodes, bucket, with_clusters},
    links::{COMPARED, REAP_AFTER, delete, link, link_for, link_of, put, set_up, shapes, texts},
};
use rondel_core::{
    node::{LinkOffer, LinkWay},
    ring::{Bits, position_of},
    testing::{Link, RowKind, Shape},
    vnode::Vnode as _,
};
use rondel_kv::{Content, GetOptions, KvVnode, PutOptions};
use std::{cell::RefCell, collections::BTreeSet, future::Future, time::Duration};

/// Long enough for tombstones to be found, checked twice four minutes apart, and collected.
const REAPED: Duration = Duration::from_secs(400);
/// Longer than failure detection takes.
const MISSED: Duration = Duration::from_secs(12);

/// Returns what a schedule finds.
fn found<const COUNT: usize, F: Future<Output = Vec<String>>>(
    seed: u64,
    shapes: [Shape; COUNT],
    schedule: impl FnOnce([Nodes; COUNT]) -> F,
) -> Vec<String> {
    let found = RefCell::default();
    with_clusters(seed, shapes, set_up, |clusters| async {
        *found.borrow_mut() = schedule(clusters).await;
    });
    found.into_inner()
}

fn three() -> [Shape; 3] {
    let [large, small] = shapes();
    [large, small, Shape { bits: Bits::of_count(32).unwrap(), replicas: 1, ..Shape::of(1) }]
}

/// The nodes that have a row of an object.
async fn holders(clusters: &[Nodes]) -> BTreeSet<u32> {
    let mut holders = BTreeSet::new();
    for nodes in clusters {
        for node in nodes.nodes() {
            let rows = nodes.rows(node).await.unwrap_or_default().into_iter();
            let is_object = |row: &rondel_core::testing::StoredRow| {
                row.service == KvVnode::NAME && matches!(row.kind, RowKind::Item { .. })
            };
            holders.extend(rows.filter(is_object).map(|_| node));
        }
    }
    holders
}

/// What each cluster returns for `k`, and which nodes still have its row after garbage collection could have run.
async fn what_is_left(clusters: &[Nodes]) -> Vec<String> {
    let mut left = Vec::new();
    for nodes in clusters {
        left.extend(texts(nodes, nodes.nodes()[0], "k").await);
    }
    if !left.is_empty() {
        return left;
    }
    let control = clusters[0].control();
    let until = control.elapsed() + REAPED * 2;
    loop {
        let holders = holders(clusters).await;
        if holders.is_empty() || control.elapsed() > until {
            return holders.into_iter().map(|node| format!("a row at {node}")).collect();
        }
        control.sleep(MISSED).await;
    }
}

fn cut(clusters: &[Nodes], groups: &[&[usize]]) {
    let of = |group: &&[usize]| group.iter().flat_map(|at| clusters[*at].nodes()).collect::<Vec<u32>>();
    let groups: Vec<Vec<u32>> = groups.iter().map(of).collect();
    clusters[0].partition(&groups.iter().map(Vec::as_slice).collect::<Vec<_>>());
}

/// A key is deleted on one side, and nothing else happens.
async fn nobody_is_away(clusters: [Nodes; 2]) -> Vec<String> {
    let [east, west] = &clusters;
    link([east, west], ["west", "east"]).await;
    put(east, 0, "k", "old").await;
    east.control().sleep(COMPARED).await;
    delete(west, FAR, "k").await;
    east.control().sleep(REAP_AFTER / 2).await;
    assert_eq!(holders(&clusters).await.len(), 5, "everybody has the tombstone");
    what_is_left(&clusters).await
}

#[test]
fn tombstones_go_in_both_clusters() {
    assert_eq!(found(20, shapes(), nobody_is_away), [] as [&str; 0]);
}

/// A key is deleted on one side while the link is cut, for longer than deletes are remembered.
async fn the_link_is_cut(clusters: [Nodes; 2]) -> Vec<String> {
    let [east, west] = &clusters;
    link([east, west], ["west", "east"]).await;
    put(east, 0, "k", "old").await;
    east.control().sleep(COMPARED).await;
    cut(&clusters, &[&[0], &[1]]);
    delete(west, FAR, "k").await;
    east.control().sleep(REAPED).await;
    east.heal();
    east.control().sleep(COMPARED).await;
    what_is_left(&clusters).await
}

#[test]
fn what_is_deleted_while_the_link_is_cut_does_not_return() {
    assert_eq!(found(8, shapes(), the_link_is_cut), [] as [&str; 0]);
}

/// The last cluster of a chain is cut off while a key is deleted in the first one.
async fn the_third_is_cut_off(clusters: [Nodes; 3]) -> Vec<String> {
    let [east, middle, west] = &clusters;
    link([east, middle], ["middle", "east"]).await;
    link([middle, west], ["west", "middle"]).await;
    put(east, 0, "k", "old").await;
    east.control().sleep(COMPARED).await;
    assert_eq!(texts(west, 2 * FAR, "k").await, ["old"]);
    cut(&clusters, &[&[0, 1], &[2]]);
    delete(east, 1, "k").await;
    east.control().sleep(REAPED).await;
    east.heal();
    east.control().sleep(COMPARED).await;
    what_is_left(&clusters).await
}

#[test]
fn a_tombstone_waits_for_the_whole_family() {
    assert_eq!(found(21, three(), the_third_is_cut_off), [] as [&str; 0]);
}

/// Three clusters that are linked in a ring; a key is deleted while one of the links is cut.
async fn a_ring_is_open(clusters: [Nodes; 3]) -> Vec<String> {
    let [east, middle, west] = &clusters;
    link([east, middle], ["middle", "east"]).await;
    link([middle, west], ["west", "middle"]).await;
    link([west, east], ["east", "west"]).await;
    put(east, 0, "k", "old").await;
    east.control().sleep(COMPARED).await;
    for (from, to) in
        east.nodes().into_iter().flat_map(|from| west.nodes().into_iter().map(move |to| (from, to)))
    {
        east.control().net().cut(from, to);
        east.control().net().cut(to, from);
    }
    delete(west, 2 * FAR, "k").await;
    east.control().sleep(COMPARED).await;
    assert_eq!(texts(east, 0, "k").await, [] as [&str; 0], "it came the other way round");
    east.control().sleep(REAPED).await;
    assert_eq!(holders(&clusters).await, BTreeSet::new(), "everybody was asked all the same");
    east.heal();
    what_is_left(&clusters).await
}

#[test]
fn tombstones_go_around_a_ring() {
    assert_eq!(found(22, three(), a_ring_is_open), [] as [&str; 0]);
}

/// Three clusters; the link between the first and the last does not carry the key. It is deleted in the first one while the
/// last is cut off from the second.
async fn a_link_carries_something_else(clusters: [Nodes; 3]) -> Vec<String> {
    let [east, middle, west] = &clusters;
    link([east, middle], ["middle", "east"]).await;
    link([middle, west], ["west", "middle"]).await;
    let other = LinkOffer { only: vec!["other".to_owned()], ..LinkOffer::default() };
    link_of([west, east], ["east", "west"], &other).await;
    put(east, 0, "k", "old").await;
    east.control().sleep(COMPARED).await;
    assert_eq!(texts(west, 2 * FAR, "k").await, ["old"]);
    for (from, to) in
        middle.nodes().into_iter().flat_map(|from| west.nodes().into_iter().map(move |to| (from, to)))
    {
        east.control().net().cut(from, to);
        east.control().net().cut(to, from);
    }
    delete(east, 1, "k").await;
    east.control().sleep(REAPED).await;
    east.heal();
    east.control().sleep(COMPARED).await;
    what_is_left(&clusters).await
}

#[test]
fn whoever_gets_a_key_from_somebody_else_has_a_say() {
    assert_eq!(found(26, three(), a_link_carries_something_else), [] as [&str; 0]);
}

/// A link carries another bucket, and is cut.
async fn nothing_of_it_travels(clusters: [Nodes; 2]) -> Vec<String> {
    let [east, west] = &clusters;
    let other = LinkOffer { only: vec!["other".to_owned()], ..LinkOffer::default() };
    link_of([east, west], ["west", "east"], &other).await;
    put(east, 0, "k", "old").await;
    cut(&clusters, &[&[0], &[1]]);
    delete(east, 1, "k").await;
    east.control().sleep(REAPED).await;
    holders(&clusters).await.into_iter().map(|node| format!("a row at {node}")).collect()
}

#[test]
fn a_cluster_has_no_say_in_what_it_does_not_get() {
    assert_eq!(found(27, shapes(), nothing_of_it_travels), [] as [&str; 0]);
}

/// A fallback in the other cluster holds an old value for an owner that it cannot reach.
async fn a_stray_copy_is_over_there(clusters: [Nodes; 2]) -> Vec<String> {
    let [east, west] = &clusters;
    link([east, west], ["west", "east"]).await;
    let owners = west.owners_of(position_of(&[bucket().kind(), bucket().name(), b"k"]));
    let away = owners[0];
    west.kill(away);
    west.control().sleep(MISSED).await;
    put(west, owners[1], "k", "old").await;
    west.control().sleep(MISSED).await;
    let holders = holders(std::slice::from_ref(west)).await;
    let keeper = *holders.iter().find(|node| !owners.contains(node)).expect("somebody stands in");
    west.control().net().block_ephemeral_ports();
    for (from, to) in [(keeper, away), (away, keeper)] {
        west.control().net().cut(from, to);
    }
    west.start(away);
    crate::kv::links::keep(west, away).await;
    west.control().sleep(COMPARED).await;
    delete(east, 0, "k").await;
    west.control().sleep(REAPED).await;
    west.heal();
    west.control().sleep(COMPARED).await;
    what_is_left(&clusters).await
}

#[test]
fn whoever_may_have_something_older_is_asked_over_there() {
    let shapes = [Shape { replicas: 1, ..Shape::of(1) }, Shape { replicas: 2, ..Shape::of(4) }];
    for seed in 23..29 {
        assert_eq!(found(seed, shapes, a_stray_copy_is_over_there), [] as [&str; 0], "seed {seed}");
    }
}

/// The outcome of a run in which both clusters collect the tombstone at the same time, so that none is left with it.
const BOTH_ASKED: &str = "both clusters have asked";

/// One cluster collects a tombstone, and the link is cut before the other learns of it.
async fn letting_go_is_not_heard_of(clusters: [Nodes; 2]) -> Vec<String> {
    let [east, west] = &clusters;
    link([east, west], ["west", "east"]).await;
    put(east, 0, "k", "old").await;
    let latency = Duration::from_millis(300);
    east.control().net().set_links(Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
    east.control().sleep(COMPARED).await;
    delete(west, FAR, "k").await;
    east.control().sleep(COMPARED).await;
    while holders(&clusters).await.len() == 5 {
        east.control().sleep(Duration::from_millis(20)).await;
    }
    cut(&clusters, &[&[0], &[1]]);
    east.control().sleep(REAPED).await;
    if holders(&clusters).await.is_empty() {
        return vec![BOTH_ASKED.to_owned()];
    }
    east.heal();
    east.control().net().reset_links();
    east.control().sleep(REAPED).await;
    what_is_left(&clusters).await
}

#[test]
fn a_tombstone_that_was_left_somewhere_goes_later() {
    let mut outcomes = (32..64).map(|seed| found(seed, shapes(), letting_go_is_not_heard_of));
    let left = outcomes.find(|left| *left != [BOTH_ASKED]).expect("a seed in which only one cluster asks");
    assert_eq!(left, [] as [&str; 0]);
}

/// Data goes one way, and a key is deleted where it ends; later where it came from, too.
async fn data_goes_one_way([east, west]: [Nodes; 2]) -> Vec<String> {
    link_for([&east, &west], ["west", "east"], LinkWay::Gives).await;
    put(&east, 0, "k", "older").await;
    // It keeps the history of the first write until no cluster needs it.
    let client = east.client(1).await;
    let context = client.get(&bucket(), b"k", GetOptions::default()).await.unwrap().unwrap().context;
    let replace = PutOptions { context, ..PutOptions::default() };
    client.put(&bucket(), Some(b"k"), Content::text("old"), replace).await.unwrap();
    put(&west, FAR, "own", "w").await;
    east.control().sleep(COMPARED).await;
    assert_eq!(texts(&west, FAR, "k").await, ["old"]);
    assert_eq!(texts(&east, 0, "own").await, [] as [&str; 0], "nothing comes back");
    delete(&west, FAR, "own").await;
    delete(&west, FAR + 1, "k").await;
    east.control().sleep(REAPED * 2).await;
    let mut left = texts(&west, FAR, "k").await;
    assert_eq!(texts(&east, 0, "k").await, ["old"]);
    delete(&east, 0, "k").await;
    left.extend(what_is_left(&[east, west]).await);
    left
}

#[test]
fn a_delete_where_data_ends_stays_one() {
    assert_eq!(found(25, shapes(), data_goes_one_way), [] as [&str; 0]);
}

/// Many keys are deleted on both sides, while a node joins here and one leaves there.
async fn members_come_and_go([east, west]: [Nodes; 2]) -> Vec<String> {
    link([&east, &west], ["west", "east"]).await;
    for key in 0..40 {
        put(&east, 0, &format!("{key}"), "old").await;
    }
    east.control().sleep(COMPARED).await;
    east.admit(3).await.unwrap();
    crate::kv::links::keep(&east, 3).await;
    east.commit().await.unwrap();
    west.leave(FAR + 4).await.unwrap();
    for key in 0..40 {
        let (nodes, by) = if key % 2 == 0 { (&east, 0) } else { (&west, FAR) };
        delete(nodes, by, &format!("{key}")).await;
    }
    west.left(FAR + 4).await;
    east.control().sleep(REAPED * 2).await;
    what_is_left(&[east, west]).await
}

#[test]
fn tombstones_go_though_members_have_come_and_gone() {
    let shapes = [Shape::of(3), Shape { bits: Bits::of_count(64).unwrap(), replicas: 2, ..Shape::of(5) }];
    assert_eq!(found(28, shapes, members_come_and_go), [] as [&str; 0]);
}
