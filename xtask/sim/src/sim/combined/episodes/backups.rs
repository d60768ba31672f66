//! Episodes that make backups and restore them.
//!
//! A backup either fails or holds every acknowledged write. A restore gives exactly the backup's values, however often it
//! is repeated, and no fencing token goes back.

use crate::sim::combined::{
    backup::Backup,
    client::Contract,
    driver::{Driver, check},
    site::{CheckResult, DETECTION, Site, eventually},
    workloads::KEYS,
};
use futures_util::future::try_join;
use rondel_core::{ring::Bits, testing::Shape};
use rondel_server::backup::TOKEN_MARGIN;
use std::{sync::Arc, time::Duration};

/// The first node number of a cluster that runs beside the main one.
pub(super) const SECOND_CLUSTER: u32 = 100;

impl Driver {
    /// Makes a complete backup of a cluster whose nodes are all up.
    pub(in crate::sim::combined) async fn back_up(&mut self) -> CheckResult {
        let node = self.any_node().await?;
        let attempt = async || match Backup::create_during_transfers(&self.site, &node, false).await {
            Ok(created) => created.map(Ok),
            Err(violation) => Ok(Err(violation)),
        };
        let backup = eventually(&self.control, attempt).await??;
        self.keep_backup(backup)
    }

    pub(super) async fn back_up_during_outage(&mut self) -> CheckResult {
        let down = [self.pick(&self.site.cluster.nodes())];
        let up = self.site.all_but(&down);
        self.site.kill_during_transfer(&down).await?;
        self.control.sleep(DETECTION).await;
        self.write(&up, 2).await?;
        self.expect_availability(&up).await?;

        let has_returned = self.rng.chance(0.5);
        let node = if has_returned {
            self.site.start(&down);
            self.pause(Duration::from_secs(3)).await;
            self.any_node().await?
        } else {
            self.node_among(&up).await?
        };
        let allows_gaps = self.rng.chance(0.7);
        let attempt = Backup::create_during_transfers(&self.site, &node, allows_gaps).await?;
        if !has_returned {
            self.site.start(&down);
        }

        match attempt {
            Ok(backup) if backup.gaps.is_empty() => return self.keep_backup(backup),
            Ok(backup) => _ = self.check_intact(backup)?,
            // The nodes have not all noticed the return, or the bucket with one replica is unreadable.
            Err(error) if has_returned || !allows_gaps && !self.run.scenario.has_registers => {
                self.control.note(&error);
            }
            Err(error) => return Err(format!("while only node {} is down, {error}", down[0])),
        }
        self.back_up().await
    }

    pub(super) async fn restore_in_place(&mut self) -> CheckResult {
        for _ in 0..1 + self.rng.below(2) {
            let node = self.any_node().await?;
            if self.rng.chance(0.4) {
                erase(&self.site).await?;
            }
            self.last_backup().restore(&self.site, &node, self.rng.chance(0.5)).await?;
            self.checkpoint().await?;
        }
        Ok(())
    }

    /// Destroys the cluster, and continues on one that is restored from the last backup.
    pub(super) async fn fail_over(&mut self) -> CheckResult {
        if self.rng.chance(0.4) {
            // Restores and ring changes raise the tokens that the new cluster must exceed.
            self.restore_in_place().await?;
            self.change_ring().await?;
            self.checkpoint().await?;
            self.use_healthy_cluster().await?;
        }
        let lost = self.site.clone();
        destroy(&lost, 0..self.next_node);

        let mut backup = self.last_backup();
        // The lost cluster was itself restored from this backup.
        if backup.is_foreign {
            backup.highest_token += TOKEN_MARGIN;
        }
        backup.is_foreign = true;
        self.backup = Some(backup);

        self.next_node = self.run.scenario.shape.nodes;
        self.site = self.restore_into_new(self.next_node, 0).await?;
        for (workload, key) in self.run.keys() {
            let token = lost.record(workload, key, |record| record.highest_token);
            self.site.record(workload, key, |record| record.highest_token = token);
        }
        Ok(())
    }

    pub(super) async fn refresh_staging(&mut self) -> CheckResult {
        let nodes = self.pick(&[1, 3]);
        let staging = self.restore_into_new(nodes, SECOND_CLUSTER).await?;
        let node = staging.first_node().await?;
        for _ in 0..2 {
            if self.rng.chance(0.7) {
                erase(&staging).await?;
            }
            self.write(&self.site.cluster.nodes(), 1).await?;
            self.back_up().await?;
            self.foreign_backup().restore(&staging, &node, self.rng.chance(0.5)).await?;
            check(&staging, &node)
                .await
                .map_err(|violation| format!("in the refreshed cluster, {violation}"))?;
        }
        destroy(&staging, staging.cluster.nodes());
        Ok(())
    }

    /// Forms a cluster whose nodes are numbered from `first`, and restores the last backup into it. Often the restore
    /// repeats one that was interrupted or is still running.
    pub(super) async fn restore_into_new(&mut self, nodes: u32, first: u32) -> CheckResult<Arc<Site>> {
        let bits = Bits::of_count(8 << self.rng.below(2)).unwrap_or(Bits::DEFAULT);
        let site = Site::form(&self.run, Shape { nodes, bits, replicas: 3 }, first).await;
        let one = site.node(first).await?;
        let other = site.node(first + nodes - 1).await?;
        let backup = self.foreign_backup();
        let replace = self.rng.chance(0.3);

        backup.restore_settings(&site, &one).await?;
        match self.rng.below(4) {
            0 => {
                _ = try_join(
                    backup.restore_rows(&site, &one, replace),
                    backup.restore_rows(&site, &other, replace),
                )
                .await?
            }
            1 => {
                let mut part = backup.clone();
                part.rows.truncate(self.rng.index(backup.rows.len() + 1));
                part.restore_rows(&site, &other, replace).await?;
            }
            _ => {}
        }
        backup.restore(&site, &one, replace).await?;

        check(&site, &other).await.map_err(|violation| format!("in the restored cluster, {violation}"))?;
        Ok(site)
    }

    pub(super) fn last_backup(&self) -> Backup {
        self.backup.clone().expect("a backup precedes the first episode")
    }

    fn foreign_backup(&self) -> Backup {
        let mut backup = self.last_backup();
        backup.is_foreign = true;
        backup
    }

    fn keep_backup(&mut self, backup: Backup) -> CheckResult {
        self.backup = Some(self.check_intact(backup)?);
        Ok(())
    }

    /// Checks the backup of a cluster without damaged objects.
    fn check_intact(&self, backup: Backup) -> CheckResult<Backup> {
        if !backup.skipped.is_empty() {
            return Err(format!("the backup skips the intact objects {:?}", backup.skipped));
        }
        backup.checked(&self.site)
    }
}

/// Deletes all keys, and sets a checkpoint.
pub(super) async fn erase(site: &Site) -> CheckResult {
    let node = site.first_node().await?;
    for client in site.clients(&node, Contract::DEFAULT) {
        for key in 0..KEYS {
            let read = client.retry(async || client.read(key).await).await?;
            if !read.versions.is_empty() {
                client.require("a delete", client.delete(key, read).await?)?;
            }
        }
    }
    site.settle().await?;
    check(site, &node).await
}

/// Kills nodes and wipes their disks, so that a new cluster can use their machines.
fn destroy(site: &Site, nodes: impl IntoIterator<Item = u32>) {
    for node in nodes {
        site.cluster.give_up(node);
        site.cluster.wipe(node);
    }
}
