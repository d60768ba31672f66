//! Lost, rolled-back and corrupt replicas, and lost majorities.

use super::*;
use crate::counter::Count;
use rondel_core::{consensus::Wish, node::ChangeError, vnode::Storage};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

#[test]
fn a_rolled_back_owner_does_not_vote_until_it_is_rebuilt() {
    run(3, async |cluster| {
        let ([a, b, c], control) = (owners(cluster), cluster.control());
        set(cluster, a, 1).await;
        let image = control.disk(a).snapshot();
        cluster.isolate(c);
        wait(cluster, DETECTED).await;
        set(cluster, a, 2).await;
        wait(cluster, DETECTED).await;
        cluster.kill(a);
        control.disk(a).restore(&image);
        cluster.start(a);
        wait(cluster, DETECTED).await;
        cluster.kill(b);
        cluster.heal();
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, a).await, Err(RegisterError::Unavailable));
        cluster.start(b);
        cluster.settle().await.unwrap();
        cluster.kill(b);
        assert_eq!(get(cluster, a).await, Ok(Some(2)));
    });
}

#[test]
fn a_rebuild_does_not_resurrect_a_collected_key() {
    run(3, async |cluster| {
        let ([a, _, c], control) = (owners(cluster), cluster.control());
        set(cluster, a, 1).await;
        wait(cluster, DETECTED).await;
        let image = control.disk(c).snapshot();
        numbers(cluster, a).await.delete(KEY).await.unwrap();
        wait(cluster, COLLECTED).await;
        cluster.kill(c);
        control.disk(c).restore(&image);
        cluster.start(c);
        cluster.settle().await.unwrap();
        cluster.kill(a);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, c).await, Ok(None));
    });
}

#[test]
fn a_wiped_owner_is_rebuilt_from_a_majority() {
    run(3, async |cluster| {
        let [a, b, c] = owners(cluster);
        set(cluster, a, 1).await;
        set_without(cluster, a, b, 2).await;
        cluster.rejoin(a).await;
        cluster.settle().await.unwrap();
        cluster.kill(c);
        assert_eq!(get(cluster, a).await, Ok(Some(2)));
    });
}

#[test]
fn a_corrupt_row_does_not_count_as_absent_and_is_repaired() {
    run_with_values_in_log(3, async |cluster| {
        const VALUE: u64 = 0x5eed_f00d_cafe_d00d;
        let ([a, b, c], control) = (owners(cluster), cluster.control());
        cluster.node(a).await.enable_registers(3).await.unwrap();
        set_without(cluster, a, c, VALUE).await;
        cluster.node(a).await.shutdown().await;
        cluster.kill(a);
        let is_of_store = |path: &Path| path.iter().any(|part| part == "store");
        assert!(control.disk(a).flip_bits_of(&VALUE.to_le_bytes(), is_of_store) > 0);
        cluster.isolate(b);
        cluster.start(a);
        wait(cluster, DETECTED).await;
        assert_eq!(get(cluster, a).await, Err(RegisterError::Unavailable));
        cluster.heal();
        wait(cluster, DETECTED * 2).await;
        cluster.kill(b);
        assert_eq!(get(cluster, a).await, Ok(Some(VALUE)));
    });
}

