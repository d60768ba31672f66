//! Named timers, and the id and the punctuality of all timers.

use super::*;

fn set(name: &str, in_ms: u64) -> Step {
    SetTimerIn(name.into(), in_ms)
}

fn fired(bank: &Bank) -> Vec<String> {
    bank.world().fired.iter().map(|(name, _)| name.clone()).collect()
}

#[test]
fn named_timers_can_be_read_moved_and_cancelled_and_fire_in_order_without_an_instance() {
    simulate(async |bank| {
        bank.run("ada", &[set("a", 100_000), set("b", 100_000), set("c", 90_000), WakeInSecs(110)]).await;
        bank.run("ada", &[set("a", 120_000), CancelTimer("b".into())]).await;
        let timers = bank.accounts().timers("ada").await.unwrap();
        assert_eq!(Vec::from_iter(timers.iter().map(|(name, _)| name.as_str())), ["c", "", "a"]);

        assert_fails(
            bank.accounts().run("ada", (0..254).map(|name| set(&name.to_string(), 1)).collect()).await,
            "timers",
        );
        assert_fails(bank.accounts().run("ada", vec![set(&text(257), 1)]).await, "name");

        bank.cluster.kill(bank.host("ada"));
        bank.until(3, async || fired(bank).len()).await;
        assert_eq!(fired(bank), ["c", "", "a"]);
        assert_eq!(bank.accounts().timers("ada").await, Ok(Vec::new()));
    });
}

#[test]
fn a_timer_that_is_set_again_keeps_its_id_and_its_attempts_until_it_succeeds() {
    simulate(async |bank| {
        let deadline_ms = bank.node().env().unix_ms();
        for (key, step) in [("named", set("bill", 0)), ("unnamed", WakeAt(deadline_ms))] {
            bank.world().declined = vec![WOKE];
            bank.world().attempts.clear();
            while bank.tasks(TaskFilter::Failed).await.is_empty() {
                bank.run(key, std::slice::from_ref(&step)).await;
                bank.sim.sleep(MOMENT / 2).await;
            }

            bank.world().declined.clear();
            bank.node().task_type(Account::NAME).unwrap().retry(key).await.unwrap();
            bank.drain().await;
            bank.run(key, std::slice::from_ref(&step)).await;
            bank.drain().await;
            assert_eq!(attempts_by_call_id(bank, &[WOKE]), [4, 1], "{key}");
        }
    });
}

#[test]
fn a_live_instance_runs_its_timers_on_time() {
    simulate(async |bank| {
        let now_ms = bank.run("ada", &[]).await + bank.node().env().unix_ms();
        let deadlines = Vec::from_iter((1..=20).map(|tick| now_ms + 1_000 + 130 * tick));
        bank.run("ada", &Vec::from_iter(deadlines.iter().map(|at_ms| SetTimer(at_ms.to_string(), *at_ms))))
            .await;
        bank.drain().await;

        let fired = bank.world().fired.clone();
        let delays =
            Vec::from_iter(fired.iter().zip(deadlines).map(|((_, at_ms), deadline_ms)| at_ms - deadline_ms));
        assert!(delays.len() == 20 && delays.iter().all(|delay_ms| *delay_ms <= 20), "{delays:?}");
    });
}

#[test]
fn an_activation_does_not_postpone_the_timer_that_has_caused_it() {
    simulate(async |bank| {
        bank.run(account::PERIODIC, &[]).await;
        bank.until(vec![WOKE], async || bank.entries(account::PERIODIC).await).await;
        assert_eq!(bank.world().instances.len(), 2);
    });
}
