//! One node with N = 1, which grows through the sizes.

use super::{
    Options,
    costs::{CostReport, SCANNED_MAX},
    memory::MemoryLimit,
    objects::{KEY_PREFIX, NO_SIBLINGS, import, requests, shuffled},
};
use crate::bench::{
    clock,
    cluster::{Cluster, Plan, with_cluster},
    measure::rest,
    process::Usage,
};
use anyhow::ensure;
use std::path::Path;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use xtask::ends::Ends;

pub(super) async fn run(
    options: &Options,
    plan: &Plan,
    memory: &MemoryLimit,
    ends: &mut Ends,
) -> anyhow::Result<()> {
    // The row cache is small, so that gets miss it at every size. The scrubber's reads would count as theirs.
    let fixed = [
        NO_SIBLINGS,
        "cluster.replicas=1",
        "buckets.default.n_val=1",
        "store.cache_bytes=8MiB",
        "store.scrub_bytes_per_s=0",
    ];
    // The default shares, which older binaries do not derive.
    let shares = [("page_cache_bytes", 8), ("backlog_bytes_max", 12), ("pointer_cache_bytes", 32)];
    let mut settings = fixed.map(str::to_owned).to_vec();
    settings.extend(shares.map(|(key, share)| format!("store.{key}={}", memory.bytes / share)));
    settings.extend_from_slice(&plan.settings);

    println!("A read that misses the page cache takes Rondel two calls, because the first does not wait.");
    with_cluster(&Plan { nodes: 1, settings, ..plan.clone() }, ends, async |cluster| {
        cluster.pids.iter().try_for_each(|pid| memory.confine(*pid))?;

        let mut stored = 0;
        for &objects in &options.objects {
            let node = Node {
                program: &plan.program,
                cluster: &cluster,
                report: CostReport { store: "Rondel", objects },
            };
            node.grow_from(stored).await?;
            node.measure(options, memory).await?;
            stored = objects;
        }
        Ok(())
    })
    .await
}

/// The node at one size.
struct Node<'a> {
    program: &'a Path,
    cluster: &'a Cluster,
    report: CostReport,
}

impl Node<'_> {
    async fn grow_from(&self, stored: u64) -> anyhow::Result<()> {
        self.cost("load", async {
            let began = clock::now();
            import(self.program, &self.cluster.hosts, shuffled(stored..self.report.objects)).await?;
            self.report.line(&format!("loaded in {:.1?}", began.elapsed()));

            rest(&self.cluster.pids).await?;
            Ok(self.report.objects - stored)
        })
        .await
    }

    async fn measure(&self, options: &Options, memory: &MemoryLimit) -> anyhow::Result<()> {
        let objects = self.report.objects;
        let dir = self.cluster.dir.join("node1/data");
        self.report.disk("after the load, with the log", &dir);

        let flags = format!("--read-share=1 --seconds={}", options.seconds);
        let gets = async || Ok(requests(self.program, &self.cluster.hosts, objects, &flags).await?.0.ops());
        self.cost("get", gets()).await?;
        memory.cold(&dir, self.cost("cold get", gets())).await?;
        memory.cold(&dir, self.cost("scanned row", self.scan())).await?;

        let is_last = options.objects.last() == Some(&objects);
        let seconds = if is_last { options.overwrite_seconds } else { 3 * options.seconds };
        memory.cold(&dir, self.cost("overwrite", self.overwrite(seconds))).await?;
        self.report.disk("after the overwrites", &dir);
        self.report
            .line(&format!("{} MiB resident", Usage::of_all(&self.cluster.pids)?.resident_bytes >> 20));
        Ok(())
    }

    async fn overwrite(&self, seconds: u32) -> anyhow::Result<u64> {
        let flags = format!("--read-share=0 --seconds={seconds}");
        let (report, longest_ms) =
            requests(self.program, &self.cluster.hosts, self.report.objects, &flags).await?;
        self.report.line(&format!("longest write in {seconds} s: {longest_ms:.1} ms"));

        rest(&self.cluster.pids).await?;
        Ok(report.ops())
    }

    /// Reads the beginning of a backup's stream, and returns the number of keys in it.
    async fn scan(&self) -> anyhow::Result<u64> {
        let admin = &self.cluster.admin;
        let mut stream = TcpStream::connect(admin).await?;
        // HTTP/1.0 has no chunked encoding, which could split a key.
        stream.write_all(format!("GET /v1/backup/rows HTTP/1.0\r\nHost: {admin}\r\n\r\n").as_bytes()).await?;

        let mut rows = 0;
        let mut buffer = Vec::with_capacity(1 << 20);
        while rows < SCANNED_MAX {
            if stream.read_buf(&mut buffer).await? == 0 {
                ensure!(rows == self.report.objects, "the scan has found {rows} objects");
                break;
            }
            rows += buffer.windows(KEY_PREFIX.len()).filter(|bytes| *bytes == KEY_PREFIX).count() as u64;
            buffer.drain(..buffer.len().saturating_sub(KEY_PREFIX.len() - 1));
        }
        Ok(rows)
    }

    /// Prints the node's usage for each of the operations that `work` counts.
    async fn cost(&self, name: &str, work: impl Future<Output = anyhow::Result<u64>>) -> anyhow::Result<()> {
        let before = Usage::of_all(&self.cluster.pids)?;
        let count = work.await?;
        self.report.per_operation(name, count, [before, Usage::of_all(&self.cluster.pids)?]);
        Ok(())
    }
}
