//! Change handlers and typed readers.

use super::{DETECTED, Number};
use crate::counter::Count;
use rondel_core::{
    Cluster,
    feed::{Change, FeedError},
    node::Builder,
    register::Versioned,
    testing::{Shape, Sim, TestCluster},
    vnode::{BoxError, Storage},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The values that the handler was called with, by key.
type Calls = Arc<Mutex<BTreeMap<String, Vec<Option<u64>>>>>;

async fn record(calls: Calls, change: Change<Versioned<Number>>) -> Result<(), BoxError> {
    let key = String::from_utf8(change.key.to_vec())?;
    calls.lock().unwrap().entry(key.clone()).or_default().push(change.value.map(|found| found.value.value));
    match key.trim_end_matches(char::is_numeric) {
        "fails" => Err("no".into()),
        "panics" => panic!("on purpose"),
        "hangs" => std::future::pending().await,
        _ => Ok(()),
    }
}

fn recording_cluster(sim: &Sim, calls: Calls) -> TestCluster {
    TestCluster::new(sim, Shape::of(3), move |node| {
        let calls = calls.clone();
        let handler = move |_: Cluster, change| record(calls.clone(), change);
        node.register::<Number>().on_register_change::<Number>("record", handler)
    })
}

#[test]
fn many_bad_keys_back_off_and_hold_up_no_good_key() {
    let sim = Sim::new(1);
    let calls = Calls::default();
    let cluster = recording_cluster(&sim, calls.clone());

    sim.run_until(async {
        cluster.form().await;
        let numbers = cluster.node(0).await.registers::<Number>();
        for key in (0..120).flat_map(|number| [format!("hangs{number}"), format!("fails{number}")]) {
            numbers.set(key, &Number { value: 1 }).await.unwrap();
        }
        cluster.control().sleep(DETECTED).await;

        for key in (0..60).map(|number| format!("good{number}")) {
            numbers.set(key.clone(), &Number { value: 1 }).await.unwrap();
            cluster.control().sleep(Duration::from_secs(3)).await;
            assert!(calls.lock().unwrap().contains_key(&key), "{key}");
        }

        // The shortest pauses allow nine calls, and every other pause may be cut short.
        let most = calls.lock().unwrap().values().map(Vec::len).max().unwrap();
        assert!(most <= 12, "{most}");
    });
}

#[test]
fn a_handler_gets_each_change_once_beside_bad_keys_and_a_dead_node() {
    let sim = Sim::new(1);
    let calls = Calls::default();
    let cluster = recording_cluster(&sim, calls.clone());

    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let numbers = node.registers::<Number>();
        let good = || (0..30).map(|key| key.to_string());
        for key in ["fails", "panics", "hangs"].map(String::from).into_iter().chain(good()) {
            numbers.set(key, &Number { value: 1 }).await.unwrap();
        }
        cluster.control().sleep(DETECTED).await;

        cluster.kill(1);
        cluster.control().sleep(DETECTED).await;
        for key in good() {
            numbers.delete(key).await.unwrap();
        }
        cluster.control().sleep(DETECTED).await;

        let status = node.feeds().get("record").unwrap().status().await;
        assert_eq!((status.pending, status.last_error.is_some()), (3, true));

        let calls = calls.lock().unwrap();
        good().for_each(|key| assert_eq!(calls[&key], [Some(1), None], "{key}"));
        assert!(["fails", "panics"].iter().all(|key| (3..14).contains(&calls[*key].len())), "{calls:?}");
    });
}

#[test]
fn a_reader_resumes_with_the_unacknowledged_changes_and_notices_a_new_feed() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        node.register::<Number>().table::<Count>(Storage::Memory)
    });

    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let open = async || node.register_feed::<Number>("mail").open().await.unwrap();
        assert!(matches!(node.feed::<Count>("memory").open().await, Err(FeedError::Invalid(_))));

        for key in ["first", "second"] {
            let mut reader = open().await;
            node.registers::<Number>().set(key, &Number { value: 1 }).await.unwrap();
            let changes = reader.next().await.unwrap();
            assert!(changes.iter().map(|change| &change.key).eq([key]));
            reader.ack(&changes[0]);
            reader.close().await.unwrap();
        }

        let mut earlier = open().await;
        node.feeds().get("mail").unwrap().delete().await.unwrap();
        assert!(!open().await.next().await.unwrap().is_empty());
        assert!(matches!(earlier.next().await, Err(FeedError::Expired { .. })));
    });
}

fn start(build: fn(Builder) -> Builder) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), build);
    sim.run_until(cluster.form());
}

async fn ignore<T>(_: Cluster, _: T) -> Result<(), BoxError> {
    Ok(())
}

#[test]
#[should_panic(expected = "two change handlers have the name `twice`")]
fn handlers_cannot_share_a_name() {
    start(|node| {
        node.table::<Count>(Storage::Durable)
            .on_change::<Count>("twice", ignore)
            .on_change::<Count>("twice", ignore)
    });
}

#[test]
#[should_panic(expected = "two singletons have the name `twice`")]
fn singletons_cannot_share_a_name() {
    start(|node| node.singleton("twice", ignore).singleton("twice", ignore));
}

#[test]
#[should_panic(expected = "as a durable table")]
fn a_handler_needs_a_durable_table() {
    start(|node| node.table::<Count>(Storage::Memory).on_change::<Count>("counts", ignore));
}
