//! Reads the file on a thread of its own: unpacking takes time, and a pipe may have nothing to read.

use super::{Options, errors};
use crate::{failure::Advise, rt};
use anyhow::Context;
use rondel_import::{ReadOptions, Row};
use std::{
    fs::File,
    io::{self, Read},
    ops::ControlFlow,
    os::fd::AsFd,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Records that wait for a worker.
const WAITING_MAX: usize = 256;
/// The size limit of a record. Tests use a lower one, so that they reach it quickly.
pub(super) const RECORD_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { ReadOptions::RECORD_BYTES_MAX };
/// The text of all records that wait or are being written: as much as two of the largest.
#[expect(clippy::cast_possible_truncation, reason = "the limit is far below 4 TiB")]
const HELD_KIB_MAX: u32 = 2 * (RECORD_BYTES_MAX >> 10) as u32;

/// A record on its way.
pub(super) struct Held {
    pub(super) row: Row,
    /// How many come before it in the file.
    pub(super) number: u64,
    /// How far the file had been read when it came.
    pub(super) at_byte: u64,
    /// Its share of the memory for all of them.
    _share: OwnedSemaphorePermit,
}

/// The file, and how many bytes it has if that is known.
pub(super) fn open(path: &Path) -> anyhow::Result<(File, Option<u64>)> {
    let opened = || {
        let file = match path == Path::new("-") {
            true => File::from(io::stdin().as_fd().try_clone_to_owned()?),
            false => File::open(path)?,
        };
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

/// The records of the file, but for those that are to be skipped. An error is the last item.
pub(super) fn start(file: File, options: &Options) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Held>>> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let (read_options, skip) = (read_options(options), options.skip);
    let name = options.file.display().to_string();
    let (room, runtime) =
        (Arc::new(Semaphore::new(HELD_KIB_MAX as usize)), tokio::runtime::Handle::current());
    let read_bytes = Arc::<AtomicU64>::default();
    let file = Counted { file, read_bytes: read_bytes.clone() };
    let read = move || {
        let mut number = 0;
        let hand_over = |row: Row| {
            number += 1;
            if number <= skip {
                return ControlFlow::Continue(());
            }
            let kib = u32::try_from((row.bytes >> 10) + 1).unwrap_or(u32::MAX).min(HELD_KIB_MAX);
            let handed_over = runtime.block_on(async {
                let share = Arc::clone(&room).acquire_many_owned(kib).await.ok()?;
                let at_byte = read_bytes.load(Ordering::Relaxed);
                sender.send(Ok(Held { row, number: number - 1, at_byte, _share: share })).await.ok()
            });
            // The import has ended if nobody takes it.
            if handed_over.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        if let Err(error) = rondel_import::read(file, &read_options, hand_over) {
            let error = errors::read_failure(error);
            // As above.
            let _ = sender.blocking_send(Err(error.context(format!("cannot read all of {name}"))));
        }
    };
    rt::thread("import", read).context("cannot start a thread")?;
    Ok(receiver)
}

fn read_options(flags: &Options) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.encoding = flags.encoding;
    options.key_column = flags.key_column.clone();
    options.has_quotes = !flags.no_quotes;
    options.record_bytes_max = RECORD_BYTES_MAX;
    options
}

/// A file that says how far it has been read.
struct Counted {
    file: File,
    read_bytes: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read(out)?;
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(bytes)
    }
}
