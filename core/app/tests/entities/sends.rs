//! Sends and timers take effect once, and a deleted entity leaves nothing.

use super::*;
use rondel_core::testing::{Link, nemesis::Draw};

#[test]
fn sends_take_effect_once_and_in_order_under_random_faults() {
    const KEYS: [&str; 3] = ["ada", "bob", "eve"];

    simulate(async |bank| {
        bank.run("ada", &[]).await;
        let faults =
            Draw { nodes: 3, window: MOMENT * 20, destroyed_max: 0 }.schedule(&mut bank.sim.rng("faults"));
        let senders = KEYS.into_iter().zip(0..).map(async |(key, sender)| {
            for entry in sender * 40..sender * 40 + 40 {
                bank.run_once(key, entry, &KEYS.map(|to| credit(to, entry))).await;
                bank.sim.sleep(MOMENT / 2).await;
            }
        });
        join(faults.play(&bank.cluster, &Link::default()), join_all(senders)).await;
        bank.cluster.settle().await.unwrap();

        bank.drain().await;
        for key in KEYS {
            let mut entries = bank.entries(key).await;
            entries.sort_by_key(|entry| entry / 40);
            assert_eq!(entries, Vec::from_iter(0..120), "seed {}", bank.sim.seed());
        }
    });
}

#[test]
fn an_entity_sends_to_300_others_and_receives_from_them_all() {
    simulate_with(1, identity, async |bank| {
        bank.run("hub", &Vec::from_iter((0..300).map(|key| credit(&key.to_string(), key)))).await;
        bank.drain().await;

        let replies = (0..300).map(async |key: i64| bank.run(&key.to_string(), &[credit("hub", key)]).await);
        assert_eq!(join_all(replies).await, [1; 300]);
        bank.drain().await;

        let mut entries = bank.entries("hub").await;
        entries.sort_unstable();
        assert_eq!(entries, Vec::from_iter(0..300));
    });
}

#[test]
fn a_timer_can_be_replaced_or_cancelled_and_runs_before_waiting_calls() {
    simulate(async |bank| {
        let tomorrow_ms = bank.node().env().unix_ms() + 86_400_000;
        let changes = [
            ("earlier", WakeInSecs(1)),
            ("later", WakeAt(tomorrow_ms)),
            ("cancelled", CancelWake),
            ("deleted", Delete),
        ];
        for (key, change) in &changes {
            bank.run(key, &[WakeInSecs(5)]).await;
            bank.run(key, std::slice::from_ref(change)).await;
        }
        bank.sim.sleep(MOMENT * 10).await;
        let entries = join_all(changes.iter().map(|(key, _)| bank.entries(key))).await;
        assert_eq!(entries, [vec![WOKE], vec![], vec![], vec![]]);

        bank.run("ada", &[WakeInSecs(1)]).await;
        bank.queued("ada", vec![bank.accounts().credit("ada", 1)]).await;
        assert_eq!(bank.entries("ada").await, [WOKE, 1]);
    });
}

#[test]
fn a_failed_send_holds_back_only_its_successors_until_it_is_retried_or_cancelled() {
    simulate(async |bank| {
        let tasks = bank.node().task_type(Account::NAME).unwrap();
        bank.world().declined = vec![2, 4];
        bank.run("ada", &Vec::from_iter((1..=5).map(|entry| credit("bob", entry)))).await;
        await_failure(bank).await;

        bank.run("ada", &[Book(0), credit("eve", 6)]).await;
        bank.run("eve", &[credit("bob", 7)]).await;
        bank.until(vec![6], async || bank.entries("eve").await).await;
        bank.until(vec![1, 7], async || bank.entries("bob").await).await;

        bank.world().declined = vec![4];
        assert_eq!(tasks.retry("ada").await, Ok(true));
        bank.until(vec![1, 7, 2, 3], async || bank.entries("bob").await).await;
        await_failure(bank).await;

        assert_eq!(tasks.cancel("ada").await, Ok(true));
        bank.drain().await;
        assert_eq!(bank.entries("bob").await, [1, 7, 2, 3, 5]);
        assert_eq!(bank.entries("ada").await, [0]);
        assert_eq!(attempts_by_call_id(bank, &[2, 4]), [4, 3]);

        bank.run("ada", &[credit("bob", 4), credit("bob", 8)]).await;
        await_failure(bank).await;
        assert!(bank.tasks(TaskFilter::Failed).await.remove(0).error.unwrap().contains("2 sends"));
        assert_eq!(tasks.cancel_with_backlog("ada").await, Ok(true));
        bank.drain().await;
        assert_eq!(bank.entries("bob").await, [1, 7, 2, 3, 5]);
    });
}

