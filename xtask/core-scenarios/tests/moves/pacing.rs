//! Ownership handoff of large slots: it yields to clients, and stray replica cleanup yields to it.

use rondel_core::{
    message,
    node::NodeConfig,
    proto::Msg,
    table::{Entry, Keyed, Update},
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::{Ctx, Refusal, Registry, Storage, Vnode as _},
    wire,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

const BLOB_BYTES: u32 = 40_000;
const SMALL_SLICE_BYTES: u64 = 256 << 10;

/// Bytes that only grow.
#[wire]
#[derive(Default, PartialEq)]
struct Blob {
    bytes: Vec<u8>,
}

#[message(id = 1, reply = u64, write)]
struct Grow {
    by: u32,
}

impl Entry for Blob {
    const NAME: &'static str = "blob";

    fn merge(&mut self, other: Self) {
        if other.bytes.len() > self.bytes.len() {
            *self = other;
        }
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Grow>();
    }
}

impl Update<Blob> for Grow {
    fn update(grow: &Msg<Self>, blob: &mut Blob, _: &mut Ctx<'_, Blob>) -> Result<u64, Refusal> {
        blob.bytes.extend_from_slice(&vec![7; usize::try_from(grow.by.to_native()).unwrap()]);
        Ok(blob.bytes.len() as u64)
    }
}

/// Returns three nodes with `blobs` large items, and a fourth that has joined and owns nothing yet.
async fn before_the_commit(sim: &Sim, blobs: u32, bytes_per_s: u64) -> TestCluster {
    let application = |node: rondel_core::node::Builder| node.table::<Blob>(Storage::Durable);
    let limit = move |_, config: &mut NodeConfig| config.transfer_bytes_per_s = bytes_per_s;
    let cluster = TestCluster::with_config(sim, Shape::of(3), application, limit);
    cluster.form().await;
    let table = cluster.node(0).await.table::<Blob>();
    for key in 0..blobs {
        table.update(format!("large-{key}"), Grow { by: BLOB_BYTES }).await.unwrap();
    }
    cluster.join(3).await;
    cluster.settle().await.unwrap();
    cluster
}

/// Returns how many items the first three nodes hold, and how many of those are stray replicas.
async fn items_and_strays(cluster: &TestCluster) -> (usize, usize) {
    let (mut items, mut strays) = (0, 0);
    for node in 0..3 {
        for row in cluster.rows(node).await.unwrap() {
            items += usize::from(matches!(row.kind, RowKind::Item { .. }));
            strays += usize::from(matches!(row.kind, RowKind::Item { owned: false, .. }));
        }
    }
    (items, strays)
}

#[test]
fn stray_replicas_are_deleted_after_the_last_large_slot_has_moved() {
    let sim = Sim::new(1);
    sim.run_until(async {
        let cluster = before_the_commit(&sim, 96, 1 << 20).await;
        let (before, _) = items_and_strays(&cluster).await;
        cluster.commit().await.unwrap();
        let mut strays_max = 0;
        loop {
            let (items, strays) = items_and_strays(&cluster).await;
            if cluster.node(3).await.operator().transfers().await.running.is_empty() && strays_max > 0 {
                break;
            }
            assert_eq!(items, before, "a replica was deleted during handoff");
            strays_max = strays_max.max(strays);
            sim.sleep(Duration::from_millis(200)).await;
        }
        assert!(strays_max > before / 12, "only {strays_max} replicas have waited");
        cluster.settle().await.unwrap();
        assert_eq!(items_and_strays(&cluster).await.1, 0);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn slots_move_in_small_slices_and_one_at_a_time_while_clients_are_active() {
    let sim = Sim::new(2);
    sim.run_until(async {
        let cluster = before_the_commit(&sim, 280, 1 << 40).await;
        let is_over = Arc::new(AtomicBool::new(false));
        for node in 0..3 {
            let table = cluster.node(node).await.table::<Blob>();
            let (control, is_over) = (cluster.control().clone(), is_over.clone());
            cluster.control().spawn("client", async move {
                for key in (0..32).cycle().take_while(|_| !is_over.load(Relaxed)) {
                    table.update(format!("small-{node}-{key}"), Grow { by: 1 }).await.unwrap();
                    control.sleep(Duration::from_millis(1)).await;
                }
            });
        }
        sim.sleep(Duration::from_secs(1)).await;
        cluster.commit().await.unwrap();
        let (joiner, mut received, mut later_slices) = (cluster.node(3).await, BTreeMap::new(), 0);
        // The new member may learn of the commit after the operator does.
        while joiner.operator().transfers().await.arriving.is_empty() {
            sim.sleep(Duration::from_millis(1)).await;
        }
        loop {
            let transfers = joiner.operator().transfers().await;
            if transfers.arriving.is_empty() {
                break;
            }
            let mut advanced = 0;
            for transfer in transfers.running {
                let before = received.insert(transfer.partition, transfer.bytes).unwrap_or(0);
                let slice = transfer.bytes.saturating_sub(before);
                assert!(slice <= SMALL_SLICE_BYTES + u64::from(BLOB_BYTES), "a slice has {slice} bytes");
                advanced += usize::from(before >= SMALL_SLICE_BYTES && slice > 0);
            }
            assert!(advanced <= 1, "{advanced} slots were fetched at once");
            later_slices += advanced;
        }
        assert!(later_slices >= 12, "only {later_slices} slices followed a first one");
        is_over.store(true, Relaxed);
        cluster.settle().await.unwrap();
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_plan_estimates_the_bytes_that_then_move() {
    let sim = Sim::new(3);
    sim.run_until(async {
        let cluster = before_the_commit(&sim, 96, 1 << 40).await;
        let planned = cluster.commit().await.unwrap().bytes;
        cluster.settle().await.unwrap();

        let rows = cluster.rows(3).await.unwrap();
        let items = rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. })).count();
        let moved = items as u64 * u64::from(BLOB_BYTES);
        assert!(planned.abs_diff(moved) < moved / 5, "planned {planned}, moved {moved}");
    });
}

#[test]
fn hinted_handoff_reads_only_one_message_ahead() {
    let sim = Sim::new(4);
    sim.run_until(async {
        let application = |node: rondel_core::node::Builder| node.table::<Blob>(Storage::Durable);
        let large_cache = |_, config: &mut NodeConfig| config.store.cache_bytes = 256 << 20;
        let cluster = TestCluster::with_config(&sim, Shape::of(2), application, large_cache);
        cluster.form().await;
        cluster.kill(1);
        sim.sleep(Duration::from_secs(15)).await;

        // Four megabytes in one partition.
        let keys = (0_u32..).map(|key| key.to_string());
        for key in keys.filter(|key| Keyed::<Blob>::position(key.as_bytes()).0 >> 56 == 0).take(100) {
            cluster.node(0).await.table::<Blob>().update(key, Grow { by: BLOB_BYTES }).await.unwrap();
        }
        cluster.node(0).await.shutdown().await;
        cluster.restart(0);
        let holder = cluster.node(0).await;

        // The holder's row cache shows how much it has read when the first item arrives.
        cluster.start(1);
        let received = || cluster.running(1).map_or(0, |node| node.status().store.stats.applied_bytes);
        while received() < u64::from(BLOB_BYTES) {
            sim.sleep(Duration::from_millis(1)).await;
        }
        let read = holder.status().store.stats.cache_bytes;
        assert!((400_000..2_500_000).contains(&read), "{read}");
    });
}
