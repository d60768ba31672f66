//! `rondel dynamodb import`: loads DynamoDB's JSON export into a table, one batch at a time, as a restore writes its items.

use super::{cluster, errors::cluster_failure};
use crate::{
    commands::progress::Progress,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, counted},
    rt,
    targets::AdminHosts,
};
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use rondel_dynamodb_model::item_from_json;
use rondel_server::backup::Row;
use serde::Serialize;
use serde_json::Value;
use std::{
    fs::File,
    io::{self, BufReader, Write},
    mem,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

/// More than the JSON of the largest item takes.
const LINE_BYTES_MAX: u64 = 8 << 20;
/// The text in one batch.
const BATCH_BYTES: usize = 512 << 10;
const MANIFEST: &str = "manifest-files.json";
const RETRY_ADVICE: &str = "see `rondel status`, and run the command again";

#[derive(Args, Debug)]
pub(crate) struct TableImport {
    /// The table, which must exist
    table: String,
    /// The directory of an export, or files with one {"Item": …} in each line, which may be compressed
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Overwrite the items that the table has, which are otherwise kept
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Default, Serialize)]
struct ImportedItems {
    imported: u64,
    kept: u64,
    failed: u64,
}

/// A data file, with the number of its items if a manifest gives that.
struct ExportFile {
    path: PathBuf,
    items: Option<u64>,
}

#[derive(Default)]
struct ItemBatch {
    /// The items, labelled with their line numbers.
    rows: Vec<Row>,
    /// The invalid lines, as `NUMBER: reason`.
    errors: Vec<String>,
    text_bytes: usize,
}

impl TableImport {
    /// Imports all valid items, and fails after the report if there were others.
    pub(crate) fn run(&self, output: Output) -> anyhow::Result<()> {
        let files =
            self.paths.iter().map(|path| ExportFile::list(path)).collect::<anyhow::Result<Vec<_>>>()?;
        let runtime = rt::single_threaded()?;
        let cluster = cluster(&self.hosts, output);
        let failed = |error| cluster_failure(error, RETRY_ADVICE);
        if !runtime.block_on(cluster.has_table(&self.table)).map_err(failed)? {
            let message = format!("the table `{}` does not exist", self.table);
            return Err(failure_of(
                Kind::NotFound,
                message,
                "create it first, with the primary key of the exported table",
            ));
        }

        let progress = Progress::new("items", None, output.is_json());
        let row_prefix = format!("dynamodb/{}/", self.table);
        let mut report = ImportedItems::default();
        let outcome = files.iter().flatten().try_for_each(|file| {
            file.read(&self.table, &mut |batch| {
                let taken =
                    runtime.block_on(cluster.import_items(batch.rows, self.replace)).map_err(failed)?;
                report.imported += taken.tally.restored;
                report.kept += taken.tally.stayed;

                for error in batch.errors.iter().chain(&taken.refused) {
                    report.failed += 1;
                    let error = error.trim_start_matches(&row_prefix);
                    progress.suspend(|| output.warn(format!("{}:{error}", file.path.display())));
                }
                progress.show(report.imported + report.kept, 0);
                Ok(())
            })
        });

        progress.finish();
        output.report_outcome(&report)?;
        outcome?;
        if report.failed > 0 {
            let message = format!("{} could not be imported", counted(report.failed, "line"));
            return Err(failure(message, "fix the causes listed above, and run the command again"));
        }
        Ok(())
    }
}

impl Report for ImportedItems {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "imported {}", counted(self.imported, "item"))?;
        if self.kept > 0 {
            writeln!(out, "kept {}; --replace overwrites them", counted(self.kept, "existing item"))?;
        }
        Ok(())
    }
}

impl ExportFile {
    /// Returns the file at `path`, or those of the export there. Its manifest reveals an incomplete download.
    fn list(path: &Path) -> anyhow::Result<Vec<Self>> {
        if !path.is_dir() {
            return Ok(vec![Self::new(path.into(), None)?]);
        }

        let manifest = path.join(MANIFEST);
        let unreadable = format!("cannot read {}", manifest.display());
        let text = File::open(&manifest).map_err(|error| {
            failure(
                format!("{unreadable}: {error}"),
                "name the export's directory, AWSDynamoDB/ID, or its data files",
            )
        })?;

        let file = |entry: serde_json::Result<Value>| {
            let entry = entry.with_context(|| unreadable.clone())?;
            let name = entry["dataFileS3Key"].as_str().and_then(|key| Path::new(key).file_name());
            let name = name.with_context(|| format!("{unreadable}: an entry has no dataFileS3Key"))?;
            Self::new(path.join("data").join(name), entry["itemCount"].as_u64())
        };
        serde_json::Deserializer::from_reader(BufReader::new(text)).into_iter().map(file).collect()
    }

