//! `rondel dynamodb import`: loads items in DynamoDB's JSON into a table, one batch at a time, as a restore writes its items.

mod files;
mod item;
mod records;
mod repeats;

use super::{cluster, errors::cluster_failure};
use crate::{
    commands::progress::Progress,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, counted},
    rt,
    targets::AdminHosts,
};
use anyhow::{Context as _, ensure};
use clap::Args;
use files::{ExportFile, MANIFEST};
use records::{JsonRecord, JsonRecords};
use repeats::SeenKeys;
use rondel_server::backup::Row;
use serde::Serialize;
use std::{
    fs::File,
    io::{self, Write},
    mem,
    path::PathBuf,
};

/// The text in one batch.
const BATCH_BYTES: usize = 512 << 10;
const RETRY_ADVICE: &str = "see `rondel status`, and run the command again";

#[derive(Args, Debug)]
pub(crate) struct TableImport {
    /// The table, which must exist
    table: String,
    /// The directory of an export, or files with items in DynamoDB's JSON, which may be compressed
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
    #[serde(skip)]
    replaces: bool,
}

#[derive(Default)]
struct ItemBatch {
    /// The items, labelled with their line numbers.
    rows: Vec<Row>,
    /// The invalid items, as `LINE: reason`.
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

        let mut seen = SeenKeys::new(runtime.block_on(cluster.key_attributes(&self.table)).map_err(failed)?);
        let progress = Progress::new("items", None, output.is_json());
        let row_prefix = format!("dynamodb/{}/", self.table);
        let mut report = ImportedItems { replaces: self.replace, ..ImportedItems::default() };
        let outcome = files.iter().flatten().try_for_each(|file| {
            let is_partial_scan = file.read(&self.table, &mut |mut batch| {
                batch.rows.retain(|row| {
                    let Some(why) = seen.check(&row.item) else { return true };
                    batch.errors.push(format!("{}: {why}", row.told()));
                    false
                });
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
            })?;

            if is_partial_scan {
                let path = file.path.display();
                progress.suspend(|| output.warn(format!("{path} ends with a scan that has further pages")));
            }
            anyhow::Ok(())
        });

        progress.finish();
        output.report_outcome(&report)?;
        outcome?;
        if report.failed > 0 {
            let message = format!("{} could not be imported", counted(report.failed, "item"));
            return Err(failure(message, "fix the causes listed above, and run the command again"));
        }
        Ok(())
    }
}

impl Report for ImportedItems {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "imported {}", counted(self.imported, "item"))?;
        if self.kept > 0 {
            let why = if self.replaces { "" } else { "; --replace overwrites them" };
            writeln!(out, "kept {}{why}", counted(self.kept, "existing item"))?;
        }
        Ok(())
    }
}

