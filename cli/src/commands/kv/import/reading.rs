//! The reader thread of an import. Decompression is CPU-bound, and reading a pipe may block.

use super::{
    Options,
    destination::Destination,
    errors,
    indexes::{ColumnCheck, IndexRule},
    types::{self, TypeRule},
};
use crate::{
    failure::{Advise, Kind, failure_of, kind},
    output::Output,
    rt,
};
use anyhow::Context;
use rondel_import::{ColumnType, ReadOptions, Row, TypeInference, convert_row};
use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    ops::ControlFlow,
    path::Path,
    sync::Arc,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Records that wait for a worker.
const WAITING_MAX: usize = 1024;
/// The size limit of a record. Tests use a lower one, so that they reach it quickly.
pub(super) const RECORD_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { ReadOptions::RECORD_BYTES_MAX };
/// Memory limit for the text of queued and in-flight records: twice the largest record.
#[expect(clippy::cast_possible_truncation, reason = "the limit is far below 4 TiB")]
const HELD_KIB_MAX: u32 = 2 * (RECORD_BYTES_MAX >> 10) as u32;

/// A queued or in-flight record.
pub(super) struct QueuedRecord {
    pub(super) row: Row,
    /// Its index in the file, from 0.
    pub(super) number: u64,
    /// The bytes read from the file when it was parsed.
    pub(super) at_byte: u64,
    /// Its share of the memory limit.
    _share: OwnedSemaphorePermit,
}

/// Opens the file, and returns its size if that is known.
pub(super) fn open(path: &Path) -> anyhow::Result<(File, Option<u64>)> {
    let opened = || {
        let file = crate::input::open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(io::Error::from(io::ErrorKind::IsADirectory));
        }
        io::Result::Ok((file, metadata.is_file().then_some(metadata.len())))
    };
    opened()
        .with_context(|| format!("cannot read {}", path.display()))
        .advise(|| "give a file that this user can read, or - for standard input".into())
}

/// Starts the reader thread, which sends all records that are not skipped. An error is the last item.
pub(super) fn start(
    file: File,
    options: &Options,
    output: Output,
) -> anyhow::Result<mpsc::Receiver<anyhow::Result<QueuedRecord>>> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let rules = options.types.clone();
    let indexes = options.index.clone();
    let mut source = Source {
        file,
        name: options.file.display().to_string(),
        options: read_options(options),
        skip: options.skip,
        destination: options.destination.clone(),
        overwrites: options.replace && !options.verify,
        types: BTreeMap::new(),
    };
    let (room, runtime) =
        (Arc::new(Semaphore::new(HELD_KIB_MAX as usize)), tokio::runtime::Handle::current());
    let read = move || {
        let hand_over = |row: Row, number, at_byte| {
            let kib = u32::try_from((row.bytes >> 10) + 1).unwrap_or(u32::MAX).min(HELD_KIB_MAX);
            let handed_over = runtime.block_on(async {
                let share = Arc::clone(&room).acquire_many_owned(kib).await.ok()?;
                sender.send(Ok(QueuedRecord { row, number, at_byte, _share: share })).await.ok()
            });
            // A closed channel means that the import has ended.
            if handed_over.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let prepared = source.check_destination().and_then(|()| source.choose_types(&rules, output));
        let prepared = prepared.and_then(|()| source.check_indexes(&indexes, output));
        if let Err(error) = prepared.and_then(|()| source.read(hand_over)) {
            // The import may already have ended.
            let _ = sender.blocking_send(Err(error));
        }
    };
    rt::thread("import", read).context("cannot start a thread")?;
    Ok(receiver)
}

/// The input file, with the flags that affect how it is read.
struct Source {
    file: File,
    name: String,
    options: ReadOptions,
    skip: u64,
    destination: Destination,
    /// Whether the import replaces stored values.
    overwrites: bool,
    types: BTreeMap<String, ColumnType>,
}

