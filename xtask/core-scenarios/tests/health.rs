//! The health of replicas, safe stops and automatic replacement.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use super::releases::{assert_says, upgrade, wait};
use rondel_core::{
    consensus::{RingChange, Wish},
    node::{Builder, PlanObstacle, ReplicaFault, UnsafeStopError},
    prelude::*,
    register::Register,
    request::Options,
    testing::{DATA_DIR, Link, Shape, Sim, TestCluster},
};
use std::{cell::Cell, path::Path, time::Duration};

const KEYS: u8 = 12;
const DELAY: Duration = Duration::from_secs(30);

#[wire]
#[derive(Default, Mergeable)]
struct Tally {
    count: Counter,
}

#[table("tallies")]
impl Tally {
    #[update(1)]
    fn add(&mut self, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.count.add(1, ctx)
    }

    #[read]
    fn count(&self) -> u64 {
        self.count.get()
    }
}

#[wire]
struct Flag {
    number: u8,
}

impl Register for Flag {
    const NAME: &'static str = "flags";
}

fn run(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster, Cluster)) {
    let sim = Sim::new(1);
    let shape = Shape { bits: rondel_core::ring::Bits::of_count(8).unwrap(), ..Shape::of(nodes) };
    let application = |node: Builder| node.table::<Tally>(Durable).register::<Flag>();
    // The few keys share a block, so only values in the log make each read reach the disk.
    let cluster =
        TestCluster::with_config(&sim, shape, application, |_, config| config.store.log.value_bytes_min = 64);
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        write_all(&node).await;
        scenario(&cluster, node).await;
    });
}

async fn write_all(node: &Cluster) {
    for number in 0..KEYS {
        node.table::<Tally>().add([number]).await.unwrap();
        node.registers().set([number], &Flag { number }).await.unwrap();
    }
}

async fn assert_whole(node: &Cluster, count: u64) {
    assert_eq!(node.operator().replica_health().partitions, [(3, 8)].into());
    for number in 0..KEYS {
        assert_eq!(node.table::<Tally>().count([number]).need(Need::All).await, Ok(count));
        assert_eq!(node.registers::<Flag>().get([number]).await.unwrap().unwrap().value.number, number);
    }
}

async fn enable_replacement(cluster: &TestCluster) {
    cluster.node(0).await.operator().replace_members_after(Some(DELAY)).await.unwrap();
    wait(cluster, 4).await;
}

fn causes(node: &Cluster) -> Vec<String> {
    node.operator().replica_health().impaired.iter().map(ToString::to_string).collect()
}

fn members(node: &Cluster) -> usize {
    node.members().borrow().members.len()
}

/// Checks that the cluster keeps all its members beyond the delay, and gives this reason.
async fn assert_not_replaced(cluster: &TestCluster, reason: &str) {
    wait(cluster, 55).await;
    let nodes: Vec<_> = cluster.nodes().into_iter().filter_map(|number| cluster.running(number)).collect();
    assert_eq!(members(&nodes[0]), cluster.nodes().len());

    let workers =
        nodes.iter().flat_map(|node| node.env().workers()).filter(|worker| worker.name == "auto-replace");
    assert_says(&format!("{:?}", workers.collect::<Vec<_>>()), reason);
}

#[test]
fn a_node_whose_disk_hangs_steps_aside_and_returns() {
    run(3, async |cluster, node| {
        let sick = cluster.node(2).await;
        cluster.control().disk(2).set_sync_delay(Duration::from_secs(30));
        node.table::<Tally>().add("first").await.unwrap();
        wait(cluster, 14).await;

        assert_eq!(causes(&node), ["the disk of node-2 hangs"]);
        assert_eq!(node.operator().replica_health().partitions, [(2, 8)].into());
        assert_says(&node.operator().may_stop(node.node()).await.unwrap_err(), "the disk of node-2 hangs");
        assert_says(
            &node.table::<Tally>().add("all").need(Need::All).await.unwrap_err(),
            "the disk of node-2 hangs",
        );
        write_all(&sick).await;

        (0..2).for_each(|number| cluster.control().disk(number).set_sync_delay(Duration::from_secs(2)));
        let idempotent = Options { retry_elsewhere: true, ..Options::default() };
        sick.table::<Tally>().add("slow").options(idempotent).await.unwrap();
        assert!(sick.operator().has_stepped_aside());

        (0..3).for_each(|number| cluster.control().disk(number).set_sync_delay(Duration::ZERO));
        wait(cluster, 45).await;
        assert_whole(&sick, 2).await;
    });
}

