//! The counterexamples for the rules of registers on rounds and tombstones.

use super::*;
use rondel_core::testing::{CrashMode, Link};

const SHORT: Duration = Duration::from_millis(100);

#[test]
fn a_former_coordinator_can_not_overwrite_a_later_value() {
    run(3, async |cluster| {
        let [a, b, _] = owners(cluster);
        let token = set(cluster, a, 1).await;
        set_without(cluster, b, a, 2).await;
        assert_eq!(
            numbers(cluster, a).await.replace(KEY, token, &number(3)).await,
            Err(RegisterError::Conflict)
        );
    });
}

#[test]
fn a_value_that_was_read_stays_although_only_one_replica_had_it() {
    run(3, async |cluster| {
        let [a, b, c] = owners(cluster);
        set(cluster, a, 1).await;
        cluster.isolate(a);
        let written = numbers(cluster, a).await.timeout(SHORT).set(KEY, &number(2)).await;
        assert_eq!(written, Err(RegisterError::Unknown));
        cluster.restart(a);
        cluster.heal();
        cluster.isolate(c);
        wait(cluster, DETECTED).await;
        let first = get(cluster, a).await.unwrap();
        cluster.kill(a);
        cluster.heal();
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, b).await, Ok(first));
    });
}

#[test]
fn a_value_is_not_read_before_it_is_on_disk() {
    run(3, async |cluster| {
        let ([a, b, _], control) = (owners(cluster), cluster.control());
        set(cluster, a, 1).await;
        cluster.nodes().into_iter().for_each(|node| control.disk(node).set_slowness(100_000.0));
        // The first write keeps the disks busy, so that the second stays in memory.
        for key in ["other", KEY] {
            numbers(cluster, a).await.timeout(SHORT).set(key, &number(2)).await.unwrap_err();
        }
        let read = numbers(cluster, b).await.timeout(SHORT).get(KEY).await;
        for node in cluster.nodes() {
            cluster.crash(node, CrashMode::LoseAll);
            control.disk(node).set_slowness(1.0);
            cluster.start(node);
        }
        let after = get(cluster, b).await.unwrap();
        assert!(read.map_or(true, |found| found.map(|found| found.value.value) <= after));
    });
}

#[test]
fn a_promise_holds_after_a_restart() {
    run(3, async |cluster| {
        let ([a, b, c], net) = (owners(cluster), cluster.control().net());
        let token = set(cluster, a, 1).await;
        wait(cluster, REPLICATED).await;
        cluster.isolate(a);
        wait(cluster, DETECTED).await;
        // A refused create teaches b the current round. Then c promises to b, and only b accepts its value.
        numbers(cluster, b).await.create(KEY, &number(2)).await.unwrap_err();
        let latency = Duration::from_millis(200);
        net.set_link(b, c, Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
        let written = numbers(cluster, b).await.timeout(latency * 3 / 2).set(KEY, &number(2)).await;
        assert_eq!(written, Err(RegisterError::Unknown));
        cluster.kill(b);
        cluster.restart(c);
        net.reset_links();
        cluster.heal();
        wait(cluster, DETECTED).await;
        numbers(cluster, a).await.replace(KEY, token, &number(3)).await.unwrap();
        cluster.kill(a);
        cluster.start(b);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, c).await, Ok(Some(3)));
    });
}

#[test]
fn a_write_whose_acknowledgements_are_lost_is_applied_once() {
    run(3, async |cluster| {
        let ([a, b, c], net) = (owners(cluster), cluster.control().net());
        set(cluster, a, 0).await;
        let numbers = numbers(cluster, a).await;
        net.cut(b, a);
        net.cut(c, a);
        let reconnect = async {
            while cluster.seen_up_by(a).len() > 1 {
                wait(cluster, SHORT).await;
            }
            cluster.heal();
        };
        let (reply, ()) = tokio::join!(numbers.alter(KEY, &Increment {}), reconnect);
        assert_eq!((reply, get(cluster, b).await), (Ok(1), Ok(Some(1))));
    });
}

#[test]
fn a_refused_write_does_not_take_effect_later() {
    run(3, async |cluster| {
        let ([a, b, c], control) = (owners(cluster), cluster.control());
        set(cluster, a, 1).await;
        wait(cluster, DETECTED).await;
        // Only a accepts the first attempt, and its disk is too slow to report that to the second, which comes too late.
        control.disk(a).set_slowness(100_000.0);
        cluster.isolate(a);
        let before = IncrementBefore { unix_ms: cluster.node(a).await.env().unix_ms() + 50 };
        let reconnect = async {
            wait(cluster, SHORT).await;
            cluster.restart(b);
            cluster.restart(c);
            cluster.heal();
        };
        let numbers = numbers(cluster, a).await;
        let (reply, ()) = tokio::join!(numbers.alter(KEY, &before), reconnect);
        assert!(matches!(reply, Err(RegisterError::Refused(_))), "{reply:?}");
        control.disk(a).set_slowness(1.0);
        wait(cluster, DETECTED * 8).await;
        // The syncs that have begun keep their random lengths.
        for _ in 0..100 {
            if cluster.node(a).await.operator().has_stepped_aside() {
                wait(cluster, DETECTED).await;
            }
        }
        cluster.kill(c);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, a).await, Ok(Some(1)));
    });
}

#[test]
fn a_tombstone_waits_for_an_owner_that_is_down() {
    run(3, async |cluster| {
        let [a, _, c] = owners(cluster);
        set(cluster, a, 1).await;
        wait(cluster, SHORT).await;
        cluster.kill(c);
        numbers(cluster, a).await.delete(KEY).await.unwrap();
        wait(cluster, COLLECTED).await;
        cluster.start(c);
        wait(cluster, DETECTED).await;
        cluster.kill(a);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, c).await, Ok(None));
    });
}

#[test]
fn tokens_grow_after_a_tombstone_is_collected() {
    run(3, async |cluster| {
        let before = set(cluster, 0, 1).await;
        numbers(cluster, 0).await.delete(KEY).await.unwrap();
        wait(cluster, COLLECTED).await;
        for node in cluster.nodes() {
            assert!(cluster.rows(node).await.unwrap().is_empty(), "node {node} still has the tombstone");
            cluster.restart(node);
        }
        assert!(set(cluster, 0, 2).await > before);
    });
}
