//! The traces with which the model of push delivery leaves a copy stale when a rule of the call log is left out.
//!
//! The first call for a key stays in flight until the test lets it land, after the call for a later value.

use super::{DETECTED, KEY, Number};
use rondel_core::{
    Cluster,
    feed::Change,
    register::Versioned,
    testing::{Shape, Sim, TestCluster},
    vnode::BoxError,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::Notify;

/// Longer than the grace period, and than the longest pause between repairs.
const REPAIRED: Duration = Duration::from_mins(12);

#[derive(Clone)]
struct Call {
    node: u32,
    sequence: u64,
    value: u64,
}

#[derive(Default)]
struct Receiver {
    /// Whether the first call fails at once, without an answer. Otherwise it returns once it has landed.
    loses_answer: bool,
    first: Mutex<Option<Call>>,
    has_landed: Notify,
    /// The calls that have taken effect, in order.
    landed: Mutex<Vec<Call>>,
    is_down: Mutex<bool>,
    /// The node of the last call that failed because the receiver was down.
    refused: Mutex<Option<u32>>,
}

impl Receiver {
    async fn handle(
        self: Arc<Self>,
        node: Cluster,
        change: Change<Versioned<Number>>,
    ) -> Result<(), BoxError> {
        let node = (0..3).find(|number| TestCluster::name_of(*number) == node.name()).unwrap();
        let call =
            Call { node, sequence: change.sequence.unwrap(), value: change.value.unwrap().value.value };

        if self.first.lock().unwrap().is_none() {
            *self.first.lock().unwrap() = Some(call);
            if self.loses_answer {
                return Err("the connection is lost".into());
            }
            self.has_landed.notified().await;
        } else if *self.is_down.lock().unwrap() {
            *self.refused.lock().unwrap() = Some(node);
            return Err("the receiver is down".into());
        } else {
            self.landed.lock().unwrap().push(call);
        }
        Ok(())
    }

    fn land_first(&self) {
        assert_eq!(self.copy(), 2);
        self.landed.lock().unwrap().extend(self.first.lock().unwrap().clone());
        self.has_landed.notify_one();
    }

    /// Returns the value of a receiver that overwrites.
    fn copy(&self) -> u64 {
        self.landed.lock().unwrap().last().unwrap().value
    }
}

/// Writes 1, runs `fault` with the node that delivers it, writes 2, and runs `rest`. The copy must end as 2.
fn run(
    loses_answer: bool,
    fault: fn(&TestCluster, u32),
    rest: impl AsyncFnOnce(&TestCluster, &Receiver, u32),
) {
    let sim = Sim::new(1);
    let receiver = Arc::new(Receiver { loses_answer, ..Receiver::default() });
    let shared = receiver.clone();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| {
        let receiver = shared.clone();
        let handler = move |node: Cluster, change| receiver.clone().handle(node, change);
        node.register::<Number>().on_register_change::<Number>("copy", handler)
    });

    sim.run_until(async {
        cluster.form().await;
        let write =
            async |node, value| cluster.node(node).await.registers().set(KEY, &Number { value }).await;
        cluster.control().sleep(DETECTED * 2).await;
        write(0, 1).await.unwrap();
        while receiver.first.lock().unwrap().is_none() {
            cluster.control().sleep(Duration::from_millis(50)).await;
        }

        let caller = receiver.first.lock().unwrap().as_ref().unwrap().node;
        fault(&cluster, caller);
        if !loses_answer {
            cluster.control().sleep(DETECTED).await;
        }
        write((caller + 1) % 3, 2).await.unwrap();
        cluster.control().sleep(DETECTED).await;

        rest(&cluster, &receiver, caller).await;
        cluster.control().sleep(REPAIRED).await;
    });

    assert_eq!(receiver.copy(), 2);
    let mut calls = receiver.landed.lock().unwrap().clone();
    calls.sort_by_key(|call| call.sequence);
    assert!(calls.is_sorted_by_key(|call| call.value), "a higher sequence has an earlier value");
}

#[test]
fn the_late_call_of_a_paused_node_is_repaired() {
    run(false, TestCluster::pause, async |cluster, receiver, caller| {
        receiver.land_first();
        cluster.resume(caller);
    });
}

#[test]
fn a_call_that_lands_after_its_timeout_is_repaired() {
    run(
        true,
        |_, _| {},
        async |cluster, receiver, _| {
            cluster.control().sleep(DETECTED * 3).await;
            receiver.land_first();
        },
    );
}

#[test]
fn the_late_call_of_a_node_that_never_returns_is_repaired() {
    run(false, TestCluster::pause, async |cluster, receiver, caller| {
        cluster.control().sleep(Duration::from_mins(3)).await;
        receiver.land_first();
        cluster.kill(caller);
    });
}

#[test]
fn a_repair_outlives_its_failures_and_the_death_of_its_node() {
    run(false, TestCluster::pause, async |cluster, receiver, caller| {
        receiver.land_first();
        *receiver.is_down.lock().unwrap() = true;
        cluster.resume(caller);
        cluster.control().sleep(Duration::from_mins(2)).await;

        cluster.kill(receiver.refused.lock().unwrap().unwrap());
        *receiver.is_down.lock().unwrap() = false;
    });
}
