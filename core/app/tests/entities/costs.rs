//! A call costs what it changes, between the nodes and on their disks.

use super::*;

const CALLS: u64 = 300;

/// Returns the bytes that the nodes send and write for each call.
async fn cost(bank: &Bank, call: impl Fn(u64) -> Call<String>) -> [u64; 2] {
    let totals = || [bank.bytes_sent(), (0..3).map(|node| bank.sim.disk(node).written_bytes()).sum()];
    let before = totals();
    for id in 0..CALLS {
        call(id).await.unwrap();
    }
    let after = totals();
    [0, 1].map(|kind| (after[kind] - before[kind]) / CALLS)
}

#[test]
fn request_ids_and_a_large_state_add_little_to_a_call() {
    simulate(async |bank| {
        let accounts = bank.accounts();
        let tick = |_| accounts.tick("ada");
        bank.run("ada", &[]).await;
        let plain = cost(bank, tick).await;

        join_all((0..1_000).map(|id| tick(0).request_id(format!("earlier {id}")).into_future())).await;
        let with_id = cost(bank, |id| tick(id).request_id(id.to_string())).await;

        bank.run("ada", &[PadWithNoise(200_000)]).await;
        // Each store fills its next log segment with zeroes now, once.
        cost(bank, tick).await;
        let large = cost(bank, tick).await;

        let costs = format!("sent and written: plain {plain:?}, with an id {with_id:?}, in 200 kB {large:?}");
        println!("{costs}");
        assert!(
            (0..2).all(|kind| with_id[kind] <= plain[kind] * 8 / 5 && large[kind] <= plain[kind] * 3),
            "{costs}"
        );
    });
}
