//! A request id holds for its time, however busy its entity is, and through upgrades and restores.

use super::{operating::next::Savings, *};
use std::io::Cursor;

async fn call_all(bank: &Bank, ids: std::ops::Range<u32>) -> Vec<Result<String, EntityError>> {
    let mut replies = Vec::new();
    for ids in Vec::from_iter(ids).chunks(50) {
        replies.extend(
            join_all(
                ids.iter()
                    .map(|id| bank.accounts().count("ada", 500).request_id(id.to_string()).into_future()),
            )
            .await,
        );
    }
    replies
}

#[test]
fn a_busy_entity_remembers_all_ids_after_a_crash_and_a_restore_and_forgets_them_in_the_end() {
    simulate(async |bank| {
        let replies = call_all(bank, 0..1_200).await;
        assert!(replies.iter().all(Result::is_ok));
        assert!(bank.count("memory_bytes") < 300_000, "the record holds all replies");

        let mut backup = Vec::new();
        bank.node().back_up(&mut backup).await.unwrap();
        bank.cluster.restart(bank.host("ada"));
        bank.cluster.settle().await.unwrap();
        bank.sim.skip_time(Duration::from_mins(8));
        bank.cluster.settle().await.unwrap();
        bank.run_once("ada", "wake", &[]).await;
        assert_eq!(call_all(bank, 0..100).await, replies[..100]);

        (0..3).for_each(|node| bank.cluster.kill(node));
        let mut restored = Bank::new(&bank.sim, 3, identity);
        restored.cluster = restored.cluster.numbered_from(10);
        restored.cluster.form().await;
        restored.node().restore(&mut Cursor::new(backup), &[]).await.unwrap();
        assert_eq!(call_all(&restored, 0..100).await, replies[..100]);

        restored.run("ada", &[Delete]).await;
        restored.until(vec![], async || restored.stored_keys().await).await;
        assert_eq!(restored.accounts().count("ada", 1).request_id("0").await.as_deref(), Ok("1"));
    });
}

#[test]
fn an_entity_that_has_no_room_for_an_id_refuses_it_and_still_answers_repeats() {
    simulate(async |bank| {
        // Pages can't be enabled while a member is down, so the record's own limit applies.
        bank.run("ada", &[]).await;
        bank.cluster.kill((bank.host("ada") + 1) % 3);
        bank.sim.sleep(MOMENT * 15).await;
        let call = async |id: u32| bank.accounts().count("ada", 16_000).request_id(id.to_string()).await;

        let replies = join_all((0..300).map(call)).await;
        let refused = replies.iter().filter(|reply| **reply == Err(EntityError::Overloaded)).count();
        assert_eq!(refused, 300 - 262);
        assert_eq!(join_all((0..300).map(call)).await, replies);
        assert_eq!(bank.entries("ada").await.len(), 262);

        bank.sim.skip_time(Duration::from_mins(11));
        bank.until(true, async || call(300).await.is_ok()).await;
    });
}

#[test]
fn a_repeat_under_a_new_number_learns_that_the_call_has_run() {
    use super::operating::next::SavingsCalls;

    simulate(async |bank| {
        bank.accounts().credit("ada", 5).request_id("id").await.unwrap();
        assert_eq!(bank.accounts().count("ada", 5).request_id("id").await, Err(EntityError::RequestIdReused));
        for node in 0..3 {
            bank.cluster.upgrade(node, Builder::entity::<Savings>).await.unwrap();
            bank.cluster.settle().await.unwrap();
        }

        let savings = bank.node().entities::<Savings>();
        assert_eq!(savings.credit_and_count("ada", 5).request_id("id").await, Err(EntityError::AlreadyRan));
        assert_eq!(
            SavingsCalls::credit(&savings, "ada", 6).request_id("id").await,
            Err(EntityError::RequestIdReused)
        );
        assert_eq!(savings.credit_and_count("ada", 6).await, Ok(2), "a call can ask for the new field");
    });
}

#[test]
fn a_record_from_before_the_cluster_was_finalized_keeps_its_ids_its_timer_and_its_sends() {
    simulate_with(3, Builder::with_previous_formats, async |bank| {
        let named = bank.accounts().run("ada", vec![SetTimerIn("bill".into(), 0)]).await;
        assert!(matches!(named, Err(EntityError::NotUpgraded(_))), "{named:?}");
        bank.world().declined = vec![9];
        let reply = bank.run_once("ada", "id", &[Book(1), WakeInSecs(300), credit("bob", 9)]).await;

        for node in 0..3 {
            let world = bank.world.clone();
            bank.cluster
                .upgrade(node, move |node| node.context(world.clone()).entity::<Account>())
                .await
                .unwrap();
            bank.cluster.settle().await.unwrap();
        }
        bank.node().operator().finalize().await.unwrap();
        bank.cluster.settle().await.unwrap();

        bank.world().declined.clear();
        bank.run("ada", &[SetTimerIn("bill".into(), 0)]).await;
        assert_eq!(bank.run_once("ada", "id", &[Book(1), WakeInSecs(300), credit("bob", 9)]).await, reply);
        bank.node().task_type(Account::NAME).unwrap().retry("ada").await.unwrap();
        bank.until(vec![1, WOKE, WOKE], async || bank.entries("ada").await).await;
        assert_eq!(bank.entries("bob").await, [9]);
    });
}

#[test]
fn calls_with_an_empty_id_all_run() {
    simulate(async |bank| {
        for expected in ["1", "2"] {
            assert_eq!(bank.accounts().tick("ada").request_id("").await.as_deref(), Ok(expected));
        }
    });
}
