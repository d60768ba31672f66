//! A busy item or table: its index never lacks it, its stream costs what changes, and only its own writers wait.

use super::*;
use crate::{
    model::{AttributePath, Update, UpdateAction},
    outbox::{POINTER_LINGER, PointerRow},
};
use futures_util::future::{Either, join_all, select};
use std::cell::Cell;

fn board(is_reverse: bool, limit: usize) -> ItemQuery {
    let selection = ItemSelection::Collection { equal: vec![number(0)], range: None };
    ItemQuery { index: Some("global".into()), selection, is_reverse, limit, start_after: None }
}

fn update(id: i64, action: UpdateAction) -> WriteAction {
    WriteAction::Update(key(id), Update { actions: vec![(AttributePath::new("value"), action)] })
}

#[test]
fn a_query_finds_an_item_that_moves_at_any_step_of_its_courier_or_of_the_query() {
    simulate(indexed(), async |it| {
        it.put(0, 0).await;
        it.deliver().await;
        let query = board(false, usize::MAX);

        for steps in 1.. {
            it.put(0, steps).await;
            let row = it.row(0).await;
            let row_key = it.row_key(0);
            let mut courier = pin!(it.store.update_pointers(&row_key, &row, &[]));
            let has_ended = it.advance(courier.as_mut(), steps).await;
            // The first query starts a cleanup.
            for _ in 0..2 {
                assert_eq!(it.store.query(&it.table, &query).await.unwrap().items, [item(0, steps)]);
                it.sleep(POINTER_LINGER * 2).await;
            }
            if has_ended {
                assert!(steps > 3, "a courier sends three requests");
                break;
            }
            courier.await.unwrap();
        }
        assert_eq!(it.count::<PointerRow>().await, 1);
    });
}

#[test]
fn an_item_that_has_moved_beyond_a_page_is_on_a_later_one() {
    simulate(indexed(), async |it| {
        for id in 0..3 {
            it.put(id, id).await;
        }
        it.deliver().await;
        it.put(0, 9).await;

        let mut query = board(false, 1);
        let mut items = Vec::new();
        loop {
            let page = it.store.query(&it.table, &query).await.unwrap();
            items.extend(page.items);
            query.start_after = page.last_key;
            if query.start_after.is_none() {
                break;
            }
        }
        assert_eq!(items, [item(1, 1), item(2, 2), item(0, 9)]);
    });
}

#[test]
fn the_pending_records_of_a_large_item_cost_what_they_change() {
    simulate(streamed(), async |it| {
        let mut rng = it.cluster.control().rng("item");
        let noise = AttributeValue::Binary((0..200_000).map(|_| rng.u64().to_le_bytes()[0]).collect());
        let large =
            |value| Item::from_iter(item(0, value).into_iter().chain([("noise".into(), noise.clone())]));

        let mut images = vec![None];
        for value in 0..40 {
            match value {
                20 => it.delete(0).await,
                _ => drop(it.write(WriteAction::Put(large(value))).await.unwrap()),
            }
            images.push((value != 20).then(|| large(value)));
        }
        let stored: usize = it.row(0).await.value.records.iter().map(|record| record.change.bytes()).sum();
        assert!(stored < 10_000, "{stored}");
        it.deliver().await;

        let mut records = Vec::new();
        let mut from = StreamPosition::OLDEST;
        while records.len() < 40 {
            let page = it.read(0, from).await.unwrap();
            assert!((1..=4).contains(&page.records.len()));
            from = page.next.unwrap();
            records.extend(page.records.into_iter().map(|record| [record.old, record.new]));
        }
        assert!(records.iter().eq(images.windows(2)));
    });
}

#[test]
fn the_records_of_two_streams_in_one_row_are_published_in_either_order() {
    for order in [[0, 1], [1, 0]] {
        simulate(streamed(), async |mut it| {
            let padded = |value| {
                Item::from_iter(
                    item(0, value).into_iter().chain([("s".into(), AttributeValue::String("x".repeat(500)))]),
                )
            };
            for value in 0..6 {
                if value == 3 {
                    it.redefine(|schema| schema.stream = None).await;
                    it.redefine(|schema| schema.stream = Some(StreamView::NewImage)).await;
                }
                it.write(WriteAction::Put(padded(value))).await.unwrap();
            }

            for stream in order {
                let shard = keys::shard_of(&it.row_key(0));
                let address =
                    outbox::ShardAddress { table: it.table.id, stream: it.table.streams[stream].id, shard };
                it.store.publish(address, vec![it.row_key(0)]).await.unwrap();
                let first = 3 * i64::try_from(stream).unwrap();
                let expected = Vec::from_iter((first..first + 3).map(|value| Some(padded(value))));
                assert_eq!(new_images(&it.read(stream, StreamPosition::OLDEST).await.unwrap()), expected);
            }
        });
    }
}

#[test]
fn an_update_that_only_removes_creates_no_item_and_no_record() {
    simulate(streamed(), async |it| {
        let write = ItemWrite { returns_items: true, ..update(0, UpdateAction::Remove).into() };
        let written = it.store.write_item(&it.table, &write).await.unwrap();
        assert_eq!((written.old, written.new), (None, None));
        assert_eq!(it.count::<ItemRow>().await, 0);
    });
}

#[test]
fn a_backlog_slows_the_writers_of_its_table_and_holds_up_no_other() {
    simulate(indexed(), async |mut it| {
        for node in 0..3 {
            it.store = TableStore::start(&it.cluster.node(node).await, &NoopRecorder);
            it.cluster.control().disk(node).set_sync_delay(Duration::from_millis(30));
        }
        let definition = TableDefinition::new("quiet".into(), <_>::default(), indexed());
        let quiet = it.store.create_table(definition).await.unwrap();

        // All items of the table are in one shard.
        let next_id = Cell::new(0);
        let load = join_all((0..64).map(async |_| {
            while next_id.get() < 3_000 {
                let written = it.write(WriteAction::Put(item(next_id.replace(next_id.get() + 1), 0))).await;
                assert!(matches!(written, Ok(_) | Err(TableError::Throttled(_))));
            }
        }));
        let slowdown = async {
            while it.store.write_delay(&it.row_key(0)).is_ok_and(|delay| delay.is_zero()) {
                it.sleep(Duration::from_millis(10)).await;
            }
        };
        let is_slowed = matches!(select(load, pin!(slowdown)).await, Either::Right(_));
        assert!(is_slowed);

        // One of these groups shares that shard.
        let in_group =
            |group| Item::from_iter(item(0, 0).into_iter().chain([("group".into(), number(group))]));
        let row_key = |group| keys::of_item(quiet.id, &quiet.schema().keys, &in_group(group));
        let group = (0..1_000)
            .find(|group| keys::shard_of(&row_key(*group)) == keys::shard_of(&it.row_key(0)))
            .unwrap();
        assert_eq!(it.store.write_delay(&row_key(group)).unwrap(), Duration::ZERO);
        it.store.write_item(&quiet, &WriteAction::Put(in_group(group)).into()).await.unwrap();

        let lagging =
            async || Vec::from_iter(it.store.backlogs().await.unwrap().iter().map(|backlog| backlog.table));
        while lagging().await.contains(&quiet.id) {}
        assert_eq!(lagging().await, [it.table.id]);
    });
}
