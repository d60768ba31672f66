//! The cost of storing, reading and moving large S3 objects.

use super::{
    Bench, GIB, MIB,
    meter::Meter,
    s3::{Client, OBJECT_BYTES},
};
use crate::bench::{cluster::Cluster, metric, testbed::NODES};
use anyhow::ensure;
use std::{path::Path, time::Duration};

const RANGE_BYTES: usize = 4096;
const RANGES_PER_OBJECT: usize = 4;
/// The last replica may write after the response to a put.
const QUIET_AFTER_PUTS: Duration = Duration::from_secs(1);
/// Stray replica cleanup and index verification begin some seconds after a transfer.
const QUIET_AFTER_JOIN: Duration = Duration::from_secs(12);

impl Bench<'_> {
    /// Measures puts and gets, one at a time. `dir` is the directory of a Rondel cluster, which also has metrics.
    pub(super) async fn objects(
        &mut self,
        s3: &Client,
        pids: &[u32],
        dir: Option<&Path>,
    ) -> anyhow::Result<()> {
        let count = self.options.objects;
        let bytes = f64::from(count) * OBJECT_BYTES as f64;
        let mib = bytes / MIB as f64;
        let hedged = || dir.map(|dir| metric::total(dir, "rondel_core_hedged_writes_total")).transpose();
        let mut meter = Meter::calibrate(pids).await?;

        // The first puts fill the caches and the allocator's pools.
        for object in 0..count / 2 {
            s3.put(object).await?;
        }
        meter.until_quiet(QUIET_AFTER_PUTS).await?;

        for run in 1..=self.options.runs {
            let objects = run * count..(run + 1) * count;
            let hedged_before = hedged()?;
            meter.start().await?;
            for object in objects.clone() {
                s3.put(object).await?;
            }
            self.table.add("S3 put: MiB/s", mib / meter.cost()?.elapsed_s);

            meter.until_quiet(QUIET_AFTER_PUTS).await?;
            let put = meter.cost()?;
            self.table.add("S3 put: CPU, s/GiB", put.cpu_s * GIB / bytes);
            self.table.add("S3 put: CPU / floor", put.cpu_s * GIB / bytes / self.put_floor);
            self.table.add("S3 put: bytes written / bytes of the replicas", put.written_bytes / bytes / 3.0);
            self.table.add("S3 put: page faults / 4 KiB", put.page_faults * 4096.0 / bytes);
            if let Some((before, after)) = hedged_before.zip(hedged()?) {
                self.table.add("S3 put: hedged writes / MiB", (after - before) / mib);
            }

            meter.start().await?;
            for object in objects.clone() {
                s3.get(object, None).await?;
            }
            let get = meter.cost()?;
            self.table.add("S3 get: MiB/s", mib / get.elapsed_s);
            self.table.add("S3 get: CPU, s/GiB", get.cpu_s * GIB / bytes);

            meter.start().await?;
            for object in objects {
                for start in (0..OBJECT_BYTES).step_by(OBJECT_BYTES / RANGES_PER_OBJECT) {
                    s3.get(object, Some(start..start + RANGE_BYTES)).await?;
                }
            }
            let requested = f64::from(count) * (RANGES_PER_OBJECT * RANGE_BYTES) as f64;
            self.table.add("S3 get of 4 KiB: bytes read / byte", meter.cost()?.read_bytes / requested);
        }
        Ok(())
    }

    /// Measures the join of a fourth node with its cleanup, and verifies the objects afterwards.
    pub(super) async fn join(&mut self, cluster: &Cluster, s3: &Client) -> anyhow::Result<()> {
        let objects = 0..2 * self.options.objects;
        let mut meter = Meter::calibrate(&cluster.pids).await?;
        for object in objects.clone() {
            s3.put(object).await?;
        }
        meter.until_quiet(QUIET_AFTER_PUTS).await?;

        meter.start().await?;
        cluster.run(&self.plan.program, "dev add").await?;
        meter.pids.push(cluster.field(&format!("/nodes/{NODES}/pid"))?);
        cluster.run(&self.plan.program, "transfers --wait").await?;
        meter.until_quiet(QUIET_AFTER_JOIN).await?;

        let join = meter.cost()?;
        let moved = metric::total(&cluster.dir, "rondel_core_moved_bytes_total")?;
        ensure!(moved > 0.0, "the join moved nothing");
        self.table.add("join: bytes read / byte moved", join.read_bytes / moved);
        self.table.add("join: bytes written / byte moved", join.written_bytes / moved);
        self.table.add("join: CPU, s/GiB moved", join.cpu_s * GIB / moved);

        for object in objects {
            s3.get(object, None).await?;
        }
        Ok(())
    }
}
