//! The round trips of a transaction without contention, counted by the simulated clock.

use super::{rules::with_token, *};

async fn round_trips(bank: &Bank, transaction: Transaction) -> u128 {
    let control = bank.cluster.control();
    let began = control.now();
    transaction.commit().await.unwrap();

    let count = (control.now() - began).as_micros() / ROUND_TRIP.as_micros();
    bank.wait(SECOND / 2).await;
    count
}

fn deposits(bank: &Bank, name: &str, keys: usize) -> Transaction {
    let mut transaction = bank.node.transaction();
    for key in 0..keys {
        transaction.alter(&bank.accounts, format!("{name}-{keys}-{key}"), &Add { amount: 1 });
    }
    transaction
}

#[test]
fn a_transaction_takes_at_most_six_round_trips() {
    run_on(Shape::of(5), async |bank| {
        bank.node.enable_transactions().await.unwrap();
        bank.spread_over_zones().await;
        // New connections have small congestion windows.
        for _ in 0..8 {
            round_trips(bank, deposits(bank, "warm", 100)).await;
        }

        let mut counts = Vec::new();
        for keys in [2, 2, 20, 20, 100, 100] {
            counts.push(round_trips(bank, deposits(bank, "key", keys)).await);
        }
        counts.push(round_trips(bank, with_token(deposits(bank, "token", 20))).await);
        let _snapshot = bank.node.snapshot().await.unwrap();
        counts.push(round_trips(bank, deposits(bank, "key", 20)).await);

        assert!(counts.iter().all(|count| (4..=6).contains(count)), "{counts:?}");
    });
}