#[test]
fn a_lost_majority_stays_unavailable_until_the_loss_is_accepted() {
    run(5, async |cluster| {
        let [a, b, c] = owners(cluster);
        set(cluster, a, 1).await;
        set_without(cluster, a, c, 2).await;
        let lost_token = numbers(cluster, a).await.set("other", &number(0)).await.unwrap();
        let ids = [cluster.node(a).await.node(), cluster.node(b).await.node()];
        cluster.give_up(a);
        cluster.give_up(b);
        wait(cluster, DETECTED).await;
        let operator = cluster.node(c).await;
        assert_eq!(get(cluster, c).await, Err(RegisterError::Unavailable));
        assert!(operator.operator().lost_registers().await.is_empty(), "members that are down may return");
        for node in ids {
            operator.operator().stage(Wish::Leave { node, forced: true }).await.unwrap();
        }
        let refused = cluster.commit().await;
        assert!(matches!(refused, Err(ChangeError::Refused(why)) if why.contains("--give-up-consistent")));
        let planned = operator.operator().planned_register_loss().await;
        assert_eq!(operator.operator().commit_accepting_loss(None).await.unwrap(), planned);
        cluster.settle().await.unwrap();
        assert_eq!(get(cluster, c).await, Ok(Some(1)), "the newest remaining value counts");
        assert!(set(cluster, c, 3).await >= lost_token + (1 << 39));
        assert!(operator.operator().lost_registers().await.is_empty());
    });
}

#[test]
fn two_rolled_back_owners_report_a_lost_majority() {
    run(5, async |cluster| {
        let ([a, b, c], control) = (owners(cluster), cluster.control());
        set(cluster, a, 1).await;
        let images = [a, b].map(|node| (node, control.disk(node).snapshot()));
        set(cluster, a, 2).await;
        wait(cluster, DETECTED).await;
        for (node, image) in images {
            cluster.kill(node);
            control.disk(node).restore(&image);
            cluster.start(node);
        }
        wait(cluster, DETECTED * 4).await;
        assert!(matches!(get(cluster, c).await, Err(RegisterError::LostMajority { .. })));
        let reported = cluster.node(a).await.operator().register_status().lost;
        assert!(!reported.is_empty());
        assert_eq!(cluster.node(c).await.operator().accept_register_loss().await.unwrap(), reported);
        cluster.settle().await.unwrap();
        assert_eq!(get(cluster, a).await, Ok(Some(2)));
    });
}

#[test]
fn anti_entropy_brings_an_owner_the_writes_that_it_has_missed() {
    run_with(
        3,
        |node| node,
        async |cluster| {
            let [a, _, c] = owners(cluster);
            cluster.node(a).await.enable_registers(3).await.unwrap();
            set_without(cluster, a, c, 1).await;
            assert_eq!(cluster.rows(c).await.unwrap().len(), 1);
        },
    );
}

#[test]
fn an_accepted_loss_leaves_the_keys_alone_that_have_a_majority() {
    run(3, async |cluster| {
        let ([a, b, _], control) = (owners(cluster), cluster.control());
        cluster.node(a).await.enable_registers(1).await.unwrap();
        set(cluster, a, 1).await;
        let image = control.disk(a).snapshot();
        numbers(cluster, a).await.delete(KEY).await.unwrap();
        wait(cluster, COLLECTED).await;
        cluster.kill(a);
        control.disk(a).restore(&image);
        cluster.start(a);
        wait(cluster, DETECTED * 4).await;
        assert!(!cluster.node(b).await.operator().accept_register_loss().await.unwrap().is_empty());
        cluster.settle().await.unwrap();
        cluster.kill(b);
        assert_eq!(get(cluster, a).await, Ok(None));
    });
}

#[test]
fn a_node_without_the_register_type_receives_no_slot() {
    let (sim, has_type) = (Sim::new(1), Arc::new(AtomicBool::new(true)));
    let is_added = has_type.clone();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| {
        let node = node.table::<Count>(Storage::Durable);
        if is_added.load(Relaxed) { node.register::<Number>() } else { node }
    });
    sim.run_until(async {
        cluster.form().await;
        set(&cluster, 0, 1).await;
        has_type.store(false, Relaxed);
        cluster.join(3).await;
        let planned = cluster.commit().await.unwrap().moves;
        wait(&cluster, DETECTED * 4).await;
        assert_eq!(
            cluster.node(0).await.operator().transfers().await.arriving.values().sum::<usize>(),
            planned
        );
        has_type.store(true, Relaxed);
        cluster.restart(3);
        cluster.settle().await.unwrap();
    });
}
