//! Creation, paging, status and the end of a feed.

use super::*;
use futures_util::future::{join, try_join_all};
use rondel_core::{
    consensus::Wish,
    feed::{FEEDS_PER_KEY_MAX, FeedState, Start},
};
use std::collections::BTreeSet;

impl Rig {
    /// Writes `count` keys of `length` bytes.
    async fn fill(&self, count: usize, length: usize) {
        let service = self.node(0).await.service::<Bits>();
        let write =
            |key| service.update(format!("{key:0length$}"), Add { bits: 1 }).need(Need::All).into_future();
        try_join_all((0..count).map(write)).await.unwrap();
    }
}

#[test]
fn shards_deliver_each_key_once_from_a_backlog_that_exceeds_memory() {
    run(3, async |rig| {
        rig.fill(300, 4_000).await;
        assert_eq!(rig.node(0).await.feed_rows().await.unwrap(), 0);
        rig.create(of_bits()).await;
        rig.wait(DETECTED).await;
        assert_eq!(rig.feed(1).await.status().await.pending, 300);

        let mut keys = Vec::new();
        for index in 0..3 {
            let mut poll = Poll::default();
            poll.shard = (index, 3);
            poll.limit = 30;
            let changes = rig.drain_with(index, poll).await;
            assert!(!changes.is_empty());
            keys.extend(changes.into_iter().map(|change| change.key));
        }
        assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (300, 300));
        assert_eq!(rig.feed(1).await.status().await.pending, 0);
    });
}

#[test]
fn unacknowledged_changes_block_no_others_and_return_on_the_next_pass() {
    run(3, async |rig| {
        rig.create(of_bits()).await;
        rig.fill(5, 10).await;

        let mut poll = Poll::default();
        poll.bytes_max = 1;
        let mut keys = Vec::new();
        for _ in 0..10 {
            let page = rig.feed(0).await.next(&poll).await.unwrap();
            keys.extend(page.changes.into_iter().map(|change| change.key));
            poll.cursor = Some(page.cursor);
        }
        assert_eq!(BTreeSet::from_iter(&keys).len(), 5);
        assert_eq!(keys[..5], keys[5..]);

        assert_eq!(rig.feed(0).await.skip(&keys[0]).await, Ok(true));
        assert_eq!(rig.feed(0).await.skip(&keys[0]).await, Ok(false));
        assert_eq!(rig.drain(0).await.len(), 4);
    });
}

#[test]
fn a_join_a_split_and_restarts_repeat_no_delivery() {
    run(3, async |rig| {
        rig.create(of_bits()).await;
        rig.fill(100, 3).await;
        assert_eq!(rig.drain(0).await.len(), 100);

        rig.cluster.join(3).await;
        rig.cluster.commit().await.unwrap();
        rig.cluster.settle().await.unwrap();
        rig.cluster.split(128).await.unwrap();
        (0..4).for_each(|node| rig.cluster.restart(node));
        rig.cluster.settle().await.unwrap();

        assert!(rig.drain(3).await.is_empty());
        assert_eq!(rig.feed(0).await.status().await.pending, 0);
    });
}

#[test]
fn a_feed_from_now_needs_all_members_and_skips_earlier_writes() {
    run(3, async |rig| {
        let feeds = rig.node(0).await.feeds();
        let mut definition = of_bits();
        definition.start = Start::Now;
        rig.fill(10, 3).await;

        rig.cut_off(Some(2)).await;
        let refusal = feeds.create(FEED, &definition).await.unwrap_err().to_string();
        assert!(refusal.contains(&TestCluster::name_of(2)), "{refusal}");
        assert!(feeds.list().is_empty());

        rig.cut_off(None).await;
        let (one, other) = join(feeds.create(FEED, &definition), feeds.create(FEED, &definition)).await;
        assert!(one.is_ok() && other.is_ok(), "{one:?}, {other:?}");
        assert_eq!(feeds.create(FEED, &of_bits()).await, Err(FeedError::Conflict(FEED.into())));

        rig.add(0, 2).await;
        (0..3).for_each(|node| rig.cluster.restart(node));
        rig.wait(DETECTED).await;
        assert_eq!(bits(&rig.drain(0).await), [2]);
    });
}

#[test]
fn an_owner_that_has_missed_an_acknowledgement_does_not_expire_the_feed() {
    run(3, async |rig| {
        let mut definition = of_bits();
        definition.retention = 2 * DETECTED;
        rig.create(definition).await;
        rig.add(0, 1).await;
        rig.cut_off(Some(2)).await;
        rig.drain(0).await;

        rig.wait(2 * DETECTED).await;
        rig.cut_off(None).await;
        assert_eq!(rig.feed(0).await.state(), FeedState::Active);
        assert_eq!(rig.feed(0).await.status().await.pending, 0);
    });
}

