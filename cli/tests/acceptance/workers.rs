//! A worker that panics on a real node is reported, and is restarted or takes the node out of service.
//!
//! The binary has no worker that panics on demand. So the node runs in the test's process, which adds such workers.

use crate::harness::{Http, eventually, finds, free_addresses, json, rondel};
use rondel_core::env::Env;
use rondel_node::{
    Node, StartingNode, StopReason,
    config::{Config, Layers},
};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

const PAGE: &str = include_str!("../../../docs/reference/metrics.md");

async fn start(dir: &Path, admin: &str, pb: &str) -> Node {
    let mut layers = Layers::defaults();
    layers.assignment(&format!("node.dir={}", dir.display()));
    layers.assignment(&format!("listen.admin={admin}"));
    layers.assignment(&format!("listen.pb={pb}"));
    for listener in ["http", "cluster", "bulk"] {
        layers.assignment(&format!("listen.{listener}=127.0.0.1:0"));
    }

    let config = Config::from_layers(layers).unwrap();
    let starting = StartingNode::new(&Env::production(), config, rondel_import::read_text).unwrap();
    let node = starting.start().await.unwrap();
    node.cluster().serving().await.unwrap();
    node
}

#[test]
fn a_panic_restarts_a_worker_and_an_essential_one_takes_the_node_out_of_service() {
    let dir = tempfile::tempdir().unwrap();
    let [admin, pb] = free_addresses();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(start(dir.path(), &admin, &pb));
    let env = node.cluster().env();
    let flags = ["--admin", &admin];
    let status = |more: &[&str]| rondel(["status"].iter().chain(&flags).chain(more));

    // The page's generator has found every worker.
    let listing = json(&status(&["--workers", "--format", "json"]).ok());
    let workers = listing["nodes"][node.cluster().name()].as_array().unwrap();
    assert!(workers.iter().any(|worker| worker["name"] == "hinted-handoff"), "{listing}");
    for worker in workers {
        assert!(PAGE.contains(&format!("`{}`", worker["name"].as_str().unwrap())), "{worker}");
        assert_eq!(worker["state"], "healthy", "{worker}");
    }

    let runs = Arc::new(AtomicU32::new(0));
    env.worker("flaky").spawn(runs.clone(), |runs| async move {
        assert!(runs.fetch_add(1, Ordering::Relaxed) >= 2, "a bug in the first runs");
    });
    eventually("a third run", || (runs.load(Ordering::Relaxed) == 3).then_some(()));

    finds(&flags, "worker-restarted", &["flaky", "a bug in the first runs"]);
    assert!(status(&[]).ok().contains("has restarted its worker flaky"));
    assert!(status(&["--workers"]).ok().contains("a bug in the first runs"));
    let metrics = Http::connect(&admin).get("/metrics").text();
    for series in
        [r#"panics_total{worker="flaky"} 2"#, r#"healthy{worker="flaky"} 0"#, r#"healthy{worker="gossip"} 1"#]
    {
        assert!(metrics.contains(&format!("\nrondel_core_worker_{series}\n")), "{series}: {metrics}");
    }
    rondel(["kv", "set", "b", "k", "v", "--hosts", &pb]).ok();
    rondel(["feed", "create", "f", "b", "--hosts", &pb]).ok();

    // The node takes these samples once a second.
    let stuck = env.worker("stuck").watch(std::future::pending::<()>());
    (0..300).for_each(|_| env.sample_workers());
    finds(&flags, "worker-hung", &["stuck", "makes no progress"]);
    drop(stuck);

    env.worker("vital").spawn_essential(async { panic!("a broken invariant") });

    finds(&flags, "worker-stopped", &["out of service", "vital", "a broken invariant"]);
    let health =
        eventually("a failed health check", || Some(status(&["--health"])).filter(|it| it.code != Some(0)));
    health.fails(1, &["the worker `vital` has panicked"]);
    assert_ne!(rondel(["kv", "set", "b", "k", "w", "--hosts", &pb]).code, Some(0));

    // The feed is healthy, and the advice for a failing one would drop a change.
    let advice = rondel(["doctor"].iter().chain(&flags)).out;
    assert!(advice.contains("vital") && !advice.contains("feed skip"), "{advice}");
    runtime.block_on(node.stop(StopReason::Requested));
}
