//! Objects that take longer to cross a link than a row may stay in transit.

use crate::kv::{
    harness::{FAR, Nodes, with_clusters},
    links::{delete, keep, link, put, put_into, set_up, texts, texts_of},
};
use rondel_core::{
    node::LinkChange,
    testing::{Link, Shape},
};
use rondel_kv::Bucket;
use std::time::Duration;

/// 128 kbit/s.
const BYTES_PER_S: u64 = 16_000;

fn slow_link() -> Link {
    Link { bandwidth: Some(BYTES_PER_S), queue_max: Duration::from_millis(500), ..Link::perfect() }
}

/// Returns a value that occupies the slow link for this long.
fn taking(transfer: Duration) -> String {
    "x".repeat((transfer.as_secs() * BYTES_PER_S).try_into().unwrap())
}

/// Runs a test once west has begun to fetch an object that needs `transfer` to arrive.
fn during_transfer(transfer: Duration, test: impl AsyncFnOnce(&Nodes, &Nodes, String)) {
    with_clusters(1, [Shape::of(1), Shape::of(1)], set_up, |[east, west]| async move {
        let large = taking(transfer);
        put(&east, 0, "large", &large).await;
        east.control().net().set_link(0, FAR, slow_link());
        link([&east, &west], ["west", "east"]).await;

        east.control().sleep(Duration::from_mins(1)).await;
        assert!(texts(&west, FAR, "large").await.is_empty());
        test(&east, &west, large).await;
    });
}

#[test]
fn an_object_that_takes_minutes_crosses_the_link() {
    during_transfer(Duration::from_mins(5), async |east, west, large| {
        east.control().sleep(Duration::from_mins(8)).await;
        assert!(texts(west, FAR, "large").await == [large]);
    });
}

#[test]
fn a_transfer_starts_again_when_its_source_restarts() {
    during_transfer(Duration::from_mins(3), async |east, west, large| {
        east.kill(0);
        east.start(0);
        keep(east, 0).await;

        east.control().sleep(Duration::from_mins(8)).await;
        assert!(texts(west, FAR, "large").await == [large]);
    });
}

#[test]
fn an_object_that_is_deleted_and_collected_in_transit_does_not_return() {
    during_transfer(Duration::from_mins(30), async |east, west, _| {
        delete(east, 0, "large").await;
        // A pass of the collection takes five minutes, and is repeated if one of its queries fails on the busy link.
        east.control().sleep(Duration::from_mins(26)).await;
        assert!(west.node(FAR).await.operator().links().await[0].is_copying);
        for (nodes, node) in [(east, 0), (west, FAR)] {
            let rows = nodes.rows(node).await.unwrap();
            assert!(!rows.iter().any(|row| row.key.ends_with(b"large")), "node {node} has the tombstone");
        }

        east.control().sleep(Duration::from_mins(11)).await;
        assert!(!west.node(FAR).await.operator().links().await[0].is_copying);
        assert!(texts(west, FAR, "large").await.is_empty());
        assert!(texts(east, 0, "large").await.is_empty());
    });
}

#[test]
fn a_new_large_object_crosses_once_and_holds_up_no_small_write() {
    with_clusters(1, [Shape::of(1), Shape::of(1)], set_up, |[east, west]| async move {
        let control = east.control();
        control.net().set_link(0, FAR, slow_link());
        link([&east, &west], ["west", "east"]).await;
        control.sleep(Duration::from_secs(30)).await;

        let large = taking(Duration::from_mins(4));
        put(&east, 0, "large", &large).await;
        put(&east, 0, "small", "x").await;
        control.sleep(Duration::from_mins(1)).await;
        assert_eq!(texts(&west, FAR, "small").await, ["x"]);
        assert!(west.node(FAR).await.operator().links().await[0].is_copying);

        // A second copy on the network would take as long again.
        control.sleep(Duration::from_mins(5)).await;
        assert!(texts(&west, FAR, "large").await == [large]);
    });
}

#[test]
fn a_small_write_that_only_a_comparison_finds_overtakes_a_large_object() {
    during_transfer(Duration::from_mins(11), async |east, west, _| {
        let compared = Bucket::new("compared").unwrap();
        put_into(east, 0, &compared, "small", "x").await;
        east.control().sleep(Duration::from_mins(1)).await;
        assert_eq!(texts_of(west, FAR, &compared, "small").await, ["x"]);

        let status = west.node(FAR).await.operator().links().await.remove(0);
        assert!(status.is_copying && status.lag.is_none_or(|lag| lag > Duration::from_mins(1)), "{status:?}");
    });
}

#[test]
fn a_pause_stops_a_running_transfer() {
    during_transfer(Duration::from_mins(3), async |east, west, large| {
        let receiver = west.node(FAR).await;
        receiver.operator().change_link("east", LinkChange::Pause).await.unwrap();
        put(east, 0, "small", "x").await;
        east.control().sleep(Duration::from_mins(6)).await;
        for key in ["small", "large"] {
            assert!(texts(west, FAR, key).await.is_empty(), "{key}");
        }

        receiver.operator().change_link("east", LinkChange::Resume).await.unwrap();
        east.control().sleep(Duration::from_mins(6)).await;
        assert!(texts(west, FAR, "large").await == [large]);
    });
}
