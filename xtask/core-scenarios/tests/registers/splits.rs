//! Registers during ring splits.

use super::*;
use futures_util::future::join_all;
use rondel_core::testing::CrashMode;
use std::cell::Cell;

#[test]
fn increments_during_splits_succeed_and_count_once() {
    run(4, async |cluster| {
        let first_token = set(cluster, 0, 0).await;
        let (is_done, increments) = (Cell::new(false), Cell::new(0));
        let clients = join_all((0..4).map(async |node| {
            let numbers = numbers(cluster, node).await;
            while !is_done.get() {
                numbers.alter(KEY, &Increment {}).await.unwrap();
                increments.set(increments.get() + 1);
                wait(cluster, Duration::from_millis(20)).await;
            }
        }));
        let splits = async {
            for partitions in [32, 128] {
                cluster.split(partitions).await.unwrap();
                cluster.settle().await.unwrap();
            }
            is_done.set(true);
        };
        tokio::join!(biased; clients, splits);
        assert!(increments.get() > 4);
        assert_eq!(get(cluster, 1).await, Ok(Some(increments.get())));
        assert!(set(cluster, 2, 0).await > first_token + increments.get());
    });
}

#[test]
fn tokens_stay_above_a_tombstone_that_was_collected_before_a_split() {
    run(3, async |cluster| {
        for value in 0..5 {
            set(cluster, 0, value).await;
        }
        let token = set(cluster, 0, 5).await;
        numbers(cluster, 0).await.delete(KEY).await.unwrap();
        wait(cluster, COLLECTED).await;
        assert!(cluster.rows(0).await.unwrap().is_empty());
        cluster.split(256).await.unwrap();
        assert!(set(cluster, 0, 6).await > token);
    });
}

#[test]
fn a_value_accepted_before_a_split_is_not_read_before_it_is_on_disk() {
    run(3, async |cluster| {
        let ([a, b, _], control) = (owners(cluster), cluster.control());
        let set_slowness =
            |factor| cluster.nodes().into_iter().for_each(|node| control.disk(node).set_slowness(factor));
        let hurried = async |node| numbers(cluster, node).await.timeout(Duration::from_millis(100));
        set(cluster, a, 1).await;
        set_slowness(1_000_000.0);
        // The first write keeps the stores busy, so that the second stays in memory.
        for key in ["other", KEY] {
            hurried(a).await.set(key, &number(2)).await.unwrap_err();
        }
        // Only the operations that have begun stay slow, so the voters can commit the split.
        set_slowness(1.0);
        cluster.split(256).await.unwrap();
        wait(cluster, Duration::from_secs(2)).await;
        let read = hurried(b).await.get(KEY).await;
        for node in cluster.nodes() {
            cluster.crash(node, CrashMode::LoseAll);
            cluster.start(node);
        }
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, b).await, Ok(Some(1)), "the power failure undoes the second write");
        assert!(!read.is_ok_and(|found| found.is_some_and(|found| found.value.value == 2)));
    });
}
