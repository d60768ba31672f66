//! `rondel kv import`: a concurrent, resumable bulk load from a file, which tolerates node failures.
//!
//! A thread parses the file ([`reading`]), and workers write the records in batches ([`writer`]), preserving the order of each
//! key's records. A failed write is retried at the next server. A retry reads the key first, because the write may have
//! succeeded, and a server without deduplication would store two equal siblings.
//!
//! Importing a file twice is therefore safe. An interrupted import resumes at the first failed or unfinished record
//! ([`RecordProgress`]), even if some later ones were written.

mod batches;
mod destination;
mod dry_run;
mod errors;
mod indexes;
mod mismatches;
mod reading;
mod report;
mod taken;
mod types;
mod write;
mod writer;

use super::{Connection, gave_up, put::read_of, stall::report_stalls};
use crate::{
    commands::{progress::Progress, times::seconds},
    failure::{Advise, Kind, advice, failure, failure_of, kind, with_advice},
    output::{Output, counted},
    rt,
};
use bytes::Bytes;
use clap::Args;
use destination::Destination;
use dry_run::DryRun;
use futures_util::future::join_all;
use indexes::IndexRule;
use mismatches::{Mismatch, Mismatches};
use reading::QueuedRecord;
use report::{Failures, ImportReport};
use rondel_client::Error;
use rondel_import::{CrdtValue, Encoding, FieldNames, Item, RecordError, Row, TypeInference};
use rondel_proto::riak::{
    QuorumArg,
    messages::{RpbContent, RpbPutReq},
};
use std::{
    cell::{Cell, RefCell},
    hash::{BuildHasher, RandomState},
    path::PathBuf,
    pin::pin,
    time::{Duration, Instant},
};
use taken::RecordProgress;
use tokio::sync::{Mutex, Notify, mpsc};
use types::TypeRule;
use write::Outcome;
use writer::{CONNECTIONS_MAX, Writer};

/// Grace period for writes in flight after an interrupt.
const FINISHED_WITHIN: Duration = Duration::from_secs(10);
/// The number of lock stripes. Records whose keys hash to the same stripe are written in order.
const PLACES: usize = 32_768;
/// An `expires_at_ms` below this lies before 1974, and was most likely given in seconds.
const PLAUSIBLE_MS_MIN: u64 = 100_000_000_000;
/// The leading records that are inspected for the hint about `--types`.
const HINT_RECORDS: u64 = 1_000;

/// Arguments of `rondel kv import`.
#[derive(Args, Debug)]
#[command(after_help = FILES)]
pub(crate) struct Options {
    /// A file of records, or `-` for standard input: JSON Lines, a JSON array, CSV or TSV; optionally compressed with
    /// gzip or zstd
    file: PathBuf,
    #[command(flatten)]
    destination: Destination,
    /// The column, or field, that holds the keys: each row is then stored as a JSON object
    #[arg(long, value_name = "NAME")]
    key_column: Option<String>,
    /// Store cells as JSON numbers and booleans: `auto`, COLUMN=TYPE, or several of these with commas. TYPE is string,
    /// integer, number, decimal-comma or boolean [default: cells stay strings]
    #[arg(long, value_name = "TYPES", requires = "key_column", value_delimiter = ',', value_parser = TypeRule::parse)]
    types: Vec<TypeRule>,
    /// Index a column for `rondel kv query`: `city` fills the index city_bin, `age_int` that of the integers in `age`, and
    /// `town_bin=city` names both; may be repeated
    #[arg(long, value_name = "COLUMN", requires = "key_column", value_delimiter = ',', value_parser = IndexRule::parse)]
    index: Vec<IndexRule>,
    /// Read and check the file, and write nothing
    #[arg(long, conflicts_with = "verify")]
    dry_run: bool,
    /// Treat quotes in CSV or TSV as literal text, as in database dumps
    #[arg(long)]
    no_quotes: bool,
    /// The encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// Replace existing values instead of adding siblings or keeping CRDTs, except in a consistent bucket. With --verify, only the last record of a key must match
    #[arg(long)]
    replace: bool,
    /// Time to live of every record, overriding its expires_at_ms: seconds, or a duration such as 12h or 30d
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    ttl: Option<u64>,
    /// Number of records in flight, which are sent in batches
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Maximum attempts per record, across all servers
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    attempts: u32,
    /// Replicas that must acknowledge: a number, one, quorum, all
    #[arg(long, conflicts_with = "verify", value_parser = super::quorum)]
    w: Option<QuorumArg>,
    /// Compare each record with the stored object instead of writing it; a missing or different one fails
    #[arg(long)]
    verify: bool,
    /// With --verify, replicas that must answer
    #[arg(long, requires = "verify", value_parser = super::quorum)]
    r: Option<QuorumArg>,
    /// Skip this many records, to resume an interrupted import
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    skip: u64,
    /// Ignore this many lines at the start of the file, such as a title above the header
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    skip_lines: u16,
    #[command(flatten)]
    connection: Connection,
}

