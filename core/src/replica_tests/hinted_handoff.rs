//! When hints are delivered and removed.

use super::fixture::{N, cluster, row_of_key, write, write_to_owner};
use crate::{
    dispatch::Shared,
    handoff::hinted::{AWAITED_WALK_PERIOD, Hint, HintWalk, IDLE_WALK_PERIOD},
    ring::Bits,
    store::{Peek, RowKey, Write},
    testing::{Shape, Sim, Spoil, TestCluster},
    vnode::{fence::Fence, lane::batch::hint_key},
};
use bytes::Bytes;
use std::{sync::Arc, time::Duration};

const SLOT: u8 = 1;

/// A fallback for one slot of one key.
struct StandIn {
    walk: HintWalk,
    item: RowKey,
    hint: RowKey,
}

impl StandIn {
    fn of(shared: &Arc<Shared>) -> Self {
        let (topology, item) = (shared.topology().unwrap(), row_of_key(shared));
        let hint = hint_key(shared.master.services[0].code, &item, SLOT);
        Self { walk: HintWalk { shared: shared.clone(), topology, service: 0 }, item, hint }
    }

    /// Stores an item with a hint for the slot, as a write does.
    async fn take(&self, number: u32) {
        let HintWalk { shared, topology, .. } = &self.walk;
        let as_nobody = Fence { ver: topology.ver(topology.partition(self.item.position)), slots: 0 };
        write(shared, topology, as_nobody, 1 << SLOT, number).await.unwrap();
    }

    /// The hint as a walk reads it.
    fn hint(&self) -> Hint {
        let store = self.walk.shared.store(self.walk.shared.master.services[0].storage);
        let Peek::Known(Some(value)) = store.peek(&self.hint) else { panic!("there is no hint") };
        Hint { row: self.hint.clone(), value, slot: SLOT, item: self.item.clone() }
    }

    async fn remove(&self, hint: Hint) -> bool {
        self.walk.remove_hint(self.walk.topology.partition(self.item.position), hint).await
    }
}

/// Stores a second item while the first is being delivered. Returns whether each delivery removed the hint.
fn removed_after_each_delivery(second: u32) -> [bool; 2] {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(1));
    sim.run_until(async {
        cluster.form().await;
        let stand_in = StandIn::of(cluster.node(0).await.shared());
        stand_in.take(7).await;
        let first = stand_in.hint();
        stand_in.take(second).await;
        if stand_in.remove(first).await {
            return [true, false];
        }
        [false, stand_in.remove(stand_in.hint()).await]
    })
}

#[test]
fn a_hint_that_was_written_anew_outlives_the_delivery_of_the_one_before() {
    assert_eq!(removed_after_each_delivery(8), [false, true]);
}

/// An identical item may come from another write, which the delivery did not cover.
#[test]
fn a_hint_is_another_even_if_its_item_is_the_same() {
    assert_eq!(removed_after_each_delivery(7), [false, true]);
}

/// Writes a key with three replicas to a partition with four slots. Returns the owner of the fourth.
async fn with_a_slot_to_spare(cluster: &TestCluster) -> u32 {
    cluster.form().await;
    let owners = cluster.owners_of(row_of_key(cluster.node(0).await.shared()).position);
    for owner in &owners[..usize::from(N)] {
        write_to_owner(cluster.node(*owner).await.shared()).await.unwrap();
    }
    owners[usize::from(N)]
}

fn four_slots() -> Shape {
    Shape { nodes: 4, bits: Bits::of_count(16).unwrap(), replicas: 4 }
}

#[test]
fn a_copy_that_can_not_be_read_is_replaced_by_one_for_as_many_slots() {
    let sim = Sim::new(2);
    let cluster = cluster(&sim, four_slots());
    sim.run_until(async {
        let spare = with_a_slot_to_spare(&cluster).await;
        let stand_in = StandIn::of(cluster.node(spare).await.shared());
        let found = stand_in.walk.copy_of_others(&stand_in.item, &Bytes::from_static(b"rotten")).await;
        assert_eq!(found.unwrap().n, N);
    });
}

