//! The counterexamples for reading.

use super::*;

/// Runs `action` while a read is stopped at a breakpoint, and its other reads have finished.
async fn meanwhile(bank: &Bank, mut at: Breakpoint, action: impl Future) {
    at.reached().await;
    bank.wait(SECOND).await;
    action.await;
}

#[test]
fn a_read_includes_a_committed_intent() {
    run_enabled(async |bank| {
        let _transfer = bank.stop_at(bank.pause(Stage::Release, "b"), bank.transfer("a", "b", 1)).await;
        assert_eq!(bank.balances().await, [9, 11]);
    });
}

#[test]
fn a_read_includes_a_transaction_whose_record_is_gone() {
    run_enabled(async |bank| {
        let transfer = bank.stop_at(bank.pause(Stage::Release, "b"), bank.transfer("a", "b", 1)).await;
        let finish = meanwhile(
            bank,
            bank.pause(Stage::Resolve, "b"),
            join(transfer.resume(), async { bank.wait(SECOND).await }),
        );
        assert_eq!(join(bank.balances(), finish).await.0, [9, 11]);
    });
}

#[test]
fn a_joint_read_sees_no_half_transaction() {
    run_enabled(async |bank| {
        let transfer = meanwhile(bank, bank.pause(Stage::Read, "b"), bank.transfer("a", "b", 1).commit());
        assert_eq!(join(bank.read_together(&["a", "b"]), transfer).await.0, [9, 11]);
    });
}

#[test]
fn a_joint_read_notices_a_key_that_came_and_went() {
    run_enabled(async |bank| {
        // The money is always in the account that is not being read.
        let stops = [("c", "a"), ("a", "c"), ("c", "a"), ("a", "c")]
            .map(|(read, other)| (bank.pause(Stage::Read, read), read, other));
        let evade = async {
            for (stop, read, other) in stops {
                meanwhile(bank, stop, bank.transfer(read, other, 10).commit()).await;
            }
        };
        assert_eq!(join(bank.read_together(&["a", "c"]), evade).await.0, [0, 10]);
    });
}

#[test]
fn a_joint_read_locks_keys_that_keep_changing() {
    run(async |bank| {
        let stops = [(); 4].map(|()| bank.pause(Stage::Read, "b"));
        let transfers = async {
            for stop in stops {
                meanwhile(bank, stop, bank.transfer("a", "b", 1).commit()).await;
            }
        };
        assert_eq!(join(bank.read_together(&["a", "b", "c"]), transfers).await.0, [6, 14, 0]);
    });
}
