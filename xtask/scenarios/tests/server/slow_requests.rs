//! The slow request log names the cause, limits its rate, and leaves a healthy run as it was.

#![expect(clippy::unwrap_used, reason = "a failed request fails the test")]

use futures_util::future::join_all;
use rondel_core::{
    node::Builder,
    prelude::*,
    testing::{Link, Shape, Sim, TestCluster},
};
use rondel_server::admission::{Api, Outcome, RequestKind, SlowLog, SlowRequest};
use std::time::Duration;

#[wire]
#[derive(Default, Mergeable)]
struct Count {
    total: Counter,
}

#[table("count")]
impl Count {
    #[update(1)]
    fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.total.add(amount, ctx)
    }
}

const THRESHOLD: Duration = Duration::from_millis(100);
const DELAY: Duration = Duration::from_millis(300);

/// Writes the key `k` through node 0 after `fault`. Returns the log's entries, and the hash of the run.
fn run(
    threshold: Duration,
    writes: usize,
    fault: impl AsyncFnOnce(&TestCluster),
) -> (Vec<SlowRequest>, [u8; 32]) {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::new(&sim, Shape::of(3), |node: Builder| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let log = SlowLog::new(&node, threshold, &metrics::NoopRecorder);
        fault(&cluster).await;

        let began = node.env().now();
        join_all((0..writes).map(async |_| {
            let request = log.observe(Api::Pb, RequestKind::Write, began, None);
            request.run(write(&cluster, "k")).await;
            request.finish(Outcome::Ok, node.env().now() - began, None);
        }))
        .await;

        node.env().sleep(Duration::from_secs(3)).await;
        (log.latest(), cluster.control().trace_hash())
    })
}

async fn write(cluster: &TestCluster, key: &str) {
    let counts = cluster.node(0).await.table::<Count>();
    counts.add(key, 1).strict().need(Need::All).await.unwrap();
}

#[track_caller]
fn assert_cause_at_node_2(cause: &str, fault: impl AsyncFnOnce(&TestCluster)) {
    let (entries, _) = run(THRESHOLD, 1, fault);
    let [entry] = &entries[..] else { panic!("{entries:?}") };
    assert_eq!((&*entry.cause, &entry.cause_node), (cause, &Some(TestCluster::name_of(2))), "{entry:?}");
    assert_eq!(entry.replicas.iter().filter_map(|replica| replica.elapsed_ms).count(), 3);
}

#[test]
fn a_slow_disk_is_named() {
    assert_cause_at_node_2("disk", async |cluster| cluster.control().disk(2).set_slowness(500.0));
}

#[test]
fn a_slow_link_is_named() {
    let link = Link { latency_min: DELAY, latency_max: DELAY, ..Link::perfect() };
    assert_cause_at_node_2("network", async |cluster| cluster.control().net().set_link(0, 2, link));
}

#[test]
fn a_backlog_is_blamed_on_the_key_only_if_it_is_hot() {
    for (busy_key, cause) in [("k", "hot_key"), ("other", "queue")] {
        assert_cause_at_node_2(cause, async |cluster| {
            join_all((0..1_000).map(|_| write(cluster, busy_key))).await;
            // Work takes no virtual time, so load alone causes no backlog.
            cluster.control().hold_threads(2, DELAY);
        });
    }
}

#[test]
fn a_flood_of_slow_requests_gives_one_burst_of_entries() {
    let (entries, _) = run(THRESHOLD, 50, async |cluster| cluster.control().hold_threads(2, DELAY));
    assert_eq!(entries.len(), 10);
}

#[test]
fn observing_fast_requests_does_not_change_a_run() {
    let (entries, observed) = run(THRESHOLD, 20, async |_| {});
    let (_, unobserved) = run(Duration::ZERO, 20, async |_| {});
    assert_eq!((entries.len(), observed), (0, unobserved));
}
