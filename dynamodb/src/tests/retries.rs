//! The attempts that an SDK makes of one call.

use super::*;
use crate::model::ExpressionParser;
use rondel_core::{proto::id::RequestId, request::RequestOrigin};

fn increment() -> ItemWrite {
    update("ADD #v :one")
}

fn update(expression: &str) -> ItemWrite {
    let values = serde_json::json!({ ":one": { "N": "1" } });
    let names = serde_json::json!({ "#v": "value" });
    let update = ExpressionParser::new(Some(&names), Some(&values)).unwrap().update(expression).unwrap();
    ItemWrite { returns_items: true, ..WriteAction::Update(key(1), update).into() }
}

impl Fixture {
    async fn attempt(&self, call: u128, number: u32, write: &ItemWrite) -> Result<WriteOutcome, TableError> {
        let origin = RequestOrigin::default().with_id(Some(RequestId(call))).with_attempt(number);
        origin.scope(self.store.attempt_write(&self.table, write)).await
    }

    async fn stored(&self) -> Option<Item> {
        self.store.get_item(&self.table, &key(1)).await.unwrap()
    }
}

#[test]
fn a_retried_update_counts_once_and_returns_the_item_until_that_changes() {
    simulate(streamed(), async |mut fixture| {
        fixture.attempt(1, 1, &increment()).await.unwrap();
        fixture.deliver().await;
        fixture.use_node(1).await;

        let repeated = fixture.attempt(1, 2, &increment()).await.unwrap();
        assert!(matches!(repeated, WriteOutcome::Repeated(Some(new)) if new == item(1, 1)));

        for call in 2..=16 {
            fixture.attempt(call, 1, &increment()).await.unwrap();
        }
        assert!(matches!(fixture.attempt(1, 3, &increment()).await, Ok(WriteOutcome::Repeated(None))));
        assert_eq!(fixture.stored().await, Some(item(1, 16)));
    });
}

#[test]
fn a_retry_never_counts_twice_however_many_updates_have_come_between() {
    simulate(streamed(), async |fixture| {
        for call in 1..=100 {
            fixture.attempt(call, 1, &increment()).await.unwrap();
            fixture.deliver().await;
        }

        let mut in_doubt = 0;
        for call in 1..=100 {
            match fixture.attempt(call, 2, &increment()).await {
                Ok(WriteOutcome::Repeated(_)) => {}
                Err(TableError::RetryInDoubt) => in_doubt += 1,
                other => panic!("call {call}: {other:?}"),
            }
        }
        assert_eq!(in_doubt, 100 - 64);
        assert_eq!(fixture.stored().await, Some(item(1, 100)));

        // The coordinator knows that no earlier attempt of this call has arrived.
        fixture.attempt(101, 2, &increment()).await.unwrap();
        assert_eq!(fixture.stored().await, Some(item(1, 101)));

        // An idempotent update may run twice, as a put may.
        fixture.attempt(1, 3, &update("SET #v = :one")).await.unwrap();
        assert_eq!(fixture.stored().await, Some(item(1, 1)));
    });
}

#[test]
fn a_late_attempt_undoes_no_later_write() {
    simulate(streamed(), async |fixture| {
        let writes = [WriteAction::Put(item(1, 1)).into(), WriteAction::Delete(key(1)).into(), increment()];
        for (call, write) in (1..).zip(&writes) {
            fixture.attempt(call, 2, write).await.unwrap();
            fixture.put(1, 7).await;

            fixture.attempt(call, 1, write).await.unwrap_err();
            assert_eq!(fixture.stored().await, Some(item(1, 7)));
        }
    });
}

#[test]
fn the_fence_of_a_deleted_table_outlasts_its_name() {
    simulate(streamed(), async |fixture| {
        let origin = |number| RequestOrigin::default().with_id(Some(RequestId(1))).with_attempt(number);
        origin(2).scope(fixture.store.fence_table("t")).await.unwrap();
        fixture.store.delete_table(&fixture.table).await.unwrap();
        fixture.store.create_table(fixture.table.definition.clone()).await.unwrap();

        origin(1).scope(fixture.store.fence_table("t")).await.unwrap_err();
        origin(1).with_id(Some(RequestId(2))).scope(fixture.store.fence_table("t")).await.unwrap();
    });
}
