//! The rules of ownership handoff: each schedule loses data if one rule is broken.

use crate::counter::{Add, Count};
use rondel_core::{
    consensus::Wish,
    proto::id::NodeId,
    request::Need,
    ring::position_of,
    store::{
        EarlierFormat, StoreOptions,
        row::{Body, Row},
    },
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{collections::BTreeSet, path::Path, time::Duration};

const KEYS: u32 = 200;
/// Longer than any slot needs that is on its way here, if its sources are up.
const MOVED: Duration = Duration::from_secs(30);

/// Returns the number of rows that a schedule leaves missing. Anti-entropy would repair what the handoff omits.
fn missing<F: Future<Output = usize>>(nodes: u32, schedule: impl Fn(TestCluster) -> F) -> usize {
    let sim = Sim::new(71);
    // One schedule finds rows on disk by their bytes.
    let mut options = StoreOptions::default();
    options.earlier_format = Some(EarlierFormat::Plain);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(nodes),
        move |node| node.store_options(options).table::<Count>(Storage::Durable).without_anti_entropy(),
        |_, config| {
            // A row is where its disk has it.
            config.store.cache_bytes = 0;
            // Only the handoff may find the corruption.
            config.store.scrub_bytes_per_s = 0;
            // A flipped bit then costs one row.
            config.store.log.value_bytes_min = 0;
        },
    );
    let missing = sim.run_until(async {
        cluster.form().await;
        // The others may have seen a node come up late. A stall makes it find out now, while all can compare.
        for node in cluster.nodes() {
            cluster.pause(node);
            cluster.control().sleep(Duration::from_millis(1100)).await;
            cluster.resume(node);
            cluster.control().sleep(Duration::from_secs(2)).await;
        }

        // The voters follow the membership.
        cluster.control().sleep(Duration::from_secs(10)).await;
        schedule(cluster.clone()).await
    });
    assert_eq!(sim.panicked_work(), 0);
    missing
}

async fn add(cluster: &TestCluster, keys: impl IntoIterator<Item = String>) {
    let counts = cluster.node(0).await.table::<Count>();
    for key in keys {
        counts.update(key, Add { amount: 1 }).need(Need::All).await.unwrap();
    }
}

fn keys() -> impl Iterator<Item = String> + Clone {
    (0..KEYS).map(|number| format!("key-{number}"))
}

/// How many of these keys a node has no item of that it can read, though it owns a slot of them: those that have such
/// owners.
async fn lacks(
    cluster: &TestCluster,
    node: u32,
    keys: impl Iterator<Item = String>,
    counts: impl Fn(&[NodeId]) -> bool,
) -> usize {
    let is_there =
        |kind: &RowKind| matches!(kind, RowKind::Item { row: Ok(Row { body: Body::Item(_), .. }), .. });
    let rows = cluster.rows(node).await.unwrap();
    let held: BTreeSet<_> = rows.into_iter().filter(|row| is_there(&row.kind)).map(|row| row.key).collect();
    let here = cluster.node(node).await;
    let is_to_have = |key: &String| {
        let owners = here.owners_of(position_of(&[key.as_bytes()]));
        owners.contains(&here.node()) && counts(&owners)
    };
    let wanted: Vec<String> = keys.filter(is_to_have).collect();
    assert!(!wanted.is_empty(), "node {node} owns something");
    wanted.iter().filter(|key| !held.contains(key.as_bytes())).count()
}

async fn id_of(cluster: &TestCluster, node: u32) -> NodeId {
    cluster.node(node).await.node()
}

/// A fifth node takes over slots while another is down. Nothing repairs omissions, since stray replicas are handed off
/// only when all owners are up.
async fn a_node_joins(cluster: TestCluster) -> usize {
    add(&cluster, keys()).await;
    cluster.join(4).await;
    // A slot rightly waits for the node that is down if its owner has not compared with the others since the join.
    cluster.control().sleep(Duration::from_secs(10)).await;

    let away = id_of(&cluster, 3).await;
    cluster.kill(3);
    cluster.commit().await.unwrap();
    cluster.control().sleep(MOVED).await;
    lacks(&cluster, 4, keys(), |owners| owners.contains(&away)).await
}

#[test]
fn a_slot_switches_when_all_of_it_has_been_compared() {
    assert_eq!(missing(4, a_node_joins), 0);
}