#[test]
fn a_hint_whose_item_no_owner_has_is_removed_once_all_owners_have_said_so() {
    let sim = Sim::new(4);
    let cluster = cluster(&sim, Shape::of(3));
    sim.run_until(async {
        cluster.form().await;
        let owners = cluster.owners_of(row_of_key(cluster.node(0).await.shared()).position);
        let holder = cluster.node(owners[0]).await;
        let stand_in = StandIn::of(holder.shared());
        cluster.kill(owners[2]);
        stand_in.take(7).await;
        stand_in.walk.store().apply(vec![Write { at: stand_in.item.clone(), value: None }]).unwrap();

        sim.sleep(IDLE_WALK_PERIOD).await;
        assert!(!holder.shared().handoff.hints.is_empty(), "the owner that is down may have the item");

        cluster.start(owners[2]);
        cluster.settle().await.unwrap();
        assert!(holder.shared().handoff.hints.is_empty());
    });
}

/// The replica's hint and stray mark were in the lost data file, while the replica was still in memory.
#[test]
fn a_copy_of_which_nothing_tells_any_more_is_found_after_a_loss() {
    let sim = Sim::new(3);
    let cluster = cluster(&sim, four_slots());
    sim.run_until(async {
        let spare = with_a_slot_to_spare(&cluster).await;
        let item = row_of_key(cluster.node(spare).await.shared());
        // Two clean shutdowns flush everything to the data files.
        for _ in 0..2 {
            cluster.node(spare).await.shutdown().await;
            cluster.restart(spare);
        }
        cluster.kill(spare);
        // Simulated nodes have two data files.
        let lost = format!("rows-{:03}.redb", item.position.0 >> 63);
        let is_lost = |path: &std::path::Path| path.ends_with(&lost);
        assert_eq!(cluster.control().disk(spare).spoil(Spoil::Garble, is_lost).len(), 1);
        cluster.start(spare);
        let node = cluster.node(spare).await;
        node.serving().await.unwrap();
        let (shared, topology) = (node.shared(), node.shared().topology().unwrap());
        let as_nobody = Fence { ver: topology.ver(topology.partition(item.position)), slots: 0 };
        write(shared, &topology, as_nobody, 0, 7).await.unwrap();
        assert!(shared.durable.has_gaps());
        cluster.settle().await.unwrap();
        assert_eq!(cluster.rows(spare).await.unwrap().len(), 0);
    });
}

#[test]
fn both_sides_know_that_hints_go_first() {
    let sim = Sim::new(4);
    let cluster = cluster(&sim, four_slots());
    sim.run_until(async {
        let spare = with_a_slot_to_spare(&cluster).await;
        let stand_in = StandIn::of(cluster.node(spare).await.shared());
        let owners = cluster.owners_of(stand_in.item.position);
        let owner = cluster.node(owners[usize::from(SLOT)]).await;
        let between = async || {
            // Nodes learn of each other's hints by gossip.
            cluster.control().sleep(Duration::from_secs(3)).await;
            let (keeper, topology) = (&stand_in.walk.shared, &stand_in.walk.topology);
            [
                keeper.exchanging_hints(topology).contains(&owner.node()),
                owner.shared().exchanging_hints(topology).contains(&keeper.me),
            ]
        };
        assert_eq!(between().await, [false, false]);
        let from = (spare, owners[usize::from(SLOT)]);
        cluster.control().net().block_ephemeral_ports();
        cluster.control().net().cut(from.0, from.1);
        stand_in.take(8).await;
        // With the direct path cut, gossip needs a random number of rounds.
        let mut known = between().await;
        for _ in 0..3 {
            if known != [true, true] {
                known = between().await;
            }
        }
        assert_eq!(known, [true, true]);
        cluster.heal();
        cluster.settle().await.unwrap();
        assert_eq!(between().await, [false, false]);
    });
}

