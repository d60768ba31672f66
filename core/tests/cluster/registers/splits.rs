//! Registers during ring splits.

use super::*;
use futures_util::future::join_all;
use std::cell::Cell;

#[test]
fn increments_during_splits_succeed_and_count_once() {
    run(4, None, async |cluster| {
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
    run(3, None, async |cluster| {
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
