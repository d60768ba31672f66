//! Three nodes: writes succeed while one is down, and it catches up afterwards.

use crate::counter::{Add, Count, Total};
use rondel_core::{
    request::Need,
    testing::{Link, RowKind, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{collections::BTreeSet, time::Duration};

fn counters(sim: &Sim) -> TestCluster {
    TestCluster::new(sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable))
}

#[test]
fn a_node_that_was_down_gets_what_it_missed_as_soon_as_it_returns() {
    let sim = Sim::new(3);
    let cluster = counters(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = cluster.node(0).await.table::<Count>();
        for _ in 0..3 {
            counts.update("before", Add { amount: 1 }).await.unwrap();
        }
        cluster.kill(2);
        for key in 0..20 {
            counts.update(format!("during-{key}"), Add { amount: 7 }).await.unwrap();
        }
        assert_eq!(counts.get("before", Total).await.unwrap(), 3);
        sim.sleep(Duration::from_secs(10)).await;
        let mut hinted = BTreeSet::new();
        for node in [0, 1] {
            let rows = cluster.rows(node).await.unwrap();
            let hints = rows.into_iter().filter(|row| matches!(row.kind, RowKind::Hint { .. }));
            hinted.extend(hints.map(|row| row.key).filter(|key| key.starts_with(b"during")));
        }
        assert_eq!(hinted.len(), 20, "every write of the time left a hint");

        cluster.restart(2);
        cluster.settle().await.unwrap();
        cluster.kill(0);
        cluster.kill(1);
        sim.sleep(Duration::from_secs(10)).await;
        let alone = cluster.node(2).await.table::<Count>();
        for key in 0..20 {
            let total = alone.get(format!("during-{key}"), Total).need(Need::Count(1)).await.unwrap();
            assert_eq!(total, 7, "key {key}");
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn one_seed_takes_one_course_whole_nodes_included() {
    let run = || {
        let sim = Sim::new(17);
        let cluster = counters(&sim);
        sim.run_until(async {
            cluster.form().await;
            let counts = cluster.node(0).await.table::<Count>();
            for key in 0..30 {
                counts.update(format!("key-{}", key % 7), Add { amount: 1 }).await.unwrap();
            }
            cluster.kill(2);
            for key in 0..30 {
                counts.update(format!("key-{}", key % 7), Add { amount: 1 }).await.unwrap();
            }
            cluster.restart(2);
            cluster.node(2).await.serving().await.unwrap();
            sim.sleep(Duration::from_secs(10)).await;
        });
        sim.trace_hash()
    };
    let first = run();
    for _ in 0..3 {
        assert_eq!(run(), first);
    }
}

#[test]
fn a_node_that_only_hung_gets_what_it_missed_soon_after() {
    let sim = Sim::new(8);
    let cluster = counters(&sim);
    sim.run_until(async {
        cluster.form().await;
        let counts = cluster.node(0).await.table::<Count>();
        counts.update("before", Add { amount: 1 }).await.unwrap();
        // The walks at the start find nothing and go to rest.
        sim.sleep(Duration::from_secs(10)).await;
        // Too short to mark the node as down, but long enough to send its writes to a fallback.
        cluster.pause(2);
        for key in 0..20 {
            counts.update(format!("during-{key}"), Add { amount: 7 }).await.unwrap();
        }
        sim.sleep(Duration::from_millis(1500)).await;
        cluster.resume(2);
        let resumed = sim.elapsed();
        let (first, second) = (cluster.node(0).await, cluster.node(1).await);
        let kept = || first.status().hints.len() + second.status().hints.len();
        assert!(kept() > 0, "the writes of the time are hinted");
        while kept() > 0 {
            assert!(sim.elapsed() - resumed < Duration::from_secs(15), "the hints are kept");
            sim.sleep(Duration::from_millis(100)).await;
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_node_that_returns_to_a_cluster_where_nothing_happens_has_soon_caught_up() {
    let sim = Sim::new(11);
    let cluster = counters(&sim);
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(70)).await;
        cluster.kill(2);
        sim.sleep(Duration::from_secs(10)).await;
        cluster.restart(2);
        cluster.node(2).await.serving().await.unwrap();
        let returned = sim.elapsed();
        let mut behind = true;
        while behind {
            let after = sim.elapsed() - returned;
            assert!(after < Duration::from_secs(30), "nobody keeps anything for it, which is known by now");
            sim.sleep(Duration::from_millis(100)).await;
            let mut statuses = Vec::new();
            for node in [0, 1, 2] {
                statuses.push(cluster.node(node).await.status());
            }
            behind = statuses.iter().flat_map(|status| &status.members).any(|member| member.behind);
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Some of these seeds lose a bootstrap message. A node without a cluster state must ask again.
#[test]
fn a_cluster_is_formed_over_a_network_that_loses_every_other_message_at_first() {
    for seed in 60..68 {
        let sim = Sim::new(seed);
        let cluster = TestCluster::new(&sim, Shape::of(5), |node| node.table::<Count>(Storage::Durable));
        sim.run_until(async {
            let control = sim.control();
            control.net().set_links(Link { loss: 0.5, ..Link::default() });
            control.clone().spawn("mend", async move {
                control.sleep(Duration::from_secs(20)).await;
                control.net().set_links(Link::default());
            });
            cluster.form().await;
            cluster.settle().await.unwrap();
        });
    }
}

#[test]
fn what_one_node_took_alone_is_not_denied_by_the_others_when_all_have_been_restarted() {
    const KEYS: usize = 300;
    let sim = Sim::new(12);
    let cluster = counters(&sim);
    sim.run_until(async {
        cluster.form().await;
        cluster.kill(1);
        cluster.kill(2);
        sim.sleep(Duration::from_secs(10)).await;
        let alone = cluster.node(0).await.table::<Count>();
        for key in 0..KEYS {
            alone.update(format!("alone-{key}"), Add { amount: 7 }).await.unwrap();
        }
        cluster.kill(0);
        for node in [0, 1, 2] {
            cluster.restart(node);
        }
        for node in [0, 1, 2] {
            cluster.node(node).await.serving().await.unwrap();
        }
        // The hints are in flight. Until they arrive a read may fail, but must not return "not found".
        let counts = cluster.node(1).await.table::<Count>();
        let mut answered = 0;
        for key in 0..KEYS {
            if let Ok(total) = counts.get(format!("alone-{key}"), Total).await {
                assert_eq!(total, 7, "key {key}");
                answered += 1;
            }
        }
        assert!(answered > 0);
        cluster.settle().await.unwrap();
        for key in 0..KEYS {
            assert_eq!(counts.get(format!("alone-{key}"), Total).await.unwrap(), 7);
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_member_with_a_slow_disk_is_known_for_it_until_the_disk_is_well() {
    let sim = Sim::new(18);
    let cluster = counters(&sim);
    sim.run_until(async {
        cluster.form().await;
        let asks = cluster.node(0).await;
        let slow = || {
            let members = asks.status().members.into_iter();
            members.filter(|member| member.slow).map(|member| member.name).collect::<Vec<_>>()
        };
        let counts = asks.table::<Count>();
        let until = async |wanted: &[&str]| {
            for _ in 0..1_000 {
                counts.update("k", Add { amount: 1 }).need(Need::All).await.unwrap();
                sim.sleep(Duration::from_millis(50)).await;
                if slow() == wanted {
                    return;
                }
            }
            panic!("{:?} are slow, and not {wanted:?}", slow());
        };
        until(&[]).await;
        cluster.control().disk(2).set_slowness(2_000.0);
        until(&["node-2"]).await;
        cluster.control().disk(2).set_slowness(1.0);
        until(&[]).await;
    });
}