#[test]
fn hints_that_a_query_asks_about_do_not_wait_for_the_periodic_walk() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(4));
    sim.run_until(async {
        cluster.form().await;
        let position = row_of_key(cluster.node(0).await.shared()).position;
        let shared = cluster.node(cluster.outsiders_of(position)[0]).await.shared().clone();

        // A periodic walk falls into at most one of two consecutive rounds.
        for number in 0..4 {
            StandIn::of(&shared).take(number).await;
            assert!(crate::request::missed::ask_all(&shared, &shared.topology().unwrap()).await.is_ok());
            sim.sleep(AWAITED_WALK_PERIOD / 4).await;
            assert!(shared.handoff.hints.is_empty(), "round {number}");
        }
    });
}

#[test]
fn hints_that_a_query_asks_about_do_not_wait_because_one_walk_has_left_some() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(4));
    sim.run_until(async {
        cluster.form().await;
        let position = row_of_key(cluster.node(0).await.shared()).position;
        let owner = cluster.owners_of(position)[usize::from(SLOT)];
        let shared = cluster.node(cluster.outsiders_of(position)[0]).await.shared().clone();
        let stand_in = StandIn::of(&shared);

        // The hint is written anew during its delivery, so that walk can't remove it.
        stand_in.take(1).await;
        cluster.pause(owner);
        shared.handoff.hints_due.notify_one();
        sim.sleep(Duration::from_millis(20)).await;
        stand_in.take(2).await;
        cluster.resume(owner);
        sim.sleep(Duration::from_millis(20)).await;
        assert!(!shared.handoff.hints.is_empty());

        assert!(crate::request::missed::ask_all(&shared, &shared.topology().unwrap()).await.is_ok());
        sim.sleep(AWAITED_WALK_PERIOD / 4).await;
        assert!(shared.handoff.hints.is_empty());
    });
}

#[test]
fn hints_that_a_query_asks_about_do_not_wait_for_the_delivery_to_a_silent_owner() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(4));
    sim.run_until(async {
        cluster.form().await;
        let position = row_of_key(cluster.node(0).await.shared()).position;
        let shared = cluster.node(cluster.outsiders_of(position)[0]).await.shared().clone();
        let topology = shared.topology().unwrap();
        let owners = cluster.owners_of(position);
        let requester = cluster.node(owners[0]).await.node();
        let stand_in = StandIn::of(&shared);

        // The walk waits for the paused owner of slot 2.
        cluster.pause(owners[2]);
        let as_nobody = Fence { ver: topology.ver(topology.partition(position)), slots: 0 };
        write(&shared, &topology, as_nobody, 1 << 2, 0).await.unwrap();
        shared.handoff.hints_due.notify_one();
        sim.sleep(Duration::from_millis(10)).await;

        for number in 1..3 {
            stand_in.take(number).await;
            crate::request::missed::serve(&shared, &topology, requester, Bytes::new()).unwrap();
            sim.sleep(Duration::from_millis(60)).await;
            let hint = stand_in.walk.store().read(vec![stand_in.hint.clone()]).await.unwrap();
            assert_eq!(hint, [None], "round {number}");
        }
    });
}

#[test]
fn hints_do_not_wait_for_stray_cleanup() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(4));
    sim.run_until(async {
        cluster.form().await;
        let position = row_of_key(cluster.node(0).await.shared()).position;
        let owners = cluster.owners_of(position);
        let shared = cluster.node(cluster.outsiders_of(position)[0]).await.shared().clone();
        let stand_in = StandIn::of(&shared);

        // The delivery leaves a stray, whose cleanup waits for the paused owner.
        cluster.pause(owners[2]);
        for number in 0..2 {
            stand_in.take(number).await;
            shared.handoff.hints_due.notify_one();
            sim.sleep(AWAITED_WALK_PERIOD / 4).await;
            assert!(shared.handoff.hints.is_empty(), "round {number}");
        }

        cluster.resume(owners[2]);
        cluster.settle().await.unwrap();
        assert_eq!(stand_in.walk.store().read(vec![stand_in.item.clone()]).await.unwrap(), [None]);
    });
}
