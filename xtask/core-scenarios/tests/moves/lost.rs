//! Members that lose their disks, are replaced, or are removed while unreachable.

use super::{add, assert_totals, counters};
use crate::counter::{Add, Count, Total};
use futures_util::future::join;
use rondel_core::{
    Cluster,
    consensus::{PropertySet, Wish},
    node::{ChangeError, NodeConfig},
    proto::id::NodeId,
    request::Need,
    testing::{Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

#[test]
fn a_member_that_lost_its_disk_takes_its_place_again() {
    for lost in [0, 2] {
        let sim = Sim::new(21);
        let cluster = counters(&sim, 3);
        sim.run_until(async {
            cluster.form().await;
            add(&cluster, 1, 0..60).await;
            // The voters follow the membership within seconds: before, only the first could decide.
            sim.sleep(Duration::from_secs(10)).await;
            cluster.rejoin(lost).await;
            add(&cluster, 1, 0..60).await;
            cluster.node(lost).await.serving().await.unwrap();
            cluster.settle().await.unwrap();
            for other in (0..3).filter(|node| *node != lost) {
                cluster.kill(other);
            }
            sim.sleep(Duration::from_secs(10)).await;
            let alone = cluster.node(lost).await.table::<Count>();
            for key in 0..60 {
                let total = alone.get(format!("key-{key}"), Total);
                let total = total.need(Need::Count(1)).await.unwrap();
                assert_eq!(total, 2, "key {key} on node {lost} alone");
            }
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

#[test]
fn a_node_takes_over_exactly_the_slots_of_the_one_that_it_replaces() {
    let sim = Sim::new(22);
    let cluster = counters(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        add(&cluster, 1, 0..60).await;
        cluster.join(4).await;
        let (old, new) = (cluster.node(2).await.node(), cluster.node(4).await.node());
        cluster.stage(Wish::Replace { old, new, forced: false }).await.unwrap();
        let plan = cluster.commit().await.unwrap();
        assert_eq!(plan.moves, 12, "those of the old node, and no other");
        cluster.left(2).await;
        cluster.settle().await.unwrap();
        assert_totals(&cluster, 4, 0..60, 1).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_dead_member_is_taken_out_by_force_and_withdraws_when_it_returns() {
    let sim = Sim::new(23);
    let cluster = counters(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        add(&cluster, 1, 0..60).await;
        sim.sleep(Duration::from_secs(10)).await;
        let dead = cluster.node(3).await.node();
        cluster.kill(3);
        sim.sleep(Duration::from_secs(5)).await;
        add(&cluster, 1, 0..60).await;
        cluster.stage(Wish::Leave { node: dead, forced: true }).await.unwrap();
        cluster.commit().await.unwrap();
        cluster.give_up(3);
        cluster.settle().await.unwrap();
        assert_totals(&cluster, 0, 0..60, 2).await;
        let operator = cluster.node(0).await;
        let waited_for =
            || async { operator.operator().removed().await.iter().map(|it| it.node).collect::<Vec<_>>() };
        assert_eq!(waited_for().await, [dead], "it may have what nobody else has");
        operator.operator().forget_removed(dead).await.unwrap();
        assert_eq!(waited_for().await, []);
        assert!(matches!(operator.operator().forget_removed(dead).await, Err(ChangeError::Refused(_))));

        cluster.start(3);
        sim.sleep(Duration::from_secs(15)).await;
        let why = cluster.refusal(3).expect("it does not serve alone");
        assert!(why.contains("no longer a member of its cluster"), "{why}");
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Its slots were on their way to a new member, and stayed where they were.
#[test]
fn a_member_that_dies_while_its_slots_move_can_be_taken_out_by_force() {
    let sim = Sim::new(27);
    let application = |node: rondel_core::node::Builder| node.table::<Count>(Storage::Durable);
    let slowly = |_, config: &mut NodeConfig| config.transfer_bytes_per_s = 1;
    let cluster = TestCluster::with_config(&sim, Shape::of(4), application, slowly);
    sim.run_until(async {
        cluster.form().await;
        add(&cluster, 1, 0..200).await;
        cluster.join(4).await;
        cluster.commit().await.unwrap();
        sim.sleep(Duration::from_secs(1)).await;
        let dead = cluster.node(3).await.node();
        cluster.kill(3);
        sim.sleep(Duration::from_secs(60)).await;
        cluster.stage(Wish::Leave { node: dead, forced: true }).await.unwrap();
        cluster.commit().await.unwrap();
        let members = cluster.node(0).await.members().borrow().members.len();
        assert_eq!(members, 4, "the new one, and those that are left");
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Keeps writing through a node regardless of errors, and returns the acknowledged writes.
fn keep_writing(through: &Cluster) -> Arc<Mutex<Vec<String>>> {
    let done = Arc::new(Mutex::new(Vec::new()));
    for writer in 0..16 {
        let (counts, env, done) = (through.table::<Count>(), through.env().clone(), done.clone());
        through.env().spawn("writer", async move {
            for number in 0..u32::MAX {
                let key = format!("{writer}-{number}");
                match counts.update(&key, Add { amount: 1 }).await {
                    Ok(_) => done.lock().unwrap().push(key),
                    Err(_) => env.sleep(Duration::from_millis(50)).await,
                }
            }
        });
    }
    done
}

#[test]
fn a_member_that_was_taken_out_while_it_hung_acknowledges_nothing_alone() {
    for seed in 26..30 {
        let sim = Sim::new(seed);
        let cluster = counters(&sim, 4);
        sim.run_until(async {
            cluster.form().await;
            sim.sleep(Duration::from_secs(10)).await;
            let hangs = cluster.node(3).await;
            let done = keep_writing(&hangs);
            sim.sleep(Duration::from_millis(300)).await;
            cluster.pause(3);
            sim.sleep(Duration::from_secs(5)).await;
            cluster.stage(Wish::Leave { node: hangs.node(), forced: true }).await.unwrap();
            cluster.commit().await.unwrap();
            sim.sleep(Duration::from_secs(2)).await;
            cluster.resume(3);
            sim.sleep(Duration::from_secs(15)).await;
            assert!(cluster.refusal(3).is_some());
            cluster.give_up(3);
            cluster.settle().await.unwrap();
            let counts = cluster.node(0).await.table::<Count>();
            let done = done.lock().unwrap().clone();
            assert!(done.len() > 100, "{}", done.len());
            for key in done {
                assert_eq!(counts.get(&key, Total).need(Need::All).await.unwrap(), 1, "{key}, seed {seed}");
            }
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

/// The isolated node may accept writes, since it cannot know that the others continue without it.
#[test]
fn what_a_member_took_alone_before_it_was_taken_out_reaches_the_others() {
    for (seed, is_replaced) in [(30, false), (31, false), (32, true), (33, true)] {
        let sim = Sim::new(seed);
        let cluster = counters(&sim, 4);
        sim.run_until(async {
            cluster.form().await;
            add(&cluster, 1, 0..60).await;
            sim.sleep(Duration::from_secs(10)).await;
            cluster.isolate(3);
            sim.sleep(Duration::from_secs(12)).await;
            add(&cluster, 3, 0..60).await;
            let old = cluster.node(3).await.node();
            let wish = if is_replaced {
                cluster.join(4).await;
                Wish::Replace { old, new: cluster.node(4).await.node(), forced: true }
            } else {
                Wish::Leave { node: old, forced: true }
            };
            cluster.stage(wish).await.unwrap();
            cluster.commit().await.unwrap();
            sim.sleep(Duration::from_secs(5)).await;
            add(&cluster, 1, 0..60).await;
            cluster.heal();
            sim.sleep(Duration::from_secs(60)).await;
            assert!(cluster.refusal(3).is_some(), "it takes no requests");
            assert_eq!(cluster.rows(3).await.unwrap().len(), 0, "all of it is with the others");
            cluster.give_up(3);
            cluster.settle().await.unwrap();
            assert_totals(&cluster, 0, 0..60, 3).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

/// Three nodes, of which the first two have decided entries that the third, which is cut off, lacks. The third has then
/// recovered alone.
async fn recover_a_stale_member(cluster: &TestCluster) {
    cluster.form().await;
    cluster.control().sleep(Duration::from_secs(10)).await;
    cluster.isolate(2);
    cluster.control().sleep(Duration::from_secs(12)).await;
    let properties = cluster.node(0).await.properties_of("test");
    for name in ["a", "b", "c"] {
        let set = |_: Option<&PropertySet>| Ok::<_, ChangeError>(Some(PropertySet::new(1, vec![1])));
        properties.change(name, set).await.unwrap();
    }
    cluster.node(2).await.operator().recover().await.unwrap();
}

#[test]
fn a_lost_node_that_was_ahead_of_the_survivor_withdraws() {
    let sim = Sim::new(34);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        recover_a_stale_member(&cluster).await;
        [0, 1].into_iter().for_each(|node| cluster.kill(node));
        cluster.heal();
        cluster.start(0);
        sim.sleep(Duration::from_secs(20)).await;
        let why = cluster.refusal(0).expect("it must not acknowledge writes alone");
        assert!(why.contains("recovered while this node was away"), "{why}");
        assert_eq!(cluster.refusal(2), None);

        let survivor = cluster.node(2).await;
        let resolution = survivor.operator().resolve_fork(survivor.node(), false).await.unwrap();
        let dropped = resolution.dropped.iter().flat_map(|branch| &branch.differences);
        assert_eq!(dropped.filter(|difference| difference.name.starts_with("test/")).count(), 3);
        assert_eq!(resolution.to_restart, [TestCluster::name_of(0)]);
        cluster.restart(0);
        sim.sleep(Duration::from_secs(20)).await;
        assert_eq!((cluster.refusal(0), cluster.seen_up_by(0)), (None, vec![0, 2]));
    });
}

#[test]
fn a_majority_goes_on_when_a_stale_member_has_recovered_alone() {
    let sim = Sim::new(35);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        recover_a_stale_member(&cluster).await;
        cluster.heal();
        sim.sleep(Duration::from_secs(20)).await;
        assert_eq!([cluster.refusal(0), cluster.refusal(1)], [None, None]);
    });
}

type Numbered = Vec<(u32, NodeId)>;

/// Two of the three that vote, and the others.
async fn most_voters_and_the_others(cluster: &TestCluster) -> (Numbered, Numbered) {
    let voters = cluster.node(0).await.members().borrow().voters.clone();
    assert_eq!(voters.len(), 3);
    let (mut lost, mut left) = (Vec::new(), Vec::new());
    for number in 0..4 {
        let node = cluster.node(number).await.node();
        let of = if voters.contains(&node) && lost.len() < 2 { &mut lost } else { &mut left };
        of.push((number, node));
    }
    (lost, left)
}

/// Node 2 takes writes alone, and is frozen while node 1 recovers the cluster. Node 0 never returns.
async fn recover_without_a_frozen_survivor(cluster: &TestCluster) {
    let wait = || cluster.control().sleep(Duration::from_secs(15));
    cluster.form().await;
    wait().await;
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    wait().await;
    add(cluster, 2, 0..60).await;
    cluster.pause(2);
    cluster.start(1);
    wait().await;
    cluster.node(1).await.operator().recover().await.unwrap();
}

#[test]
fn a_survivor_that_was_frozen_during_a_recovery_hands_over_its_keys() {
    for is_removed in [false, true] {
        let sim = Sim::new(36);
        let cluster = counters(&sim, 3);
        sim.run_until(async {
            recover_without_a_frozen_survivor(&cluster).await;
            let operator = cluster.node(1).await;
            let members = operator.members().borrow().members.clone();
            let removed = if is_removed { &[0, 2][..] } else { &[0] };
            for name in removed.iter().map(|node| TestCluster::name_of(*node)) {
                let node = members.iter().find(|member| member.name == name).unwrap().node;
                operator.operator().stage(Wish::Leave { node, forced: true }).await.unwrap();
            }
            operator.operator().commit(Some(operator.operator().plan().await.unwrap().id)).await.unwrap();
            cluster.give_up(0);
            cluster.resume(2);
            sim.sleep(Duration::from_secs(90)).await;
            assert_eq!(cluster.refusal(2).is_some(), is_removed, "{:?}", cluster.refusal(2));
            cluster.kill(2);
            sim.sleep(Duration::from_secs(15)).await;
            let counts = operator.table::<Count>();
            for key in 0..60 {
                let total = counts.get(format!("key-{key}"), Total).need(Need::Count(1)).await;
                assert_eq!(total, Ok(1), "key {key}, removed: {is_removed}");
            }
        });
        assert_eq!(sim.panicked_work(), 0);
    }
}

/// The survivor has agreed to the recovery, and hangs before it adopts the new lineage.
#[test]
fn a_survivor_that_hangs_is_waited_for() {
    let sim = Sim::new(28);
    let cluster = counters(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let (lost, left) = most_voters_and_the_others(&cluster).await;
        lost.iter().for_each(|(number, _)| cluster.kill(*number));
        sim.sleep(Duration::from_secs(5)).await;
        let operator = cluster.node(left[0].0).await;
        // So that there is time between the two questions.
        cluster.control().disk(left[0].0).set_slowness(3_000.0);
        let hangs = async {
            sim.sleep(Duration::from_millis(50)).await;
            cluster.pause(left[1].0);
            sim.sleep(Duration::from_secs(8)).await;
            cluster.resume(left[1].0);
            cluster.control().disk(left[0].0).set_slowness(1.0);
        };
        let (recovered, ()) = join(operator.operator().recover(), hangs).await;
        assert_eq!(recovered.unwrap().survivors.len(), 2);
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.refusal(left[1].0), None);
        add(&cluster, left[1].0, 0..10).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// The first one that votes has the change and waits for its disk; the second is down.
#[test]
fn what_a_slow_voter_may_still_decide_is_not_said_to_have_failed() {
    let sim = Sim::new(29);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let mut nodes = Vec::new();
        for number in 0..3 {
            nodes.push((cluster.node(number).await.node(), number));
        }
        nodes.sort_unstable();
        let [(_, slow), (down, killed), (_, asked)] = nodes[..] else { unreachable!("there are three") };
        let operator = cluster.node(asked).await;
        operator.operator().stage(Wish::SetCapacity { node: down, capacity: 200 }).await.unwrap();
        operator.operator().clear_staged().await.unwrap();
        cluster.kill(killed);
        sim.sleep(Duration::from_secs(5)).await;
        cluster.control().disk(slow).set_slowness(1_000_000.0);
        let told =
            operator.operator().stage(Wish::SetCapacity { node: down, capacity: 200 }).await.unwrap_err();
        assert!(told.to_string().ends_with("a voter that was asked before may still commit it"), "{told}");
    });
}

#[test]
fn those_that_are_left_decide_again_when_most_voters_are_gone() {
    let sim = Sim::new(25);
    let cluster = counters(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        add(&cluster, 1, 0..60).await;
        sim.sleep(Duration::from_secs(10)).await;
        let (lost, left) = most_voters_and_the_others(&cluster).await;
        let operator = cluster.node(left[0].0).await;
        let needless = operator.operator().recover().await.unwrap_err().to_string();
        assert!(needless.contains("nothing to recover"), "{needless}");

        lost.iter().for_each(|(number, _)| cluster.kill(*number));
        sim.sleep(Duration::from_secs(5)).await;
        let leave = Wish::Leave { node: lost[0].1, forced: true };
        assert!(matches!(operator.operator().stage(leave).await, Err(ChangeError::Undecided(_))));
        let recovered = operator.operator().recover().await.unwrap();
        let ids = |of: &[(u32, NodeId)]| of.iter().map(|(_, node)| *node).collect::<BTreeSet<_>>();
        assert_eq!(recovered.survivors.into_iter().collect::<BTreeSet<_>>(), ids(&left));
        assert_eq!(recovered.lost.into_iter().collect::<BTreeSet<_>>(), ids(&lost));
        sim.sleep(Duration::from_secs(5)).await;
        add(&cluster, left[1].0, 0..60).await;

        // A lost node that is not ahead of the survivors rejoins them.
        cluster.start(lost[0].0);
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.refusal(lost[0].0), None);
        assert_eq!(cluster.seen_up_by(lost[0].0).len(), 3);
        cluster.kill(lost[0].0);
        sim.sleep(Duration::from_secs(15)).await;

        for (new, (old, of_old)) in (4..).zip(&lost) {
            cluster.give_up(*old);
            cluster.join(new).await;
            let new = cluster.node(new).await.node();
            cluster.stage(Wish::Replace { old: *of_old, new, forced: true }).await.unwrap();
        }
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        assert_totals(&cluster, 5, 0..60, 2).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// A change that was reported as failed must not be committed when the lost nodes return.
#[test]
fn what_could_not_be_decided_is_not_staged_once_the_voters_are_back() {
    let sim = Sim::new(26);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let operator = cluster.node(0).await;
        let [one, other] = [cluster.node(1).await.node(), cluster.node(2).await.node()];
        // The first change of a cluster also raises its format, which takes all members.
        operator.operator().stage(Wish::SetCapacity { node: one, capacity: 200 }).await.unwrap();
        operator.operator().clear_staged().await.unwrap();
        for wait in [Duration::ZERO, Duration::from_secs(5)] {
            cluster.kill(1);
            cluster.kill(2);
            sim.sleep(wait).await;
            let began = sim.elapsed();
            let told = operator
                .operator()
                .stage(Wish::Leave { node: one, forced: true })
                .await
                .unwrap_err()
                .to_string();
            assert!(told.contains("most of the voters") && told.contains("node-1, node-2"), "{told}");
            assert!(told.ends_with("nothing was changed"), "{told}");
            assert!(sim.elapsed() - began < Duration::from_secs(10), "nobody waits for what can't come");
            cluster.start(1);
            cluster.start(2);
            sim.sleep(Duration::from_secs(30)).await;
            let wish = Wish::SetCapacity { node: other, capacity: 200 };
            operator.operator().stage(wish.clone()).await.unwrap();
            assert_eq!(operator.operator().staged().await, [wish]);
            operator.operator().clear_staged().await.unwrap();
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn what_is_so_already_is_refused_and_takes_back_what_was_staged_about_it() {
    let sim = Sim::new(27);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let operator = cluster.node(0).await;
        let node = operator.node();
        let share = |capacity| Wish::SetCapacity { node, capacity };
        assert!(matches!(operator.operator().stage(share(100)).await, Err(ChangeError::Refused(_))));
        operator.operator().stage(share(200)).await.unwrap();
        operator.operator().stage(share(100)).await.unwrap();
        assert_eq!(operator.operator().staged().await, []);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_member_plans_and_commits_what_the_others_have_decided_without_it() {
    let sim = Sim::new(24);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let first = cluster.node(0).await;
        let late = cluster.node(2).await;

        cluster.isolate(2);
        first.operator().stage(Wish::SetReplicas { replicas: 5 }).await.unwrap();
        assert!(late.operator().staged().await.is_empty());
        cluster.heal();
        let outdated = late.operator().plan().await.unwrap();

        cluster.isolate(2);
        first.operator().plan().await.unwrap();
        assert_eq!(late.operator().planned().await.unwrap().id, outdated.id);
        cluster.heal();
        late.operator().commit(None).await.unwrap();
    });
}

#[test]
fn what_can_not_be_is_refused_with_the_reason() {
    let sim = Sim::new(24);
    let cluster = counters(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let operator = cluster.node(0).await;
        let refused = |outcome: Result<_, ChangeError>, word: &str| match outcome {
            Err(ChangeError::Refused(why)) => assert!(why.contains(word), "{why}"),
            other => panic!("{word}: {other:?}"),
        };
        refused(operator.operator().plan().await.map(drop), "nothing to plan");
        refused(operator.operator().commit(None).await, "no plan");
        let leaver = cluster.node(1).await.node();
        operator.operator().stage(Wish::Leave { node: leaver, forced: false }).await.unwrap();
        refused(operator.operator().plan().await.map(drop), "2 members would be left for 3 replicas");
        operator.operator().clear_staged().await.unwrap();
        refused(operator.operator().stage(Wish::SetReplicas { replicas: 2 }).await, "can only get more");
        operator.operator().stage(Wish::SetReplicas { replicas: 5 }).await.unwrap();
        let early = operator.operator().plan().await.unwrap();
        assert!(early.under_replicated > 0, "its copies are made when others join");
        operator.operator().clear_staged().await.unwrap();

        cluster.join(3).await;
        let plan = operator.operator().plan().await.unwrap();
        cluster.join(4).await;
        refused(operator.operator().commit(Some(plan.id)).await, "stale");
        let counts = operator.table::<Count>();
        counts.update("still", Add { amount: 1 }).await.unwrap();
    });
    assert_eq!(sim.panicked_work(), 0);
}
