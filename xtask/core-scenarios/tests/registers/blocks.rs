//! Corrupt blocks of registers on all owners of a partition.

use super::*;

/// Fills one partition, and destroys on each node the block of the row with the given index. Returns how many registers
/// are unreadable afterwards.
fn unreadable_after(damaged_rows: [usize; 3]) -> usize {
    run(3, async |cluster| {
        // Long keys that do not compress spread the registers over many blocks.
        let noise = |seed: u32| format!("{:x}", Number::position(&seed.to_le_bytes()).0);
        let keys = (0..).step_by(60).map(|first| (first..first + 60).map(noise).collect::<String>());
        let keys: Vec<_> =
            keys.filter(|key| Number::position(key.as_bytes()).0 >> 60 == 1).take(50).collect();
        for key in &keys {
            numbers(cluster, 0).await.set(key.as_str(), &number(7)).await.unwrap();
        }
        wait(cluster, DETECTED).await;

        let rows = cluster.rows(0).await.unwrap();
        for (node, row) in (0..).zip(damaged_rows) {
            cluster.node(node).await.shutdown().await;
            cluster.kill(node);
            assert!(cluster.corrupt_block(node, &rows[row], 2));
        }
        (0..3).for_each(|node| cluster.start(node));
        wait(cluster, 3 * DETECTED).await;

        let mut unreadable = 0;
        for key in &keys {
            match numbers(cluster, 0).await.get(key.as_str()).await {
                Ok(found) => assert_eq!(found.unwrap().value.value, 7),
                Err(_) => unreadable += 1,
            }
        }
        unreadable
    })
}

#[test]
fn owners_that_lose_different_registers_rebuild_without_an_operator() {
    assert_eq!(unreadable_after([12, 24, 36]), 0);
}

#[test]
fn registers_lost_on_a_majority_never_read_as_absent() {
    assert!(unreadable_after([12, 12, 36]) > 0);
}
