//! `rondel kv export`: writes a bucket's objects as JSON or as a table, one record per sibling, with all metadata.
//! Tombstones are omitted, and a CRDT is one record.
//!
//! Rondel streams the objects ([`BucketWalk`]). Riak's stream shows a single replica, so there the export lists the keys and
//! then reads each one, as it does for CRDTs.

mod format;
mod rows;
mod writer;

use super::{
    Connection, LISTING_MS, bucket_type, elsewhere, empty_result,
    keys::KeyWriter,
    kind_of,
    names::BucketArgs,
    output_file::{self, OutputFile},
    source::{self, BucketSource},
    stall::report_stalls,
    walk::{BucketWalk, WalkOutcome},
};
use crate::{
    commands::progress::Progress,
    failure::{Kind, failure, failure_of},
    output::{Output, record_output, visible},
};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use format::{FileFormat, Syntax};
use futures_util::{StreamExt, TryStreamExt, stream};
use rondel_client::Client;
use rondel_proto::riak::{
    QuorumArg,
    messages::{
        RpbCSBucketReq, RpbContent, RpbGetBucketReq, RpbGetBucketResp, RpbIndexObject, RpbListKeysReq,
    },
};
use std::{
    cell::Cell,
    convert::Infallible,
    future::pending,
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};
use tokio::signal::unix::{SignalKind, signal};
use writer::{RecordFormat, RecordWriter, Totals};

/// Attempts per object, over all servers.
const ATTEMPTS: u32 = 20;

/// Arguments of `rondel kv export`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    bucket: BucketArgs,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    /// Write to a file, which is replaced only once the export is complete. Its name chooses the format: .jsonl, .json,
    /// .csv or .tsv, and then .gz or .zst to compress it [default: standard output]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write each value as a row, with the fields of its JSON as columns: the reverse of `import --key-column` [default:
    /// records with all metadata, which `import` restores exactly]
    #[arg(long)]
    rows: bool,
    /// Write CSV instead of JSON Lines
    #[arg(long)]
    csv: bool,
    /// Write TSV instead of JSON Lines
    #[arg(long, conflicts_with = "csv")]
    tsv: bool,
    /// Write the objects in any order, which is faster for a large bucket [default: key order]
    #[arg(long)]
    unordered: bool,
    /// Number of concurrent reads, for servers that cannot stream objects
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Replicas that must answer: a number, one, quorum, all
    #[arg(long, value_parser = super::quorum)]
    r: Option<QuorumArg>,
    #[command(flatten)]
    connection: Connection,
}

/// Exports all objects, and fails if one cannot be read.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);

    options.file_format().warning.into_iter().for_each(|warning| output.warn(warning));
    let totals = match output_file::named(options.output.as_deref(), output) {
        Some(path) => export_to_file(options, path, output).await?,
        None => export(options, &mut record_output(), output).await?,
    };
    totals.summary().into_iter().for_each(|line| output.note(line));
    Ok(())
}

async fn export_to_file(options: &Options, path: &Path, output: Output) -> anyhow::Result<Totals> {
    let mut file = OutputFile::create(path)?;
    let write = async |file: &mut OutputFile| {
        format::compressed(options.file_format().compression, file, async |out| {
            export(options, out, output).await
        })
        .await
    };
    let Some(previous_bytes) = file.previous_bytes() else {
        return Box::pin(write(&mut file)).await;
    };
    let unchanged = format!("{} is unchanged", path.display());
    // Returning removes the temporary file. SIGHUP is left alone, so that `nohup` keeps working.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let exported = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        totals = Box::pin(write(&mut file)) => Some(totals),
    };
    let interrupted = || Err(failure_of(Kind::Interrupted, "interrupted", "run the same command again"));
    let totals = exported.unwrap_or_else(interrupted).with_context(|| unchanged.clone())?;
    // A misspelt bucket is an empty one, and must not wipe out the previous export.
    if totals.objects == 0 && previous_bytes > file.written_bytes()? {
        return Err(failure(
            format!("{unchanged}: the bucket `{}` has no objects", visible(&options.bucket.name()?)),
            "check the bucket and --type; to export an empty bucket, remove the file first",
        ));
    }
    file.commit()?;
    Ok(totals)
}

