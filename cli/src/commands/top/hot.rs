//! `rondel top --keys` and `--partitions`: the busiest keys and partitions of the cluster.

use super::Options;
use crate::{
    commands::cluster,
    output::{Output, Report, Table, one_line},
    rt,
};
use indicatif::HumanBytes;
use rondel_admin::api::hot_keys::{Top, TopKey, TopPartition, Traffic};
use serde::Serialize;
use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

/// The rows of a table. JSON has all that the cluster reports.
const ROWS_MAX: usize = 20;
/// A longer name is cut off in a table.
const NAME_CHARS_MAX: usize = 80;
const TRAFFIC_COLUMNS: [&str; 4] = ["SHARE", "READS/S", "WRITES/S", "BYTES/S"];

/// One refresh, with the tables that were asked for.
#[derive(Serialize)]
struct Snapshot {
    total: Traffic,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<TopKey>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<TopPartition>>,
    missing: Vec<String>,
    #[serde(skip)]
    is_for_terminal: bool,
}

/// Refreshes the tables until the count is reached.
pub(super) async fn show(options: &Options, output: Output) -> anyhow::Result<()> {
    for shown in 1.. {
        let Top { total, keys, partitions, missing, .. } = cluster::get(&options.hosts, "/v1/top").await?;
        let (keys, partitions) = (options.keys.then_some(keys), options.partitions.then_some(partitions));
        output.report(&Snapshot {
            total,
            keys,
            partitions,
            missing,
            is_for_terminal: io::stdout().is_terminal(),
        })?;
        if options.count == Some(shown) {
            break;
        }
        rt::sleep(Duration::from_secs(options.every)).await;
    }
    Ok(())
}

impl Report for Snapshot {
    const IS_VERBATIM: bool = true;

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.is_for_terminal {
            // Move the cursor home and clear the screen.
            write!(out, "\x1b[H\x1b[J")?;
        }
        let Traffic { reads_per_s, writes_per_s, .. } = self.total;
        writeln!(out, "all replicas: {reads_per_s:.0} reads/s, {writes_per_s:.0} writes/s")?;
        if !self.missing.is_empty() {
            writeln!(out, "no answer from {}", one_line(&self.missing.join(", ")))?;
        }
        if let Some(keys) = &self.keys {
            self.write_keys(keys, out)?;
        }
        let Some(partitions) = &self.partitions else { return Ok(()) };
        let mut table = Table::new(TRAFFIC_COLUMNS.into_iter().chain(["PARTITION", "OWNERS"]));
        for TopPartition { partition, owners, traffic, .. } in partitions.iter().take(ROWS_MAX) {
            table.row(self.cells(traffic).chain([partition.to_string(), one_line(&owners.join(", "))]));
        }
        table.write_compact(&["BYTES/S"], out)
    }
}

impl Snapshot {
    fn write_keys(&self, keys: &[TopKey], out: &mut dyn Write) -> io::Result<()> {
        if keys.is_empty() {
            return writeln!(out, "no key stands out");
        }
        let mut table = Table::new(TRAFFIC_COLUMNS.into_iter().chain(["PARTITION", "TYPE", "BUCKET", "KEY"]));
        for key in keys.iter().take(ROWS_MAX) {
            let kind = key.kind.clone().unwrap_or_else(|| format!("({})", key.service));
            let names = [&kind, key.bucket.as_deref().unwrap_or("-"), &key.key].map(shortened);
            table.row(self.cells(&key.traffic).chain([key.partition.to_string()]).chain(names));
        }
        table.write_compact(&["BYTES/S", "PARTITION"], out)
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
    fn cells(&self, traffic: &Traffic) -> impl Iterator<Item = String> {
        let per_s = |of: &Traffic| of.reads_per_s + of.writes_per_s;
        let cells = [
            format!("{:.1} %", 100.0 * per_s(traffic) / per_s(&self.total).max(1.0)),
            format!("{:.0}", traffic.reads_per_s),
            format!("{:.0}", traffic.writes_per_s),
            HumanBytes(traffic.bytes_per_s as u64).to_string(),
        ];
        cells.into_iter()
    }
}

/// Returns a name as one line of limited length.
fn shortened(name: &str) -> String {
    let name = one_line(name);
    match name.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name,
    }
}
