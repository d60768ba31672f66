//! Expiry, sweeps, accepted losses, and the workers that run them.

use super::*;
use crate::outbox::{PointerRow, ShardRow};
use rondel_core::{consensus::Wish, request::IndexEntry};

#[test]
fn item_expires_when_its_time_has_passed_and_not_when_clocks_are_ahead() {
    simulate(indexed(), async |mut it| {
        let control = it.cluster.control().clone();
        let now_s = control.true_time().as_secs().cast_signed();
        // The first time is too old to be meant as one.
        let times = [60, now_s + 3 * 3_600, now_s + 3_600];
        for (id, time) in (0..).zip(times) {
            it.put(id, time).await;
        }
        it.redefine(|schema| schema.ttl_attribute = Some("value".into())).await;

        for node in 0..3 {
            control.set_unix_time(node, control.true_time() + Duration::from_hours(48));
            it.sleep(OUTAGE).await;
            it.upkeep().await;
            assert_eq!(it.scan(None).await.len(), 3);
        }

        (0..3).for_each(|node| control.set_unix_time(node, control.true_time()));
        it.skip_hours(2).await;
        it.upkeep().await;
        it.deliver().await;
        assert_eq!(it.scan(None).await, [item(0, times[0]), item(1, times[1])]);
        assert_eq!(it.count::<PointerRow>().await, 2);

        let records = it.read(0, StreamPosition::OLDEST).await.unwrap().records;
        assert!(
            records
                .iter()
                .filter(|record| record.kind == ChangeKind::Expire)
                .map(|record| &record.key)
                .eq([&key(2)])
        );
    });
}

#[test]
fn deleted_table_keeps_its_stream_for_a_day_and_then_leaves_no_row() {
    simulate(indexed(), async |mut it| {
        it.put(0, 1).await;
        it.store.delete_table(&it.table).await.unwrap();
        it.upkeep().await;
        let page = it.read(0, StreamPosition::OLDEST).await.unwrap();
        assert_eq!((new_images(&page), page.next), (vec![Some(item(0, 1))], None));
        assert_eq!(it.count::<ItemRow>().await, 0);

        // A slow write arrives after the first sweep.
        it.put(1, 1).await;
        it.deliver().await;
        it.skip_hours(25).await;
        it.upkeep().await;
        assert_eq!(
            [it.count::<ItemRow>().await, it.count::<PointerRow>().await, it.count::<ShardRow>().await],
            [0; 3]
        );
        assert!(matches!(it.store.table_with_id("t", it.table.id).await, Err(TableError::NoSuchTable(_))));
    });
}

#[test]
fn workers_take_over_the_outboxes_and_the_backfill_of_a_dead_node() {
    simulate(streamed(), async |mut it| {
        it.put(0, 1).await;
        it.redefine(|schema| *schema = indexed()).await;
        it.cluster.kill(0);
        for node in [1, 2] {
            it.store = TableStore::start(&it.cluster.node(node).await, &NoopRecorder);
        }

        it.sleep(4 * OUTAGE).await;
        assert_eq!(it.scan(Some("global")).await, [item(0, 1)]);
        assert_eq!(new_images(&it.read(0, StreamPosition::OLDEST).await.unwrap()), [Some(item(0, 1))]);
    });
}

#[test]
fn version_that_a_replica_lists_before_it_is_committed_is_tried_again_soon() {
    simulate(streamed(), async |it| {
        let entry =
            IndexEntry { term: keys::prefix(it.table.id, it.table.version + 1).into(), key: "t".into() };
        assert!(it.store.pass(&entry, 0).await.unwrap() < Duration::from_mins(1));
    });
}

#[test]
fn deleted_table_whose_row_returns_in_a_loss_is_deleted_again() {
    simulate(streamed(), async |it| {
        it.store.delete_table(&it.table).await.unwrap();
        it.store.rows::<Table>().unwrap().create("t", &it.table).await.unwrap();

        let entry = IndexEntry { term: keys::prefix(it.table.id, it.table.version).into(), key: "t".into() };
        it.store.pass(&entry, 1).await.unwrap();
        assert!(matches!(it.store.table("t").await, Err(TableError::NoSuchTable(_))));
    });
}

#[test]
fn loss_renews_stream_and_index_and_salvage_restores_what_no_client_has_overwritten() {
    simulate(indexed(), async |mut it| {
        for id in 0..3 {
            it.put(id, id).await;
        }
        it.deliver().await;
        // As if only the pointer's partition went back.
        it.store.rows::<PointerRow>().unwrap().delete(&it.row(0).await.value.pointers[0]).await.unwrap();
        it.sleep(4 * OUTAGE).await;

        it.cluster.kill(2);
        it.sleep(OUTAGE).await;
        for id in 1..4 {
            it.put(id, 10 + id).await;
        }
        continue_with_node_2(&mut it).await;
        it.upkeep().await;
        it.upkeep().await;
        assert_eq!(it.scan(Some("global")).await, [0, 1, 2].map(|id| item(id, id)));
        assert_eq!(it.read(0, StreamPosition::OLDEST).await.unwrap().next, None);

        it.put(2, 22).await;
        it.store.cluster().operator().salvage(vec![it.cluster.copy_data_dir(0, 2)]).await.unwrap();
        it.deliver().await;
        assert_eq!(it.scan(Some("global")).await, [item(0, 0), item(1, 11), item(3, 13), item(2, 22)]);
        assert_eq!(it.read(1, StreamPosition::OLDEST).await.unwrap().records.len(), 3);
    });
}

/// Loses nodes 0 and 1, and accepts the loss.
async fn continue_with_node_2(it: &mut Fixture) {
    let lost = [it.cluster.node(0).await.node(), it.cluster.node(1).await.node()];
    (0..2).for_each(|node| it.cluster.give_up(node));
    it.cluster.start(2);
    it.sleep(OUTAGE).await;
    it.use_node(2).await;

    let operator = it.store.cluster().operator();
    operator.recover().await.unwrap();
    for node in lost {
        operator.stage(Wish::Leave { node, forced: true }).await.unwrap();
    }
    let plan = operator.plan().await.unwrap();
    operator.commit_accepting_loss(Some(plan.id)).await.unwrap();
    it.cluster.settle().await.unwrap();
}
