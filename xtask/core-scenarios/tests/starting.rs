//! Startup follows one sequence of steps, whatever the node learns meanwhile.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use crate::counter::{Add, Count};
use futures_util::future::join_all;
use rondel_core::{
    consensus::PropertySet,
    node::ChangeError,
    table::Keyed,
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::Storage,
};
use std::{cell::Cell, time::Duration};

/// Longer than failure detection takes.
const MISSED: Duration = Duration::from_secs(12);
/// Enough that the node counts its hints for a while.
const HINTS: u32 = 3_000;
const AT_ONCE: u32 = 200;

async fn count(cluster: &TestCluster, node: u32, keys: impl Iterator<Item = String>) {
    let counts = cluster.node(node).await.table::<Count>();
    for made in join_all(keys.map(|key| counts.update(key, Add { amount: 1 }).into_future())).await {
        made.unwrap();
    }
}

/// The hints that a node has, and how many it says that it has. The first are counted first, and only grow here.
async fn hints(cluster: &TestCluster, node: u32) -> (u64, u64) {
    let rows = cluster.rows(node).await.unwrap();
    let there = rows.iter().filter(|row| matches!(row.kind, RowKind::Hint { .. })).count() as u64;
    (there, cluster.running(node).unwrap().status().hints.iter().map(|(_, hints)| hints).sum())
}

#[test]
fn hints_are_counted_once_however_much_is_decided_meanwhile() {
    let sim = Sim::new(101);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        // Until then the first node is the only voter.
        sim.sleep(MISSED).await;
        cluster.kill(2);
        sim.sleep(MISSED).await;
        for first in (0..HINTS).step_by(AT_ONCE as usize) {
            count(&cluster, 1, (first..first + AT_ONCE).map(|key| format!("before-{key}"))).await;
        }
        cluster.restart(0);
        let over = Cell::new(false);
        let decide = async {
            let properties = cluster.node(1).await.properties::<Keyed<Count>>();
            for number in 0..40_u8 {
                let change =
                    |_: Option<&PropertySet>| Ok::<_, ChangeError>(Some(PropertySet::new(1, vec![number])));
                properties.change("n", change).await.unwrap();
            }
            sim.sleep(Duration::from_secs(1)).await;
            over.set(true);
        };
        let write = async {
            for round in 0_u32.. {
                if over.get() {
                    break;
                }
                count(&cluster, 1, (0..20).map(|key| format!("{round}-{key}"))).await;
            }
        };
        let look = async {
            while !over.get() {
                if cluster.answers_members(0) {
                    let (there, said) = hints(&cluster, 0).await;
                    assert!(said >= there, "it has {there} hints, and says {said}");
                }
                sim.sleep(Duration::from_millis(5)).await;
            }
            let (there, _) = hints(&cluster, 0).await;
            assert!(there > u64::from(HINTS) / 4, "it has {there} hints");
        };
        tokio::join!(biased; decide, write, look);
    });
    assert_eq!(sim.panicked_work(), 0);
}
