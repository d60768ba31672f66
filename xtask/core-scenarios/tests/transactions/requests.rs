//! Transactions as a builder uses them: replies, limits, contention and dead coordinators.

use super::*;
use rondel_core::transaction::{KEYS_MAX, READ_BYTES_MAX};

#[test]
fn a_commit_returns_the_reply_of_each_step() {
    run(async |bank| {
        let token = bank.accounts.get("b").await.unwrap().unwrap().token;
        let mut transaction = bank.node.transaction();
        let debit = transaction.alter(&bank.accounts, "a", &Add { amount: -3 });
        let create = transaction.create(&bank.accounts, "c", &account(13));
        transaction.remove(&bank.accounts, "b", token);

        let committed = transaction.commit().await.unwrap();
        assert_eq!(committed.reply(debit), Some(7));
        assert_eq!(
            committed.reply(create),
            Some(bank.accounts.get("c").await.unwrap().map(|found| found.token))
        );
        assert_eq!(bank.read_together(&["a", "b", "c"]).await, [7, 0, 13]);
    });
}

#[test]
fn a_cancellation_names_its_steps_and_changes_nothing() {
    run(async |bank| {
        let mut transaction = bank.node.transaction();
        transaction.set(&bank.accounts, "c", &account(1));
        let debit = transaction.alter(&bank.accounts, "a", &Add { amount: -11 });
        transaction.alter(&bank.accounts, "b", &Add { amount: i64::MAX });
        transaction.replace(&bank.accounts, "d", 1, &account(1));

        let Err(TransactionError::Cancelled(cancellation)) = transaction.commit().await else {
            panic!("not cancelled")
        };
        assert_eq!(cancellation.steps().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(cancellation.reply(debit), Some(-1));
        assert_eq!(cancellation.refusal(2), Some("overflow"));
        assert_eq!(bank.read_together(&["a", "b", "c", "d"]).await, [10, 10, 0, 0]);
    });
}

#[test]
fn locks_change_neither_the_token_nor_the_expiry() {
    run(async |bank| {
        bank.node.enable_transactions().await.unwrap();
        let token = bank.accounts.set("a", &Account { balance: 1, ttl_ms: Some(2_500) }).await.unwrap();

        for is_alive in [true, true, true, false] {
            let mut transaction = bank.node.transaction();
            transaction.check(&bank.accounts, "a", Some(token));
            assert_eq!(transaction.commit().await.is_ok(), is_alive);
            bank.wait(SECOND).await;
        }
    });
}

#[test]
fn tokens_grow_although_a_collected_key_was_locked() {
    run(async |bank| {
        let token = bank.accounts.get("a").await.unwrap().unwrap().token;
        bank.add("a", -10).await;
        bank.wait(Duration::from_mins(13)).await;

        bank.transfer("b", "a", 11).commit().await.unwrap_err();
        assert!(bank.accounts.create("a", &account(1)).await.unwrap() > token);
    });
}

#[test]
fn the_limits_are_checked_before_anything_is_written() {
    run(async |bank| {
        let of_keys = |count: usize, width: usize| {
            let mut transaction = bank.node.transaction();
            (0..count)
                .for_each(|key| _ = transaction.set(&bank.accounts, format!("{key:width$}"), &account(1)));
            transaction.commit()
        };

        assert_eq!(
            bank.transfer("a", "a", 1).commit().await,
            Err(TransactionError::RepeatedKey { index: 1 })
        );
        assert_eq!(
            of_keys(KEYS_MAX + 1, 1).await,
            Err(TransactionError::TooManyKeys { count: KEYS_MAX + 1 })
        );
        assert!(matches!(of_keys(KEYS_MAX, 50_000).await, Err(TransactionError::TooLarge { .. })));
        assert!(!bank.node.uses_transactions());

        of_keys(KEYS_MAX, 1).await.unwrap();
        assert_eq!(bank.listed().await, KEYS_MAX + 2);
    });
}

#[test]
fn requests_that_meet_a_pending_transaction_name_the_cause() {
    run(async |bank| {
        let transfer = |token, request| bank.transfer("a", "c", 1).idempotency_token(token, request);
        let pending = bank.stop_at(bank.pause(Stage::Commit, ""), transfer("one", "first")).await;

        assert_eq!(transfer("one", "second").commit().await, Err(TransactionError::TokenMismatch));
        assert_eq!(
            transfer("one", "first").timeout(SECOND).commit().await,
            Err(TransactionError::InProgress)
        );
        assert_eq!(transfer("two", "first").commit().await, Err(TransactionError::Conflict));
        assert_eq!(bank.accounts.clone().timeout(SECOND).delete("c").await, Err(RegisterError::Locked));
        assert_eq!(bank.listed().await, 2);
        assert!(bank.node.operator().transaction_status().oldest_intent.is_some());

        pending.resume().await.unwrap();
        assert_eq!(bank.read_together(&["a", "c"]).await, [9, 1]);
    });
}

#[test]
fn the_first_transaction_needs_all_members() {
    run(async |bank| {
        let absent = bank.cluster.nodes()[2];
        bank.cluster.kill(absent);
        let error = bank.transfer("a", "b", 1).commit().await.unwrap_err();
        assert!(error.to_string().contains(&TestCluster::name_of(absent)), "{error}");

        bank.cluster.start(absent);
        bank.wait(SWEPT).await;
        let other = Bank::through(&bank.cluster, 1).await;
        let transfers = [bank, bank, &other].map(|through| through.transfer("a", "b", 1).commit());
        join_all(transfers).await.into_iter().for_each(|outcome| _ = outcome.unwrap());
        assert_eq!(bank.balances().await, [7, 13]);
    });
}

#[test]
fn the_sweeper_completes_what_a_dead_coordinator_has_left() {
    for (stage, balances) in [(Stage::Commit, [10, 10]), (Stage::Release, [9, 11])] {
        run(async |bank| {
            let _transfer = bank.stop_at(bank.pause(stage, ""), bank.transfer("a", "b", 1)).await;
            let coordinator = bank.cluster.nodes()[0];
            bank.cluster.kill(coordinator);
            bank.wait(SECOND * 6).await;
            assert!(bank.leftovers() > 0);

            bank.wait(SWEPT).await;
            assert_eq!(bank.leftovers(), 0);
            assert_eq!(Bank::through(&bank.cluster, 1).await.balances().await, balances);
        });
    }
}

#[test]
fn a_transaction_outlasts_the_locks_of_a_dead_coordinator() {
    run(async |bank| {
        let _transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        bank.cluster.kill(bank.cluster.nodes()[0]);

        let other = Bank::through(&bank.cluster, 1).await;
        other.transfer("a", "b", 2).commit().await.unwrap();
        assert_eq!(other.balances().await, [8, 12]);
    });
}

#[test]
fn sixteen_clients_on_four_keys_all_commit() {
    for is_released in [false, true] {
        run_unfinalized(async |bank| {
            if is_released {
                bank.node.enable_released_transactions().await.unwrap();
            }
            let keys = ["w", "x", "y", "z"];
            join_all(keys.map(|key| bank.add(key, 100))).await;

            let clients = (0..16).map(|client| async move {
                let bank = Bank::through(&bank.cluster, client % 3).await;
                for round in 0..6 {
                    bank.transfer(keys[client % 4], keys[(client + 1 + round % 3) % 4], 1)
                        .commit()
                        .await
                        .unwrap();
                }
                assert_eq!(bank.read_together(&keys).await.iter().sum::<i64>(), 400);
            });
            join_all(clients).await;
            assert_eq!(bank.read_together(&keys).await, [100; 4]);
        });
    }
}

#[test]
fn a_slow_attempt_is_retried_until_the_timeout() {
    run(async |bank| {
        let slow = bank.node.breakpoint(Stage::Prepare, "b", Interruption::LoseReply);
        let transfer = bank.stop_at(slow, bank.transfer("a", "b", 1)).await;

        transfer.resume_after(bank, SECOND * 11).await.unwrap();
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn large_stored_values_are_locked_only_up_to_the_limit() {
    run(async |bank| {
        let documents = bank.node.registers::<Document>();
        let document = Document { text: "x".repeat(READ_BYTES_MAX / 2) };
        let mut both = bank.node.transaction();
        for key in ["a", "b"] {
            both.check(&documents, key, Some(documents.set(key, &document).await.unwrap()));
        }
        assert!(matches!(both.commit().await, Err(TransactionError::TooLarge { max: READ_BYTES_MAX, .. })));

        let mut one = bank.transfer("a", "b", 1);
        one.set(&documents, "a", &Document { text: "short".into() });
        one.commit().await.unwrap();
        assert_eq!(documents.get("a").await.unwrap().unwrap().value.text, "short");
    });
}

#[test]
fn many_large_values_are_refused_before_all_conditions_are_evaluated() {
    const VALUE_BYTES: usize = 256 << 10;

    run_enabled(async |bank| {
        let documents = bank.node.registers::<Document>();
        let mut transaction = bank.node.transaction();
        for key in 0..100 {
            documents.set([key], &Document { text: "x".repeat(VALUE_BYTES) }).await.unwrap();
            transaction.check(&documents, [key], None);
        }
        bank.spread_over_zones().await;
        assert!(matches!(transaction.commit().await, Err(TransactionError::TooLarge { .. })));
    });
}
