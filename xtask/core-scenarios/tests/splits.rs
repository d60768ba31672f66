//! Ring splits: requests and background work that began on the smaller ring stay correct.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use crate::counter::{Add, Count, Total};
use futures_util::future::join_all;
use rondel_core::{
    message,
    proto::Msg,
    request::{Need, Rows},
    ring::{Partition, position_of},
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::{BoxError, Ctx, Handle, Merged, Refusal, Registry, Scan, State, Storage, Vnode},
    wire,
};
use std::time::Duration;

const KEYS: u32 = 100;
/// Longer than failure detection takes.
const DETECTED: Duration = Duration::from_secs(12);

/// Stores blobs, and knows the partition that it was opened for.
struct Blobs(Partition);

#[wire]
struct Blob(Vec<u8>);

/// Writes a blob of this size, and returns the vnode's partition.
#[message(id = 1, reply = Partition, write)]
struct Fill {
    bytes: u32,
}

#[message(id = 2, reply = ())]
struct All {}

impl State for Blobs {
    type Item = Blob;

    fn merge(held: &Msg<Blob>, incoming: &Msg<Blob>) -> Merged<Blob> {
        if held.0.len() >= incoming.0.len() { Merged::Held } else { Merged::Incoming }
    }
}

impl Vnode for Blobs {
    const NAME: &'static str = "blobs";
    type Config = ();

    fn open((): &(), partition: Partition) -> Result<Self, BoxError> {
        Ok(Self(partition))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Fill>().scan::<All>();
    }
}

impl Handle<Fill> for Blobs {
    fn handle(&mut self, fill: &Msg<Fill>, ctx: &mut Ctx<'_, Blob>) -> Result<Partition, Refusal> {
        ctx.put(&Blob(vec![0; fill.bytes.to_native() as usize]));
        Ok(self.0)
    }
}

impl Scan<Blobs> for All {
    fn row(_: &Msg<Self>, _: &[u8], _: &Msg<Blob>) -> Option<()> {
        Some(())
    }
}

/// Runs a schedule on a cluster with 16 partitions. Anti-entropy is off, since it would repair what a schedule loses.
fn run<T>(nodes: u32, schedule: impl AsyncFnOnce(&TestCluster) -> T) -> T {
    let sim = Sim::new(52);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(nodes),
        |node| node.table::<Count>(Storage::Durable).service::<Blobs>(()).without_anti_entropy(),
        |_, config| config.lanes = 3,
    );
    let outcome = sim.run_until(async {
        cluster.form().await;
        // The voters follow the membership.
        sim.sleep(DETECTED).await;
        schedule(&cluster).await
    });
    assert_eq!(sim.panicked_work(), 0);
    outcome
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key-{number}"))
}

async fn add_to_all(cluster: &TestCluster, node: u32) {
    let counts = cluster.node(node).await.table::<Count>();
    for key in keys() {
        counts.update(key, Add { amount: 1 }).await.unwrap();
    }
}

/// Counts the keys whose total is not `expected`.
async fn wrong_totals(cluster: &TestCluster, node: u32, expected: u64) -> usize {
    let counts = cluster.node(node).await.table::<Count>();
    let totals = join_all(keys().map(async |key| counts.get(key, Total).await.unwrap())).await;
    totals.into_iter().filter(|total| *total != expected).count()
}

/// Writes blobs, and starts a scan that stalls for lack of a reader. The first partition takes several pages. Returns
/// the scan and the sorted keys.
async fn stalled_scan(cluster: &TestCluster) -> (Rows<()>, Vec<Vec<u8>>) {
    let blobs = cluster.node(0).await.service::<Blobs>();
    let is_in_first = |key: &String| position_of(&[key.as_bytes()]).0 >> 60 == 0;
    let large = (0..).map(|number| format!("large-{number}")).filter(is_in_first).take(20);
    let mut written = Vec::new();
    for (key, bytes) in large.map(|key| (key, 200_000)).chain(keys().map(|key| (key, 1))) {
        blobs.update(&key, Fill { bytes }).need(Need::All).await.unwrap();
        written.push(key.into_bytes());
    }
    written.sort();
    let scan = blobs.scan(&All {}).unwrap();
    cluster.control().sleep(Duration::from_secs(1)).await;
    (scan, written)
}

async fn sorted_keys(mut scan: Rows<()>) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    while let Some(page) = scan.next().await {
        keys.extend(page.unwrap().into_iter().map(|(key, _)| key.to_vec()));
    }
    keys.sort();
    keys
}

#[test]
fn a_scan_that_spans_two_splits_returns_every_key_once() {
    run(3, async |cluster| {
        let (scan, written) = stalled_scan(cluster).await;
        cluster.split(32).await.unwrap();
        cluster.settle().await.unwrap();
        cluster.split(128).await.unwrap();
        assert_eq!(sorted_keys(scan).await, written);
    });
}

