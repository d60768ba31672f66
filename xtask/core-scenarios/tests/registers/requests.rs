//! What a builder's requests do, with and without failures.

use super::*;
use futures_util::future::join_all;

#[test]
fn conditional_writes_succeed_once_and_tokens_grow() {
    for nodes in [1, 2, 5] {
        run(nodes, async |cluster| {
            let (first, last) = (numbers(cluster, 0).await, numbers(cluster, nodes - 1).await);
            assert_eq!(first.get(KEY).await, Ok(None));
            assert!(!cluster.node(0).await.uses_registers(), "a read enables nothing");
            let created = first.create(KEY, &number(1)).await.unwrap();
            assert_eq!(last.create(KEY, &number(2)).await, Err(RegisterError::Conflict));
            let replaced = last.replace(KEY, created, &number(3)).await.unwrap();
            assert_eq!(first.replace(KEY, created, &number(4)).await, Err(RegisterError::Conflict));
            assert_eq!(first.remove(KEY, created).await, Err(RegisterError::Conflict));
            let found = first.get(KEY).await.unwrap().unwrap();
            assert_eq!((found.value, found.token), (number(3), replaced));
            assert_eq!((last.delete(KEY).await, last.delete(KEY).await), (Ok(true), Ok(false)));
            assert!(created < replaced && replaced < first.create(KEY, &number(5)).await.unwrap());
        });
    }
}

#[test]
fn concurrent_increments_all_count_while_members_join_and_leave() {
    run(3, async |cluster| {
        const KEYS: u64 = 16;
        let client = async |node| {
            let (numbers, mut replies) = (numbers(cluster, node).await, Vec::new());
            for turn in 0..40 * KEYS {
                replies.push((
                    turn % KEYS,
                    numbers.alter((turn % KEYS).to_string(), &Increment {}).await.unwrap(),
                ));
                wait(cluster, Duration::from_millis(20)).await;
            }
            replies
        };
        let operator = async {
            set(cluster, 0, 0).await;
            for node in [3, 4] {
                cluster.join(node).await;
            }
            cluster.leave(0).await.unwrap();
            cluster.left(0).await;
        };
        let (replies, ()) = tokio::join!(join_all([1, 1, 2, 2].map(client)), operator);
        let mut replies = replies.concat();
        replies.sort_unstable();
        let expected: Vec<_> = (0..KEYS).flat_map(|key| (1..=160).map(move |count| (key, count))).collect();
        assert_eq!(replies, expected);
        cluster.settle().await.unwrap();
        cluster.kill(1);
        for key in 0..KEYS {
            let found = numbers(cluster, 3).await.get(key.to_string()).await.unwrap();
            assert_eq!(found.unwrap().value, number(160));
        }
    });
}

#[test]
fn a_minority_fails_and_its_writes_never_take_effect() {
    run(3, async |cluster| {
        let [a, b, _] = owners(cluster);
        set(cluster, a, 1).await;
        cluster.isolate(a);
        wait(cluster, DETECTED).await;
        assert_eq!(numbers(cluster, a).await.set(KEY, &number(2)).await, Err(RegisterError::Unavailable));
        assert_eq!(get(cluster, a).await, Err(RegisterError::Unavailable));
        assert_eq!(cluster.node(a).await.operator().register_status().unavailable.len(), 16);
        assert_eq!(get(cluster, b).await, Ok(Some(1)));
        cluster.heal();
        wait(cluster, DETECTED).await;
        cluster.kill(b);
        assert_eq!(get(cluster, a).await, Ok(Some(1)));
    });
}

#[test]
fn a_value_expires_after_its_ttl_whatever_the_wall_clocks_say() {
    run(3, async |cluster| {
        let [a, b, c] = owners(cluster);
        let lease = Number { value: 1, ttl_ms: Some(20_000) };
        let token = numbers(cluster, c).await.create(KEY, &lease).await.unwrap();
        wait(cluster, Duration::from_secs(15)).await;
        numbers(cluster, c).await.replace(KEY, token, &lease).await.unwrap();
        cluster.kill(a);
        cluster.control().set_unix_time(b, Duration::from_secs(2_000_000_000));
        wait(cluster, Duration::from_secs(19)).await;
        assert_eq!(get(cluster, c).await, Ok(Some(1)));
        wait(cluster, Duration::from_secs(4)).await;
        assert_eq!(get(cluster, c).await, Ok(None));
    });
}

#[test]
fn a_watch_yields_each_new_value_and_the_delete() {
    run(4, async |cluster| {
        let mut watch = numbers(cluster, 3).await.watch(KEY);
        assert_eq!(watch.next().await, Some(None));
        let token = set(cluster, 0, 7).await;
        assert_eq!(
            watch.next().await.flatten().map(|found| (found.value, found.token)),
            Some((number(7), token))
        );
        numbers(cluster, 1).await.delete(KEY).await.unwrap();
        assert_eq!(watch.next().await, Some(None));
    });
}

#[test]
fn a_key_refuses_another_replication_factor() {
    run(3, async |cluster| {
        set(cluster, 0, 1).await;
        let written = numbers(cluster, 0).await.n(1).set(KEY, &number(2)).await;
        assert!(
            matches!(written, Err(RegisterError::Refused(why)) if why.contains("written with 3 replicas"))
        );
    });
}

#[test]
fn tokens_exceed_a_raised_floor() {
    run(3, async |cluster| {
        let before = set(cluster, 0, 1).await;
        let node = cluster.node(1).await;
        assert!(node.operator().register_token_bound() > before);
        node.operator().raise_register_tokens(1 << 50).await.unwrap();
        assert!(set(cluster, 2, 2).await > 1 << 50);
    });
}
