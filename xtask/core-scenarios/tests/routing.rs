//! Writes whose coordinator has failed before the failure detector knows.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::future::join_all;
use rondel_core::{
    consensus::Wish,
    node::Builder,
    prelude::*,
    register::{Register, RegisterError},
    request::Options,
    ring::position_of,
    testing::{Link, Shape, Sim, TestCluster},
};
use std::{collections::BTreeSet, time::Duration};

const KEY: &str = "key";
const BOUND: Duration = Duration::from_millis(300);
/// A write that begins this long after a fault must not reach the failed node.
const AFTER_FAULT: Duration = Duration::from_millis(51);
/// The failure detector marks two dead nodes down within this time.
const MARKED_DOWN_WITHIN: Duration = Duration::from_secs(4);

/// The nodes that have coordinated a key's updates, once for each update.
#[wire]
#[derive(Default, Mergeable)]
struct Visits {
    by: Items<Latest<u128>>,
}

#[table("visits")]
impl Visits {
    #[update(1)]
    fn visit(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        let mut by = Latest::default();
        by.set(ctx.node().0, ctx)?;
        self.by.add(by, ctx).map(drop)
    }

    #[read]
    fn by(&self) -> Vec<u128> {
        self.by.iter().filter_map(|(_, by)| by.get().copied()).collect()
    }
}

#[wire]
struct Flag {}

impl Register for Flag {
    const NAME: &'static str = "flags";
}

fn run(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let application = |node: Builder| node.table::<Visits>(Durable).register::<Flag>().transactions();
    let cluster = TestCluster::new(&sim, Shape::of(nodes), application);
    sim.run_until(async {
        cluster.form().await;
        cluster.node(0).await.registers().set(KEY, &Flag {}).await.unwrap();
        cluster.control().sleep(Duration::from_secs(2)).await;
        scenario(&cluster).await;
    });
}

/// Returns a request's result, which must come within [`BOUND`] of simulated time.
async fn prompt<T>(cluster: &TestCluster, request: impl IntoFuture<Output = T>) -> T {
    let began = cluster.control().elapsed();
    let result = request.await;

    let took = cluster.control().elapsed() - began;
    assert!(took <= BOUND, "the request has taken {took:?}");
    result
}

/// Returns the ways in which a coordinator is lost to an entry node.
fn faults() -> [fn(&TestCluster, u32, u32); 3] {
    [
        |cluster, coordinator, _| cluster.kill(coordinator),
        |cluster, coordinator, _| cluster.pause(coordinator),
        |cluster, coordinator, entry| cluster.control().net().cut(entry, coordinator),
    ]
}

#[test]
fn an_update_that_cannot_be_repeated_avoids_a_coordinator_that_has_just_failed() {
    for fault in faults() {
        run(5, async |cluster| {
            let position = position_of(&[KEY.as_bytes()]);
            let entry = cluster.outsiders_of(position)[0];
            let visits = cluster.node(entry).await.table::<Visits>();
            visits.visit(KEY).await.unwrap();

            fault(cluster, cluster.owners_of(position)[0], entry);
            cluster.control().sleep(AFTER_FAULT).await;
            prompt(cluster, visits.visit(KEY)).await.unwrap();

            let coordinators = visits.by(KEY).await.unwrap();
            assert_eq!((coordinators.len(), BTreeSet::from_iter(coordinators).len()), (2, 2));
        });
    }
}

#[test]
fn a_write_to_a_register_avoids_a_coordinator_that_has_just_failed() {
    for fault in faults() {
        run(3, async |cluster| {
            let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
            let flags = cluster.node(owners[2]).await.registers::<Flag>();
            let token = flags.set(KEY, &Flag {}).await.unwrap();

            fault(cluster, owners[0], owners[2]);
            cluster.control().sleep(AFTER_FAULT).await;

            prompt(cluster, flags.replace(KEY, token, &Flag {})).await.unwrap();
        });
    }
}

#[test]
fn a_repaired_link_that_is_still_relayed_takes_over_when_its_relay_fails() {
    run(3, async |cluster| {
        let net = cluster.control().net();
        let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
        let flags = cluster.node(owners[0]).await.registers::<Flag>();
        let write_for = async |seconds: u32| {
            for _ in 0..10 * seconds {
                flags.set(KEY, &Flag {}).await.unwrap();
                cluster.control().sleep(Duration::from_millis(100)).await;
            }
        };

        // After its second cut, a link stays relayed for half a minute.
        for _ in 0..2 {
            net.isolate(owners[0], [owners[2]]);
            write_for(6).await;
            net.heal();
            write_for(5).await;
        }
        cluster.kill(owners[1]);

        let began = cluster.control().elapsed();
        flags.set(KEY, &Flag {}).await.unwrap();
        let took = cluster.control().elapsed() - began;
        assert!(took <= 2 * BOUND, "the write has taken {took:?}");
    });
}