const FILES: &str = "A record in JSON is an object with `key`, `value` and, optionally, `bucket`; `key_base64` and `value_base64` hold binary data. It may have `content_type`, `charset`, `content_encoding`, `metadata`, `indexes` and `links`, as `rondel kv export` writes them.

CSV and TSV need a header, with the columns `key` and `value` (unknown ones beside them are ignored), or any columns and --key-column.

With --types, `number` reads 1,234.50 and `decimal-comma` reads 1.234,50. Except in strings, an empty cell, NA, N/A, #N/A, NaN, null and \\N become null. `auto` scans the whole input first, so it copies a pipe to a temporary file. It leaves as strings the key, codes such as 01067, versions such as 1.10 beside 1.9, numbers that a 64-bit float would round, and columns whose decimal separator is ambiguous. Give --verify the same --types.";

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let known = Encoding::for_label(name.as_bytes());
    known.ok_or_else(|| {
        "unknown encoding; common ones are windows-1252, iso-8859-2, shift_jis, gb18030".to_owned()
    })
}

/// Tries every record, and then fails if any of them failed.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);

    // Later outages are retried, but a server must be reachable at the start.
    let first = options.connection.client()?;
    let passed_ms = super::passed_ms(&first).await.map_err(|error| match error.is_refusal() {
        true => gave_up(error),
        false => gave_up(error).context("no server can be reached"),
    })?;
    let started = rt::now();
    let bucket_type = options.destination.bucket_type.as_deref();
    let mut dry_run = None;
    if options.dry_run {
        dry_run =
            Some(DryRun::new(&first, bucket_type, options.connection.hosts.is_local_cluster()).await?.into());
    } else if !options.verify {
        options.connection.prepare_type(bucket_type, output).await?;
    }

    let connections = usize::from(options.concurrency).min(CONNECTIONS_MAX);
    let writer =
        Writer::new(&options.connection.busy_client(options.attempts, connections)?, options.attempts);
    let mut ends = rt::Ends::listen()?;
    let (file, bytes) = reading::open(&options.file)?;
    let import = Import {
        options,
        output,
        dry_run,
        passed_ms,
        started,
        rows: Mutex::new(reading::start(file, options, output)?),
        places: (0..PLACES).map(|_| Mutex::default()).collect(),
        hasher: RandomState::new(),
        progress: Progress::new("records", bytes, output.is_json()),
        taken: RefCell::new(RecordProgress::from(options.skip)),
        stopped: RefCell::new(None),
        halted: Notify::new(),
        imported: Cell::new(0),
        siblings: Cell::new(0),
        existing: Cell::new(0),
        expired: Cell::new(0),
        superseded: Cell::new(0),
        mismatches: RefCell::default(),
        ignored_columns: RefCell::default(),
        type_sample: RefCell::default(),
        warned_of_bucket: Cell::new(false),
        total_line: Cell::new(None),
        lacks_record_fields: Cell::new(false),
        failures: Failures::default(),
        first_failed: Cell::new(u64::MAX),
        bytes: Cell::new(0),
    };
    let workers = async {
        tokio::select! {
            biased;
            never = writer.send_batches() => match never {},
            _ = join_all((0..options.concurrency).map(|_| import.work(&writer))) => {}
        }
    };
    let mut work = pin!(report_stalls(
        &options.connection,
        workers,
        || import.taken.borrow().progress(),
        |notice| import.note(notice)
    ));
    let is_interrupted = tokio::select! {
        biased;
        _ = &mut work => false,
        () = import.halted() => false,
        () = ends.next() => true,
    };
    if is_interrupted {
        import.stop(failure_of(Kind::Interrupted, "interrupted", ""));
        // Finish the writes in flight, unless that times out or the user interrupts again.
        tokio::select! {
            biased;
            _ = &mut work => {}
            () = import.halted() => {}
            () = ends.next() => {}
            () = rt::sleep(FINISHED_WITHIN) => {}
        }
    }
    import.end(rt::now().saturating_duration_since(started))
}