impl Source {
    /// Scans a regular file for records that contradict the flags, so that it is refused before the first write.
    /// A pipe can be read only once; its import stops at the first such record.
    fn check_destination(&self) -> anyhow::Result<()> {
        if self.options.key_column.is_some() || !self.file.metadata()?.is_file() {
            return Ok(());
        }
        let start = (&self.file).stream_position()?;
        match self.read(|_, _, _| ControlFlow::Continue(())) {
            Err(error) if kind(&error) == Kind::Usage => return Err(error),
            // The records before a damaged place are imported, and the second pass reports the damage.
            _ => (&self.file).seek(SeekFrom::Start(start))?,
        };
        Ok(())
    }

    /// Scans the whole file for its columns and their types. Skipped records count too, so that a resumed import
    /// chooses the same types.
    fn choose_types(&mut self, rules: &[TypeRule], output: Output) -> anyhow::Result<()> {
        let Some(key_column) = self.options.key_column.clone().filter(|_| !rules.is_empty()) else {
            return Ok(());
        };

        let start = self.make_seekable()?;
        let inference = TypeInference::of_file(&self.file, &self.options)
            .map_err(errors::read_failure)
            .with_context(|| format!("cannot read all of {}", self.name))?;
        self.file.seek(SeekFrom::Start(start))?;

        self.types = types::resolve(rules, inference.finish(), &key_column, output)?;
        Ok(())
    }

    /// Reads until each indexed column has appeared, so that a misspelt one is refused before the first write.
    fn check_indexes(&mut self, rules: &[IndexRule], output: Output) -> anyhow::Result<()> {
        if rules.is_empty() {
            return Ok(());
        }

        let start = self.make_seekable()?;
        let mut check = ColumnCheck::new(rules);
        // The import itself reports a damaged file.
        let _ = rondel_import::read(&self.file, &self.options, |row| {
            match row.item.is_ok_and(|item| check.observe(&item.content.value)) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        self.file.seek(SeekFrom::Start(start))?;
        check.finish(output)
    }

    /// Replaces a pipe with a copy that can be read twice, and returns the position in it.
    fn make_seekable(&mut self) -> anyhow::Result<u64> {
        if !self.file.metadata()?.is_file() {
            self.file = spool(&self.file)
                .context("cannot copy the input to a temporary file, which --types and --index need")
                .advise(|| "name a directory with enough space in TMPDIR, or import a regular file".into())?;
        }
        Ok(self.file.stream_position()?)
    }

    fn convert(&self, row: Row) -> Row {
        if self.types.is_empty() {
            return row;
        }

        let item = row.item.and_then(|mut item| {
            item.content.value = convert_row(&item.content.value, &self.types)?.into();
            Ok(item)
        });
        Row { item, ..row }
    }

    /// Passes each record that is not skipped to `take`, with its number and the bytes read so far.
    fn read(&self, mut take: impl FnMut(Row, u64, u64) -> ControlFlow<()>) -> anyhow::Result<()> {
        let read_bytes = Cell::new(0);
        let (mut records, mut checked) = (0, Ok(()));
        let file = CountingReader { file: &self.file, read_bytes: &read_bytes };
        let read = rondel_import::read(file, &self.options, |row| {
            records += 1;
            if records <= self.skip {
                return ControlFlow::Continue(());
            }
            checked = self.destination.check(&row, self.overwrites);
            if checked.is_err() {
                ControlFlow::Break(())
            } else {
                take(self.convert(row), records - 1, read_bytes.get())
            }
        });
        read.map_err(errors::read_failure).with_context(|| format!("cannot read all of {}", self.name))?;
        if records < self.skip {
            let message = format!("--skip is {}, but {} has only {records} records", self.skip, self.name);
            return Err(failure_of(Kind::Usage, message, "check the file and the count"));
        }
        checked
    }
}

/// Copies a pipe to a temporary file, which can be read twice.
fn spool(mut pipe: &File) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut pipe, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}

fn read_options(flags: &Options) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.encoding = flags.encoding;
    options.key_column = flags.key_column.clone();
    options.has_quotes = !flags.no_quotes;
    options.skip_lines = flags.skip_lines;
    options.record_bytes_max = RECORD_BYTES_MAX;
    options
}

/// A reader that counts the bytes read.
struct CountingReader<'a> {
    file: &'a File,
    read_bytes: &'a Cell<u64>,
}

impl Read for CountingReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read(out)?;
        self.read_bytes.set(self.read_bytes.get() + bytes as u64);
        Ok(bytes)
    }
}