#[test]
fn no_node_may_stop_from_the_instant_at_which_the_disk_of_another_hangs() {
    run(3, async |cluster, node| {
        let sick = cluster.node(2).await;
        node.operator().may_stop(node.node()).await.unwrap();
        cluster.control().disk(2).set_sync_delay(Duration::from_secs(60));

        for asked in [&node, &sick] {
            let refusal = asked.operator().may_stop(node.node()).await.unwrap_err();
            assert_says(&refusal, "the disk of node-2 hangs");
        }
        node.operator().may_stop(sick.node()).await.unwrap();
    });
}

#[test]
fn the_last_node_with_a_working_disk_stores_the_writes_of_all() {
    run(3, async |cluster, node| {
        let sick = cluster.node(1).await;
        cluster.control().disk(1).set_sync_delay(Duration::from_secs(60));
        node.table::<Tally>().add("first").await.unwrap();
        cluster.kill(2);
        wait(cluster, 15).await;

        assert!(sick.operator().has_stepped_aside());
        for number in 0..KEYS {
            assert_eq!(node.table::<Tally>().add([number]).await, Ok(2));
            assert_eq!(sick.table::<Tally>().add([number]).await, Ok(3));
        }
        let all = node.table::<Tally>().add("all").need(Need::All).await;
        assert_says(&all.unwrap_err(), "the disk of node-1 hangs");

        cluster.control().disk(1).set_sync_delay(Duration::ZERO);
        cluster.start(2);
        wait(cluster, 90).await;
        cluster.kill(0);
        wait(cluster, 15).await;
        for number in 0..KEYS {
            assert_eq!(sick.table::<Tally>().count([number]).await, Ok(3));
        }
    });
}

#[test]
fn a_paused_process_is_no_hung_disk_and_a_single_node_waits_for_its_disk() {
    run(1, async |cluster, node| {
        cluster.pause(0);
        wait(cluster, 20).await;
        cluster.resume(0);
        wait(cluster, 1).await;
        assert_eq!(node.operator().replica_health().degraded, 0);
        assert_eq!(node.operator().may_stop(node.node()).await, Err(UnsafeStopError::NoRedundancy));

        cluster.control().disk(0).set_sync_delay(Duration::from_secs(15));
        let later = async {
            wait(cluster, 13).await;
            assert_eq!(causes(&node), ["the disk of node-0 hangs"]);
            cluster.control().disk(0).set_sync_delay(Duration::ZERO);
            node.table::<Tally>().add("tea").await
        };
        assert_eq!(tokio::join!(node.table::<Tally>().add("tea").into_future(), later), (Ok(1), Ok(2)));
    });
}

#[test]
fn an_update_that_too_few_disks_can_store_is_refused_with_their_names() {
    run(3, async |cluster, node| {
        [1, 2].into_iter().for_each(|number| cluster.control().disk(number).set_capacity(FULL_BYTES));
        wait(cluster, 10).await;

        let error = node.table::<Tally>().add("tea").await.unwrap_err();
        assert!(error.nothing_was_done(), "{error}");
        assert_says(&error, "the disk of node-1 is full");
        assert_eq!(node.operator().replica_health().without_write_majority, 8);
    });
}

/// A capacity below the reserve, but above the size of the data.
const FULL_BYTES: u64 = 32 << 20;