async fn export(options: &Options, out: &mut dyn Write, output: Output) -> anyhow::Result<Totals> {
    let source = &options.source(output).await?;
    let bucket = &source.bucket;
    let is_on_terminal =
        options.output.as_deref().is_none_or(crate::input::is_standard_stream) && io::stdout().is_terminal();
    let progress = Progress::new("objects", None, output.is_json() || is_on_terminal);
    let mut writer = RecordWriter::new(options.format(bucket), out, &progress)?;
    let answers = Cell::new(0);
    let client = options.connection.busy_client(ATTEMPTS, options.concurrency.into())?;
    let counters = KeyWriter::new()?;
    let work =
        BucketExport { options, source, client, writer: &mut writer, counters, answers: &answers }.run();
    let notify = |notice: &str| progress.suspend(|| output.note(notice));
    let written = tokio::select! {
        written = report_stalls(&options.connection, work, || Some(answers.get()), notify) => written,
        never = count(options, bucket, &progress) => match never {},
    };
    progress.finish();
    written?;

    let totals = writer.finish()?;
    if totals.objects == 0 {
        let named_type = options.bucket_type.as_deref();
        let cause = empty_result::of_keys(bucket, named_type, b"");
        elsewhere::report_no_keys(&options.connection, (bucket, b""), named_type, cause, output).await;
    }
    Ok(totals)
}

struct BucketExport<'a, 'w> {
    options: &'a Options,
    source: &'a BucketSource,
    client: Client,
    writer: &'a mut RecordWriter<'w>,
    /// The keys that may have a counter of the default type, which a read of an object does not show.
    counters: KeyWriter,
    /// Counts the servers' answers.
    answers: &'a Cell<u64>,
}

impl BucketExport<'_, '_> {
    async fn run(mut self) -> anyhow::Result<()> {
        let Self { options, source, answers, .. } = self;
        let request = RpbCSBucketReq {
            bucket: source.bucket.clone(),
            r#type: source.bucket_type.clone(),
            r: options.r.map(QuorumArg::to_wire),
            timeout: source.timeout_ms,
            cover_context: options.unordered.then_some(Bytes::from_static(RpbCSBucketReq::UNORDERED)),
            // This also reports counters.
            only_keys: Some(false),
            ..RpbCSBucketReq::default()
        };
        let mut walk = BucketWalk::new(&options.connection, request)?;
        let take = |part: Vec<RpbIndexObject>| {
            answers.update(|count| count + 1);
            part.iter().try_for_each(|found| self.put(&found.key, &found.object.content))
        };
        let outcome =
            if source.is_riak || source.has_crdts { WalkOutcome::Refused } else { walk.run(take).await? };

        match outcome {
            WalkOutcome::Whole => {}
            WalkOutcome::Throttled => self.within_rate_limit(&walk).await?,
            WalkOutcome::Refused => self.one_by_one(&walk).await?,
        }
        self.write_counters().await
    }

    fn put(&mut self, key: &Bytes, contents: &[RpbContent]) -> io::Result<()> {
        if contents.is_empty() && !self.source.is_riak && self.source.has_legacy_counters() {
            self.counters.put(key)?;
        }
        self.writer.put(key, contents)
    }

    /// Continues a scan in key order with one request per object, each of which can wait for the rate limit.
    async fn within_rate_limit(&mut self, walk: &BucketWalk) -> anyhow::Result<()> {
        let mut keys = KeyWriter::new()?;
        let mut remaining = walk.remaining_keys();
        let listing = remaining.run(|part| {
            self.answers.update(|count| count + 1);
            part.iter().try_for_each(|found| keys.put(&found.key))
        });
        match listing.await? {
            WalkOutcome::Whole => self.read_each(keys.finish()?).await,
            _ => self.one_by_one(walk).await,
        }
    }

    /// Lists the keys, and reads those that the scan has not delivered.
    async fn one_by_one(&mut self, walk: &BucketWalk) -> anyhow::Result<()> {
        // Retries protect work that is done. Before the first object, an outage fails the export at once.
        let lister = if walk.has_begun() { self.client.clone() } else { self.options.connection.client()? };
        let answers = self.answers;
        let keys = self.source.keys(&lister, || answers.update(|count| count + 1)).await?;
        self.read_each(keys.filter(|key| key.as_ref().map_or(true, |key| walk.is_left(key)))).await
    }

