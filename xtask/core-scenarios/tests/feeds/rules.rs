//! One schedule for each rule of feeds, which fails if the rule is broken. The rules for moving slots, fences and a
//! changing replication factor have unit tests in core.

use super::*;
use rondel_core::{
    consensus::Wish,
    testing::{CrashMode, DiskImage},
};

/// Long enough for an unmarked tombstone of [`Bits`] to be collected.
const COLLECTED: Duration = Duration::from_secs(240);

fn numbers(changes: &[RawChange]) -> Vec<Option<u64>> {
    changes.iter().map(|change| Some(change.register::<Number>().unwrap()?.value.value)).collect()
}

impl Rig {
    /// Creates the feed, gives all owners the state 1, and returns the owners.
    async fn begin(&self) -> [u32; 3] {
        self.create(of_bits()).await;
        self.add(self.owners[0], 1).await;
        self.owners
    }

    fn roll_back(&self, node: u32, image: &DiskImage) {
        self.cluster.kill(node);
        self.cluster.control().disk(node).restore(image);
        self.cluster.start(node);
    }

    /// Delivers a delete, waits for its collection, and writes the state 1 again, as a restore would.
    async fn delete_and_restore(&self) {
        let [a, ..] = self.owners;
        self.add(a, TOMBSTONE).await;
        assert_eq!(bits(&self.drain(a).await), [TOMBSTONE]);

        self.wait(COLLECTED).await;
        assert!(self.cluster.rows(a).await.unwrap().is_empty());
        self.add(a, 1).await;
    }
}

#[test]
fn every_replica_marks_a_write() {
    run(3, async |rig| {
        let [a, ..] = rig.begin().await;
        assert_eq!(bits(&rig.drain(a).await), [1]);
    });
}

#[test]
fn a_fallback_that_becomes_an_owner_is_no_false_witness() {
    run(4, async |rig| {
        let [a, _, c] = rig.owners;
        rig.create(of_bits()).await;
        let node = rig.node(c).await.node();
        rig.cluster.give_up(c);
        rig.wait(DETECTED).await;
        rig.node(a).await.service::<Bits>().update(KEY, Add { bits: 1 }).await.unwrap();

        rig.cluster.stage(Wish::Leave { node, forced: true }).await.unwrap();
        rig.cluster.commit().await.unwrap();
        rig.cluster.settle().await.unwrap();
        assert_eq!(bits(&rig.drain(a).await), [1]);
    });
}

#[test]
fn a_register_that_returns_to_an_earlier_value_is_delivered() {
    run(3, async |rig| {
        let [a, _, c] = rig.owners;
        let registers = rig.node(a).await.registers::<Number>();
        rig.create(FeedDefinition::new(Number::NAME)).await;
        for value in [1, 2] {
            registers.set(KEY, &Number { value }).await.unwrap();
            assert_eq!(numbers(&rig.drain(a).await), [Some(value)]);
            rig.cluster.isolate(c);
            rig.wait(DETECTED).await;
        }

        registers.set(KEY, &Number { value: 1 }).await.unwrap();
        rig.cut_off(None).await;
        assert_eq!(numbers(&rig.drain(a).await), [Some(1)]);
    });
}

#[test]
fn a_minority_delivers_nothing() {
    run(3, async |rig| {
        let [a, b, _] = rig.begin().await;
        rig.cut_off(Some(a)).await;
        rig.add(a, 2).await;
        assert_eq!(bits(&[rig.peek(a).await, rig.peek(b).await].concat()), [1]);
    });
}

#[test]
fn a_merged_state_is_on_a_majority_before_it_is_delivered() {
    run(3, async |rig| {
        let [a, b, c] = rig.begin().await;
        rig.cut_off(Some(a)).await;
        rig.add(a, 2).await;
        rig.cut_off(Some(c)).await;
        assert_eq!(bits(&rig.peek(b).await), [3]);

        rig.cut_off(Some(a)).await;
        assert_eq!(bits(&rig.peek(b).await), [3]);
    });
}

#[test]
fn a_delivered_state_survives_a_power_cut() {
    run(3, async |rig| {
        let [a, ..] = rig.begin().await;
        let service = rig.node(a).await.service::<Bits>();
        service.update(KEY, Add { bits: 2 }).need(Need::All).durable(Need::Count(0)).await.unwrap();
        assert_eq!(bits(&rig.peek(a).await), [3]);

        rig.owners.iter().for_each(|node| rig.cluster.crash(*node, CrashMode::LoseAll));
        rig.owners.iter().for_each(|node| rig.cluster.start(*node));
        rig.wait(DETECTED).await;
        assert_eq!(bits(&rig.drain(a).await), [3]);
    });
}

#[test]
fn a_rolled_back_owner_does_not_make_a_key_go_back() {
    run(3, async |rig| {
        let [a, b, c] = rig.begin().await;
        let image = rig.cluster.control().disk(a).snapshot();
        rig.cut_off(Some(c)).await;
        rig.add(a, 2).await;
        assert_eq!(bits(&rig.peek(a).await), [3]);

        rig.cut_off(Some(b)).await;
        rig.roll_back(a, &image);
        rig.wait(DETECTED).await;
        assert!(rig.peek(c).await.is_empty());
    });
}

