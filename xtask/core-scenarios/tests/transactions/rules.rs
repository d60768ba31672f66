//! The counterexamples for writing.

use super::*;

pub(super) fn with_token(transaction: Transaction) -> Transaction {
    transaction.idempotency_token("token", "request")
}

#[test]
fn a_read_does_not_discard_the_intent_of_a_running_transaction() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Prepare, "b"), bank.transfer("a", "b", 1)).await;
        assert_eq!(bank.balance("a").await, 10);

        transfer.resume().await.unwrap();
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_late_prepare_is_not_applied() {
    run_enabled(async |bank| {
        let late = bank.node.breakpoint(Stage::Prepare, "b", Interruption::DeliverLate);
        with_token(bank.transfer("a", "b", 1)).commit().await.unwrap();

        drop(late);
        bank.wait(SECOND).await;
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_late_prepare_does_not_lock_its_key_until_the_record_expires() {
    run_enabled(async |bank| {
        let late = bank.node.breakpoint(Stage::Prepare, "b", Interruption::DeliverLate);
        bank.transfer("a", "b", 1).commit().await.unwrap();

        drop(late);
        bank.wait(ROUND_TRIP).await;
        let began = bank.cluster.control().elapsed();
        bank.add("b", 1).await;
        assert!(bank.cluster.control().elapsed() - began < SECOND);
        assert_eq!(bank.balances().await, [9, 12]);
    });
}

#[test]
fn an_expired_attempt_does_not_commit() {
    run_enabled(async |bank| assert_commits_whole_after_expiry(bank, None).await);
}

#[test]
fn a_late_begin_does_not_revive_an_expired_attempt() {
    run_enabled(async |bank| {
        let late = bank.node.breakpoint(Stage::Begin, "", Interruption::DeliverLate);
        assert_commits_whole_after_expiry(bank, Some(late)).await;
    });
}

/// Stalls a coordinator until a write has discarded one of its intents, and then delivers the `late` request.
async fn assert_commits_whole_after_expiry(bank: &Bank, late: Option<Breakpoint>) {
    let _stalled = bank.pause(Stage::Renew, "");
    let transfer = bank.stop_at(bank.pause(Stage::Commit, ""), with_token(bank.transfer("a", "b", 1))).await;
    bank.wait(EXPIRED).await;
    bank.add("a", 0).await;

    drop(late);
    transfer.resume_after(bank, SECOND).await.unwrap();
    assert_eq!(bank.balances().await, [9, 11]);
}

#[test]
fn a_live_coordinator_keeps_its_locks() {
    run_enabled(async |bank| {
        let _transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        assert_eq!(bank.accounts.set("a", &account(1)).await, Err(RegisterError::Locked));
    });
}

#[test]
fn a_commit_whose_reply_is_lost_is_repeated() {
    run_enabled(async |bank| {
        let lost = bank.node.breakpoint(Stage::Commit, "", Interruption::LoseReply);
        let transfer = bank.stop_at(lost, bank.transfer("a", "b", 1)).await;
        assert_eq!(bank.balance("a").await, 9);

        transfer.resume().await.unwrap();
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_commit_that_the_sweeper_has_finished_is_not_reported_as_aborted() {
    run_enabled(async |bank| {
        // Two sweeps then pass while the coordinator still repeats its commit.
        bank.wait(SECOND * 3).await;
        let lost = bank.node.breakpoint(Stage::Commit, "", Interruption::LoseReply);
        let transfer = bank.stop_at(lost, bank.transfer("a", "b", 1)).await;

        let outcome = transfer.resume_after(bank, SECOND * 9).await;
        assert_eq!(bank.balances().await, [9, 11]);
        assert_eq!(outcome, Err(TransactionError::Unknown));
    });
}

#[test]
fn a_committed_record_stays_until_all_keys_are_applied() {
    run_enabled(async |bank| {
        let _transfer = bank.stop_at(bank.pause(Stage::Release, "b"), bank.transfer("a", "b", 1)).await;
        bank.wait(EXPIRED).await;
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_late_apply_leaves_the_next_intent_alone() {
    run_enabled(async |bank| {
        let late = bank.node.breakpoint(Stage::Release, "b", Interruption::DeliverLate);
        bank.transfer("a", "b", 1).commit().await.unwrap();
        let _next = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;

        drop(late);
        bank.wait(SECOND).await;
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_single_write_waits_for_an_intent() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        join(transfer.resume_after(bank, SECOND), bank.add("b", 5)).await.0.unwrap();
        assert_eq!(bank.balances().await, [9, 16]);
    });
}

#[test]
fn an_expiry_waits_for_an_intent() {
    run_enabled(async |bank| {
        bank.accounts.set("a", &Account { balance: 10, ttl_ms: Some(1_000) }).await.unwrap();
        let transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        bank.wait(EXPIRED).await;
        assert_eq!(bank.balance("a").await, 10);

        transfer.resume().await.unwrap();
        bank.wait(EXPIRED).await;
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn conditions_on_absent_keys_exclude_write_skew() {
    run_enabled(async |bank| {
        let create_unless = |key, other| {
            let mut transaction = bank.node.transaction();
            transaction.create(&bank.accounts, key, &account(1));
            transaction.check(&bank.accounts, other, None);
            transaction
        };

        let first = bank.stop_at(bank.pause(Stage::Prepare, "x"), create_unless("x", "y")).await;
        let (first, second) = join(first.resume_after(bank, SECOND), create_unless("y", "x").commit()).await;
        assert_ne!(first.is_ok(), second.is_ok());
    });
}

#[test]
fn transactions_that_lock_in_opposite_order_both_commit() {
    run_enabled(async |bank| {
        let older = bank.stop_at(bank.pause(Stage::Prepare, "b"), bank.transfer("a", "b", 1)).await;
        let younger = bank.stop_at(bank.pause(Stage::Prepare, "a"), bank.transfer("b", "a", 3)).await;

        _ = join(older.resume(), younger.resume()).await;
        assert_eq!(bank.balances().await, [12, 8]);
    });
}

#[test]
fn a_token_commits_once() {
    run_enabled(async |bank| {
        with_token(bank.transfer("a", "b", 1)).commit().await.unwrap();
        bank.wait(SWEPT).await;

        let again = with_token(bank.transfer("a", "b", 1)).commit().await.unwrap();
        assert!(again.is_repeated());
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn an_index_query_includes_a_repeated_transaction() {
    run_enabled(async |bank| {
        let _first =
            bank.stop_at(bank.pause(Stage::Release, "c"), with_token(bank.transfer("a", "c", 1))).await;
        assert!(with_token(bank.transfer("a", "c", 1)).commit().await.unwrap().is_repeated());
        assert_eq!(bank.listed().await, 3);
    });
}

#[test]
fn a_request_is_not_cancelled_by_the_commit_of_its_own_token() {
    run_enabled(async |bank| {
        let _stalled = bank.pause(Stage::Renew, "");
        let first =
            bank.stop_at(bank.pause(Stage::Prepare, "a"), with_token(bank.transfer("a", "b", 6))).await;
        with_token(bank.transfer("a", "b", 6)).commit().await.unwrap();

        assert!(first.resume().await.is_ok_and(|committed| committed.is_repeated()));
        assert_eq!(bank.balances().await, [4, 16]);
    });
}

#[test]
fn a_fence_stops_a_late_early_begin() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Begin, ""), bank.transfer("a", "b", 1)).await;
        bank.add("a", 5).await;

        transfer.resume().await.unwrap();
        assert_eq!(bank.balances().await, [14, 11]);
    });
}

#[test]
fn an_early_begin_fails_after_its_fence_was_collected() {
    run_enabled(async |bank| {
        let transfer =
            bank.stop_at(bank.pause(Stage::Begin, ""), with_token(bank.transfer("a", "b", 1))).await;
        // A commit that passes a breakpoint gets a new deadline.
        drop(bank.pause(Stage::Commit, ""));
        assert!(transfer.resume_after(bank, Duration::from_mins(13)).await.unwrap_err().nothing_was_done());

        with_token(bank.transfer("a", "b", 1)).commit().await.unwrap();
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_read_does_not_abort_a_transaction_without_a_record() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Begin, ""), bank.transfer("a", "b", 1)).await;
        let mut retry = bank.pause(Stage::Begin, "");
        assert_eq!(bank.balances().await, [10, 10]);

        tokio::select! {
        biased;
        () = retry.reached() => panic!("the read has aborted the attempt"),
        outcome = transfer.resume() => drop(outcome.unwrap()),
        }
        assert_eq!(bank.balances().await, [9, 11]);
    });
}