    async fn read_each(&mut self, keys: impl Iterator<Item = io::Result<Bytes>>) -> anyhow::Result<()> {
        let (source, client) = (self.source, &self.client.clone());
        let reads = stream::iter(keys).map(|key| async move {
            let key = key.context("cannot read the keys from their temporary file")?;
            let contents =
                source.read(client, &key).await.map_err(|error| read_failure(source, &key, &error))?;
            anyhow::Ok((key, contents))
        });

        let mut objects = reads.buffered(self.options.concurrency.into());
        let mut previous = None;
        while let Some((key, contents)) = objects.try_next().await? {
            self.answers.update(|count| count + 1);
            // A key with both an object and a counter is listed twice.
            self.put(&key, if previous.as_ref() == Some(&key) { &[] } else { &contents })?;
            previous = Some(key);
        }
        Ok(())
    }

    async fn write_counters(self) -> anyhow::Result<()> {
        let Self { options, source, client, writer, counters, answers } = self;
        let client = &client;
        let reads = stream::iter(counters.finish()?).map(|key| async move {
            let key = key.context("cannot read the keys from their temporary file")?;
            let counter = source.read_legacy_counter(client, &key).await;
            anyhow::Ok((counter.map_err(|error| read_failure(source, &key, &error))?, key))
        });

        let mut counters = reads.buffered(options.concurrency.into());
        while let Some((counter, key)) = counters.try_next().await? {
            answers.update(|count| count + 1);
            writer.put(&key, counter.as_slice())?;
        }
        Ok(())
    }
}

fn read_failure(source: &BucketSource, key: &[u8], error: &rondel_client::Error) -> anyhow::Error {
    let name = visible(&[&source.bucket[..], b"/", key].concat());
    failure_of(
        kind_of(&error.cause),
        format!("cannot read {name}: {}", error.cause),
        format!("{}; then run the export again", error.cause.advice()),
    )
}

impl Options {
    fn file_format(&self) -> FileFormat {
        let flag = self.csv.then_some(Syntax::Csv).or(self.tsv.then_some(Syntax::Tsv));
        FileFormat::choose(flag, self.output.as_deref())
    }

    fn format(&self, bucket: &Bytes) -> RecordFormat {
        RecordFormat {
            bucket_type: self.bucket_type.clone().filter(|name| name.as_bytes() != rondel_kv::DEFAULT_TYPE),
            bucket: bucket.clone(),
            syntax: self.file_format().syntax,
            has_rows: self.rows,
        }
    }

    /// Asks the servers what they are, and what the bucket holds.
    async fn source(&self, output: Output) -> anyhow::Result<BucketSource> {
        let client = self.connection.client()?;
        let bucket = self.bucket.name()?;
        let bucket_type = bucket_type(self.bucket_type.as_ref());
        let is_riak = source::is_riak(&client).await;
        if is_riak {
            output.hint(
                "Riak lists one replica of each key: export only while `riak admin transfers` shows none",
            );
        }

        // A user who may not read the bucket's properties may still read its objects.
        let asked = RpbGetBucketReq { bucket: bucket.clone(), r#type: bucket_type.clone() };
        let datatype = match bucket_type {
            Some(_) => {
                client.call::<RpbGetBucketResp>(&asked).await.ok().and_then(|found| found.props.datatype)
            }
            None => None,
        };
        if datatype.as_deref() == Some(b"hll") {
            let advice =
                if is_riak { "add their elements again" } else { "`rondel backup create` backs them up" };
            return Err(failure(
                format!("{} holds HyperLogLogs, which show only an estimate", visible(&bucket)),
                advice,
            ));
        }

        let timeout_ms = self.connection.timeout_ms();
        Ok(BucketSource {
            bucket_type,
            bucket,
            has_crdts: datatype.is_some(),
            is_riak,
            r: self.r,
            timeout_ms,
            lacks_replica: false.into(),
        })
    }
}

/// Counts the keys for the progress bar. A listing takes a fiftieth of the export's time.
async fn count(options: &Options, bucket: &Bytes, progress: &Progress) -> Infallible {
    let request = RpbListKeysReq {
        bucket: bucket.clone(),
        timeout: LISTING_MS,
        r#type: bucket_type(options.bucket_type.as_ref()),
    };
    if let Some(client) = options.connection.client().ok().filter(|_| progress.is_shown()) {
        let counted = client.converse(async |connection, _| {
            let (mut keys, mut listing) = (0, connection.list_keys(&request).await?);
            while let Some(names) = listing.next().await? {
                keys += names.len() as u64;
            }
            Ok(keys)
        });
        // The export does not depend on the count.
        if let Ok(keys) = counted.await {
            progress.know(keys);
        }
    }
    pending().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{commands::kv::test_server::TestServer, output::Format, rt};
    use clap::Parser;
    use std::fs;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn export_to(server: &TestServer, bucket: &str, file: &Path) -> anyhow::Result<()> {
        let words = ["export", bucket, "--hosts", &server.address(), "--output", file.to_str().unwrap()];
        let options = CommandLine::parse_from(words).options;
        rt::single_threaded().unwrap().block_on(run(&options, Output::new(Format::Json)))
    }

    /// The lines of an export of bucket `b`.
    fn export(server: &TestServer) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("out.jsonl");
        export_to(server, "b", &file).unwrap();
        let mut lines: Vec<_> = fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    }

