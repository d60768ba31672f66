//! The cost of an imported row and of an addition to a large set, relative to puts on the same cluster.

use super::{Bench, meter::Meter};
use crate::bench::{client::Report, cluster::Cluster};
use anyhow::ensure;
use std::{fs, iter};

/// Gives each row a JSON value of 101 bytes.
const TEXT_BYTES: usize = 66;
const SETS: &str = "--type sets --datatype set --elements 10000 --keys 16 --connections 16";

/// What all nodes spend on one write.
struct WriteCost {
    cpu_us: f64,
    written_kib: f64,
}

impl Bench<'_> {
    pub(super) async fn import(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let program = &self.plan.program;
        let rows = self.options.rows;
        let mut random = fastrand::Rng::with_seed(1);
        let mut csv = "id,text\n".to_owned();
        for row in 0..rows {
            let text: String = iter::repeat_with(|| random.digit(16)).take(TEXT_BYTES).collect();
            csv += &format!("k{row:015},{text}\n");
        }
        fs::write(cluster.dir.join("rows.csv"), csv)?;

        let mut meter = Meter::calibrate(&cluster.pids).await?;
        for run in 1..=self.options.runs {
            meter.start().await?;
            cluster.run(program, &format!("kv import rows.csv --bucket rows{run} --key-column id")).await?;
            let import = meter.cost()?;
            let row_us = import.cpu_s * 1e6 / f64::from(rows);

            let listed = cluster.run(program, &format!("kv list rows{run} --count")).await?;
            ensure!(
                listed.trim() == rows.to_string(),
                "{rows} rows were imported, but the bucket has {listed}"
            );

            let new_keys = format!("--bucket new{run} --blind --keys 1000000000 --value-size 100");
            let put = self.write_cost(cluster, &mut meter, &new_keys).await?;
            self.table.add("import: rows/s", f64::from(rows) / import.elapsed_s);
            self.table.add("import: CPU, µs/row", row_us);
            self.table.add("import: CPU of a row / put of a new key", row_us / put.cpu_us);
        }
        Ok(())
    }

    pub(super) async fn sets(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let mut meter = Meter::calibrate(&cluster.pids).await?;
        cluster.run(&self.plan.program, "bucket-type create sets datatype=set --activate").await?;
        self.write_cost(cluster, &mut meter, &format!("{SETS} --preload")).await?;

        for _ in 0..self.options.runs {
            let put = self.write_cost(cluster, &mut meter, "--keys 1000 --connections 16").await?;
            let addition = self.write_cost(cluster, &mut meter, SETS).await?;
            self.table.add("addition to a set of 10,000: CPU, µs", addition.cpu_us);
            self.table.add("addition to a set of 10,000: CPU / put", addition.cpu_us / put.cpu_us);
            self.table.add("addition to a set of 10,000: KiB written", addition.written_kib);
        }
        Ok(())
    }

    /// Measures the writes of `rondel bench` with these flags.
    async fn write_cost(
        &self,
        cluster: &Cluster,
        meter: &mut Meter,
        flags: &str,
    ) -> anyhow::Result<WriteCost> {
        let seconds = self.options.seconds;
        let line =
            format!("bench --format json --force --warmup 0 --seconds {seconds} --read-share 0 {flags}");
        meter.start().await?;
        let report: Report = serde_json::from_str(&cluster.run(&self.plan.program, &line).await?)?;
        let cost = meter.cost()?;

        let faults = report.faults();
        ensure!(
            report.ops() > 0 && faults.is_empty(),
            "`rondel {line}` had {} writes and {faults:?}",
            report.ops()
        );
        let writes = report.ops() as f64;
        Ok(WriteCost { cpu_us: cost.cpu_s * 1e6 / writes, written_kib: cost.written_bytes / 1024.0 / writes })
    }
}