#[test]
fn unfilled_slots_lower_the_health_and_keep_the_other_nodes_from_stopping() {
    run(3, async |cluster, node| {
        cluster.wipe(2);
        wait(cluster, 10).await;
        cluster.rejoin(2).await;
        cluster.node(2).await.operator().limit_transfers(1);
        wait(cluster, 2).await;

        assert!(
            node.operator()
                .replica_health()
                .impaired
                .iter()
                .any(|member| member.fault == ReplicaFault::Unfilled)
        );
        assert_says(
            &node.operator().may_stop(node.node()).await.unwrap_err(),
            "node-2 is still being filled",
        );
    });
}

#[test]
fn a_rolling_restart_that_waits_only_for_may_stop_fails_no_request() {
    run(4, async |cluster, node| {
        let is_over = Cell::new(false);
        let restarts = async {
            for number in [1, 2, 3, 1] {
                while node.operator().may_stop(cluster.node(number).await.node()).await.is_err() {
                    cluster.control().sleep(Duration::from_millis(20)).await;
                }
                cluster.stop(number).await;
                assert_says(
                    &node.operator().may_stop(node.node()).await.unwrap_err(),
                    &format!("node-{number} is down"),
                );
                wait(cluster, 2).await;
                cluster.start(number);
            }
            is_over.set(true);
        };
        let load = async {
            for count in (2..).take_while(|_| !is_over.get()) {
                write_all(&node).await;
                for number in 0..KEYS {
                    assert_eq!(node.table::<Tally>().count([number]).await, Ok(count));
                }
                wait(cluster, 1).await;
            }
        };
        tokio::join!(restarts, load);
    });
}

#[test]
fn members_that_die_in_turn_are_replaced_until_three_remain() {
    run(5, async |cluster, node| {
        enable_replacement(cluster).await;
        for (number, count) in [(4, 2), (3, 3)] {
            cluster.give_up(number);
            wait(cluster, 25).await;
            write_all(&node).await;
            assert_eq!(members(&node), cluster.nodes().len() + 1);

            wait(cluster, 45).await;
            assert_eq!(members(&node), cluster.nodes().len());
            assert_whole(&node, count).await;
        }

        cluster.kill(2);
        assert_not_replaced(cluster, "node-2 is not replaced: too few nodes").await;
    });
}

#[test]
fn maintenance_suspends_replacement_and_a_replaced_node_hands_off_its_own_writes() {
    run(4, async |cluster, node| {
        enable_replacement(cluster).await;
        node.operator().set_maintenance(true).await.unwrap();
        let isolated = cluster.node(3).await;
        cluster.isolate(3);
        wait(cluster, 50).await;
        isolated.table::<Tally>().add("alone").await.unwrap();

        node.operator().set_maintenance(false).await.unwrap();
        wait(cluster, 25).await;
        assert_eq!(members(&node), 4);
        wait(cluster, 25).await;
        assert_eq!(members(&node), 3);

        cluster.heal();
        wait(cluster, 30).await;
        assert_eq!(node.table::<Tally>().count("alone").await, Ok(1));
    });
}

#[test]
fn a_member_whose_store_has_failed_is_replaced() {
    run(4, async |cluster, node| {
        enable_replacement(cluster).await;
        cluster.control().disk(3).remove_directory(&Path::new(DATA_DIR).join("store"));

        wait(cluster, 70).await;
        assert_eq!(members(&node), 3);
        assert_whole(&node, 1).await;
    });
}

#[test]
fn no_member_is_replaced_while_a_second_is_down() {
    run(5, async |cluster, _| {
        enable_replacement(cluster).await;
        cluster.kill(3);
        cluster.kill(4);
        assert_not_replaced(cluster, "another member is unhealthy").await;
    });
}

#[test]
fn a_member_with_the_only_replica_of_a_key_is_not_replaced() {
    run(4, async |cluster, node| {
        enable_replacement(cluster).await;
        node.table::<Tally>().add("single").n(1).await.unwrap();
        wait(cluster, 5).await;

        cluster.kill(cluster.owners_of(rondel_core::ring::position_of(&[b"single"]))[0]);
        assert_not_replaced(cluster, "keys that have no other replica").await;
    });
}