    #[test]
    fn every_value_of_the_bucket_becomes_a_line_however_the_server_gives_it() {
        let server = TestServer::start_in_background();
        server.store("a", "zero", &["0"]);
        server.store("b", "one", &["1"]);
        server.store("b", "three", &["3"]);
        server.store("b", "two", &["2", "deux"]);
        server.store("other", "four", &["4"]);
        let all = [
            r#"{"bucket":"b","key":"one","value":"1","untyped":true}"#,
            r#"{"bucket":"b","key":"three","value":"3","untyped":true}"#,
            r#"{"bucket":"b","key":"two","value":"2","untyped":true}"#,
            r#"{"bucket":"b","key":"two","value":"deux","untyped":true}"#,
        ];
        assert_eq!(export(&server), all, "one by one");
        server.stream_objects(10);
        assert_eq!(export(&server), all, "in a stream");
        server.stream_objects(1);
        assert_eq!(export(&server), all, "in streams that break off");
    }

    #[test]
    fn an_unordered_export_resumes_from_the_continuation() {
        let server = TestServer::start_in_background();
        for key in ["1", "2", "3"] {
            server.store("b", key, &["v"]);
        }
        server.stream_objects(1);

        let words = ["export", "b", "--hosts", &server.address(), "--unordered"];
        let options = CommandLine::parse_from(words).options;
        let output = Output::new(Format::Json);
        let mut out = Vec::new();
        let exporting = super::export(&options, &mut out, output);
        rt::single_threaded().unwrap().block_on(exporting).unwrap();

        out.retain(u8::is_ascii_digit);
        assert_eq!(out, b"321");
    }

    #[test]
    fn an_outage_fails_at_once_and_neither_it_nor_an_empty_bucket_replaces_the_file() {
        let (server, folder) = (TestServer::start_in_background(), tempfile::tempdir().unwrap());
        let file = folder.path().join("out.CSV");
        for _ in 0..2 {
            export_to(&server, "b", &file).expect("an empty export may replace an empty one");
        }
        server.store("b", "k", &["=1+2"]);
        export_to(&server, "b", &file).unwrap();
        let previous = fs::read_to_string(&file).unwrap();
        assert!(previous.ends_with("\nb,k,'=1+2,,,,,,,,,value:text\n"), "{previous}");

        let error = export_to(&server, "misspelt", &file).unwrap_err();
        assert!(error.to_string().contains("has no objects"), "{error}");
        server.refuse_listings();
        let error = export_to(&server, "b", &file).unwrap_err();
        assert_eq!(crate::failure::kind(&error), Kind::Unavailable);
        assert!(!format!("{error:#}").contains("attempts"), "{error:#}");
        assert_eq!(fs::read_to_string(&file).unwrap(), previous);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
