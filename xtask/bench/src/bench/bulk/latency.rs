//! The latency of small gets beside S3 uploads. Busy loops are the control: they compete only for the CPUs.

use super::{
    Bench, MIB,
    s3::{Client, OBJECT_BYTES},
};
use crate::bench::{
    client::{CONNECTIONS, DataKind, Load, Run},
    clock,
    cluster::Cluster,
    measure::{measure, rest},
};
use anyhow::Context;
use futures_util::{FutureExt, future::try_join_all};
use std::{cell::Cell, sync::Arc, thread};

/// The number of concurrent uploads, and of busy loops.
const COMPETITORS: usize = 3;
/// An open loop, so that a stall delays every request that is due during it.
const GETS: Load = Load {
    read_share: 1.0,
    rate: Some(500.0),
    warmup: 1,
    seconds: 1,
    keys: 2000,
    seed: 1,
    connections: CONNECTIONS,
    of: DataKind::Values,
};

impl Bench<'_> {
    pub(super) async fn latency(&mut self, cluster: &Cluster, s3: &Client) -> anyhow::Result<()> {
        let preload = Load { read_share: 0.0, warmup: 0, ..GETS };
        measure(&self.plan.program, cluster, preload).await?;

        let next_object = Cell::new(0);
        for _ in 0..self.options.runs {
            rest(&cluster.pids).await?;
            self.gets(cluster, "alone").await?;

            let loops = busy_loops()?;
            let beside_loops = self.gets(cluster, "beside three busy loops").await?;
            drop(loops);

            let started_at = clock::now();
            let first_object = next_object.get();
            let is_done = Cell::new(false);
            let uploads = (0..COMPETITORS).map(|_| async {
                while !is_done.get() {
                    s3.put(next_object.replace(next_object.get() + 1)).await?;
                }
                anyhow::Ok(())
            });
            let gets = self.gets(cluster, "beside three uploads").inspect(|_| is_done.set(true));
            let (beside_uploads, _) = tokio::try_join!(gets, try_join_all(uploads))?;

            let mib = f64::from(next_object.get() - first_object) * (OBJECT_BYTES / MIB) as f64;
            self.table
                .add("small gets: p99 beside uploads / beside busy loops", beside_uploads / beside_loops);
            self.table.add("three uploads: MiB/s", mib / (clock::now() - started_at).as_secs_f64());
        }
        Ok(())
    }

    /// Records the latency of gets, and returns its p99.
    async fn gets(&mut self, cluster: &Cluster, condition: &str) -> anyhow::Result<f64> {
        let load = Load { seconds: self.options.seconds, ..GETS };
        let report = Run::start(&self.plan.program, &cluster.hosts, load)?.report().await?;
        let latency = report.gets.latency_ms.with_context(|| format!("no get was answered {condition}"))?;

        self.table.add(&format!("small gets {condition}: p50, ms"), latency.p50);
        self.table.add(&format!("small gets {condition}: p99, ms"), latency.p99);
        for (fault, count) in report.faults() {
            self.table.add(&format!("small gets {condition}: **{fault}**"), count as f64);
        }
        Ok(latency.p99)
    }
}

/// Starts threads that spin until the returned guard is dropped.
fn busy_loops() -> anyhow::Result<Arc<()>> {
    let guard = Arc::new(());
    for _ in 0..COMPETITORS {
        let weak = Arc::downgrade(&guard);
        thread::Builder::new().spawn(move || while weak.strong_count() > 0 {})?;
    }
    Ok(guard)
}
