//! Three nodes with N = 3 and default settings: MapReduce, backups, and the replacement of a node under load.

use super::{
    Options,
    costs::CostReport,
    objects::{NO_SIBLINGS, import, requests, shuffled},
};
use crate::bench::{
    clock,
    cluster::{Cluster, Plan, with_cluster},
    measure::rest,
    spread::Spread,
};
use anyhow::{Context as _, ensure};
use std::{cell::Cell, fs, path::Path, time::Duration};
use xtask::ends::Ends;

/// One object in this many is changed before the incremental backup.
const CHANGED_ONE_IN: u64 = 100;
/// Requests per second while a node is replaced, half of them gets.
const RATE: u32 = 1_000;

/// `meanwhile` runs while the idle cluster rests before its backups.
pub(super) async fn run(
    options: &Options,
    plan: &Plan,
    ends: &mut Ends,
    meanwhile: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let objects = options.cluster_objects;
    let mut plan = plan.clone();
    plan.settings.push(NO_SIBLINGS.to_owned());

    with_cluster(&plan, ends, async |cluster| {
        let nodes =
            Nodes { program: &plan.program, cluster, report: CostReport { store: "three nodes", objects } };
        let began = clock::now();
        import(nodes.program, &nodes.cluster.hosts, shuffled(0..objects)).await?;
        let loaded = clock::now();
        nodes.report.line(&format!("loaded in {:.1?}", began.elapsed()));

        let (took, sum) = nodes.timed("mapreduce bench --field=n --reduce=reduce_sum").await?;
        ensure!(sum.trim() == objects.to_string(), "MapReduce has counted {sum}");
        nodes.report.line(&format!("MapReduce in {took:.2?}"));

        meanwhile.await?;
        let wait = Duration::from_secs(options.wait).saturating_sub(loaded.elapsed());
        nodes.report.line(&format!("waiting {} s before the full backup", wait.as_secs()));
        clock::sleep(wait).await;

        nodes.backups().await?;
        nodes.replacement(options.seconds).await
    })
    .await
}

struct Nodes<'a> {
    program: &'a Path,
    cluster: Cluster,
    report: CostReport,
}

impl Nodes<'_> {
    async fn backups(&self) -> anyhow::Result<()> {
        let (full, rows) = self.backup().await?;
        self.report.line(&format!("full backup of {rows} rows in {full:.2?}"));
        ensure!(rows == self.report.objects, "the backup is incomplete");

        let changed = self.report.objects / CHANGED_ONE_IN;
        import(self.program, &self.cluster.hosts, shuffled(0..changed).map(|number| number * CHANGED_ONE_IN))
            .await?;
        let (took, rows) = self.backup().await?;
        let times = full.div_duration_f64(took);
        self.report.line(&format!(
            "incremental backup of {rows} rows ({changed} changed) in {took:.2?}, {times:.1} x as fast"
        ));
        Ok(())
    }

    async fn backup(&self) -> anyhow::Result<(Duration, u64)> {
        let (took, output) = self.timed("--format=json backup create backups").await?;
        let output: serde_json::Value = serde_json::from_str(&output)?;
        Ok((took, output["rows"].as_u64().context("the backup reports no rows")?))
    }

    /// Replaces the third node with an empty one, while clients use the other two.
    async fn replacement(&self, seconds: u32) -> anyhow::Result<()> {
        self.latency("before", seconds, |windows| windows == 3).await?;

        let is_replaced = Cell::new(false);
        let replace = async {
            let began = clock::now();
            let dir = self.cluster.dir.join("node3/data");
            self.cluster.run(self.program, "dev kill node3").await?;
            fs::remove_dir_all(&dir)?;
            self.cluster.run(self.program, "dev start node3").await?;
            self.cluster.run(self.program, "transfers --wait").await?;

            is_replaced.set(true);
            self.report.line(&format!("node replaced in {:.1?}", began.elapsed()));
            self.report.disk("on the new node", &dir);
            anyhow::Ok(())
        };
        tokio::try_join!(self.latency("during", seconds, |_| is_replaced.get()), replace).map(drop)
    }

    /// Prints the p99.9 of the slower kind of request, in windows of `seconds` until `is_enough` accepts their number.
    async fn latency(
        &self,
        when: &str,
        seconds: u32,
        is_enough: impl Fn(usize) -> bool,
    ) -> anyhow::Result<()> {
        let flags = format!("--rate={RATE} --seconds={seconds}");
        let mut windows = Vec::new();
        while !is_enough(windows.len()) {
            let (report, _) =
                requests(self.program, &self.cluster.hosts[..2], self.report.objects, &flags).await?;
            let p99_9 = report.latencies().map(|latency| latency.p99_9).reduce(f64::max);
            windows.push(p99_9.context("nothing was answered")?);
        }

        let count = windows.len();
        let spread = Spread::of(windows).context("nothing was measured")?;
        self.report.line(&format!(
            "p99.9 {when} the replacement: {spread} ms in {count} x {seconds} s at {RATE} requests/s"
        ));
        Ok(())
    }

    /// Runs a command once the nodes are idle, and returns its duration and output.
    async fn timed(&self, line: &str) -> anyhow::Result<(Duration, String)> {
        rest(&self.cluster.pids).await?;

        let began = clock::now();
        let output = self.cluster.run(self.program, line).await?;
        Ok((began.elapsed(), output))
    }
}
