//! Each change reaches its stream once and in order, wherever a publisher is interrupted.

use super::*;
use crate::outbox::{ShardAddress, ShardRow};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Interruption {
    Writes,
    OtherPublisher,
    Crash,
    FailedRequest,
}

#[test]
fn publisher_that_is_interrupted_at_any_step_loses_and_repeats_nothing() {
    use Interruption::*;
    simulate(streamed(), async |it| {
        let shard = keys::shard_of(&it.row_key(0));
        let address = ShardAddress { table: it.table.id, stream: it.table.streams[0].id, shard };
        let mut from = StreamPosition::OLDEST;

        for interruption in [Writes, OtherPublisher, Crash, FailedRequest] {
            for steps in 1.. {
                it.put(0, 1).await;
                it.delete(0).await;
                let mut publisher = Box::pin(it.store.publish(address, vec![it.row_key(0)]));
                let is_last = it.advance(publisher.as_mut(), steps).await;
                let mut has_ended = is_last || interruption == Crash;

                if interruption == OtherPublisher {
                    // This removes the item's row, so a counter in it would start again.
                    it.deliver().await;
                    it.put(0, 2).await;
                    it.deliver().await;
                } else {
                    it.put(0, 2).await;
                }
                it.put(0, 3).await;
                if interruption == FailedRequest && !has_ended {
                    it.cluster.isolate(0);
                    it.sleep(OUTAGE).await;
                    has_ended = it.advance(publisher.as_mut(), 1).await;
                    it.sleep(OUTAGE).await;
                    it.cluster.heal();
                    it.cluster.settle().await.unwrap();
                }
                if !has_ended {
                    _ = publisher.as_mut().await;
                }
                drop(publisher);
                it.delete(0).await;
                it.deliver().await;

                let page = it.read(0, from).await.unwrap();
                let expected = [Some(item(0, 1)), None, Some(item(0, 2)), Some(item(0, 3)), None];
                assert_eq!(new_images(&page), expected, "{interruption:?} after {steps} steps");
                from = page.next.unwrap();
                if is_last {
                    assert!(steps > 6, "a publisher sends six requests");
                    break;
                }
            }
        }
        assert_eq!(it.count::<ItemRow>().await, 0);
    });
}

#[test]
fn full_outbox_throttles_its_item_until_it_is_delivered() {
    simulate(indexed(), async |it| {
        for (id, padding, capacity) in [(0, 1, 128), (1, ITEM_BYTES_MAX - 100, 7)] {
            let put = async |value| {
                // Images that share nothing take their full size.
                let mut rng = it.cluster.control().rng(&format!("padding {value}"));
                let noise = (0..padding).map(|_| rng.u64().to_le_bytes()[0]).collect();
                let mut item = item(id, value);
                item.insert("padding".into(), AttributeValue::Binary(noise));
                it.write(WriteAction::Put(item)).await
            };
            for value in 0..capacity {
                put(value).await.unwrap();
            }
            assert!(matches!(put(-1).await, Err(TableError::Throttled(_))));

            it.deliver().await;
            put(-1).await.unwrap();
        }
    });
}

#[test]
fn trimmed_records_are_an_error_only_for_a_reader_that_has_missed_them() {
    simulate(streamed(), async |mut it| {
        it.put(0, 1).await;
        it.put(0, 2).await;
        it.deliver().await;
        it.skip_hours(23).await;
        it.put(0, 3).await;
        it.deliver().await;
        it.upkeep().await;
        let second = it.read(0, StreamPosition::OLDEST).await.unwrap().records[1].position;

        it.skip_hours(2).await;
        it.upkeep().await;
        assert!(matches!(it.read(0, second).await, Err(TableError::Trimmed)));
        for from in [StreamPosition::OLDEST, StreamPosition { offset: 2, ..second }] {
            assert_eq!(new_images(&it.read(0, from).await.unwrap()), [Some(item(0, 3))]);
        }
        assert_eq!(it.count::<ShardRow>().await, 2);
    });
}

#[test]
fn disabled_stream_ends_after_its_pending_records_and_is_removed_a_day_later() {
    simulate(streamed(), async |mut it| {
        let earlier = it.table.clone();
        it.put(0, 1).await;
        it.redefine(|schema| schema.stream = None).await;
        it.upkeep().await;
        it.store.write_item(&earlier, &WriteAction::Put(item(1, 1)).into()).await.unwrap();
        it.deliver().await;

        let page = it.read(0, StreamPosition::OLDEST).await.unwrap();
        assert_eq!((new_images(&page), page.next), (vec![Some(item(0, 1))], None));

        it.skip_hours(25).await;
        it.upkeep().await;
        assert_eq!((it.table.streams.len(), it.count::<ShardRow>().await), (0, 0));
    });
}

#[test]
fn transaction_of_ten_largest_items_fits_with_both_images() {
    simulate(streamed(), async |it| {
        for value in 0..2 {
            let put = |id| {
                let mut item = item(id, value);
                item.insert("padding".into(), AttributeValue::Binary(vec![1; ITEM_BYTES_MAX - 100]));
                (it.table.clone(), WriteAction::Put(item).into())
            };
            it.store.transact_write(&Vec::from_iter((0..10).map(put)), None).await.unwrap();
            it.deliver().await;
        }
    });
}
