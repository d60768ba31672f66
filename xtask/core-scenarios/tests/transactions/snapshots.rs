//! The counterexamples for snapshots.

use super::*;
use rondel_core::transaction::{Snapshot, SnapshotError};

/// Reads the balances of all accounts, in pages of one key.
async fn scan(bank: &Bank, snapshot: &Snapshot) -> Vec<i64> {
    let mut query = IndexQuery { limit: 1, ..all_accounts() };
    let mut balances = Vec::new();
    loop {
        let page = snapshot.query(&bank.accounts, &query).await.unwrap();
        for entry in page.entries {
            balances.extend(
                snapshot.get(&bank.accounts, &entry.key).await.unwrap().map(|found| found.value.balance),
            );
            query.after = Some(entry);
        }
        if !page.more {
            return balances;
        }
    }
}

#[test]
fn a_snapshot_lacks_all_later_transactions() {
    run_enabled(async |bank| {
        let snapshot = bank.node.snapshot().await.unwrap();
        bank.transfer("a", "b", 1).commit().await.unwrap();
        bank.transfer("a", "c", 9).commit().await.unwrap();
        bank.add("b", 5).await;
        bank.wait(SWEPT).await;

        assert_eq!(scan(bank, &snapshot).await, [10, 10]);
        snapshot.finish().await.unwrap();
    });
}

#[test]
fn a_transaction_without_locks_is_later_than_a_new_snapshot() {
    run_enabled(async |bank| {
        let other_key = bank.pause(Stage::Prepare, "a");
        let transfer = bank.stop_at(bank.pause(Stage::Prepare, "b"), bank.transfer("a", "b", 1)).await;
        let snapshot = bank.node.snapshot().await.unwrap();
        let before = scan(bank, &snapshot).await;

        drop(other_key);
        transfer.resume().await.unwrap();
        assert_eq!(scan(bank, &snapshot).await, before);
    });
}

#[test]
fn a_snapshot_waits_for_an_earlier_transaction_and_applies_it() {
    run_enabled(async |bank| {
        let _unapplied = bank.pause(Stage::Release, "c");
        let transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "c", 1)).await;
        let commit = async {
            bank.wait(SECOND).await;
            drop(transfer);
            bank.wait(SECOND).await;
        };

        let snapshot = join(bank.node.snapshot(), commit).await.0.unwrap();
        assert_eq!(scan(bank, &snapshot).await, [9, 10, 1]);
    });
}

#[test]
fn an_expired_snapshot_does_not_finish() {
    run_enabled(async |bank| {
        let _stalled = bank.pause(Stage::Renew, "");
        let snapshot = bank.node.snapshot().await.unwrap();
        bank.wait(SWEPT).await;
        assert_eq!(snapshot.finish().await, Err(SnapshotError::Expired));
    });
}

#[test]
fn a_snapshot_ignores_the_images_of_its_predecessor() {
    run_enabled(async |bank| {
        let first = bank.node.snapshot().await.unwrap();
        bank.transfer("a", "b", 1).commit().await.unwrap();
        assert_eq!(bank.node.snapshot().await.unwrap_err(), SnapshotError::Busy);
        first.finish().await.unwrap();

        assert_eq!(scan(bank, &bank.node.snapshot().await.unwrap()).await, [9, 11]);
    });
}

#[test]
fn a_snapshot_from_before_the_first_transaction_expires() {
    run(async |bank| {
        let other = Bank::through(&bank.cluster, 1).await;
        let snapshot = other.node.snapshot().await.unwrap();
        other.node.snapshot().await.unwrap().finish().await.unwrap();

        bank.transfer("a", "b", 1).commit().await.unwrap();
        assert_eq!(snapshot.finish().await, Err(SnapshotError::Expired));
    });
}

#[test]
fn the_images_of_a_dropped_snapshot_are_removed() {
    run(async |bank| {
        bank.node.enable_transactions().await.unwrap();
        let snapshot = bank.node.snapshot().await.unwrap();
        bank.transfer("a", "c", 10).commit().await.unwrap();
        bank.wait(SWEPT).await;
        assert_eq!(bank.leftovers(), 2 * 3);

        drop(snapshot);
        bank.wait(SWEPT).await;
        assert_eq!(bank.leftovers(), 0);
        assert_eq!(bank.read_together(&["a", "c"]).await, [0, 10]);
    });
}

/// Moves 1 from `a` to `b`, and stops before the commit's applies.
async fn unapplied(bank: &Bank) -> (Breakpoint, Stopped) {
    let first = bank.pause(Stage::Release, "a");
    (first, bank.stop_at(bank.pause(Stage::Release, "b"), bank.transfer("a", "b", 1)).await)
}

#[test]
fn a_snapshot_applies_what_has_seen_an_empty_marker_before_it_takes_the_register() {
    run_enabled(async |bank| {
        let (first, _transfer) = unapplied(bank).await;
        drop(first);
        bank.wait(SECOND).await;
        assert_eq!(scan(bank, &bank.node.snapshot().await.unwrap()).await, [9, 11]);
    });
}

#[test]
fn two_nodes_agree_on_the_order_of_a_commit_beside_an_opening_snapshot() {
    run_enabled(async |bank| {
        let other = Bank::through(&bank.cluster, 1).await;
        let mut opening = other.pause(Stage::Snapshot, "");
        let half_applied = async move {
            opening.reached().await;
            let (first, transfer) = unapplied(bank).await;
            drop(first);
            bank.wait(SECOND).await;
            drop(opening);
            transfer
        };

        let (snapshot, _transfer) = join(other.node.snapshot(), half_applied).await;
        assert_eq!(scan(&other, &snapshot.unwrap()).await, [9, 11]);
    });
}

#[test]
fn a_snapshot_aborts_an_attempt_that_stays_pending() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        let snapshot = bank.node.snapshot().await.unwrap();

        transfer.resume().await.unwrap();
        assert_eq!(scan(bank, &snapshot).await, [10, 10]);
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn an_upgrade_expires_a_snapshot_and_lets_released_attempts_finish() {
    run_unfinalized(async |bank| {
        bank.node.enable_released_transactions().await.unwrap();
        let snapshot = bank.node.snapshot().await.unwrap();
        let released = bank.stop_at(bank.pause(Stage::Commit, ""), bank.transfer("a", "b", 1)).await;
        assert!(!bank.node.operator().transaction_status().is_upgraded);

        bank.node.operator().upgrade_transactions().await.unwrap();
        _ = join(released.resume_after(bank, SECOND), bank.transfer("a", "b", 2).commit()).await;
        assert_eq!(bank.balances().await, [7, 13]);
        assert_eq!(snapshot.finish().await, Err(SnapshotError::Expired));
    });
}