struct Import<'a> {
    options: &'a Options,
    output: Output,
    dry_run: Option<RefCell<DryRun>>,
    /// The cluster's time at `started`.
    passed_ms: u64,
    started: Instant,
    rows: Mutex<mpsc::Receiver<anyhow::Result<QueuedRecord>>>,
    /// Striped locks by key hash, held while a record is written.
    places: Vec<Mutex<()>>,
    hasher: RandomState,
    progress: Progress,
    taken: RefCell<RecordProgress>,
    /// The error that stopped the import.
    stopped: RefCell<Option<anyhow::Error>>,
    /// Notified when a stopped import has no more writes in flight.
    halted: Notify,
    imported: Cell<u64>,
    siblings: Cell<u64>,
    existing: Cell<u64>,
    expired: Cell<u64>,
    superseded: Cell<u64>,
    mismatches: RefCell<Mismatches>,
    ignored_columns: RefCell<Vec<String>>,
    /// The column types of the first rows that were stored without `--types`.
    type_sample: RefCell<TypeInference>,
    warned_of_bucket: Cell<bool>,
    /// The line of the latest record, if it looks like a spreadsheet's row of totals.
    total_line: Cell<Option<u64>>,
    /// Whether a JSON object has had other fields than expected.
    lacks_record_fields: Cell<bool>,
    failures: Failures,
    /// The lowest number of a record that has failed, or `u64::MAX`.
    first_failed: Cell<u64>,
    bytes: Cell<u64>,
}