/// A node takes the place of an owner of many large rows, while another owner is away.
async fn a_node_is_replaced(cluster: TestCluster) -> usize {
    let in_first = |key: &String| position_of(&[key.as_bytes()]).0 >> 60 == 0;
    // A slice ends after a megabyte.
    let keys = (0..).map(|number| format!("{number:_<60000}")).filter(in_first).take(40);
    let keys: Vec<String> = keys.collect();
    add(&cluster, keys.clone()).await;
    cluster.join(4).await;
    let owners = cluster.owners_of(position_of(&[keys[0].as_bytes()]));
    let (old, new) = (id_of(&cluster, owners[0]).await, id_of(&cluster, 4).await);
    let away = id_of(&cluster, owners[1]).await;
    cluster.kill(owners[1]);
    cluster.stage(Wish::Replace { old, new, forced: false }).await.unwrap();
    cluster.commit().await.unwrap();
    cluster.control().sleep(MOVED).await;
    lacks(&cluster, 4, keys.into_iter(), |owners| owners.contains(&away)).await
}

#[test]
fn a_slot_is_compared_to_its_end() {
    assert_eq!(missing(4, a_node_is_replaced), 0);
}

/// A disk is lost while another node is away, for which others keep hints. What both own has to wait.
async fn a_disk_is_lost(cluster: TestCluster) -> usize {
    add(&cluster, keys()).await;
    let away = id_of(&cluster, 4).await;
    cluster.kill(4);
    cluster.control().sleep(Duration::from_secs(10)).await;
    let counts = cluster.node(0).await.table::<Count>();
    for key in keys() {
        counts.update(key, Add { amount: 1 }).await.unwrap();
    }
    cluster.rejoin(1).await;
    cluster.control().sleep(MOVED).await;
    lacks(&cluster, 1, keys(), |owners| !owners.contains(&away)).await
}

#[test]
fn a_slot_is_filled_from_everybody_who_may_have_something() {
    assert_eq!(missing(5, a_disk_is_lost), 0);
}

/// Slots go from a node to others, back, and to these again. In between there is more to be had.
async fn slots_go_to_and_fro(cluster: TestCluster) -> usize {
    let (node, away) = (id_of(&cluster, 4).await, id_of(&cluster, 3).await);
    for capacity in [0, 100] {
        cluster.stage(Wish::SetCapacity { node, capacity }).await.unwrap();
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
    }
    add(&cluster, keys()).await;
    cluster.kill(3);
    cluster.stage(Wish::SetCapacity { node, capacity: 0 }).await.unwrap();
    cluster.commit().await.unwrap();
    cluster.control().sleep(MOVED).await;
    let mut lacking = 0;
    for node in 0..3 {
        lacking += lacks(&cluster, node, keys(), |owners| owners.contains(&away)).await;
    }
    lacking
}

#[test]
fn what_was_compared_before_a_slot_changed_hands_is_compared_again() {
    assert_eq!(missing(5, slots_go_to_and_fro), 0);
}

/// A node with corrupt rows is the source of a handoff. It dies right afterwards, so it cannot hand off what it repairs
/// later.
async fn a_source_has_rotten(cluster: TestCluster) -> usize {
    add(&cluster, keys()).await;
    let rows = cluster.rows(1).await.unwrap();
    cluster.node(1).await.shutdown().await;
    cluster.kill(1);
    for row in rows {
        if let RowKind::Item { row: Ok(Row { body: Body::Item(item), .. }), .. } = row.kind {
            assert!(cluster.control().disk(1).flip_bits_of(&item, is_of_store) > 0, "the store has it");
        }
    }
    cluster.start(1);
    cluster.node(1).await.serving().await.unwrap();
    // A node that has just restarted would not be the only source of its slots.
    cluster.control().sleep(Duration::from_secs(10)).await;
    cluster.join(3).await;
    cluster.commit().await.unwrap();
    while !cluster.node(0).await.operator().transfers().await.arriving.is_empty() {
        cluster.control().sleep(Duration::from_millis(10)).await;
    }
    cluster.kill(1);
    lacks(&cluster, 3, keys(), |_| true).await
}

fn is_of_store(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "store")
}

#[test]
fn what_the_owner_can_not_read_the_next_one_gets_from_others() {
    assert_eq!(missing(3, a_source_has_rotten), 0);
}
