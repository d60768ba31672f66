//! Calls run one at a time, commit whole or not at all, and can be repeated safely.

use super::*;

#[test]
fn calls_through_all_nodes_run_one_at_a_time_and_reply_after_their_commit() {
    simulate(async |bank| {
        let calls = (0..24_u32).map(async |caller| {
            let accounts = bank.accounts_at(caller);
            let script = vec![Book(caller.into())];
            let call = if caller % 2 == 0 {
                accounts.run("ada", script)
            } else {
                accounts.run_slowly("ada", script)
            };
            let count = usize::try_from(call.await.unwrap().unwrap()).unwrap();

            let entries = bank.accounts_at(caller + 1).entries("ada").await.unwrap();
            assert_eq!(entries[count - 1], i64::from(caller));
        });
        join_all(calls).await;
        assert_eq!(bank.entries("ada").await.len(), 24);
    });
}

#[test]
fn an_error_or_a_panic_discards_its_own_turn_and_no_other_of_the_batch() {
    simulate(async |bank| {
        let good = |entry| vec![Book(entry), credit("bob", entry)];
        let bad = |end| vec![Book(9), credit("bob", 9), WakeInSecs(0), end];
        let scripts = [good(1), bad(Reject), vec![Delete, Reject], good(2), bad(Panic), good(3)];

        let mut replies = bank.queued("ada", scripts.map(|it| bank.accounts().run("ada", it)).into()).await;
        assert_fails(replies.remove(4), "panic");
        assert_eq!(replies, [Ok(1), Err(Rejected), Err(Rejected), Ok(2), Ok(3)].map(Ok));

        bank.world().declined = vec![4];
        assert_fails(bank.accounts().credit("ada", 4).await, "declined");
        assert_eq!(bank.run("ada", &[]).await, 3);

        bank.drain().await;
        assert_eq!(bank.entries("ada").await, [1, 2, 3]);
        assert_eq!(bank.entries("bob").await, [1, 2, 3]);
        assert_eq!(bank.count(r#"turns_total{outcome="rejected"}"#), 2);
        assert_eq!(bank.count(r#"turns_total{outcome="failed"}"#), 2);
        // Only the panic has dropped the live state.
        assert_eq!(bank.world().instances.iter().filter(|it| it.key == "ada").count(), 2);
    });
}

#[test]
fn state_timer_and_sends_survive_a_crash_together_or_not_at_all() {
    simulate(async |bank| {
        let script = |entry| vec![Book(entry), credit("bob", entry), WakeInSecs(3)];
        bank.run("ada", &[]).await;
        let host = bank.host("ada");
        let call = bank.accounts_at(host + 1).run_slowly("ada", script(1));
        assert_eq!(bank.at_gate(call, async { bank.cluster.restart(host) }).await, Err(EntityError::Unknown));
        bank.cluster.settle().await.unwrap();
        assert!(bank.stored_keys().await.is_empty());

        bank.run("ada", &script(2)).await;
        for node in 0..3 {
            bank.cluster.crash(node, CrashMode::LoseAll);
            bank.cluster.start(node);
        }
        bank.cluster.settle().await.unwrap();

        bank.drain().await;
        assert_eq!(bank.entries("ada").await, [2, WOKE]);
        assert_eq!(bank.entries("bob").await, [2]);
    });
}

#[test]
fn waiting_calls_share_writes_but_an_async_turn_begins_on_committed_state() {
    simulate(async |bank| {
        let accounts = bank.accounts();
        let commits_of = async |calls| {
            let before = bank.count("commits_total");
            assert!(bank.queued("ada", calls).await.iter().all(Result::is_ok));
            bank.count("commits_total") - before
        };
        let plain = |entry| accounts.run("ada", vec![Book(entry)]);
        let slow = |entry| accounts.run_slowly("ada", vec![Book(entry)]);
        bank.run("ada", &[Book(0)]).await;

        assert_eq!(commits_of(vec![accounts.run("ada", vec![])]).await, 0);
        assert_eq!(commits_of((0..60).map(plain).collect()).await, 1);
        assert_eq!(commits_of((0..100).map(plain).collect()).await, 2);
        assert_eq!(commits_of(vec![plain(1), plain(2), slow(3), slow(4)]).await, 3);

        let pairs =
            (0..8).map(|entry| join(plain(entry).into_future(), accounts.is_committed("ada").into_future()));
        assert!(join_all(pairs).await.iter().all(|(_, is_committed)| *is_committed == Ok(true)));
    });
}

#[test]
fn a_request_id_returns_the_stored_reply_unless_the_call_has_failed() {
    simulate(async |bank| {
        let call = |id: &str, step| bank.accounts().run("ada", vec![step]).request_id(id);
        let twice = vec![call("a", Book(1)), call("a", Book(1)), call("b", Reject)];
        assert_eq!(bank.queued("ada", twice).await, [Ok(1), Ok(1), Err(Rejected)].map(Ok));
        assert_eq!(call("b", Reject).await, Ok(Err(Rejected)));
        assert_eq!(call("b", Book(2)).await, Err(EntityError::RequestIdReused));

        assert_fails(call("c", Panic).await, "panic");
        assert_eq!(call("c", Book(2)).await, Ok(Ok(2)));

        // Of old replies, the last 64 remain.
        bank.sim.skip_time(Duration::from_hours(1));
        bank.sim.sleep(MOMENT * 15).await;
        for id in 0..61 {
            bank.run_once("ada", id, &[Book(3)]).await;
        }
        assert_eq!(call("a", Book(1)).await, Ok(Ok(1)));
        assert_eq!(call("d", Book(4)).await, Ok(Ok(64)));
        assert_eq!(call("a", Book(1)).await, Ok(Ok(65)));
    });
}

#[test]
fn calls_of_64_callers_take_effect_once_through_a_kill() {
    simulate(async |bank| {
        let call_all = || {
            join_all((0..64).map(async |caller| {
                let mut replies = Vec::new();
                for entry in caller * 4..caller * 4 + 4 {
                    replies.push((bank.run_once("ada", entry, &[Book(entry)]).await, entry));
                }
                replies
            }))
        };
        let kill = async {
            while bank.entries("ada").await.len() < 64 {}
            bank.cluster.kill(bank.host("ada"));
        };
        bank.run("ada", &[]).await;
        let (replies, ()) = join(call_all(), kill).await;
        assert!(bank.world().instances.len() > 1, "the kill came too late");
        assert_eq!(call_all().await, replies);

        let mut replies = replies.concat();
        replies.sort_unstable();
        assert_eq!(Vec::from_iter((1..).zip(bank.entries("ada").await)), replies);
    });
}

#[test]
fn a_call_that_would_close_a_cycle_fails_and_names_it() {
    simulate(async |bank| {
        let relay = async |path: &[&str]| {
            let rest = path[1..].iter().map(ToString::to_string).collect();
            bank.accounts().relay(path[0], rest).await.unwrap()
        };
        let names_both = |cycle: String| cycle.contains("ada") && cycle.contains("bob");
        assert!(relay(&["ada", "ada"]).await.unwrap().contains("ada"));
        assert!(names_both(relay(&["ada", "bob", "ada"]).await.unwrap()));

        let crossing = join(relay(&["ada", "bob"]), relay(&["bob", "ada"]));
        let (one, other) = bank.at_gate(crossing, bank.sim.sleep(MOMENT)).await;
        assert!(names_both(one.or(other).unwrap()));

        // Turns that wait for the same entity form no cycle.
        let merging = join(relay(&["ada", "bob", "eve"]), relay(&["bob", "eve"]));
        assert_eq!(bank.at_gate(merging, bank.sim.sleep(MOMENT)).await, (None, None));
    });
}

#[test]
fn a_turn_that_never_ends_is_discarded_with_its_instance() {
    simulate_with(1, identity, async |bank| {
        bank.world().is_gate_closed = true;
        assert_fails(bank.accounts().run_slowly("ada", vec![Book(1)]).await, "60");
        assert_eq!(bank.run("ada", &[Book(2)]).await, 1);
        assert_eq!(bank.world().instances.len(), 2);
    });
}