impl Import<'_> {
    /// A worker: imports records until the file ends or the import is stopped.
    async fn work(&self, writer: &Writer) {
        while self.stopped.borrow().is_none() {
            let next = self.rows.lock().await.recv().await;
            let held = match next {
                Some(Ok(held)) => held,
                Some(Err(error)) => return self.stop(error),
                None => return,
            };
            // The import may have been stopped while this worker waited.
            if self.stopped.borrow().is_some() {
                return;
            }
            // No await since the record was received, so each key's records arrive here in file order.
            self.taken.borrow_mut().begin(held.number, || self.progress.begin_at(held.at_byte));
            if held.number > 0 && held.number == self.options.skip {
                self.note(&format!(
                    "skipped {}; starting at line {}",
                    counted(held.number, "record"),
                    held.row.line
                ));
            }
            if let Some(columns) = &held.row.ignored_columns {
                self.ignore_columns(columns);
            }
            let is_done = self.one(writer, held.number, &held.row).await;
            self.taken.borrow_mut().end(held.number, is_done);
            if is_done {
                self.progress
                    .set(self.imported.get() + self.existing.get() + self.failures.count(), held.at_byte);
            }
            self.look_whether_halted();
        }
    }

    /// Imports one record. Returns false if a resumed import must try it again.
    async fn one(&self, writer: &Writer, number: u64, Row { line, item, .. }: &Row) -> bool {
        let item = match item {
            Ok(item) => item,
            Err(error) => {
                self.lacks_record_fields
                    .set(matches!(error, RecordError::NoKey { .. } | RecordError::UnknownField(_)));
                self.fail(number, *line, &errors::describe(error));
                return true;
            }
        };
        let Some(bucket) = self.options.destination.bucket(item) else {
            self.fail(number, *line, "it names no bucket, and --bucket is not given");
            return true;
        };
        self.warn_of_other_bucket(*line, item);
        self.total_line.set(is_total(&item.key).then_some(*line));
        if self.skip_if_expired(number, *line, item) {
            return true;
        }
        let place = usize::try_from(self.hasher.hash_one(&item.key) % PLACES as u64).unwrap_or(0);
        let _turn = self.places[place].lock().await;
        let key = (bucket.clone(), item.key.clone());
        if self.mismatches.borrow_mut().supersede(&key) {
            self.superseded.update(|count| count + 1);
        }
        match self.import(writer, bucket, item).await {
            Ok(Outcome::KeyExists) => self.existing.update(|count| count + 1),
            Ok(Outcome::Stored(values)) => {
                self.sample_types(*line, item);
                self.imported.set(self.imported.get() + 1);
                self.siblings.set(self.siblings.get() + u64::from(values > 1));
                self.bytes.set(self.bytes.get() + item.content.value.len() as u64);
            }
            Err(ImportFailure::Differs(why)) if self.options.replace => {
                self.mismatches.borrow_mut().insert(key, Mismatch { number, line: *line, why });
                if self.mismatches.borrow().is_full() {
                    let advice = "check that the file was imported into this bucket, or split it";
                    self.stop(failure("too many records differ from what is stored", advice));
                }
            }
            Err(ImportFailure::Record(why) | ImportFailure::Differs(why)) => self.fail(number, *line, &why),
            Err(ImportFailure::Servers(error)) => {
                self.fail(number, *line, &format!("{}: {}", error.host, error.cause));
                self.stop(gave_up(error).context("no server can be reached"));
                return false;
            }
        }
        true
    }

    /// Leaves out a record that has expired, and returns whether it did. Writing it would only delete the stored value.
    fn skip_if_expired(&self, number: u64, line: u64, item: &Item) -> bool {
        match item.content.expires_at_ms.filter(|_| self.options.ttl.is_none()) {
            Some(..PLAUSIBLE_MS_MIN) => {
                self.fail(
                    number,
                    line,
                    "it expired before 1974: `expires_at_ms` takes milliseconds, not seconds",
                );
            }
            Some(at_ms) if at_ms <= self.now_ms() => self.expired.update(|count| count + 1),
            _ => return false,
        }
        true
    }

    /// Warns about the first record that names another bucket than `--bucket`.
    fn warn_of_other_bucket(&self, line: u64, item: &Item) {
        if !self.warned_of_bucket.get()
            && let Some((message, advice)) = self.options.destination.conflict(line, item)
        {
            self.warned_of_bucket.set(true);
            let warning = format!("{message}: such records keep their own bucket; {advice}");
            self.progress.suspend(|| self.output.warn(&warning));
        }
    }

    fn sample_types(&self, line: u64, item: &Item) {
        let Options { key_column, types, verify, .. } = self.options;
        if key_column.is_some() && types.is_empty() && !verify && self.imported.get() < HINT_RECORDS {
            self.type_sample.borrow_mut().observe(line, &item.content.value);
        }
    }

    fn ignore_columns(&self, columns: &FieldNames) {
        self.note(&format!("ignoring the columns {columns}; --key-column key stores whole rows as JSON"));
        self.ignored_columns.replace(columns.as_slice().to_vec());
    }

    /// Completes when the import is stopped and no write is in flight.
    async fn halted(&self) {
        self.halted.notified().await;
    }

    fn look_whether_halted(&self) {
        if self.stopped.borrow().is_some() && self.taken.borrow().under_way() == 0 {
            self.halted.notify_one();
        }
    }

    /// Reports the outcome, and how to resume.
    fn end(&self, took: Duration) -> anyhow::Result<()> {
        self.progress.finish();
        let mut done = self.taken.borrow().done();
        let is_usage_error = self.stopped.borrow().as_ref().is_some_and(|error| kind(error) == Kind::Usage);
        if let Some(error) =
            self.stopped.borrow_mut().take_if(|_| is_usage_error && done == self.options.skip)
        {
            return Err(error);
        }
        let mismatches = self.mismatches.take().into_sorted();
        if self.stopped.borrow().is_none() {
            mismatches.iter().for_each(|mismatch| self.fail(mismatch.number, mismatch.line, &mismatch.why));
        } else {
            // A resumed import that skipped a failed record would report success without it.
            done = done.min(self.first_failed.get());
            // The unread rest of the file may supersede these records, so they do not count as done.
            done = mismatches.first().map_or(done, |first| done.min(first.number));
        }
        self.failures.sum_up(self.output);
        self.dry_run.iter().for_each(|dry_run| dry_run.borrow().warn_of_repeats(self.output));
        let report = ImportReport {
            verified: self.options.verify,
            dry_run: self.options.dry_run,
            imported: self.imported.get(),
            failed: self.failures.count(),
            existing: self.existing.get(),
            expired: self.expired.get(),
            superseded: self.superseded.get(),
            ignored_columns: self.ignored_columns.take(),
            siblings: self.siblings.get(),
            bytes: self.bytes.get(),
            seconds: took.as_secs_f64(),
            done,
            failures: self.failures.take_first(),
        };
        self.output.report(&report)?;
        if let Some(key_column) = &self.options.key_column {
            types::advise(self.type_sample.take(), key_column, self.output);
            if let Some(line) = self.total_line.get() {
                self.output.warn(format!("line {line} looks like a row of totals, but counts as a record; if it is one, delete its key"));
            }
        }
        if let Some(error) = self.stopped.take() {
            let first =
                advice(&error).filter(|advice| !advice.is_empty()).map(|advice| format!("{advice}; then "));
            let first = first.unwrap_or_default();
            return Err(error).advise(|| match done {
                _ if self.options.dry_run => format!("{first}run the same command again"),
                0 => format!("{first}run the same command again"),
                done if done == self.options.skip => format!(
                    "{first}run the command again; --skip leaves out records, not lines, so keep it only if an earlier \
                     run has imported them"
                ),
                done => format!("{first}run the same command with --skip {done}: that many records are done"),
            });
        }
        match report.outcome(self.options.replace) {
            Err(error) if self.lacks_record_fields.get() && report.failed + report.imported == 1 => {
                Err(with_advice(error, errors::UNWRAP_ROWS.into()))
            }
            outcome => outcome,
        }
    }

    /// Writes or verifies one record.
    async fn import(&self, writer: &Writer, bucket: Bytes, item: &Item) -> Result<Outcome, ImportFailure> {
        let mut put = self.put(bucket, item);
        put.content.indexes.extend(
            indexes::entries(&self.options.index, &item.content.value).map_err(ImportFailure::Record)?,
        );
        let (r, replace) = (self.options.r.map(QuorumArg::to_wire), self.options.replace);
        let crdt = CrdtValue::of_content(&item.content)
            .map_err(|error| ImportFailure::Record(errors::describe(&error)))?;
        let done = if let Some(dry_run) = &self.dry_run {
            dry_run.borrow_mut().check(&put, crdt.as_ref()).map_err(ImportFailure::Record)?;
            Ok(Ok(Outcome::Stored(1)))
        } else if let Some(value) = crdt {
            writer.assign(&put, &value, self.options).await
        } else if self.options.verify {
            let found = writer.read(read_of(&put, r)).await;
            found.map(|found| write::compare(&put, &found.content, self.now_ms()).map(Outcome::Stored))
        } else {
            writer.write(put, replace).await.map(Ok)
        };
        match done {
            Ok(done) => done.map_err(ImportFailure::Differs),
            Err(Error { cause, .. }) if cause.is_final() || cause.is_throttled() => {
                Err(ImportFailure::Record(format!("{cause}: {}", cause.advice())))
            }
            Err(error) if error.is_refusal() => Err(ImportFailure::Record(error.cause.to_string())),
            Err(error) => Err(ImportFailure::Servers(error)),
        }
    }

    /// The cluster's time.
    fn now_ms(&self) -> u64 {
        let elapsed = rt::now().saturating_duration_since(self.started);
        self.passed_ms.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }

    fn put(&self, bucket: Bytes, item: &Item) -> RpbPutReq {
        RpbPutReq {
            bucket,
            key: Some(item.key.clone()),
            r#type: self.options.destination.bucket_type(),
            content: RpbContent {
                expires_at_ms: item.content.expires_at_ms.filter(|_| self.options.ttl.is_none()),
                ..item.content.clone()
            },
            ttl_s: self.options.ttl,
            w: self.options.w.map(QuorumArg::to_wire),
            return_head: Some(true),
            timeout: self.options.connection.timeout_ms(),
            ..RpbPutReq::default()
        }
    }

    fn fail(&self, number: u64, line: u64, why: &str) {
        self.first_failed.update(|first| first.min(number));
        self.failures.add(line, why, self.output, &self.progress);
    }

    fn note(&self, text: &str) {
        self.progress.suspend(|| self.output.note(text));
    }

    fn stop(&self, error: anyhow::Error) {
        self.stopped.borrow_mut().get_or_insert(error);
        self.look_whether_halted();
    }
}

fn is_total(key: &[u8]) -> bool {
    let word = key.strip_suffix(b":").unwrap_or(key);
    ["total", "totals", "grand total", "sum"].iter().any(|total| word.eq_ignore_ascii_case(total.as_bytes()))
}

enum ImportFailure {
    /// The record failed, and the import continues.
    Record(String),
    /// Verification found another value, or none.
    Differs(String),
    /// No server answers, so the import stops.
    Servers(Error),
}

#[cfg(test)]
mod tests;