#[test]
fn a_rebuild_does_not_start_while_a_report_of_the_lost_disk_counts() {
    run(3, async |rig| {
        let [a, ..] = rig.owners;
        rig.create(of_bits()).await;
        let image = rig.cluster.control().disk(a).snapshot();
        rig.add(a, 1).await;
        rig.wait(DETECTED).await;

        rig.roll_back(a, &image);
        rig.wait(Duration::from_secs(5)).await;
        assert!(rig.cluster.rows(a).await.unwrap().is_empty(), "the rebuild has not waited");

        rig.cluster.settle().await.unwrap();
        assert_eq!(rig.cluster.rows(a).await.unwrap().len(), 1);
    });
}

#[test]
fn a_stale_replica_is_no_witness_of_a_later_version() {
    run(3, async |rig| {
        let [a, _, c] = rig.begin().await;
        rig.drain(a).await;
        rig.cut_off(Some(c)).await;
        rig.add(a, 2).await;

        rig.cut_off(None).await;
        assert_eq!(bits(&rig.drain(a).await), [3]);
    });
}

#[test]
fn a_rebuilt_owner_repeats_no_delivery() {
    run(3, async |rig| {
        let [a, _, c] = rig.begin().await;
        rig.drain(a).await;

        rig.cluster.rejoin(c).await;
        rig.cluster.settle().await.unwrap();
        assert!(rig.drain(a).await.is_empty());
    });
}

#[test]
fn a_receipt_does_not_cover_a_later_write() {
    run(3, async |rig| {
        let [a, ..] = rig.begin().await;
        let receipt = rig.peek(a).await.remove(0).receipt;
        rig.add(a, 2).await;

        rig.feed(a).await.acknowledge(&[receipt]).await.unwrap();
        assert_eq!(bits(&rig.drain(a).await), [3]);
    });
}

#[test]
fn an_old_receipt_does_not_cover_a_restored_version() {
    run(3, async |rig| {
        let [a, ..] = rig.begin().await;
        let receipt = rig.drain(a).await.remove(0).receipt;
        rig.delete_and_restore().await;

        rig.feed(a).await.acknowledge(&[receipt]).await.unwrap();
        assert_eq!(bits(&rig.drain(a).await), [1]);
    });
}

#[test]
fn a_tombstone_stays_until_its_delete_is_acknowledged() {
    run(3, async |rig| {
        let [a, ..] = rig.begin().await;
        rig.add(a, TOMBSTONE).await;
        rig.wait(COLLECTED).await;
        assert_eq!(bits(&rig.drain(a).await), [TOMBSTONE]);
    });
}

#[test]
fn a_tombstone_of_a_register_stays_until_its_delete_is_acknowledged() {
    run(3, async |rig| {
        let registers = rig.node(0).await.registers::<Number>();
        rig.create(FeedDefinition::new(Number::NAME)).await;
        registers.set(KEY, &Number { value: 1 }).await.unwrap();
        registers.delete(KEY).await.unwrap();
        rig.wait(Duration::from_mins(12)).await;
        assert_eq!(numbers(&rig.drain(0).await), [None]);

        rig.wait(Duration::from_secs(70)).await;
        assert!(rig.cluster.rows(0).await.unwrap().is_empty());
    });
}

#[test]
fn a_write_on_an_owner_that_does_not_know_the_feed_is_delivered() {
    run(3, async |rig| {
        let [a, _, c] = rig.owners;
        rig.cut_off(Some(c)).await;
        rig.create(of_bits()).await;
        rig.add(c, 1).await;

        rig.cut_off(None).await;
        assert_eq!(bits(&rig.drain(a).await), [1]);
    });
}

#[test]
fn an_old_disk_is_no_witness_of_a_restored_version() {
    run(3, async |rig| {
        let [a, _, c] = rig.begin().await;
        rig.drain(a).await;
        let image = rig.cluster.control().disk(c).snapshot();
        rig.delete_and_restore().await;

        rig.roll_back(c, &image);
        rig.wait(DETECTED).await;
        rig.cluster.settle().await.unwrap();
        assert_eq!(bits(&rig.drain(a).await), [1]);
    });
}

#[test]
fn an_abandoned_feed_reports_its_expiry_and_frees_its_marks() {
    run(3, async |rig| {
        let mut definition = of_bits();
        definition.retention = Duration::from_secs(5);
        rig.create(definition).await;
        rig.add(0, 1).await;
        assert!(rig.node(0).await.feed_rows().await.unwrap() > 0);

        rig.wait(DETECTED).await;
        assert!(matches!(rig.feed(0).await.next(&Poll::default()).await, Err(FeedError::Expired { .. })));
        assert_eq!(rig.node(0).await.feed_rows().await.unwrap(), 0);
    });
}
