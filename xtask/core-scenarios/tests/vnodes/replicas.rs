//! Vnodes with replicas: sloppy quorums, hinted handoff, read repair and refills.

use super::{Journal, SECOND, add_node, remove_by_force, under_load, with_service};
use rondel_core::{prelude::*, ring::position_of, testing::TestCluster};
use std::{cell::Cell, collections::BTreeMap};

const KEYS: u64 = 40;

struct Likes {
    likes: BTreeMap<Vec<u8>, Counter>,
    journal: Journal,
}

#[vnode("likes", state = Memory, n = 3)]
impl Likes {
    fn open(journal: &Journal, _: Partition) -> Result<Self, BoxError> {
        Ok(Self { likes: BTreeMap::new(), journal: journal.clone() })
    }

    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        self.journal.heard(ctx.partition(), event);
    }

    #[ask(1)]
    fn like(&mut self, ctx: &mut Ctx) -> Result<u64, Refusal> {
        self.likes.entry(ctx.key().to_vec()).or_default().add(1, ctx)
    }

    #[ask(2)]
    fn count(&self, ctx: &Ctx) -> u64 {
        self.likes.get(&ctx.key()[..]).map_or(0, Counter::get)
    }

    #[partition(3)]
    fn total(&self) -> u64 {
        self.likes.values().map(Counter::get).sum()
    }
}

impl Handoff for Likes {
    type Value = Counter;

    fn export(&self, from: &[u8], page: &mut ExportPage<Counter>) -> Result<(), BoxError> {
        page.fill(self.likes.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], likes: Option<Counter>) -> Result<(), BoxError> {
        match likes {
            Some(likes) => self.likes.insert(key.to_vec(), likes),
            None => self.likes.remove(key),
        };
        Ok(())
    }
}

async fn like_all(cluster: &TestCluster, through: u32) {
    let likes = cluster.node(through).await.service::<Likes>();
    for key in 0..KEYS {
        likes.like(key.to_string()).await.unwrap();
    }
}

/// Returns the total of the only node that can be reached, in a cluster of three.
async fn total_alone(cluster: &TestCluster, node: u32) -> u64 {
    cluster.isolate(node);
    cluster.control().sleep(15 * SECOND).await;
    let total = cluster.node(node).await.service::<Likes>().total().cover().await.unwrap().iter().sum();
    cluster.heal();
    cluster.settle().await.unwrap();
    total
}

#[test]
fn every_replica_counts_each_write_once_through_joins_splits_and_leaves() {
    with_service::<Likes>(3, async |cluster, _| {
        let likes = cluster.node(0).await.service::<Likes>();
        let acknowledged = Cell::new(0);
        let step = async |client: u32| {
            let key = format!("{client}-{}", acknowledged.get() % 20);
            let count = likes.like(&key).await.unwrap();
            acknowledged.set(acknowledged.get() + 1);
            assert!(likes.count(&key).await.unwrap() >= count);
            cluster.control().sleep(SECOND / 50).await;
        };
        let changes = async {
            add_node(cluster, 3).await;
            cluster.split(32).await.unwrap();
            cluster.settle().await.unwrap();
            cluster.leave(1).await.unwrap();
            cluster.left(1).await;
        };
        under_load(cluster, step, changes).await;

        cluster.settle().await.unwrap();
        for node in cluster.nodes() {
            assert_eq!(total_alone(cluster, node).await, acknowledged.get(), "node {node}");
        }
    });
}

#[test]
fn hints_survive_the_kill_of_their_holders_and_a_split_and_reach_the_returning_owner() {
    with_service::<Likes>(3, async |cluster, _| {
        like_all(cluster, 0).await;
        cluster.stop(2).await;
        like_all(cluster, 0).await;
        like_all(cluster, 1).await;
        cluster.split(32).await.unwrap();

        for holder in [0, 1] {
            cluster.restart(holder);
            cluster.control().sleep(45 * SECOND).await;
        }
        assert!(!cluster.node(0).await.hints().is_empty());
        cluster.start(2);
        cluster.settle().await.unwrap();
        assert_eq!(total_alone(cluster, 2).await, 3 * KEYS);
    });
}

