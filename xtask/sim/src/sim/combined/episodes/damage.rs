//! Episodes that damage the same data on several nodes.
//!
//! Damage costs only the rows that no node has intact. What is lost is reported as lost, never reads as "not found", and
//! comes back with a restore.

use crate::sim::combined::{
    archive,
    backup::Backup,
    client::Contract,
    driver::Driver,
    loss::Loss,
    site::{CheckResult, DETECTION, eventually, failed},
    workloads::s3::damaged_keys,
};
use rondel_core::{
    register::Register as _,
    testing::{RowKind, Spoil, StoredRow},
    vnode::Vnode as _,
};
use rondel_kv::{ConsistentObject, KvVnode};

/// The service of S3's chunks.
const CHUNKS: &str = "s3-chunks";
/// The data file of each half of the ring.
const DATA_FILES: [&str; 2] = ["rows-000.redb", "rows-001.redb"];
const DAMAGED: Contract = Contract { allows_damage: true, ..Contract::DEFAULT };

impl Driver {
    /// Flips one bit in a block on every node, or ruins blocks of one node. Nothing may be lost.
    pub(super) async fn corrupt_blocks(&mut self) -> CheckResult {
        let mut nodes = self.shuffled_nodes();
        let bits = self.pick(&[1, 1, 8]);
        if bits > 1 {
            nodes.truncate(1);
        }
        // Each half of the ring has one data file.
        let half = self.rng.below(2);
        let service = self.pick(&[KvVnode::NAME, KvVnode::NAME, ConsistentObject::NAME, "s3-heads", CHUNKS]);
        let mut targets = Vec::new();
        for node in &nodes {
            let mut rows = self.items(*node).await?;
            self.rng.shuffle(&mut rows);
            rows.sort_by_key(|row| (row.position.0 >> 63 != half, row.service != service));
            targets.extend(rows.into_iter().next().map(|row| (*node, row)));
        }

        self.site.stop(&nodes).await;
        for (node, row) in targets {
            if !self.site.cluster.corrupt_block(node, &row, bits) {
                return Err(format!("node {node} has shut down without flushing {row:?}"));
            }
        }
        self.site.start(&nodes);
        self.with_clients(Contract::OWNERS, async |driver| {
            driver.read_everything(&nodes, Contract::OWNERS).await?;
            driver.control.sleep(DETECTION).await;
            Ok(())
        })
        .await
    }

    pub(super) async fn lose_range(&mut self) -> CheckResult {
        self.back_up().await?;
        let nodes = self.site.cluster.nodes();
        let half = self.rng.index(DATA_FILES.len());
        let file = DATA_FILES[half];
        let spared = self.site.spared_rows(|position| position.0 >> 63 != half as u64).await?;
        self.site.stop(&nodes).await;
        self.site.ledger().loss =
            Some(Loss { at: self.control.elapsed(), spared, leaves_replica: false, salvaged_at: None });
        for node in &nodes {
            self.control.disk(*node).spoil(Spoil::Remove, |path| path.ends_with(file));
        }
        self.site.start(&nodes);

        self.control.sleep(DETECTION).await;
        self.read_everything(&nodes, DAMAGED).await?;
        eventually(&self.control, async || {
            self.node_with_lost_range().ok_or("no node reports the loss".into())
        })
        .await?;

        self.site.ledger().bank.has_accepted_loss = true;
        self.accept_lost_ranges().await?;
        self.accept_lost_registers().await?;
        self.site.settle().await?;

        let operator = self.any_node().await?;
        self.last_backup().restore(&self.site, &operator, self.rng.chance(0.5)).await?;
        let table = self.last_backup().table;
        // The restored values share no history with the old backup, so a cluster restored from that could not be linked.
        self.back_up().await?;

        // The table is restored only after the episode.
        self.backup.iter_mut().for_each(|backup| backup.table = table.clone());
        Ok(())
    }

    pub(super) async fn lose_chunk(&mut self) -> CheckResult {
        self.back_up().await?;
        let nodes = self.site.cluster.nodes();
        let half = self.rng.below(2);
        let mut lost = Vec::new();
        for number in &nodes {
            let node = self.site.node(*number).await?;
            let chunks = self.items(*number).await?.into_iter().filter(|row| row.service == CHUNKS);
            lost.extend(chunks.filter(|row| row.position.0 % 2 == half).map(|row| (node.clone(), row)));
        }
        // All replicas vanish at one instant, or anti-entropy would repair them.
        for (node, row) in lost {
            node.cluster.forget_row(&row).map_err(failed("removing a chunk"))?;
        }

        self.read_everything(&nodes, DAMAGED).await?;
        let node = self.any_node().await?;
        let damaged = damaged_keys(&node).await?;
        let mut skipped = Backup::create(&self.site, &node, false).await?.checked(&self.site)?.skipped;
        skipped.retain(|[_, bucket, _]| bucket != archive::BUCKET);
        if !skipped.iter().map(|[.., key]| key.clone()).eq(damaged.iter().map(ToString::to_string)) {
            return Err(format!("the S3 objects {damaged:?} are damaged, and a backup skips {skipped:?}"));
        }
        self.last_backup().restore(&self.site, &node, self.rng.chance(0.5)).await
    }

    /// Runs `store accept-loss` on the nodes that report a lost range, until no store has a gap.
    pub(super) async fn accept_lost_ranges(&self) -> CheckResult {
        eventually(&self.control, async || {
            if let Some(node) = self.node_with_lost_range() {
                self.site.cluster.accept_loss(node).await;
            }
            for number in self.site.cluster.nodes() {
                if self.site.node(number).await?.cluster.status().store.stats.gap_ppm > 0 {
                    return Err(format!("node {number} neither rebuilds its lost range nor reports it"));
                }
            }
            Ok(())
        })
        .await
    }

    /// Runs `cluster accept-loss`.
    pub(super) async fn accept_lost_registers(&mut self) -> CheckResult {
        self.control.sleep(DETECTION).await;
        let operator = self.any_node().await?;
        let accept = async || {
            operator.cluster.operator().accept_register_loss().await.map_err(failed("accepting the loss"))
        };
        eventually(&self.control, accept).await.map(drop)
    }

    fn node_with_lost_range(&self) -> Option<u32> {
        let cluster = &self.site.cluster;
        cluster
            .nodes()
            .into_iter()
            .find(|node| cluster.running(*node).is_some_and(|it| !it.operator().lost_ranges().is_empty()))
    }

    /// Returns the name of one of a simulated store's data files.
    pub(super) fn pick_data_file(&mut self) -> &'static str {
        self.pick(&DATA_FILES)
    }

    /// Returns the rows that a node stores as an owner.
    async fn items(&self, node: u32) -> CheckResult<Vec<StoredRow>> {
        let mut rows = self.site.cluster.rows(node).await.map_err(failed("listing rows"))?;
        rows.retain(|row| matches!(row.kind, RowKind::Item { owned: true, .. }));
        Ok(rows)
    }
}
