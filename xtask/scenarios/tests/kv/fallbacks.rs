//! Bounded fallback lists. Three schedules resurrect a deleted value if one rule is broken.

use crate::kv::harness::{Nodes, bucket, with_all};
use rondel_core::{
    node::NodeConfig,
    request::Need,
    ring::position_of,
    testing::{CrashMode, Shape},
    vnode::Vnode as _,
};
use rondel_kv::{Content, DeleteOptions, GetOptions, KvVnode, PutOptions};
use std::{cell::RefCell, time::Duration};

const KEY: &[u8] = b"k";
/// Longer than failure detection takes, and than the release of a member that holds nothing.
const NOTICED: Duration = Duration::from_secs(12);
/// Long enough for tombstone garbage collection, which takes up to three grace periods after a change of `ver`.
const COLLECTED: Duration = Duration::from_secs(100);

/// The five nodes, by their relation to `KEY` while each partition has one fallback.
#[derive(Clone, Copy)]
struct Roles {
    owners: [u32; 3],
    fallback: u32,
    unlisted: u32,
}

fn set_up(config: &mut NodeConfig) {
    config.exchange_every = Duration::from_secs(10);
    config.reap_after = Duration::from_secs(16);
    config.deadline_max = Duration::from_secs(10);
}

/// Runs a schedule on five nodes whose partitions have one fallback each.
fn run<T: Default>(schedule: impl AsyncFn(&Nodes, Roles) -> T) -> T {
    let (outcome, schedule) = (RefCell::default(), &schedule);
    with_all(52, Shape::of(5), set_up, |nodes| {
        let outcome = &outcome;
        async move {
            bound(&nodes).await;
            let node = nodes.node(0).await;
            assert_eq!(node.operator().fallback_bound().map(|bound| bound.draining), Some(Vec::new()));
            let position = position_of(&[bucket().kind(), bucket().name(), KEY]);
            let (holders, mut others) = (node.holders_of(position), nodes.outsiders_of(position));
            others.sort_by_key(|other| holders.contains(&nodes.running(*other).unwrap().node()));
            assert_eq!((holders.len(), others.len()), (4, 2));
            let owners = nodes.owners_of(position).try_into().unwrap();
            let found = schedule(&nodes, Roles { owners, fallback: others[1], unlisted: others[0] }).await;
            *outcome.borrow_mut() = found;
        }
    });
    outcome.into_inner()
}

async fn bound(nodes: &Nodes) {
    nodes.bound_fallbacks(Some(1)).await.unwrap();
    nodes.control().sleep(NOTICED).await;
}

async fn put(nodes: &Nodes, by: u32, key: &[u8]) -> bool {
    nodes
        .client(by)
        .await
        .put(&bucket(), Some(key), Content::text("old"), PutOptions::default())
        .await
        .is_ok()
}

async fn exists(nodes: &Nodes, by: u32, key: &[u8], r: Option<Need>) -> bool {
    let options = GetOptions { r, ..GetOptions::default() };
    let read = nodes.client(by).await.get(&bucket(), key, options).await.unwrap();
    read.iter().flat_map(|read| &read.siblings).any(|sibling| !sibling.is_deleted())
}

async fn has_rows(nodes: &Nodes, node: u32) -> bool {
    nodes.rows(node).await.unwrap().iter().any(|row| row.service == KvVnode::NAME)
}

/// Lifts the bound, and cuts the first owner and the unlisted node off from the others.
async fn lift_and_partition(nodes: &Nodes, Roles { owners: [a, b, c], fallback, unlisted }: Roles) {
    nodes.bound_fallbacks(None).await.unwrap();
    nodes.control().sleep(Duration::from_secs(2)).await;
    nodes.partition(&[&[a, unlisted], &[b, c, fallback]]);
    nodes.control().sleep(NOTICED).await;
}

/// Deletes the key while the unlisted node is down, and returns whether the tombstone is collected.
async fn delete_and_collect(nodes: &Nodes, roles: Roles) -> bool {
    nodes.control().sleep(NOTICED).await;
    nodes.client(roles.owners[0]).await.delete(&bucket(), KEY, DeleteOptions::default()).await.unwrap();
    nodes.control().sleep(COLLECTED).await;
    !has_rows(nodes, roles.owners[0]).await
}

/// Starts the unlisted node, and returns whether the key then exists.
async fn is_resurrected(nodes: &Nodes, roles: Roles) -> bool {
    nodes.start(roles.unlisted);
    nodes.settle().await.unwrap();
    exists(nodes, roles.owners[0], KEY, Some(Need::All)).await
}

async fn a_fallback_is_down_when_it_is_unlisted(nodes: &Nodes, roles: Roles) -> bool {
    lift_and_partition(nodes, roles).await;
    assert!(put(nodes, roles.owners[0], KEY).await && has_rows(nodes, roles.unlisted).await);
    nodes.crash(roles.unlisted, CrashMode::LoseAll);
    nodes.heal();
    nodes.control().sleep(NOTICED).await;
    bound(nodes).await;
    delete_and_collect(nodes, roles).await;
    is_resurrected(nodes, roles).await
}

