//! Starved machines and floods of writes. The [recovery oracle](super::recovery) judges the cluster afterwards, on machines
//! and links that are still slow.
//!
//! Every acknowledged write of a flood must get three replicas.

use super::{
    client::Contract,
    disturbances::Disturbance,
    driver::Driver,
    node::Node,
    site::{CheckResult, failed},
};
use futures_util::future::join_all;
use rondel_core::testing::RowKind;
use rondel_dt::Key;
use std::{sync::Arc, time::Duration};

/// The cores of a machine that is slow but sufficient, and of those that are starved.
const CORES: f64 = 0.25;
const STARVED_CORES: [f64; 3] = [0.000_5, 0.002, 0.01];
const STARVATION: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(15));

const BUCKET: &str = "flooded";
/// The bandwidth of each node during a flood. QUIC buffers up to 4 MiB for each peer, which must drain within the recovery.
const BYTES_PER_S: u64 = 3_000_000;
const FLOOD_TIME: Duration = Duration::from_secs(3);
/// Each element of a set has this many bytes. A write adds a few, or enough to count as large.
const ELEMENT_BYTES: usize = 4 << 10;
const ELEMENTS: [usize; 2] = [4, 17];
/// The most copies of a write that cross the network on average: a forward, two replicas, and a hint with its delivery.
const COPIES_MAX: u64 = 5;

impl Driver {
    /// Starves some or all machines while clients use every service.
    pub(super) async fn starve(&mut self) -> CheckResult {
        let mut starved = self.shuffled_nodes();
        starved.truncate(self.pick(&[1, 2, usize::MAX, usize::MAX]));
        let cores = self.pick(&STARVED_CORES);
        let duration = self.rng.between(STARVATION.0, STARVATION.1);
        let began = self.control.elapsed();
        self.run.note_disturbance(Disturbance::Pause, began..=began + duration);

        let starvation = async |driver: &mut Self| {
            driver.limit_cpus(&starved, Some(cores));
            driver.control.sleep(duration).await;
            driver.limit_cpus(&driver.site.cluster.nodes(), Some(CORES));
            Ok(())
        };
        let checked = async {
            self.with_clients(Contract::OWNERS, starvation).await?;
            self.site.check_recovery().await?;
            self.limit_cpus(&self.site.cluster.nodes(), None);
            self.checkpoint().await
        };
        checked
            .await
            .map_err(|violation| format!("with {cores} cores on {starved:?} for {duration:?}: {violation}"))
    }

    /// Writes several times what the links carry. The data stays, so this comes last.
    pub(super) async fn flood(&mut self) -> CheckResult {
        let times = self.pick(&[2, 4, 10]);
        let elements = self.pick(&ELEMENTS);
        let flooded = self.flood_with(times, elements).await;
        flooded.map_err(|violation| {
            format!("at {times} times the capacity, with {elements} elements: {violation}")
        })
    }

    async fn flood_with(&mut self, times: u64, elements: usize) -> CheckResult {
        let site = self.site.clone();
        let net = self.control.net();
        let mut nodes = Vec::new();
        for number in site.cluster.nodes() {
            nodes.push(site.node(number).await?);
            net.limit_bandwidth(number, Some(BYTES_PER_S));
        }
        self.limit_cpus(&site.cluster.nodes(), Some(CORES));
        let sent_bytes = || nodes.iter().map(|node| net.sent(node.number).bytes).sum::<u64>();
        let sent_before = sent_bytes();

        // Each write is copied to two other nodes.
        let write_bytes = (elements * ELEMENT_BYTES) as u64;
        let per_s = times * BYTES_PER_S * nodes.len() as u64 / (2 * write_bytes);
        let count = u32::try_from(per_s * FLOOD_TIME.as_secs()).map_err(failed("counting writes"))?;
        let writes = (0..count).zip(nodes.iter().cycle()).map(|(number, node)| {
            let due = self.control.sleep(FLOOD_TIME * number / count);
            let node = node.clone();
            async move {
                due.await;
                write(node, number, elements).await
            }
        });
        let ended = async {
            site.run.control.sleep(FLOOD_TIME).await;
            site.check_recovery().await
        };
        let (written, recovered) = tokio::join!(join_all(writes), ended);
        recovered?;

        site.settle().await?;
        site.until_replicas_agree().await?;
        let stored = self.count_flood_rows().await? / 3;
        let acknowledged = written.iter().filter(|is_written| **is_written).count() as u64;
        let copies = (sent_bytes() - sent_before) / (write_bytes * stored.max(1));
        match (stored >= acknowledged, copies <= COPIES_MAX) {
            (false, _) => {
                Err(format!("{acknowledged} writes were acknowledged, and {stored} have three replicas"))
            }
            (_, false) => {
                Err(format!("the cluster has not recovered cheaply: it has sent each write {copies} times"))
            }
            (true, true) => Ok(()),
        }
    }

    async fn count_flood_rows(&self) -> CheckResult<u64> {
        let mut count = 0;
        for node in self.site.cluster.nodes() {
            let rows = self.site.cluster.rows(node).await.map_err(failed("listing rows"))?;
            let owned = rows.iter().filter(|row| matches!(row.kind, RowKind::Item { owned: true, .. }));
            count += owned
                .filter(|row| row.key.windows(BUCKET.len()).any(|it| it == BUCKET.as_bytes()))
                .count() as u64;
        }
        Ok(count)
    }

    fn limit_cpus(&self, nodes: &[u32], cores: Option<f64>) {
        nodes.iter().for_each(|node| self.control.limit_cpu(*node, cores));
    }
}

/// Writes a new set, and returns whether that was acknowledged.
async fn write(node: Arc<Node>, number: u32, elements: usize) -> bool {
    let key = Key::new("default", BUCKET, number.to_string()).expect("the names are short");
    let elements = (0..elements).map(|element| format!("{element:0ELEMENT_BYTES$}"));
    node.dt.set(key).add(elements).await.is_ok()
}