#[test]
fn a_scan_finds_the_rows_that_its_node_hands_off_meanwhile() {
    run(3, async |cluster| {
        let (scan, written) = stalled_scan(cluster).await;
        for node in 3..6 {
            cluster.join(node).await;
        }
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        assert_eq!(sorted_keys(scan).await, written);
    });
}

#[test]
fn an_increment_that_is_retried_after_a_split_counts_once() {
    run(3, async |cluster| {
        let counts = cluster.node(0).await.table::<Count>();
        let requests: Vec<_> = keys().map(|key| (key, counts.new_request_id())).collect();
        let send = async || {
            for (key, id) in &requests {
                counts.update(key, Add { amount: 1 }).request_id(*id).await.unwrap();
            }
        };
        send().await;
        cluster.split(64).await.unwrap();
        send().await;
        assert_eq!(wrong_totals(cluster, 0, 1).await, 0);
    });
}

#[test]
fn writes_that_wait_in_stalled_lanes_during_a_split_count_once() {
    run(4, async |cluster| {
        cluster.kill(3);
        cluster.control().sleep(DETECTED).await;
        let counts = cluster.node(1).await.table::<Count>();
        cluster.control().hold_threads(1, Duration::from_millis(1_500));
        let adds = join_all(keys().map(async |key| counts.update(key, Add { amount: 1 }).await.unwrap()));
        tokio::join!(biased; adds, cluster.split(64)).1.unwrap();
        cluster.start(3);
        cluster.settle().await.unwrap();
        assert_eq!(wrong_totals(cluster, 3, 1).await, 0);
        assert_eq!(missing_rows(cluster, 3).await, 0);
    });
}

#[test]
fn a_child_gets_its_own_vnode() {
    run(3, async |cluster| {
        let blobs = cluster.node(0).await.service::<Blobs>();
        let partition = async || blobs.update("key", Fill { bytes: 1 }).await.unwrap().to_owned();
        assert_eq!(partition().await.bits().count(), 16);
        cluster.split(256).await.unwrap();
        cluster.settle().await.unwrap();
        let child = partition().await;
        assert!(child.bits().count() == 256 && child.contains(position_of(&[b"key"])));
    });
}

/// Counts the keys that a node owns and has no row for.
async fn missing_rows(cluster: &TestCluster, node: u32) -> usize {
    let rows = cluster.rows(node).await.unwrap();
    let is_held =
        |key: &str| rows.iter().any(|row| row.key == key && matches!(row.kind, RowKind::Item { .. }));
    keys()
        .filter(|key| cluster.owners_of(position_of(&[key.as_bytes()])).contains(&node) && !is_held(key))
        .count()
}

#[test]
fn hints_from_before_two_splits_reach_an_owner_that_missed_both() {
    run(4, async |cluster| {
        cluster.kill(2);
        cluster.control().sleep(DETECTED).await;
        add_to_all(cluster, 0).await;
        for partitions in [32, 128] {
            cluster.split(partitions).await.unwrap();
            cluster.control().sleep(DETECTED).await;
        }
        cluster.start(2);
        cluster.control().sleep(DETECTED * 2).await;
        assert_eq!(missing_rows(cluster, 2).await, 0);
        for node in cluster.nodes() {
            let rows = cluster.rows(node).await.unwrap();
            assert!(
                !rows.iter().any(|row| matches!(row.kind, RowKind::Hint { .. })),
                "node {node} has a hint"
            );
        }
    });
}

#[test]
fn hints_whose_holder_is_down_during_a_split_are_delivered() {
    run(5, async |cluster| {
        cluster.kill(4);
        cluster.control().sleep(DETECTED).await;
        add_to_all(cluster, 0).await;
        cluster.kill(3);
        cluster.start(4);
        cluster.control().sleep(DETECTED).await;
        cluster.split(64).await.unwrap();
        cluster.start(3);
        cluster.settle().await.unwrap();
        for node in cluster.nodes() {
            assert_eq!(missing_rows(cluster, node).await, 0, "node {node}");
        }
    });
}

#[test]
fn a_data_directory_from_before_a_split_is_rebuilt() {
    run(3, async |cluster| {
        let image = cluster.control().disk(2).snapshot();
        add_to_all(cluster, 0).await;
        cluster.split(64).await.unwrap();
        cluster.control().sleep(DETECTED * 2).await;
        cluster.kill(2);
        cluster.control().disk(2).restore(&image);
        cluster.start(2);
        cluster.settle().await.unwrap();
        assert_eq!(missing_rows(cluster, 2).await, 0);
        assert_eq!(wrong_totals(cluster, 2, 1).await, 0);
    });
}

#[test]
fn a_split_moves_no_slot_if_every_node_has_every_partition() {
    run(3, async |cluster| assert_eq!(cluster.split(256).await.unwrap().moves, 0));
}
