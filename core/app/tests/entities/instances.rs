//! A key has one live instance, and none while it is idle.

use super::*;

#[test]
fn instances_never_overlap_through_a_crash_a_partition_a_stop_a_join_and_a_leave() {
    simulate(async |bank| {
        let cluster = &bank.cluster;
        let keys = Vec::from_iter((0..12).map(|key| key.to_string()));
        let mut round = 0;
        let mut call_all = async || {
            round += 1;
            let counts = join_all(keys.iter().map(|key| bank.run_once(key, round, &[Book(1)]))).await;
            assert_eq!(counts, [round; 12]);
            assert_eq!(bank.world().overlaps, 0, "round {round}");
        };
        call_all().await;

        for fault in ["crash", "partition", "stop"] {
            let host = bank.host("0");
            match fault {
                "crash" => cluster.crash(host, CrashMode::LoseAll),
                "partition" => cluster.isolate(host),
                _ => cluster.stop(host).await,
            }
            call_all().await;
            assert!(!bank.world().hosts("0").contains(&host), "{fault}");

            if fault == "partition" {
                cluster.heal()
            } else {
                cluster.start(host)
            }
            call_all().await;
            cluster.settle().await.unwrap();
            bank.sim.sleep(MOMENT * 5).await;
            call_all().await;
        }

        cluster.join(3).await;
        cluster.commit().await.unwrap();
        while cluster.node(3).await.live_entities() == 0 {
            bank.sim.sleep(MOMENT).await;
            call_all().await;
        }
        cluster.settle().await.unwrap();

        cluster.leave(3).await.unwrap();
        join(call_all(), cluster.left(3)).await;
        call_all().await;
        for key in &keys {
            assert!(
                bank.world().instances.iter().filter(|it| it.key == *key).is_sorted_by_key(|it| it.token)
            );
        }
    });
}

#[test]
fn a_stopped_node_hands_its_entities_over_without_waiting_for_the_lease() {
    simulate_with(
        3,
        |node| node.entity_lease(Duration::from_hours(24)),
        async |bank| {
            bank.run("ada", &[Book(1)]).await;
            bank.cluster.stop(bank.host("ada")).await;
            assert_eq!(bank.run("ada", &[Book(2)]).await, 2);
        },
    );
}

#[test]
fn a_stopping_node_finishes_a_slow_turn_and_its_calls_to_other_entities() {
    simulate(async |bank| {
        bank.run("ada", &[]).await;
        let host = bank.host("ada");
        // One of these keys is likely to be in the shard of the first.
        let path = Vec::from_iter((0..100).map(|key| key.to_string()));
        let call = bank.accounts_at(host + 1).relay("ada", path);

        let stopping = async {
            bank.until(true, async || bank.world().arrivals > 0).await;
            bank.cluster.stop(host).await;
        };
        let slow = bank.at_gate(call, bank.sim.sleep(MOMENT * 40));
        assert_eq!(join(slow, stopping).await.0, Ok(None));
    });
}

#[test]
fn a_paused_instance_has_a_lower_token_and_neither_commits_nor_answers_from_old_state() {
    for script in [vec![Book(9), credit("ada", 9)], vec![]] {
        simulate(async |bank| {
            bank.run("ada", &[Book(1)]).await;
            let host = bank.host("ada");
            let take_over = async {
                bank.cluster.pause(host);
                assert_eq!(bank.run_once("ada", "id", &[Book(2)]).await, 2);
                assert_eq!(bank.world().hosts("ada").len(), 2);
                assert!(bank.world().instances.is_sorted_by(|old, new| old.token < new.token));
                bank.cluster.resume(host);
            };
            let reply =
                bank.at_gate(bank.accounts_at(host).run_slowly("ada", script.clone()), take_over).await;
            bank.cluster.settle().await.unwrap();
            bank.drain().await;

            // Core may run a discarded turn again, on the new state.
            match (&reply, &bank.entries("ada").await[..]) {
                (Err(_), [1, 2]) | (Ok(Ok(3)), [1, 2, 9, 9]) => {}
                (Ok(Ok(2)), [1, 2]) if script.is_empty() => {}
                outcome => panic!("{outcome:?}"),
            }
            assert!(bank.world().hosts("ada").len() <= 1);
        });
    }
}

#[test]
fn an_isolated_instance_answers_no_call() {
    simulate(async |bank| {
        bank.run("ada", &[Book(1)]).await;
        let host = bank.host("ada");
        bank.cluster.isolate(host);
        assert!(bank.accounts_at(host).run("ada", vec![]).timeout(MOMENT * 5).await.is_err());
    });
}

#[test]
fn a_failed_activation_fails_the_call() {
    simulate_with(1, identity, async |bank| {
        assert_fails(bank.accounts().credit("offline", 1).await, "no connection");
        assert!(bank.stored_keys().await.is_empty());
    });
}

#[test]
fn an_idle_entity_has_no_instance_or_lease_and_its_timer_still_fires() {
    simulate_with(1, identity, async |bank| {
        let node = bank.node();
        let costs = async || {
            let mut leases = 0;
            for row in bank.cluster.rows(0).await.unwrap().iter().filter(|row| row.service.contains("leases"))
            {
                leases +=
                    node.lease(str::from_utf8(&row.key).unwrap()).holder().await.unwrap().iter().count();
            }
            (node.live_entities(), leases)
        };
        bank.run("ada", &[Book(1), WakeInSecs(3600)]).await;
        assert_eq!(costs().await, (1, 1));

        bank.until((0, 0), &costs).await;
        assert_eq!(bank.entries("ada").await, [1]);
        assert_eq!(costs().await, (0, 0));
        assert!(bank.world().hosts("ada").is_empty());
        assert_eq!([bank.count("instances"), bank.count("memory_bytes")], [0, 0]);

        bank.sim.skip_time(Duration::from_hours(1));
        bank.until(vec![1, WOKE], async || bank.entries("ada").await).await;
    });
}

#[test]
fn a_call_outlasts_the_lease_after_a_crash_has_set_back_all_uptime_clocks() {
    simulate(async |bank| {
        bank.run("ada", &[Book(1)]).await;
        bank.sim.sleep(MOMENT * 50).await;
        (0..3).for_each(|node| bank.cluster.crash(node, CrashMode::LoseAll));
        (0..3).for_each(|node| bank.cluster.start(node));

        bank.cluster.settle().await.unwrap();
        assert_eq!(bank.run("ada", &[Book(2)]).await, 2);
    });
}