#[test]
fn a_disk_whose_reads_hang_is_reported() {
    run(3, async |cluster, node| {
        // The restart empties the caches.
        cluster.stop(2).await;
        cluster.start(2);
        wait(cluster, 10).await;

        cluster.control().disk(2).set_read_delay(Duration::from_secs(60));
        for number in 0..KEYS {
            assert_eq!(node.table::<Tally>().count([number]).await, Ok(1));
            node.registers::<Flag>().get([number]).await.unwrap();
        }
        wait(cluster, 20).await;
        assert_eq!(node.operator().member_faults(), ["the disk of node-2 hangs"]);
    });
}

#[test]
fn all_nodes_restart_after_their_state_files_were_deleted_or_truncated() {
    for (truncates, stops_at_once) in [(false, false), (true, false), (false, true)] {
        run(3, async |cluster, node| {
            // This raises the cluster's format to one with a consensus log.
            node.operator().stage_ring_change(RingChange::Partitions(16)).await.unwrap();
            wait(cluster, 1).await;

            for number in 0..3 {
                let disk = cluster.node(number).await.env().disk();
                for name in ["identity", "boot", "decided", "decided.log", "layouts"] {
                    let path = Path::new(DATA_DIR).join(name);
                    let harmed = if truncates {
                        disk.open(&path, false).unwrap().set_len(0)
                    } else {
                        disk.remove(&path)
                    };
                    harmed.unwrap();
                }
            }
            node.operator().set_maintenance(true).await.unwrap();

            for number in 0..3 {
                if stops_at_once { cluster.stop(number).await } else { wait(cluster, 2).await }
            }
            (0..3).for_each(|number| cluster.restart(number));
            wait(cluster, 15).await;
            let node = cluster.node(0).await;
            assert!(node.operator().replacement_policy().is_maintenance);
            assert_whole(&node, 1).await;
        });
    }
}

#[wire]
struct Novelty {}

impl Register for Novelty {
    const NAME: &'static str = "novelties";
}

#[test]
fn a_node_whose_release_lacks_a_service_gets_the_hints_of_the_others() {
    run(3, async |cluster, _| {
        upgrade(cluster, &[0, 1], |node| {
            node.register::<Novelty>().table::<Tally>(Durable).register::<Flag>()
        })
        .await;
        cluster.stop(2).await;
        let node = cluster.node(0).await;
        write_all(&node).await;

        cluster.start(2);
        wait(cluster, 20).await;
        assert_eq!(node.status().members.iter().map(|member| member.hints).sum::<u64>(), 0);
        assert_eq!(node.operator().may_stop(node.node()).await, Ok(()));
    });
}

#[test]
fn a_dead_member_is_replaced_by_a_node_that_has_joined_meanwhile() {
    run(3, async |cluster, node| {
        enable_replacement(cluster).await;
        cluster.give_up(2);
        cluster.join(3).await;

        wait(cluster, 70).await;
        assert_eq!(members(&node), 3);
        assert_whole(&node, 1).await;
    });
}

#[test]
fn a_member_that_died_before_a_restart_of_all_others_is_replaced() {
    run(4, async |cluster, _| {
        enable_replacement(cluster).await;
        wait(cluster, 10).await;
        cluster.give_up(3);
        (0..3).for_each(|number| cluster.restart(number));
        wait(cluster, 15).await;
        let node = cluster.node(0).await;
        node.operator().confirm_voters().await.unwrap();

        wait(cluster, 70).await;
        assert_eq!(members(&node), 3);
        assert_whole(&node, 1).await;
    });
}

#[test]
fn the_only_relay_between_two_members_may_not_stop() {
    run(4, async |cluster, node| {
        for (from, to) in [(0, 1), (1, 0), (1, 3), (3, 1)] {
            cluster.control().net().cut(from, to);
        }
        wait(cluster, 30).await;

        let relay = cluster.node(2).await.node();
        assert_says(
            &node.operator().may_stop(relay).await.unwrap_err(),
            "reach each other only through node-2",
        );
    });
}

