//! A call costs what it changes, between the nodes and on their disks.

use super::*;

const CALLS: u64 = 300;
const SEGMENT_BYTES: u64 = 32 << 20;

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
#[expect(clippy::print_stdout, reason = "`--nocapture` shows the costs")]
fn request_ids_and_a_large_state_add_little_to_a_call() {
    simulate(async |bank| {
        // After a lost or late packet, an acceptor can get whole values for as long as the calls follow without a pause.
        bank.sim.net().set_links(rondel_core::testing::Link::perfect());

        let accounts = bank.accounts();
        let tick = |_| accounts.tick("ada");
        // Each store soon fills a log segment with zeroes, which is no cost of a call.
        while (0..3).any(|node| bank.sim.disk(node).written_bytes() < SEGMENT_BYTES) {
            bank.run("bob", &[PadWithNoise(200_000)]).await;
        }
        cost(bank, tick).await;
        let plain = cost(bank, tick).await;

        join_all((0..1_000 - CALLS).map(|id| tick(0).request_id(format!("earlier {id}")).into_future()))
            .await;
        // A store that has prepared an empty segment during the burst fills it once its writes are small again.
        cost(bank, |id| tick(id).request_id(format!("later {id}"))).await;
        let with_id = cost(bank, |id| tick(id).request_id(id.to_string())).await;

        bank.run("ada", &[PadWithNoise(200_000)]).await;
        let large = cost(bank, tick).await;

        let costs = format!("sent and written: plain {plain:?}, with an id {with_id:?}, in 200 kB {large:?}");
        println!("{costs}");
        assert!(with_id[0] <= plain[0] * 3 / 2, "{costs}");
        // Each write repeats the deltas since the row's base, and each of those has a reply.
        assert!(with_id[1] <= plain[1] * 4, "{costs}");
        assert!((0..2).all(|kind| large[kind] <= plain[kind] * 3), "{costs}");
    });
}