#[test]
fn a_read_of_a_register_whose_owners_disagree_does_not_wait_for_a_silent_one() {
    run(3, async |cluster| {
        let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
        let writer = cluster.node(owners[0]).await.registers::<Flag>();
        let reader = cluster.node(owners[2]).await.registers::<Flag>();
        cluster.control().net().cut(owners[0], owners[2]);

        // The reader's own replica misses each write.
        for _ in 0..3 {
            let token = writer.set(KEY, &Flag {}).await.unwrap();
            let found = prompt(cluster, reader.get(KEY)).await.unwrap();
            assert_eq!(found.map(|found| found.token), Some(token));
        }
    });
}

#[test]
fn writes_to_a_busy_register_succeed_when_its_coordinator_returns_from_a_cut() {
    run(3, async |cluster| {
        let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
        let flags = cluster.node(owners[2]).await.registers::<Flag>();
        let write_for_twelve_seconds = async || {
            for _ in 0..120 {
                cluster.control().sleep(Duration::from_millis(100)).await;
                flags.set(KEY, &Flag {}).await.unwrap();
            }
        };

        cluster.isolate(owners[0]);
        write_for_twelve_seconds().await;
        cluster.heal();
        write_for_twelve_seconds().await;
    });
}

#[test]
fn a_read_leaves_a_silent_replica_that_used_to_be_slow() {
    run(5, async |cluster| {
        let position = position_of(&[KEY.as_bytes()]);
        let entry = cluster.outsiders_of(position)[0];
        let owners = cluster.owners_of(position);
        let set_delay = |one_way| {
            let link = Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() };
            owners.iter().for_each(|owner| cluster.control().net().set_link(entry, *owner, link.clone()));
        };
        let visits = cluster.node(entry).await.table::<Visits>();
        visits.visit(KEY).await.unwrap();

        set_delay(Duration::from_millis(350));
        for _ in 0..40 {
            visits.by(KEY).await.unwrap();
        }
        set_delay(Duration::from_millis(1));
        visits.by(KEY).options(Options { need: Need::All, ..Options::default() }).await.unwrap();

        for owner in owners.iter().copied() {
            cluster.pause(owner);
            prompt(cluster, visits.by(KEY)).await.unwrap();
            cluster.resume(owner);
            cluster.control().sleep(Duration::from_secs(10)).await;
        }
    });
}

#[test]
fn a_distant_coordinator_is_not_taken_for_a_failed_one() {
    run(5, async |cluster| {
        let position = position_of(&[KEY.as_bytes()]);
        let entry = cluster.outsiders_of(position)[0];
        let one_way = Duration::from_millis(40);
        let distant = Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() };
        for owner in cluster.owners_of(position) {
            cluster.control().net().set_link(entry, owner, distant.clone());
            cluster.control().net().set_link(owner, entry, distant.clone());
        }

        let visits = cluster.node(entry).await.table::<Visits>();
        for pause_ms in [0, 0, 10, 100, 1_000, 10_000] {
            cluster.control().sleep(Duration::from_millis(pause_ms)).await;
            prompt(cluster, visits.visit(KEY)).await.unwrap();
        }

        let first_owner = cluster.node(cluster.owners_of(position)[0]).await.node();
        assert_eq!(visits.by(KEY).await.unwrap(), [first_owner.0; 6]);
    });
}

#[test]
fn a_distant_coordinator_of_a_busy_register_gets_no_rival() {
    run(3, async |cluster| {
        let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
        let one_way = Duration::from_millis(80);
        let distant = Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() };
        for other in [owners[1], owners[2]] {
            cluster.control().net().set_link(owners[0], other, distant.clone());
            cluster.control().net().set_link(other, owners[0], distant.clone());
        }

        // A nearby rival would win every round, until the coordinator can't tell what became of its own proposal.
        let write = async |entry: u32, pause_ms: u64| {
            let flags = cluster.node(entry).await.registers::<Flag>();
            cluster.control().sleep(Duration::from_millis(pause_ms)).await;
            flags.set(KEY, &Flag {}).await
        };
        for pause_ms in [1_000; 3] {
            write(owners[1], pause_ms).await.unwrap();
            write(owners[2], pause_ms).await.unwrap();
        }
        let writes = (0..300).map(|number| write(owners[number % 3], 20 * number as u64));

        for outcome in join_all(writes).await {
            outcome.unwrap();
        }
    });
}

#[test]
fn writes_to_a_register_avoid_a_coordinator_behind_a_slow_link() {
    run(3, async |cluster| {
        let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
        let one_way = Duration::from_millis(200);
        let slow = Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() };
        for other in [owners[1], owners[2]] {
            cluster.control().net().set_link(owners[0], other, slow.clone());
            cluster.control().net().set_link(other, owners[0], slow.clone());
        }

        let flags = cluster.node(owners[2]).await.registers::<Flag>();
        for _ in 0..20 {
            cluster.control().sleep(Duration::from_secs(1)).await;
            prompt(cluster, flags.set(KEY, &Flag {})).await.unwrap();
        }
    });
}

