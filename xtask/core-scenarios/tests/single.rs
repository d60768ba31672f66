//! A single node: acknowledged writes survive a restart.

use crate::counter::{Add, Count, Total};
use rondel_core::{
    Cluster,
    env::Env,
    node::{Carries, NodeConfig},
    testing::{CrashMode, Shape, Sim, TestCluster, check_entry_laws},
    vnode::Storage,
};
use std::{fs, sync::Arc, time::Duration};

#[test]
fn a_single_node_keeps_what_it_acknowledged_over_a_crash() {
    let sim = Sim::new(11);
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let counts = cluster.node(0).await.table::<Count>();
        assert_eq!(counts.update("k", Add { amount: 2 }).await.unwrap(), 2);
        assert_eq!(counts.update("k", Add { amount: 3 }).await.unwrap(), 5);
        assert_eq!(counts.get("k", Total).await.unwrap(), 5);
        assert_eq!(counts.get("other", Total).await.unwrap(), 0);
        cluster.crash(0, CrashMode::LoseAll);
        cluster.start(0);
        cluster.settle().await.unwrap();
        let counts = cluster.node(0).await.table::<Count>();
        assert_eq!(counts.get("k", Total).await.unwrap(), 5);
    });
}

#[test]
fn the_counter_of_these_tests_obeys_the_laws_of_an_entry() {
    check_entry_laws(&Count::samples());
}

/// What says what links carry, and holds its node for that.
struct Holds {
    _node: Cluster,
    _while_there: Arc<()>,
}

impl Carries for Holds {
    fn settings(&self) -> &[&'static str] {
        &[]
    }

    fn slots(&self, _: &str, _: &[u8]) -> Option<u8> {
        None
    }
}

#[test]
fn nothing_of_a_node_that_keeps_links_is_left_when_it_is_gone() {
    let (sim, is_there) = (Sim::new(12), Arc::new(()));
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        node.keep_links(Arc::new(Holds { _node: node.clone(), _while_there: is_there.clone() }));
        sim.sleep(Duration::from_secs(1)).await;
        assert_eq!(Arc::strong_count(&is_there), 2);
        drop(node);
        cluster.kill(0);
    });
    assert_eq!(Arc::strong_count(&is_there), 1);
}

/// With a real runtime: a thread that outlives it panics over its timers.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "lists threads in /proc")]
fn a_node_that_has_stopped_leaves_no_lane() {
    let lanes = || {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        names.filter(|name| name.starts_with("rondel-lane")).count()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (env, folder) = (Env::production(), tempfile::tempdir().unwrap());
        let config = NodeConfig::new(folder.path(), "alone");
        let cluster =
            Cluster::builder(env.clone(), config).table::<Count>(Storage::Durable).start().await.unwrap();
        cluster.serving().await.unwrap();
        assert_ne!(lanes(), 0);
        cluster.shutdown().await;
        // The system takes a moment to end a thread that has nothing to do any more.
        for _ in 0..1_000 {
            if lanes() == 0 {
                return;
            }
            env.sleep(Duration::from_millis(10)).await;
        }
        panic!("{} lanes are left", lanes());
    });
}
