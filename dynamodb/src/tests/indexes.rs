//! No late courier, cleanup or write leaves an item out of a global index.

use super::*;
use crate::{
    outbox::{PointerRow, SetPointer},
    write::WriteReply,
};

#[test]
fn old_versions_that_are_delivered_late_remove_no_current_pointer_or_note() {
    simulate(indexed(), async |it| {
        let mut versions = Vec::new();
        for value in [1, 2, 1] {
            it.put(0, value).await;
            versions.push(it.row(0).await);
        }

        for order in [&[1][..], &[0, 1], &[0, 2, 1]] {
            for version in order {
                it.store.update_pointers(&it.row_key(0), &versions[*version], &[]).await.unwrap();
            }
            it.deliver().await;
            assert_eq!(it.scan(Some("global")).await, [item(0, 1)], "{order:?}");
        }

        // The last scan has met a surplus pointer.
        it.sleep(OUTAGE).await;
        assert_eq!(it.count::<PointerRow>().await, 1);
    });
}

#[test]
fn cleanup_spares_a_pointer_that_its_item_regains_at_any_step() {
    simulate(indexed(), async |it| {
        it.put(0, 1).await;
        it.deliver().await;
        let pointer = it.row(0).await.value.pointers.remove(0);

        for steps in 1.. {
            it.put(0, 2).await;
            it.deliver().await;
            // A courier's late addition leaves a surplus pointer.
            let late = SetPointer { is_present: true, item_token: it.row(0).await.token };
            it.store.rows::<PointerRow>().unwrap().alter(pointer.clone(), &late).await.unwrap();

            let mut cleanup = pin!(it.store.remove_if_surplus(&pointer));
            if it.advance(cleanup.as_mut(), steps).await {
                assert!(steps > 3, "a cleanup sends three requests");
                break;
            }

            it.put(0, 1).await;
            it.deliver().await;
            cleanup.await.unwrap();
            assert_eq!(it.scan(Some("global")).await, [item(0, 1)], "after {steps} steps");
        }
    });
}

#[test]
fn item_that_is_created_behind_the_backfill_is_indexed_once_a_client_has_seen_it() {
    simulate(streamed(), async |mut it| {
        let earlier = it.table.clone();
        it.put(0, 0).await;
        it.put(1, 9).await;
        it.redefine(|schema| *schema = indexed()).await;
        let query = ItemQuery { index: Some("global".into()), ..ItemQuery::scan() };
        assert!(matches!(it.store.query(&it.table, &query).await, Err(TableError::Invalid(_))));
        it.upkeep().await;
        assert_eq!(it.scan(Some("global")).await, [item(0, 0), item(1, 9)]);

        let put = |id| ItemWrite::from(WriteAction::Put(item(id, id)));
        for id in [1, 2] {
            it.store.write_item(&earlier, &put(id)).await.unwrap();
        }
        // The node of these writes dies before it responds.
        for id in [3, 4] {
            let reply = it
                .store
                .rows::<ItemRow>()
                .unwrap()
                .alter(it.row_key(id), &put(id).to_message(&earlier))
                .await;
            assert!(matches!(reply, Ok(WriteReply::Done { .. })));
        }
        it.store.get_item(&earlier, &key(3)).await.unwrap();
        it.store.transact_get(&[(earlier, key(4))]).await.unwrap();

        it.deliver().await;
        assert_eq!(it.scan(Some("global")).await, [0, 1, 2, 3, 4].map(|id| item(id, id)));

        it.redefine(|schema| schema.indexes.clear()).await;
        it.upkeep().await;
        assert_eq!(it.count::<PointerRow>().await, 0);
    });
}

#[test]
fn longest_keys_fit_into_both_kinds_of_index() {
    let indexes = vec![
        index("local", IndexScope::Local, &["b1"], &["b4"]),
        index("global", IndexScope::Global, &["b3"], &["b4"]),
    ];
    simulate(TableSchema { keys: key_schema(&["b1"], &["b2"]), indexes, ..streamed() }, async |it| {
        // Zeros have the longest encoding.
        let lengths = [("b1", 2048), ("b2", 1024), ("b3", 2048), ("b4", 1024)];
        let items =
            [Item::from(lengths.map(|(name, len)| (name.into(), AttributeValue::Binary(vec![0; len]))))];
        it.write(WriteAction::Put(items[0].clone())).await.unwrap();
        it.deliver().await;

        for index in [None, Some("local"), Some("global")] {
            assert!(it.scan(index).await == items, "{index:?}");
        }
    });
}