#[test]
fn reads_of_a_busy_register_do_not_starve_behind_a_slow_link() {
    for (distant, one_way_ms) in [(0, 150), (2, 150), (2, 75)] {
        run(3, async |cluster| {
            let owners = cluster.owners_of(Flag::position(KEY.as_bytes()));
            let one_way = Duration::from_millis(one_way_ms);
            let slow = Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() };
            for other in owners.iter().copied().filter(|owner| *owner != owners[distant]) {
                cluster.control().net().set_link(owners[distant], other, slow.clone());
                cluster.control().net().set_link(other, owners[distant], slow.clone());
            }

            let near = cluster.node(owners[1]).await.registers::<Flag>();
            let writes = async {
                loop {
                    near.set(KEY, &Flag {}).await.unwrap();
                    cluster.control().sleep(Duration::from_millis(70)).await;
                }
            };
            let far = cluster.node(owners[distant]).await.registers::<Flag>();
            let reads = async {
                for _ in 0..5 {
                    cluster.control().sleep(Duration::from_secs(3)).await;
                    assert!(far.get(KEY).await.unwrap().is_some());
                }
            };

            tokio::select! {
                biased;
                () = reads => {}
                () = writes => {}
            }
        });
    }
}

#[test]
fn a_missed_quorum_names_the_members() {
    run(3, async |cluster| {
        let visits = cluster.node(0).await.table::<Visits>();
        cluster.kill(2);

        let error =
            visits.by(KEY).options(Options { owners: Need::All, ..Options::default() }).await.unwrap_err();

        assert!(error.to_string().contains("on node-2"), "{error}");
    });
}

#[test]
fn a_transaction_fails_at_once_if_its_owners_are_marked_down() {
    run(3, async |cluster| {
        let node = cluster.node(0).await;
        node.enable_transactions().await.unwrap();
        cluster.kill(1);
        cluster.kill(2);
        cluster.control().sleep(MARKED_DOWN_WITHIN).await;

        let mut transaction = node.transaction();
        transaction.set(&node.registers::<Flag>(), KEY, &Flag {});
        prompt(cluster, transaction.commit()).await.unwrap_err();
    });
}

#[test]
fn a_write_to_a_register_fails_at_once_if_its_majority_is_marked_down() {
    let faults: [fn(&TestCluster); 2] = [
        |cluster| cluster.kill(1),
        |cluster| cluster.control().disk(1).set_sync_delay(Duration::from_secs(120)),
    ];
    for fault in faults {
        run(3, async |cluster| {
            let node = cluster.node(0).await;
            fault(cluster);
            node.table::<Visits>().visit(KEY).await.unwrap();
            cluster.kill(2);
            cluster.control().sleep(Duration::from_secs(20)).await;

            let flags = node.registers::<Flag>();
            assert_eq!(prompt(cluster, flags.set(KEY, &Flag {})).await, Err(RegisterError::Unavailable));
        });
    }
}

#[test]
fn a_change_names_the_voter_that_cannot_be_confirmed_while_another_is_down() {
    run(3, async |cluster| {
        cluster.kill(2);
        cluster.restart(1);
        cluster.control().sleep(Duration::from_secs(10)).await;
        let node = cluster.node(0).await;

        let began = cluster.control().now();
        let wish = Wish::SetCapacity { node: node.node(), capacity: 200 };
        let error = node.operator().stage(wish).await.unwrap_err().to_string();
        assert!(
            error.contains("down: node-2; restarted, and not confirmed by the others: node-1"),
            "{error}"
        );
        let waited = cluster.control().now() - began;
        assert!(waited <= Duration::from_secs(10), "{waited:?}");
    });
}

#[test]
fn requests_that_wait_for_a_majority_fail_once_it_is_marked_down() {
    run(3, async |cluster| {
        let node = cluster.node(0).await;
        let flags = node.registers::<Flag>();
        let keys: Vec<String> = (0..8).map(|index| index.to_string()).collect();
        cluster.kill(1);
        cluster.kill(2);

        let began = cluster.control().now();
        let outcomes = join_all(keys.iter().map(|key| flags.set(key.as_str(), &Flag {}))).await;
        assert!(outcomes.iter().all(Result::is_err), "{outcomes:?}");
        let waited = cluster.control().now() - began;
        assert!(waited <= MARKED_DOWN_WITHIN, "{waited:?}");

        let began = cluster.control().now();
        node.operator().stage(Wish::SetCapacity { node: node.node(), capacity: 200 }).await.unwrap_err();
        let waited = cluster.control().now() - began;
        assert!(waited <= Duration::from_secs(1) + BOUND, "{waited:?}");
    });
}
