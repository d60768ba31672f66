//! `rondel kv export`: writes a bucket's objects as JSON Lines or CSV, one record per sibling, with all metadata.
//! Tombstones are omitted. CRDTs cannot be exported, and cause an error that names an alternative.
//!
//! The server streams the objects ([`BucketWalk`]). If it cannot, the export lists the keys and then reads each object.

mod writer;

use super::{
    Connection, LISTING_MS, bucket_type,
    counter::untyped_counter,
    empty_result, gave_up,
    keys::KeyWriter,
    kind_of,
    names::{BucketArgs, ObjectNames},
    output_file::OutputFile,
    stall::report_stalls,
    walk::{BucketWalk, WalkOutcome},
};
use crate::{
    commands::progress::Progress,
    failure::{Advise, Kind, failure, failure_of},
    output::{Output, record_output, visible},
};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::HumanCount;
use rondel_client::Client;
use rondel_proto::riak::{
    QuorumArg,
    messages::{RpbCSBucketReq, RpbGetBucketReq, RpbGetBucketResp, RpbGetReq, RpbGetResp, RpbListKeysReq},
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
    /// Write to a file, which is replaced only once the export is complete [default: standard output]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write CSV instead of JSON Lines [default: if --output ends in .csv]
    #[arg(long)]
    csv: bool,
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

    let bucket = options.bucket.name()?;
    refuse_data_types(options, &bucket).await?;
    let totals = match &options.output {
        Some(path) => export_to_file(options, &bucket, path, output).await?,
        None => export(options, &bucket, &mut record_output(), output).await?,
    };
    totals.summary().into_iter().for_each(|line| output.note(line));
    match totals.counters {
        0 => Ok(()),
        counters => Err(failure(
            format!("the bucket also has {} counters, which are not in the export", HumanCount(counters)),
            COPIES_DATA_TYPES,
        )),
    }
}

async fn export_to_file(
    options: &Options,
    bucket: &Bytes,
    path: &Path,
    output: Output,
) -> anyhow::Result<Totals> {
    let mut file = OutputFile::create(path)?;
    let Some(previous_bytes) = file.previous_bytes() else {
        return export(options, bucket, &mut file, output).await;
    };
    let unchanged = format!("{} is unchanged", path.display());
    // Returning removes the temporary file. SIGHUP is left alone, so that `nohup` keeps working.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let exported = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        totals = export(options, bucket, &mut file, output) => Some(totals),
    };
    let interrupted = || Err(failure_of(Kind::Interrupted, "interrupted", "run the same command again"));
    let totals = exported.unwrap_or_else(interrupted).with_context(|| unchanged.clone())?;
    // A misspelt bucket is an empty one, and must not wipe out the previous export.
    if totals.objects == 0 && previous_bytes > file.written_bytes()? {
        return Err(failure(
            format!("{unchanged}: the bucket `{}` has no objects", visible(bucket)),
            "check the bucket and --type; to export an empty bucket, remove the file first",
        ));
    }
    file.commit()?;
    Ok(totals)
}

async fn export(
    options: &Options,
    bucket: &Bytes,
    out: &mut dyn Write,
    output: Output,
) -> anyhow::Result<Totals> {
    let is_on_terminal = options.output.is_none() && io::stdout().is_terminal();
    let progress = Progress::new("objects", None, output.is_json() || is_on_terminal);
    let mut writer = RecordWriter::new(options.format(bucket), out, &progress)?;
    let answers = Cell::new(0);
    let work = write_objects(options, bucket, &mut writer, &answers);
    let notify = |notice: &str| progress.suspend(|| output.note(notice));
    let written = tokio::select! {
        written = report_stalls(&options.connection, work, || Some(answers.get()), notify) => written,
        never = count(options, bucket, &progress) => match never {},
    };
    progress.finish();
    written?;

    let totals = writer.finish()?;
    if totals.objects == 0 {
        output.hint(empty_result::of_keys(bucket, options.bucket_type.as_deref(), b""));
    }
    Ok(totals)
}