impl ExportFile {
    /// Passes the file's items to `send`, including those before a read error. Returns whether it ends with a part of a scan.
    fn read(
        &self,
        table: &str,
        send: &mut dyn FnMut(ItemBatch) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let path = self.path.display();
        let file = File::open(&self.path).with_context(|| format!("cannot read {path}"))?;
        let mut records =
            JsonRecords::new(rondel_import::open_text(file).with_context(|| format!("cannot read {path}"))?);
        let is_empty = self.path.metadata().is_ok_and(|file| file.is_file() && file.len() == 0);
        let mut batch = ItemBatch::default();
        let mut items = 0;

        let read = loop {
            let JsonRecord { line, text } = match records.next() {
                Ok(Some(record)) => record,
                end => break end,
            };
            match item::read_item(&text) {
                Ok(item) => batch.rows.push(Row::of_table_item(table, &line.to_string(), &item)),
                // A file of another format would fail in every line.
                Err(error) => match error.advice_for_file().filter(|_| items == 0) {
                    Some(advice) => return Err(failure(format!("{path}:{line}: {error}"), advice)),
                    None => batch.errors.push(format!("{line}: {error}")),
                },
            }

            items += 1;
            batch.text_bytes += text.len();
            if batch.text_bytes >= BATCH_BYTES {
                send(mem::take(&mut batch))?;
            }
        };

        send(batch)?;
        read.with_context(|| format!("{path}:{}: cannot read the file from here on", records.line))?;
        // A command that has failed leaves an empty file behind its `>`.
        ensure!(self.items.is_some() || !is_empty, "{path} is empty");
        let expected = self.items.unwrap_or(items);
        ensure!(items == expected, "{path} has {}, but {MANIFEST} lists {expected}", counted(items, "item"));
        Ok(records.is_partial_scan)
    }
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
        let large = ITEM.replace(r#""N":"1""#, &format!(r#""S":"{}""#, "x".repeat(BATCH_BYTES)));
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
            (Some(b"$ion_1_0 {Item:{id:1.}}"), ":1: this is Amazon Ion"),
            (Some(br#"{"Keys":{},"NewImage":{}}"#), ":1: this is a record of an incremental export"),
            (Some(b"id,total\na,1\n"), ":1: invalid JSON"),
            (Some(b"{\"id\": {\"S\": \"zo\xeb\"}}"), ":1: the text is not UTF-8"),
            (Some(br#"[{"id": "a", "total": 1}]"#), ":1: the attributes have no types"),
            (Some(br#"{"t": [{"PutRequest": {"Item": {"id": {"N": "1"}}}}]}"#), ":1: this is a request"),
            (Some(br#"{"Items": [{"id": {"N": "1"}}"#), "cannot read the file from here on"),
        ] {
            let error = read_export(data, 100).map(drop).unwrap_err().to_string();
            assert!(error.contains("a.json.gz") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn scans_arrays_and_indented_or_concatenated_files_have_the_same_items() {
        let item = serde_json::json!({ "id": { "S": "a}\"]" }, "Items": { "L": [{ "N": "1" }] } });
        let scan = serde_json::json!({ "Count": 2, "Items": [item, item], "ConsumedCapacity": null });
        let wrapped = serde_json::json!({ "Item": item });
        let page = serde_json::json!({ "Items": [item], "LastEvaluatedKey": { "id": item["id"] } });

        let expected =
            Row::of_table_item("t", "1", &rondel_dynamodb_model::item_from_json(&item).unwrap()).item;
        for text in [
            format!("{scan:#}"),
            format!("{scan}"),
            format!("{page:#}\n{page}"),
            format!("{:#}", scan["Items"]),
            format!("[{wrapped}, {{\"PutRequest\": {wrapped}}}]"),
            format!("{item}\r\n{item}"),
            format!("{wrapped:#}\n{wrapped:#}\n"),
            format!("\u{feff}{wrapped}\n\u{feff}{wrapped}\n"),
        ] {
            let batch = read_export(Some(text.as_bytes()), 2).unwrap().remove(0);
            assert_eq!(Vec::from_iter(batch.rows.iter().map(|row| &row.item)), [&expected; 2], "{text}");
        }

        for (text, is_partial) in [(format!("{page:#}"), true), (format!("{page}{scan}"), false)] {
            let mut records = JsonRecords::new(text.as_bytes());
            while records.next().unwrap().is_some() {}
            assert_eq!(records.is_partial_scan, is_partial, "{text}");
        }
    }

    #[test]
    fn an_invalid_item_is_reported_with_its_attribute() {
        let error = |text: &str| item::read_item(text.as_bytes()).unwrap_err().to_string();
        assert!(error(r#"{"id": {"S": "a"}, "total": {"N": 12.5}}"#).starts_with("the attribute `total`"));
        assert!(error(r#"{"$serde_json::private::RawValue": {"S": "a"}}"#).ends_with("is reserved"));
        assert!(item::read_item(br#"{"Item": {"S": "a key"}}"#).unwrap().contains_key("Item"));
    }

    #[test]
    fn an_unpacked_export_is_found_and_a_manifest_that_lacks_files_fails() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let listed =
            || ExportFile::list(dir.path()).map(|files| files.len()).map_err(|error| error.to_string());
        fs::create_dir(dir.path().join("data")).unwrap();
        write("data/a.json", ITEM);

        write(MANIFEST, "");
        assert!(listed().unwrap_err().contains("lists no file"));
        write(MANIFEST, "\u{feff}{\"itemCount\": 1, \"dataFileS3Key\": \"data/a.json.gz\"}");
        assert_eq!(listed(), Ok(1));
        write("manifest-summary.json", r#"{"itemCount": 2}"#);
        assert!(listed().unwrap_err().contains("counts 2"));
    }

    #[test]
    fn damaged_text_is_split_without_a_panic() {
        let seed = br#"{"Items": [{"a": {"S": "x\\"}}, 1], "NextToken": "t"} [{"Item": {}}]"#;
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let mut text = seed.to_vec();
            for _ in 0..3 {
                text[rng.usize(..seed.len())] = *rng.choice(b"{}[]\",:\\\n x\xff").unwrap();
            }

            let mut records = JsonRecords::new(&text[..]);
            let read =
                std::iter::from_fn(|| records.next().ok()?).map(|record| item::read_item(&record.text));
            assert!(read.count() <= text.len());
        }
    }
}
