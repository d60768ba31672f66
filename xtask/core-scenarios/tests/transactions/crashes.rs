//! The loss of the node that runs a transaction's operation.

use super::{Add, Bank, RegisterError, Stage, Transaction, run_enabled};

/// Enough keys that each node coordinates some.
const KEYS: [&str; 8] = ["c", "d", "e", "f", "g", "h", "i", "j"];

fn deposits(bank: &Bank) -> Transaction {
    let mut transaction = bank.node.transaction();
    for key in KEYS {
        transaction.alter(&bank.accounts, key, &Add { amount: 1 });
    }
    transaction
}

#[test]
fn an_operation_is_not_repeated_after_its_node_has_died_with_it() {
    for restarts in [false, true] {
        run_enabled(async |bank| {
            let [first, others @ ..] = KEYS.map(|key| bank.pause(Stage::Prepare, key));
            let transaction = bank.stop_at(first, deposits(bank)).await;
            bank.cluster.kill(1);
            if restarts {
                bank.cluster.start(1);
            }

            drop(others);
            assert_eq!(transaction.resume().await.unwrap_err(), RegisterError::Unavailable.into());
            assert_eq!(bank.read_together(&KEYS).await, [0; 8]);
        });
    }
}

#[test]
fn a_transaction_goes_on_without_a_node_that_has_died_just_before_it() {
    run_enabled(async |bank| {
        bank.cluster.kill(1);
        deposits(bank).commit().await.unwrap();
        assert_eq!(bank.read_together(&KEYS).await, [1; 8]);
    });
}
