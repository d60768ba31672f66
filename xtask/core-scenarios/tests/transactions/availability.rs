//! Transactions are as available as their keys: markers, and generations of records.

use super::{rules::with_token, *};
use rondel_core::{consensus::Wish, transaction::UnavailablePart};
use std::collections::BTreeSet;

/// Long enough for the previous generation to retire.
const RETIRED: Duration = Duration::from_mins(13);

fn deposit(bank: &Bank, n: u8, key: &str) -> Transaction {
    let mut transaction = bank.node.transaction().timeout(SECOND * 3).name_unavailable();
    transaction.alter(&bank.accounts.clone().n(n), key, &Add { amount: 1 });
    transaction
}

/// Runs a scenario on five nodes, which have enabled transactions with three replicas, and then grown to five.
fn run_grown(scenario: impl AsyncFnOnce(&Bank)) {
    run_on(Shape::of(5), async |bank| {
        bank.node.enable_transactions().await.unwrap();
        bank.cluster.stage(Wish::SetReplicas { replicas: 5 }).await.unwrap();
        bank.cluster.commit().await.unwrap();
        bank.cluster.settle().await.unwrap();
        scenario(bank).await;
    });
}

/// Runs `check` with each of several pairs of nodes down.
async fn without_pairs(bank: &Bank, check: impl AsyncFn([u32; 2])) {
    for pair in [[1, 2], [3, 4], [1, 3], [2, 4]] {
        pair.into_iter().for_each(|node| bank.cluster.kill(node));
        bank.wait(SWEPT).await;
        check(pair).await;
        pair.into_iter().for_each(|node| bank.cluster.start(node));
        bank.wait(SWEPT).await;
    }
}

#[test]
fn a_transaction_fails_only_on_its_own_key_and_names_it() {
    run_on(Shape::of(5), async |bank| {
        bank.node.enable_transactions().await.unwrap();
        without_pairs(bank, async |_| {
            for key in (0..8).map(|key| format!("key-{key}")) {
                let running_owners = bank.cluster.owners_of(Account::position(key.as_bytes()));
                let is_lost = running_owners.len() < 2;
                let expected =
                    is_lost.then_some(TransactionError::Unavailable(UnavailablePart::Key { index: 0 }));
                assert_eq!(deposit(bank, 3, &key).commit().await.err(), expected);
            }
        })
        .await;
    });
}

#[test]
fn records_follow_the_highest_replication_factor() {
    run_grown(async |bank| {
        deposit(bank, 5, "five").commit().await.unwrap();
        assert_eq!(bank.node.operator().transaction_status().lagging_record_n, Some(3));
        bank.wait(RETIRED).await;
        assert_eq!(bank.node.operator().transaction_status().lagging_record_n, None);

        without_pairs(bank, async |pair| {
            for token in 0..8 {
                deposit(bank, 5, "five")
                    .idempotency_token(format!("{pair:?}{token}"), "")
                    .commit()
                    .await
                    .unwrap();
            }
        })
        .await;
    });
}

#[test]
fn a_token_commits_once_across_generations() {
    for stage in [Stage::Begin, Stage::Commit] {
        run_grown(async |bank| {
            let transfer = || with_token(bank.transfer("a", "b", 1));
            // After this tombstone, a request begins before it prepares.
            with_token(bank.transfer("a", "b", 11)).commit().await.unwrap_err();
            drop(bank.pause(Stage::Begin, ""));
            let old = bank.stop_at(bank.pause(stage, ""), transfer()).await;
            bank.node.enable_registers(5).await.unwrap();

            let (old, new) = join(old.resume_after(bank, SECOND * 2), transfer().commit()).await;
            assert_ne!(old.unwrap().is_repeated(), new.unwrap().is_repeated(), "{stage:?}");
            assert_eq!(bank.balances().await, [9, 11]);
        });
    }
}

#[test]
fn a_missing_majority_is_named_before_any_key_is_locked() {
    run_on(Shape::of(5), async |bank| {
        bank.node.enable_transactions().await.unwrap();
        bank.cluster.kill(1);
        bank.cluster.kill(2);
        bank.wait(SWEPT).await;
        let (up, down): (Vec<_>, Vec<_>) = (0..40)
            .map(|key| key.to_string())
            .partition(|key| bank.cluster.owners_of(Account::position(key.as_bytes())).len() >= 2);

        let mut errors = BTreeSet::new();
        for token in 0..24 {
            let outcome = deposit(bank, 3, &up[0]).idempotency_token([token], "").commit().await;
            errors.insert(
                outcome.err().map(|error| error.to_string().contains("replicas of the transaction's record")),
            );
        }
        assert_eq!(errors, [None, Some(true)].into());

        let second_key = Some(TransactionError::Unavailable(UnavailablePart::Key { index: 1 }));
        let mut prepare = bank.pause(Stage::Prepare, "");
        tokio::select! {
        biased;
        () = prepare.reached() => panic!("a key is being locked"),
        outcome = bank.transfer(&up[0], &down[0], 1).name_unavailable().commit() => assert_eq!(outcome.err(), second_key),
        }

        let mut read = bank.node.read_together().name_unavailable();
        read.get(&bank.accounts, &up[0]);
        read.get(&bank.accounts, &down[0]);
        assert_eq!(read.run().await.err(), second_key);
    });
}
