//! A cluster of whole simulated nodes, whose datagrams are counted.

use super::{PHASE, Rate, Traffic};
use futures_util::future::join_all;
use rondel_core::{
    ring::Bits,
    testing::{Link, Shape, Sim, TestCluster},
};
use rondel_dt::{Client, Config, DtVnode, Key};
use rondel_kv::{KvVnode, VnodeConfig};
use std::time::Duration;

/// Each node's pause between the writes that it coordinates.
const WRITE_EVERY: Duration = Duration::from_millis(200);
/// The ring has at least this many partitions per node.
const PARTITIONS_PER_NODE: u32 = 2;

/// Runs the phases on a cluster of `size` nodes. The crash and the join happen under writes.
///
/// # Errors
/// If a write fails outside the crash, or the cluster does not converge after it.
pub(super) fn measure(size: u32) -> anyhow::Result<Traffic> {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let bits = Bits::of_count((size * PARTITIONS_PER_NODE).next_power_of_two())?;
    let cluster = TestCluster::with_config(
        &sim,
        Shape { bits, ..Shape::of(size) },
        |node| node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(()),
        |_, config| config.exchange_every = Duration::from_secs(10),
    );
    sim.run_until(async {
        cluster.form().await;
        // Probes open a connection to two members a second.
        sim.sleep(PHASE + Duration::from_secs(size.into()) / 2).await;
        let idle = rate(&cluster, async { Ok(()) }).await?;
        let writes = rate(&cluster, write(&cluster, "steady", 0..size)).await?;
        cluster.kill(size - 1);
        // A write whose coordinator has crashed may end with an unknown outcome.
        let crash = rate(&cluster, async { write(&cluster, "crash", 0..size - 1).await.or(Ok(())) }).await?;
        cluster.start(size - 1);
        cluster.settle().await?;
        let joining = async {
            cluster.join(size).await;
            cluster.commit().await?;
            write(&cluster, "join", 0..size).await
        };
        Ok(Traffic { size, idle, writes, crash, join: rate(&cluster, joining).await? })
    })
}

/// Returns the traffic while `work` runs, and for at least [`PHASE`].
async fn rate(cluster: &TestCluster, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<Rate> {
    let control = cluster.control();
    let totals = || {
        let sent = cluster.nodes().into_iter().map(|node| control.net().sent(node));
        sent.fold((0, 0), |(datagrams, bytes), sent| (datagrams + sent.datagrams, bytes + sent.bytes))
    };
    let (began, before) = (control.elapsed(), totals());
    work.await?;
    control.sleep((began + PHASE).saturating_sub(control.elapsed())).await;
    let after = totals();
    Ok(Rate::of(after.0 - before.0, after.1 - before.1, cluster.shape().nodes, control.elapsed() - began))
}

/// Writes new keys through each of `nodes` for [`PHASE`], and then returns the first error.
async fn write(cluster: &TestCluster, bucket: &str, nodes: std::ops::Range<u32>) -> anyhow::Result<()> {
    let control = cluster.control();
    let until = control.elapsed() + PHASE;
    let through = async |node: u32| {
        let (client, mut outcome) = (Client::new(&cluster.node(node).await, Config::default()), Ok(()));
        while control.elapsed() < until {
            let key = Key::new("sets", bucket, format!("{node}-{:?}", control.elapsed()))?;
            outcome = outcome.and(client.set(key).add(["element"]).await.map(drop));
            control.sleep(WRITE_EVERY).await;
        }
        anyhow::Ok(outcome?)
    };
    join_all(nodes.map(through)).await.into_iter().collect()
}