    fn new(path: PathBuf, items: Option<u64>) -> anyhow::Result<Self> {
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path, items })
    }

    /// Passes the file's lines to `send`, including those before a read error.
    fn read(&self, table: &str, send: &mut dyn FnMut(ItemBatch) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let path = self.path.display();
        let file = File::open(&self.path).with_context(|| format!("cannot read {path}"))?;
        let mut batch = ItemBatch::default();
        let mut outcome = Ok(());
        let mut items = 0;
        let mut last_line = 0;

        let read = rondel_import::read_lines(file, LINE_BYTES_MAX, |line, text| {
            match unwrap_item(text).map(|item| item_from_json(&item)) {
                Ok(Ok(item)) => batch.rows.push(Row::of_table_item(table, &line.to_string(), &item)),
                Ok(Err(error)) => batch.errors.push(format!("{line}: {error}")),
                // A file of another format would fail in every line.
                Err(error) if items == 0 => {
                    let advice =
                        "give a full export in the format DYNAMODB_JSON, not Ion or an incremental export";
                    outcome = Err(failure(format!("{path}:{line}: {error}"), advice));
                }
                Err(error) => batch.errors.push(format!("{line}: {error}")),
            }

            items += 1;
            last_line = line;
            batch.text_bytes += text.len();
            if outcome.is_ok() && batch.text_bytes >= BATCH_BYTES {
                outcome = send(mem::take(&mut batch));
            }
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });

        outcome?;
        send(batch)?;
        read.with_context(|| format!("{path}:{}: cannot read the file from here on", last_line + 1))?;
        let expected = self.items.unwrap_or(items);
        ensure!(items == expected, "{path} has {}, but {MANIFEST} lists {expected}", counted(items, "item"));
        Ok(())
    }
}

fn unwrap_item(line: &[u8]) -> anyhow::Result<Value> {
    let json =
        serde_json::from_slice(line).map_err(|error| anyhow!("invalid JSON at column {}", error.column()))?;
    let item = match json {
        Value::Object(mut fields) if fields.len() == 1 => fields.remove("Item"),
        _ => None,
    };
    item.context("expected an object with only the field `Item`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};
    use std::fs;

    const ITEM: &str = "{\"Item\":{\"id\":{\"N\":\"1\"}}}\n";

    /// Reads an export whose manifest lists one file with this many items.
    fn read_export(data: Option<&[u8]>, items: usize) -> anyhow::Result<Vec<ItemBatch>> {
        let dir = tempfile::tempdir()?;
        let entry =
            serde_json::json!({ "itemCount": items, "dataFileS3Key": "AWSDynamoDB/1/data/a.json.gz" });
        fs::write(dir.path().join(MANIFEST), format!("{entry}\n"))?;
        fs::create_dir(dir.path().join("data"))?;
        data.map(|data| fs::write(dir.path().join("data/a.json.gz"), data)).transpose()?;

        let mut batches = Vec::new();
        ExportFile::list(dir.path())?[0].read("t", &mut |batch| {
            batches.push(batch);
            Ok(())
        })?;
        Ok(batches)
    }

    fn gzip(text: &str) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn an_export_is_read_in_batches_and_past_invalid_lines() {
        let large = ITEM.replacen(':', &format!(":{}", " ".repeat(BATCH_BYTES)), 1);
        let text = [&large, "\n{\n", &ITEM.replace('1', "x"), ITEM].concat();
        let batches = read_export(Some(&gzip(&text)), 4).unwrap();

        let labels: Vec<Vec<_>> =
            batches.iter().map(|batch| batch.rows.iter().map(Row::told).collect()).collect();
        assert_eq!(labels, [["dynamodb/t/1"], ["dynamodb/t/5"]]);
        assert_eq!(Vec::from_iter(batches[1].errors.iter().map(|error| &error[..2])), ["3:", "4:"]);
    }

    #[test]
    fn an_incomplete_or_foreign_export_fails_with_the_name_of_the_file() {
        let whole = gzip(&ITEM.repeat(100));
        for (data, expected) in [
            (None, "cannot read"),
            (Some(&b""[..]), "has 0 items, but manifest-files.json lists 100"),
            (Some(&whole[..whole.len() - 4]), "cannot read the file from here on"),
            (Some(b"$ion_1_0 {Item:{id:1.}}"), ":1: invalid JSON"),
            (Some(br#"{"Keys":{},"NewImage":{}}"#), ":1: expected an object"),
        ] {
            let error = read_export(data, 100).map(drop).unwrap_err().to_string();
            assert!(error.contains("a.json.gz") && error.contains(expected), "{error}");
        }
    }
}