#[test]
fn the_lag_grows_while_a_pending_key_is_rewritten() {
    run(3, async |rig| {
        rig.create(of_bits()).await;
        for bit in 0..10 {
            rig.add(0, 1 << bit).await;
        }
        assert!(rig.feed(0).await.status().await.oldest >= Duration::from_secs(8));

        rig.drain(0).await;
        assert_eq!(rig.feed(0).await.status().await.oldest, Duration::ZERO);
    });
}

#[test]
fn the_forced_removal_of_a_majority_of_owners_expires_the_feed() {
    run(5, async |rig| {
        let [a, b, c] = rig.owners;
        rig.create(of_bits()).await;
        let lost = [rig.node(b).await.node(), rig.node(c).await.node()];
        rig.cluster.give_up(b);
        rig.cluster.give_up(c);
        rig.wait(DETECTED).await;
        assert!(!rig.feed(a).await.next(&Poll::default()).await.unwrap().is_caught_up);

        for node in lost {
            rig.cluster.stage(Wish::Leave { node, forced: true }).await.unwrap();
        }
        rig.cluster.commit().await.unwrap();
        rig.wait(DETECTED).await;
        assert!(matches!(rig.feed(a).await.state(), FeedState::Expired { .. }));
    });
}

#[test]
fn only_feeds_that_share_a_key_count_towards_its_limit() {
    run(3, async |rig| {
        let feeds = rig.node(0).await.feeds();
        let create = async |name: &str, prefix: &str| {
            let mut definition = of_bits();
            definition.prefix = prefix.into();
            feeds.create(name, &definition).await
        };
        for number in 0..FEEDS_PER_KEY_MAX {
            create(&number.to_string(), "ab").await.unwrap();
        }

        for (name, prefix) in [("wider", "a"), ("narrower", "abc"), ("a/b", "x"), ("", "x")] {
            assert!(matches!(create(name, prefix).await, Err(FeedError::Invalid(_))), "{name}");
        }
        assert_eq!(create(FEED, "k").await, Ok(true));

        rig.fill(5, 3).await;
        rig.add(0, 2).await;
        assert_eq!(bits(&rig.drain(0).await), [2]);
    });
}

#[test]
fn a_node_that_is_behind_reports_no_healthy_feed_as_missing_or_expired() {
    run(3, async |rig| {
        let [current, _, behind] = rig.owners;
        let stale = rig.node(behind).await.feeds();
        rig.create(of_bits()).await;
        rig.cut_off(Some(behind)).await;

        rig.feed(current).await.delete().await.unwrap();
        rig.create(of_bits()).await;
        rig.node(current).await.feeds().create("new", &of_bits()).await.unwrap();
        let recreated = rig.feed(current).await;
        let cursor = recreated.next(&Poll::default()).await.unwrap().cursor;

        assert!(matches!(stale.get("new"), Err(FeedError::NotFound(_))));
        assert!(matches!(stale.find("new", None).await, Err(FeedError::Unavailable(_))));
        assert!(matches!(stale.find(FEED, None).await, Err(FeedError::Unavailable(_))));
        assert!(matches!(stale.find(FEED, Some(&cursor)).await, Err(FeedError::Unavailable(_))));

        rig.cut_off(Some(current)).await;
        assert_eq!(stale.find(FEED, Some(&cursor)).await.unwrap().id(), recreated.id());
        assert!(matches!(stale.find("absent", None).await, Err(FeedError::NotFound(_))));
    });
}

#[test]
fn the_scan_of_a_new_feed_does_not_undo_a_skip() {
    run(3, async |rig| {
        let node = rig.node(0).await;
        let service = node.service::<Bits>();
        node.feeds().create(FEED, &of_bits()).await.unwrap();

        for key in (0..8).map(|key| key.to_string()) {
            service.update(key.clone(), super::Add { bits: 1 }).await.unwrap();
            assert_eq!(rig.feed(0).await.skip(key.as_bytes()).await, Ok(true));
        }
        assert!(rig.drain(0).await.is_empty());
    });
}

#[test]
fn a_longer_retention_keeps_the_backlog_although_an_owner_has_not_heard_of_it() {
    run(3, async |rig| {
        let mut definition = of_bits();
        definition.retention = DETECTED * 3;
        rig.create(definition.clone()).await;
        rig.add(0, 1).await;
        let original = rig.feed(0).await;

        rig.cut_off(Some(2)).await;
        definition.retention = DETECTED * 100;
        assert_eq!(original.update(&definition).await.unwrap().id(), original.id());
        rig.wait(DETECTED * 4).await;
        rig.cut_off(None).await;

        assert_eq!(rig.feed(2).await.definition(), &definition);
        assert_eq!(bits(&rig.drain(2).await), [1]);

        definition.owner = "ann".into();
        assert!(matches!(original.update(&definition).await, Err(FeedError::Unavailable(_))));
        definition.prefix = b"other".to_vec();
        assert!(matches!(rig.feed(0).await.update(&definition).await, Err(FeedError::Invalid(_))));
    });
}