#[test]
fn a_salvage_brings_back_a_counter_whose_only_replica_was_removed() {
    run(4, async |cluster, node| {
        let owner_of = |key: &u8| cluster.owners_of(rondel_core::ring::position_of(&[&[*key, 1]]))[0];
        let key = [(0..KEYS).find(|key| owner_of(key) != 0).unwrap(), 1];
        let owner = owner_of(&key[0]);
        node.table::<Tally>().add(key).n(1).await.unwrap();
        wait(cluster, 10).await;

        let lost = cluster.node(owner).await.node();
        cluster.give_up(owner);
        wait(cluster, 15).await;
        cluster.stage(Wish::Leave { node: lost, forced: true }).await.unwrap();
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        assert_says(&node.table::<Tally>().count(key).n(1).await.unwrap_err(), "the only replica");

        node.operator().salvage(vec![cluster.copy_data_dir(owner, 0)]).await.unwrap();
        assert_eq!(node.table::<Tally>().count(key).n(1).await, Ok(1));
        assert_eq!(node.operator().missing_data(), []);
    });
}

#[test]
fn a_plan_warns_of_a_new_member_only_if_it_does_not_run() {
    // This member hears last that the new node serves. Node 0 makes the plan.
    for distant in [0, 2] {
        run(3, async |cluster, node| {
            wait(cluster, 5).await;
            let latency = Duration::from_millis(80);
            let link = Link { latency_min: latency, latency_max: latency, ..Link::perfect() };
            cluster.control().net().set_link(3, distant, link);

            cluster.join(3).await;
            node.operator().plan().await.unwrap();
            assert_eq!(node.operator().planned_obstacles().await, []);

            cluster.kill(3);
            let down = PlanObstacle::MemberDown(TestCluster::name_of(3));
            assert_eq!(node.operator().planned_obstacles().await, [down]);
        });
    }
}

#[test]
fn a_plan_warns_of_a_replacement_that_cannot_be_meant() {
    run(4, async |cluster, node| {
        cluster.join(4).await;
        wait(cluster, 5).await;
        let name = TestCluster::name_of;
        let obstacles_of = async |pairs: &[(u32, u32)]| {
            node.operator().clear_staged().await.unwrap();
            for (old, new) in pairs {
                let old = cluster.node(*old).await.node();
                let new = cluster.node(*new).await.node();
                cluster.stage(Wish::Replace { old, new, forced: false }).await.unwrap();
            }
            node.operator().plan().await.unwrap();
            node.operator().planned_obstacles().await
        };

        assert_eq!(obstacles_of(&[(3, 4)]).await, []);
        let swapped = PlanObstacle::ReplacementHasSlots { old: name(4), new: name(3) };
        assert_eq!(obstacles_of(&[(4, 3)]).await, [swapped]);
        assert_eq!(obstacles_of(&[(2, 4), (3, 4)]).await, [PlanObstacle::ReplacesSeveral(name(4))]);
        let chained = PlanObstacle::ReplacementLeaves { old: name(2), new: name(3) };
        assert_eq!(obstacles_of(&[(2, 3), (3, 4)]).await, [chained]);
    });
}

#[test]
fn a_plan_says_that_a_member_which_it_replaces_by_force_is_running() {
    run(4, async |cluster, node| {
        cluster.join(4).await;
        wait(cluster, 5).await;
        let old = cluster.node(3).await.node();
        let new = cluster.node(4).await.node();
        cluster.stage(Wish::Replace { old, new, forced: true }).await.unwrap();
        node.operator().plan().await.unwrap();
        let running = PlanObstacle::StillRunning(TestCluster::name_of(3));
        assert_eq!(node.operator().planned_obstacles().await, [running]);

        cluster.kill(3);
        wait(cluster, 20).await;
        assert_eq!(node.operator().planned_obstacles().await, []);
    });
}