/// Writes all objects, and counts the servers' answers in `answers`.
async fn write_objects(
    options: &Options,
    bucket: &Bytes,
    writer: &mut RecordWriter<'_>,
    answers: &Cell<u64>,
) -> anyhow::Result<()> {
    let request = RpbCSBucketReq {
        bucket: bucket.clone(),
        r#type: bucket_type(options.bucket_type.as_ref()),
        r: options.r.map(QuorumArg::to_wire),
        timeout: options.connection.timeout_ms(),
        cover_context: options.unordered.then_some(Bytes::from_static(RpbCSBucketReq::UNORDERED)),
        // This also reports counters.
        only_keys: Some(false),
        ..RpbCSBucketReq::default()
    };
    let mut walk = BucketWalk::new(&options.connection, request)?;
    let walking = walk.run(|part| {
        answers.update(|count| count + 1);
        part.iter().try_for_each(|found| {
            if found.object.content.is_empty() {
                writer.skip_counter();
            }
            writer.put(&found.key, &found.object.content)
        })
    });
    match walking.await? {
        WalkOutcome::Whole => Ok(()),
        WalkOutcome::Throttled => within_rate_limit(options, bucket, &walk, writer, answers).await,
        WalkOutcome::Refused => one_by_one(options, bucket, &walk, writer, answers).await,
    }
}

impl Options {
    fn format(&self, bucket: &Bytes) -> RecordFormat {
        let extension = self.output.as_deref().and_then(Path::extension);
        RecordFormat {
            bucket_type: self.bucket_type.clone().filter(|name| name.as_bytes() != rondel_kv::DEFAULT_TYPE),
            bucket: bucket.clone(),
            is_csv: self.csv || extension.is_some_and(|extension| extension.eq_ignore_ascii_case("csv")),
        }
    }
}

const COPIES_DATA_TYPES: &str = "`rondel backup create` also backs up data types";

