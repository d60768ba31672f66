//! The retries of a consumer that takes changes in batches.

use super::{DETECTED, Number};
use futures_util::future::{BoxFuture, join_all};
use rondel_core::{
    feed::{ChangeConsumer, DeliveryCause, DeliveryError, FeedDefinition, RawChange},
    register::Register as _,
    testing::{Shape, Sim, TestCluster},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

const KEYS: usize = 96;

/// The keys of a call.
type Batch = Vec<String>;
/// Returns why a call fails, given the earlier calls.
type Rule = fn(&Batch, &[Batch]) -> Option<DeliveryCause>;

struct Receiver {
    rule: Rule,
    calls: Mutex<Vec<Batch>>,
    accepted: Mutex<Vec<String>>,
}

impl ChangeConsumer for Receiver {
    fn batch_max(&self) -> usize {
        100
    }

    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), DeliveryError>> {
        let batch: Batch = changes.iter().map(|change| change.key.escape_ascii().to_string()).collect();
        let mut calls = self.calls.lock().unwrap();
        let failure = (self.rule)(&batch, &calls);
        if failure.is_none() {
            self.accepted.lock().unwrap().extend(batch.clone());
        }

        calls.push(batch);
        Box::pin(async move { failure.map_or(Ok(()), |cause| Err(DeliveryError::new(cause, "no"))) })
    }
}

/// Delivers a backlog through one node. Returns all calls, and the keys that were accepted, each only once.
fn deliver(rule: Rule) -> (Vec<Batch>, BTreeSet<String>) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.register::<Number>());
    let receiver = Arc::new(Receiver { rule, calls: Mutex::default(), accepted: Mutex::default() });

    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let numbers = node.registers::<Number>();
        numbers.set("k0", &Number { value: 1 }).await.unwrap();
        node.feeds().create("feed", &FeedDefinition::new(Number::NAME)).await.unwrap();
        join_all(
            (1..KEYS).map(async |key| numbers.set(format!("k{key}"), &Number { value: 1 }).await.unwrap()),
        )
        .await;
        cluster.control().sleep(DETECTED).await;

        let feed = node.feeds().get("feed").unwrap();
        let consumer = receiver.clone();
        node.env().spawn("consumer", async move { drop(feed.deliver_to(&*consumer).await) });
        cluster.control().sleep(DETECTED * 2).await;
    });

    let accepted = receiver.accepted.lock().unwrap().clone();
    let distinct = BTreeSet::from_iter(accepted.iter().cloned());
    assert_eq!(distinct.len(), accepted.len());
    (receiver.calls.lock().unwrap().clone(), distinct)
}

fn has_bad_key(batch: &Batch) -> bool {
    batch.iter().any(|key| key == "k7")
}

#[test]
fn an_unavailable_receiver_gets_the_same_batch_until_it_returns() {
    let (calls, accepted) = deliver(|_, earlier| (earlier.len() < 10).then_some(DeliveryCause::Unavailable));

    assert_eq!((calls.len(), accepted.len()), (11, KEYS));
    assert!(calls.iter().all(|batch| *batch == calls[0]));
}

#[test]
fn a_bad_key_is_found_by_bisection_and_holds_up_no_other() {
    let rules: [(Rule, usize); 2] = [
        (|batch, _| has_bad_key(batch).then_some(DeliveryCause::Rejected), 1),
        (|batch, _| has_bad_key(batch).then_some(DeliveryCause::Unknown), 3),
    ];
    for (rule, whole_attempts) in rules {
        let (calls, accepted) = deliver(rule);

        assert_eq!((accepted.len(), accepted.contains("k7")), (KEYS - 1, false));
        assert_eq!(calls.iter().filter(|batch| batch.len() == KEYS).count(), whole_attempts);
        let (alone, others): (Vec<_>, Vec<_>) = calls.iter().partition(|batch| **batch == ["k7"]);
        assert!(others.len() <= whole_attempts + 13 && (2..10).contains(&alone.len()), "{calls:?}");
    }
}

#[test]
fn a_batch_that_has_timed_out_is_repeated_unchanged() {
    let (calls, accepted) =
        deliver(|batch, earlier| (!earlier.contains(batch)).then_some(DeliveryCause::TimedOut));

    assert_eq!((calls.len(), accepted.len()), (2, KEYS));
}

#[test]
#[expect(deprecated, reason = "released programs implement `Consumer`")]
fn the_error_of_a_released_consumer_becomes_the_last_error_of_its_feed() {
    struct Refuser;

    impl rondel_core::feed::Consumer for Refuser {
        fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), String>> {
            Box::pin(async move { Err(format!("no room for {}", changes[0].key.escape_ascii())) })
        }
    }

    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.register::<Number>());
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        node.registers::<Number>().set("k0", &Number { value: 1 }).await.unwrap();
        node.feeds().create("feed", &FeedDefinition::new(Number::NAME)).await.unwrap();
        cluster.control().sleep(DETECTED).await;

        let feed = node.feeds().get("feed").unwrap();
        let consumed = feed.clone();
        node.env().spawn("consumer", async move { drop(consumed.consume(&Refuser).await) });
        cluster.control().sleep(DETECTED).await;

        let error = feed.status().await.last_error.unwrap();
        assert!(error.contains("no room for k0"), "{error}");
    });
}