#[test]
fn a_fallback_counts_for_a_sloppy_quorum_but_not_for_a_strict_one() {
    with_service::<Likes>(5, async |cluster, _| {
        let position = position_of(&[b"key"]);
        let owners = cluster.owners_of(position);
        let likes = cluster.node(cluster.outsiders_of(position)[0]).await.service::<Likes>();
        cluster.stop(owners[0]).await;
        cluster.stop(owners[1]).await;

        assert_eq!(likes.like("key").await, Ok(1));
        assert_eq!(likes.count("key").await, Ok(1));
        assert!(matches!(likes.count("key").strict().await, Err(RequestError::Unmet { .. })));
        assert!(matches!(likes.like("key").strict().await, Err(RequestError::Unmet { .. })));
    });
}

#[test]
fn a_read_merges_the_writes_of_both_sides_of_a_split() {
    with_service::<Likes>(3, async |cluster, _| {
        cluster.isolate(2);
        cluster.control().sleep(15 * SECOND).await;
        cluster.node(0).await.service::<Likes>().like("key").await.unwrap();
        let likes = cluster.node(2).await.service::<Likes>();
        likes.like("key").need(Need::Count(1)).await.unwrap();

        cluster.heal();
        while cluster.seen_up_by(2).len() < 3 {
            cluster.control().sleep(SECOND / 1000).await;
        }
        assert_eq!(likes.count("key").need(Need::All).await, Ok(2));
    });
}

#[test]
fn a_replica_that_has_crashed_copies_the_others_before_another_may_stop() {
    with_service::<Likes>(3, async |cluster, journal| {
        like_all(cluster, 0).await;
        cluster.control().sleep(SECOND).await;
        for node in 0..3 {
            cluster.restart(node);
            let next = cluster.node((node + 1) % 3).await;
            cluster.control().sleep(SECOND / 100).await;
            while next.operator().may_stop(next.node()).await.is_err() {
                cluster.control().sleep(SECOND / 100).await;
            }
        }

        assert_eq!(journal.count(VnodeEvent::Started(StateOrigin::Copied)), 3 * 16);
        assert_eq!(total_alone(cluster, 0).await, KEYS);
    });
}

#[test]
fn the_heir_of_a_removed_replica_copies_the_others() {
    with_service::<Likes>(4, async |cluster, journal| {
        like_all(cluster, 0).await;
        remove_by_force(cluster, 3).await;

        assert_eq!(journal.count(VnodeEvent::Started(StateOrigin::Copied)), 3 * 16 / 4);
        for node in cluster.nodes() {
            assert_eq!(total_alone(cluster, node).await, KEYS);
        }
    });
}

#[test]
fn replicas_that_have_all_crashed_hear_of_the_loss() {
    with_service::<Likes>(3, async |cluster, journal| {
        like_all(cluster, 0).await;
        journal.take(VnodeEvent::Tick);
        (0..3).for_each(|node| cluster.restart(node));
        cluster.settle().await.unwrap();

        let lost = VnodeEvent::Started(StateOrigin::Lost);
        assert_eq!(journal.count(lost), 3 * 16);
        like_all(cluster, 0).await;
    });
}

#[test]
fn a_replica_whose_directory_is_an_older_copy_copies_the_others() {
    with_service::<Likes>(3, async |cluster, _| {
        like_all(cluster, 0).await;
        cluster.control().sleep(60 * SECOND).await;
        cluster.stop(1).await;
        let disk = cluster.control().disk(1);
        let image = disk.snapshot();
        cluster.start(1);
        cluster.settle().await.unwrap();

        like_all(cluster, 0).await;
        cluster.control().sleep(3 * SECOND).await;
        cluster.stop(1).await;
        disk.restore(&image);

        // The first start may be refused as an earlier run.
        for _ in 0..2 {
            cluster.start(1);
            cluster.control().sleep(5 * SECOND).await;
            cluster.stop(1).await;
        }
        cluster.start(1);
        cluster.settle().await.unwrap();
        assert_eq!(total_alone(cluster, 1).await, 2 * KEYS);
    });
}
