//! A node returns with a disk from before the collection of tombstones, and must bring no deleted key back.

use crate::sim::combined::{
    client::{Client, Contract},
    driver::Driver,
    site::{CheckResult, eventually, failed},
    workloads::{KEYS, PLAIN},
};
use bytes::Bytes;
use rondel_core::vnode::Vnode as _;
use rondel_kv::KvVnode;
use serde_json::json;

impl Driver {
    pub(super) async fn return_with_old_disk(&mut self) -> CheckResult {
        let victim = self.pick(&self.site.cluster.nodes());
        self.site.kill(&[victim]);
        let image = self.control.disk(victim).snapshot();
        self.site.start(&[victim]);
        self.site.settle().await?;

        self.write(&self.site.cluster.nodes(), 1).await?;
        let deleted = self.delete_and_collect().await?;
        if deleted == 0 {
            return Err("the plain bucket has no rows to collect".into());
        }

        self.with_clients(Contract::OWNERS, async |driver| {
            driver.site.kill(&[victim]);
            driver.control.disk(victim).restore(&image);
            driver.site.start(&[victim]);
            driver.restart_if_told(victim).await;
            driver.site.node(victim).await.map(drop)
        })
        .await?;

        // Every acknowledged write is on another node too, so the operator needs none of the quarantined rows.
        self.site.command(&mut self.rng, "/v1/repair/set-aside", json!({ "restore": false })).await?;
        self.site.settle().await
    }

    /// Deletes all objects and CRDTs, and waits until the plain bucket has no rows. Returns how many it had.
    async fn delete_and_collect(&mut self) -> CheckResult<usize> {
        let node = self.any_node().await?;
        let is_collected = |client: &Client<'_>| !client.workload.profile().data.needs_registers();
        let mut rows: Vec<Bytes> = Vec::new();

        for client in self.site.clients(&node, Contract::ALL_OWNERS).filter(is_collected) {
            let profile = client.workload.profile();
            for key in 0..KEYS {
                let read = client.retry(async || client.read(key).await).await?;
                if !read.versions.is_empty() {
                    client.require("a delete", client.delete(key, read).await?)?;
                }
                if let Some(bucket) = profile.bucket().filter(|_| profile.name == PLAIN) {
                    let row = node.kv.buckets().row(&bucket, key.to_string().as_bytes());
                    rows.push(row.map_err(failed("naming a row"))?);
                }
            }
        }

        let stored = self.site.count_rows(KvVnode::NAME, &rows).await?;
        eventually(&self.control, async || match self.site.count_rows(KvVnode::NAME, &rows).await? {
            0 => Ok(stored),
            left => Err(format!("{left} tombstones are not collected")),
        })
        .await
    }
}