/// Fails for a CRDT bucket, so that an empty file is not mistaken for its export.
async fn refuse_data_types(options: &Options, bucket: &Bytes) -> anyhow::Result<()> {
    let Some(kind) = bucket_type(options.bucket_type.as_ref()) else { return Ok(()) };
    let asked = RpbGetBucketReq { bucket: bucket.clone(), r#type: Some(kind) };
    // A user who may not read the bucket's properties may still read its objects.
    let Ok(found) = options.connection.client()?.call::<RpbGetBucketResp>(&asked).await else {
        return Ok(());
    };
    match found.props.datatype {
        None => Ok(()),
        Some(datatype) => Err(failure(
            format!("{} holds data types ({}), which can't be exported", visible(bucket), visible(&datatype)),
            COPIES_DATA_TYPES,
        )),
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

/// Continues a scan in key order with one request per object, each of which can wait for the rate limit.
async fn within_rate_limit(
    options: &Options,
    bucket: &Bytes,
    walk: &BucketWalk,
    writer: &mut RecordWriter<'_>,
    answers: &Cell<u64>,
) -> anyhow::Result<()> {
    let mut keys = KeyWriter::new()?;
    let mut remaining = walk.remaining_keys();
    let listing = remaining.run(|part| {
        answers.update(|count| count + 1);
        part.iter().try_for_each(|found| keys.put(&found.key))
    });
    if !matches!(listing.await?, WalkOutcome::Whole) {
        return one_by_one(options, bucket, walk, writer, answers).await;
    }

    let client = options.connection.busy_client(ATTEMPTS, options.concurrency.into())?;
    let reads = stream::iter(keys.finish()?).map(|key| async {
        let key = key.context("cannot read the keys from their temporary file")?;
        let content = read(options, bucket, &client, &key).await?.content;
        let object = ObjectNames { bucket: bucket.clone(), key };
        let is_counter = content.is_empty()
            && untyped_counter(&client, options.bucket_type.as_deref(), &object)
                .await
                .map_err(gave_up)?
                .is_some();
        anyhow::Ok((object.key, content, is_counter))
    });

    let mut objects = reads.buffered(usize::from(options.concurrency));
    let mut previous = None;
    while let Some((key, content, is_counter)) = objects.try_next().await? {
        answers.update(|count| count + 1);
        // A key with both an object and a counter is listed twice.
        if is_counter || previous.as_ref() == Some(&key) {
            writer.skip_counter();
        } else {
            writer.put(&key, &content)?;
        }
        previous = Some(key);
    }
    Ok(())
}

/// Lists the keys, and reads the objects that the scan has not delivered.
async fn one_by_one(
    options: &Options,
    bucket: &Bytes,
    walk: &BucketWalk,
    writer: &mut RecordWriter<'_>,
    answers: &Cell<u64>,
) -> anyhow::Result<()> {
    let client = options.connection.busy_client(ATTEMPTS, options.concurrency.into())?;
    // Retries protect work that is done. Before the first object, an outage fails the export at once.
    let lister = if walk.has_begun() { client.clone() } else { options.connection.client()? };
    let keys = keys(options, bucket, &lister, answers).await?;
    let left = keys.filter(|key| key.as_ref().map_or(true, |key| walk.is_left(key)));
    let mut objects = stream::iter(left)
        .map(|key| async {
            let key = key.context("cannot read the keys from their temporary file")?;
            let answer = read(options, bucket, &client, &key).await?;
            anyhow::Ok((key, answer))
        })
        .buffer_unordered(usize::from(options.concurrency));
    while let Some((key, answer)) = objects.try_next().await? {
        answers.update(|count| count + 1);
        writer.put(&key, &answer.content)?;
    }
    Ok(())
}

async fn keys(
    options: &Options,
    bucket: &Bytes,
    client: &Client,
    answers: &Cell<u64>,
) -> anyhow::Result<impl Iterator<Item = io::Result<Bytes>> + use<>> {
    let request = RpbListKeysReq {
        bucket: bucket.clone(),
        timeout: LISTING_MS,
        r#type: bucket_type(options.bucket_type.as_ref()),
    };
    let mut keys = KeyWriter::new()?;
    let listed = client.converse(async |connection, _| {
        // A full local disk is not the server's fault, so do not retry.
        if let Err(error) = keys.clear() {
            return Ok(Err(error));
        }
        let mut listing = connection.list_keys(&request).await?;
        while let Some(names) = listing.next().await? {
            answers.update(|count| count + 1);
            if let Err(error) = names.iter().try_for_each(|name| keys.put(name)) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    });
    let kept = listed.await.map_err(gave_up).context("cannot list the keys")?;
    kept.and_then(|()| keys.finish())
        .context("cannot keep the keys in a temporary file")
        .advise(|| "set TMPDIR to a directory with more free space".into())
}

async fn read(options: &Options, bucket: &Bytes, client: &Client, key: &Bytes) -> anyhow::Result<RpbGetResp> {
    let request = RpbGetReq {
        bucket: bucket.clone(),
        key: key.clone(),
        r#type: bucket_type(options.bucket_type.as_ref()),
        r: options.r.map(QuorumArg::to_wire),
        timeout: options.connection.timeout_ms(),
        ..RpbGetReq::default()
    };
    client.call(&request).await.map_err(|gave_up| {
        let name = visible(&[bucket, &b"/"[..], key].concat());
        failure_of(
            kind_of(&gave_up.cause),
            format!("cannot read {name}: {}", gave_up.cause),
            format!("{}; then run the export again", gave_up.cause.advice()),
        )
    })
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
            r#"{"bucket":"b","key":"one","value":"1"}"#,
            r#"{"bucket":"b","key":"three","value":"3"}"#,
            r#"{"bucket":"b","key":"two","value":"2"}"#,
            r#"{"bucket":"b","key":"two","value":"deux"}"#,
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
        let bucket = Bytes::from("b");
        let mut out = Vec::new();
        let exporting = super::export(&options, &bucket, &mut out, Output::new(Format::Json));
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