#[test]
fn a_failed_timer_keeps_its_call_id_on_another_node_and_can_be_retried_or_cancelled() {
    simulate(async |bank| {
        let tasks = || bank.node().task_type(Account::NAME).unwrap();
        bank.world().declined = vec![WOKE];
        bank.run("ada", &[Book(1), WakeInSecs(0)]).await;
        await_failure(bank).await;
        assert_eq!(tasks().cancel("ada").await, Ok(true));
        assert_eq!(bank.tasks(TaskFilter::All).await, []);

        bank.run("ada", &[WakeInSecs(0)]).await;
        await_failure(bank).await;
        bank.cluster.stop(bank.host("ada")).await;
        bank.world().declined.clear();
        assert_eq!(tasks().retry("ada").await, Ok(true));

        bank.drain().await;
        assert_eq!(bank.entries("ada").await, [1, WOKE]);
        assert_eq!(attempts_by_call_id(bank, &[WOKE]), [3, 4]);
        assert_eq!([tasks().retry("ada").await, tasks().cancel("ada").await], [Ok(false), Ok(false)]);
    });
}

#[test]
fn a_deleted_entity_delivers_its_sends_and_then_leaves_no_record() {
    simulate_with(1, identity, async |bank| {
        bank.run("ada", &[Book(-1), WakeInSecs(3600)]).await;
        for _ in 0..2 {
            assert_eq!(bank.run_once("ada", "id", &[credit("bob", 1), Mail(1), Delete]).await, 1);
        }
        assert!(bank.accounts().states().get("ada").await.unwrap().is_none());

        bank.drain().await;
        assert_eq!(bank.run("bob", &[Delete]).await, 1);
        assert!(bank.accounts().states().scan().next().await.unwrap().is_none());
        assert!(bank.world().hosts("bob").is_empty());

        bank.sim.skip_time(Account::REQUEST_ID_RETENTION);
        bank.until(vec![], async || bank.stored_keys().await).await;
        assert!(bank.node().stray_entries().await.unwrap().is_empty());

        // The same keys start afresh.
        assert_eq!(bank.run_once("ada", "id", &[credit("bob", 2)]).await, 0);
        bank.drain().await;
        assert_eq!(bank.entries("bob").await, [2]);
    });
}

#[test]
fn a_send_that_was_postponed_by_clocks_ahead_arrives_after_their_correction() {
    postpone_send_and_correct_clocks(Duration::from_mins(19));
    postpone_send_and_correct_clocks(Duration::from_hours(365 * 24));
}

fn postpone_send_and_correct_clocks(offset: Duration) {
    simulate(async |bank| {
        let set_clocks =
            |ahead| (0..3).for_each(|node| bank.sim.set_unix_time(node, bank.sim.true_time() + ahead));
        let is_ahead =
            async || Duration::from_millis(bank.node().env().unix_ms()) > bank.sim.true_time() + MOMENT * 60;
        bank.run("ada", &[]).await;
        set_clocks(offset);
        bank.until(true, &is_ahead).await;
        bank.sim.sleep(MOMENT * 30).await;

        bank.world().declined = vec![1];
        bank.run("ada", &[credit("bob", 1)]).await;
        bank.until(1, async || bank.tasks(TaskFilter::All).await[0].attempts).await;
        (0..3).for_each(|node| bank.cluster.crash(node, CrashMode::LoseAll));

        set_clocks(Duration::ZERO);
        bank.world().declined.clear();
        (0..3).for_each(|node| bank.cluster.start(node));
        bank.cluster.settle().await.unwrap();
        bank.until(vec![1], async || bank.entries("bob").await).await;
    });
}

/// Waits until `ada` has used all attempts of a timer or a send.
async fn await_failure(bank: &Bank) {
    bank.until(1, async || bank.tasks(TaskFilter::Failed).await.len()).await;
    let task = bank.tasks(TaskFilter::Failed).await.remove(0);
    assert_eq!((&*task.name, task.attempts), ("ada", Account::ATTEMPTS));
    assert!(task.error.unwrap().contains("declined"));
}
