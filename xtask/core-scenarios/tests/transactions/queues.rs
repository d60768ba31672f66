//! Shared locks, waiting in age order, and turns.

use super::*;
use rondel_core::transaction::{Turn, TurnTicket};

/// Adds 1 to `key` unless the account `closed` exists.
fn unless_closed(bank: &Bank, key: &str) -> Transaction {
    let mut transaction = bank.node.transaction();
    transaction.check(&bank.accounts, "closed", None);
    transaction.alter(&bank.accounts, key, &Add { amount: 1 });
    transaction
}

fn turn_at_a(bank: &Bank, ticket: TurnTicket) -> Turn {
    let mut turn = bank.node.turn(ticket);
    turn.key(&bank.accounts, "a");
    turn
}

#[test]
fn checks_share_a_key_and_exclude_writers_until_the_last_has_ended() {
    run_enabled(async |bank| {
        let first = bank.stop_at(bank.pause(Stage::Commit, ""), unless_closed(bank, "a")).await;
        unless_closed(bank, "b").commit().await.unwrap();

        let impatient = bank.accounts.clone().timeout(SECOND);
        assert_eq!(impatient.set("closed", &account(1)).await, Err(RegisterError::Locked));
        assert_eq!(
            bank.transfer("b", "closed", 1).timeout(SECOND).commit().await,
            Err(TransactionError::Conflict)
        );

        first.resume().await.unwrap();
        impatient.set("closed", &account(1)).await.unwrap();
        assert_eq!(bank.balances().await, [11, 11]);
    });
}

#[test]
fn the_sweeper_removes_a_dead_sharer() {
    run_enabled(async |bank| {
        let _check = bank.stop_at(bank.pause(Stage::Commit, ""), unless_closed(bank, "a")).await;
        bank.cluster.kill(bank.cluster.nodes()[0]);
        bank.wait(SECOND * 6).await;
        assert_eq!(bank.leftovers(), 2 * 2);

        bank.wait(SWEPT).await;
        assert_eq!(bank.leftovers(), 0);
    });
}

#[test]
fn checks_do_not_overtake_a_waiting_writer() {
    run_enabled(async |bank| {
        let first = bank.stop_at(bank.pause(Stage::Commit, ""), unless_closed(bank, "a")).await;
        let writer = bank.start(bank.transfer("b", "closed", 1));
        bank.wait(SECOND / 10).await;
        let later = bank.start(unless_closed(bank, "c"));

        first.resume_after(bank, SECOND / 2).await.unwrap();
        writer.await.unwrap().unwrap();
        assert!(matches!(later.await.unwrap(), Err(TransactionError::Cancelled(_))));
    });
}

#[test]
fn a_check_behind_a_single_write_wounds_a_younger_sharer() {
    run_enabled(async |bank| {
        let older = bank.stop_at(bank.pause(Stage::Prepare, "closed"), unless_closed(bank, "a")).await;
        let _younger = bank.stop_at(bank.pause(Stage::Commit, ""), unless_closed(bank, "b")).await;

        let (outcome, ()) = join(older.resume_after(bank, SECOND / 10), bank.add("closed", 1)).await;
        assert!(matches!(outcome, Err(TransactionError::Cancelled(_))));
    });
}

#[test]
fn writers_get_a_key_in_age_order_without_aborts() {
    run_enabled(async |bank| {
        let first = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        let mut writers = Vec::new();
        for index in 0..8 {
            let through = Bank::through(&bank.cluster, index % 3).await;
            let mut transaction = through.node.transaction();
            let step = transaction.alter(&through.accounts, "a", &Add { amount: 1 });
            writers.push((step, through.start(transaction)));
            bank.wait(SECOND / 20).await;
        }

        let mut retry = bank.pause(Stage::Begin, "");
        first.resume_after(bank, SECOND * 2).await.unwrap();
        for (sum, (step, outcome)) in (10..).zip(writers) {
            tokio::select! {
            biased;
            () = retry.reached() => panic!("a waiter has aborted"),
            outcome = outcome => assert_eq!(outcome.unwrap().unwrap().reply(step), Some(sum)),
            }
        }
    });
}

#[test]
fn a_turn_holds_off_younger_writers_until_it_ends() {
    run_enabled(async |bank| {
        for (is_ended, before) in [(true, 10), (false, 9)] {
            let turn = turn_at_a(bank, bank.node.turn_ticket());
            turn.take(SECOND * 3).await.unwrap();
            bank.wait(SECOND / 10).await;
            let writer = bank.start(bank.transfer("a", "b", 1));
            bank.wait(SECOND).await;
            assert_eq!(bank.balance("a").await, before);

            if is_ended {
                turn.end().await;
                bank.wait(SECOND / 2).await;
                assert_eq!(bank.balance("a").await, before - 1);
            }
            writer.await.unwrap().unwrap();
        }
    });
}

#[test]
fn a_single_write_waits_only_for_the_start_of_a_turn() {
    run_enabled(async |bank| {
        turn_at_a(bank, bank.node.turn_ticket()).take(SECOND * 5).await.unwrap();
        let delete_within = async |timeout| bank.accounts.clone().timeout(timeout).delete("a").await;
        assert_eq!(delete_within(SECOND / 2).await, Err(RegisterError::Locked));
        assert_eq!(delete_within(SECOND * 3).await, Ok(true));
    });
}

/// Takes one unit from `a` by a read and a conditional write, and returns the number of runs.
async fn buy(bank: &Bank, order: usize) -> usize {
    let mut ticket = None;
    let mut runs = 0;
    loop {
        runs += 1;
        let mut transaction = bank.node.transaction();
        if let Some(ticket) = ticket {
            turn_at_a(bank, ticket).take(SECOND).await.unwrap();
            transaction = transaction.in_turn(ticket);
        }

        let stock = bank.accounts.get("a").await.unwrap().unwrap();
        transaction.replace(&bank.accounts, "a", stock.token, &account(stock.value.balance - 1));
        transaction.create(&bank.accounts, format!("order-{order}"), &account(1));
        match transaction.commit().await {
            Ok(_) => return runs,
            Err(TransactionError::Cancelled(_)) => _ = ticket.get_or_insert_with(|| bank.node.turn_ticket()),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn buyers_in_three_zones_all_finish_within_three_runs() {
    run_enabled(async |bank| {
        bank.spread_over_zones().await;
        let buyers = (0..60)
            .map(|order| async move { buy(&Bank::through(&bank.cluster, order % 3).await, order).await });

        let runs = join_all(buyers).await;
        assert!(runs.iter().all(|runs| *runs <= 3), "{runs:?}");
        assert_eq!(bank.balance("a").await, 10 - 60);
    });
}

#[test]
fn writers_wait_beyond_ten_seconds_while_their_queue_advances() {
    run_enabled(async |bank| {
        bank.add("a", 140).await;
        bank.spread_over_zones().await;
        let buyers = (0..150).map(|order| async move {
            let through = Bank::through(&bank.cluster, order % 3).await;
            let began = bank.cluster.control().elapsed();
            through.transfer("a", &format!("order-{order}"), 1).commit().await.unwrap();
            bank.cluster.control().elapsed() - began
        });

        let longest_wait = join_all(buyers).await.into_iter().max().unwrap();
        assert!(
            longest_wait > Duration::from_secs(10),
            "the queue took only {longest_wait:?} of virtual time"
        );
        assert_eq!(bank.balance("a").await, 0);
    });
}
