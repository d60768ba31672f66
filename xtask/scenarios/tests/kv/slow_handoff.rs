//! Hinted handoff to one slow owner does not hold up the hints of the others, for which listings may wait.

use crate::kv::harness::{bucket, put, with_all};
use rondel_core::{
    ring::position_of,
    testing::{RowKind, Shape},
};
use std::time::Duration;

/// Longer than a coordinator waits before it uses a fallback.
const SLOW_SYNC: Duration = Duration::from_millis(1_200);
/// Shorter than the syncs of a disk that counts as hung, and than the timeout of a delivery.
const SLOWER_SYNC: Duration = Duration::from_secs(9);
/// Less than the five seconds for which a listing waits for hints.
const DELIVERED_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[test]
fn new_hints_for_one_owner_do_not_wait_for_the_delivery_to_another() {
    with_all(
        1,
        Shape::of(4),
        |_| {},
        |nodes| async move {
            let control = nodes.control();
            let position = position_of(&[bucket().kind(), bucket().name(), b"k"]);
            let owners = nodes.owners_of(position);
            let fallback = nodes.outsiders_of(position)[0];
            let hinted_slots = async || {
                let rows = nodes.rows(fallback).await.unwrap();
                let slot_of = |kind| if let RowKind::Hint { slot } = kind { Some(slot) } else { None };
                rows.into_iter().filter_map(|row| slot_of(row.kind)).collect::<Vec<_>>()
            };
            let hint_both_slots = async |text| {
                control.disk(owners[2]).set_sync_delay(SLOW_SYNC);
                put(&nodes.client(owners[0]).await, text, None).await.unwrap();
                while hinted_slots().await != [1, 2] {
                    control.sleep(POLL_INTERVAL).await;
                }
                control.disk(owners[2]).set_sync_delay(Duration::ZERO);
            };

            // One walk delivers the hint of slot 2, and goes on waiting for the owner of slot 1.
            control.disk(owners[1]).set_sync_delay(SLOWER_SYNC);
            hint_both_slots("a").await;
            while hinted_slots().await != [1] {
                control.sleep(POLL_INTERVAL).await;
            }

            hint_both_slots("b").await;
            control.sleep(DELIVERED_WITHIN).await;
            assert_eq!(hinted_slots().await, [1]);
        },
    );
}