#[test]
fn a_draining_member_that_is_down_blocks_garbage_collection() {
    assert!(!run(a_fallback_is_down_when_it_is_unlisted));
}

async fn a_coordinator_with_old_lists_writes_to_a_released_member(nodes: &Nodes, roles: Roles) -> bool {
    let Roles { owners: [a, b, c], fallback, unlisted } = roles;
    lift_and_partition(nodes, roles).await;
    nodes.pause(a);
    nodes.heal();
    nodes.partition(&[&[a], &[b, c, fallback]]);
    nodes.control().sleep(NOTICED).await;
    bound(nodes).await;
    // Without this the released member would hand the write off at once.
    nodes.partition(&[&[a, unlisted], &[b, c, fallback]]);
    nodes.resume(a);
    assert!(put(nodes, a, KEY).await);
    nodes.crash(unlisted, CrashMode::LoseAll);
    nodes.heal();
    assert!(delete_and_collect(nodes, roles).await);
    is_resurrected(nodes, roles).await
}

#[test]
fn a_released_member_refuses_the_hints_of_a_coordinator_with_old_lists() {
    assert!(!run(a_coordinator_with_old_lists_writes_to_a_released_member));
}

async fn a_draining_member_cannot_hand_off(nodes: &Nodes, roles: Roles) -> bool {
    lift_and_partition(nodes, roles).await;
    assert!(put(nodes, roles.owners[0], KEY).await);
    nodes.crash(roles.owners[1], CrashMode::LoseAll);
    nodes.heal();
    nodes.control().sleep(NOTICED).await;
    bound(nodes).await;
    assert!(has_rows(nodes, roles.unlisted).await);
    nodes.crash(roles.unlisted, CrashMode::LoseAll);
    nodes.start(roles.owners[1]);
    delete_and_collect(nodes, roles).await;
    is_resurrected(nodes, roles).await
}

#[test]
fn a_member_is_not_released_while_it_holds_a_replica() {
    assert!(!run(a_draining_member_cannot_hand_off));
}

#[test]
fn collection_ignores_a_released_member_and_its_old_data_directory_is_quarantined() {
    run(async |nodes, roles| {
        lift_and_partition(nodes, roles).await;
        assert!(put(nodes, roles.owners[0], KEY).await && has_rows(nodes, roles.unlisted).await);
        let disk = nodes.control().disk(roles.unlisted);
        let copy = disk.snapshot();
        nodes.heal();
        nodes.settle().await.unwrap();
        bound(nodes).await;
        nodes.kill(roles.unlisted);
        assert!(delete_and_collect(nodes, roles).await);
        disk.restore(&copy);
        assert!(!is_resurrected(nodes, roles).await);
        let restored = nodes.node(0).await.operator().restore_quarantined().await;
        assert_eq!(restored.values().sum::<u64>(), 1);
        assert!(exists(nodes, 0, KEY, Some(Need::All)).await && !has_rows(nodes, roles.unlisted).await);
    });
}

#[test]
fn only_listed_nodes_take_a_write_and_returning_owners_find_it() {
    run(async |nodes, Roles { owners, fallback, unlisted }| {
        nodes.isolate(unlisted);
        nodes.control().sleep(NOTICED).await;
        assert!(!put(nodes, unlisted, KEY).await, "no listed node is reachable");
        nodes.heal();
        nodes.partition(&[&owners, &[fallback, unlisted]]);
        nodes.control().sleep(NOTICED).await;
        assert!(put(nodes, unlisted, KEY).await);
        assert!(has_rows(nodes, fallback).await && !has_rows(nodes, unlisted).await);
        nodes.heal();
        while nodes.seen_up_by(owners[0]).len() < 5 {
            nodes.control().sleep(Duration::from_millis(1)).await;
        }
        assert!(exists(nodes, owners[0], KEY, None).await);
    });
}

#[test]
fn keys_survive_a_split_a_join_a_leave_and_a_power_failure_and_all_members_are_released() {
    run(async |nodes, _| {
        let keys = || (0..40_u8).map(|key| [b'a', key + b'0']);
        for key in keys() {
            assert!(put(nodes, 0, &key).await);
        }
        nodes.join(5).await;
        nodes.split(32).await.unwrap();
        nodes.control().sleep(Duration::from_secs(1)).await;
        (0..6).for_each(|node| nodes.crash(node, CrashMode::LoseAll));
        (0..6).for_each(|node| nodes.start(node));
        nodes.settle().await.unwrap();
        nodes.leave(4).await.unwrap();
        nodes.left(4).await;
        nodes.settle().await.unwrap();
        nodes.control().sleep(NOTICED).await;
        assert_eq!(nodes.node(0).await.operator().fallback_bound().unwrap().draining, []);
        for key in keys() {
            assert!(exists(nodes, 5, &key, Some(Need::All)).await);
        }
    });
}
