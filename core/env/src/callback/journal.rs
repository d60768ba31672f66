//! A file of the calls that are on a thread, which names the suspects after a stack overflow or an abort.
//!
//! The file is an array of slots. It is never synced, because the page cache outlives a process. Its content only feeds
//! reports and delays, so a lost or damaged file does no harm.

use super::CallbackRecord;
use crate::disk_waits::note_io;
use parking_lot::Mutex;
use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    time::{Duration, Instant},
};

/// A slot holds its state, the program's id, and the beginning of the call's label, padded with zeros.
const SLOT_BYTES: usize = 256;
const LABEL_OFFSET: usize = 9;
const FREE: u8 = 0;
const RUNNING: u8 = 1;
/// The state of a call during which an earlier process has ended.
const CRASHED: u8 = 2;
const CRASHED_MAX: usize = 256;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The delay of a call after its second crash. It doubles with each further one. A single crash may be a kill.
const QUARANTINE_MIN: Duration = Duration::from_mins(10);
const QUARANTINE_DOUBLINGS_MAX: usize = 7;

#[derive(Debug)]
pub(super) struct CallJournal {
    file: File,
    program: u64,
    opened_at: Instant,
    /// The calls during which the previous process has ended.
    interrupted: Vec<Vec<u8>>,
    /// A label for each time that this program has ended during a call, since its last run without a crash.
    crashed: Vec<Vec<u8>>,
    /// Whether each slot after those of `crashed` is in use. The first is reserved for an abort.
    taken: Mutex<Vec<bool>>,
}

/// Removes a call from the journal when it is dropped.
pub(super) struct RecordedCall<'a> {
    journal: &'a CallJournal,
    index: usize,
}

impl CallJournal {
    pub(super) fn open(path: &Path, program: u64, now: Instant) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let mut content = Vec::new();
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut content)?;

        let slots = || content.as_chunks::<SLOT_BYTES>().0.iter();
        let label_in = |slot: &[u8; SLOT_BYTES]| -> Vec<u8> {
            slot[LABEL_OFFSET..].iter().copied().take_while(|byte| *byte != 0).collect()
        };
        let interrupted: Vec<_> = slots().filter(|slot| slot[0] == RUNNING).map(label_in).collect();
        for label in &interrupted {
            let call = &*String::from_utf8_lossy(label);
            tracing::error!(call, "the previous process ended during this call, which may have crashed it");
        }

        // A new build may have fixed the bug, so it starts without a quarantine.
        let is_kept = |slot: &&[u8; SLOT_BYTES]| {
            !interrupted.is_empty() && slot[0] != FREE && slot[1..LABEL_OFFSET] == program.to_le_bytes()
        };
        let mut crashed: Vec<_> = slots().filter(is_kept).map(label_in).collect();
        crashed.drain(..crashed.len().saturating_sub(CRASHED_MAX));

        file.set_len(0)?;
        let journal =
            Self { file, program, opened_at: now, interrupted, crashed, taken: Mutex::new(vec![true]) };
        for (index, label) in journal.crashed.iter().enumerate() {
            journal.write(index, CRASHED, label.iter().copied())?;
        }
        Ok(journal)
    }

    pub(super) fn enter(&self, callback: &CallbackRecord, subject: &str) -> RecordedCall<'_> {
        let mut taken = self.taken.lock();
        let index = taken.iter().position(|is_taken| !is_taken).unwrap_or_else(|| {
            taken.push(false);
            taken.len() - 1
        });
        taken[index] = true;
        drop(taken);

        // A full disk must not fail the call.
        note_io();
        _ = self.write(self.crashed.len() + index, RUNNING, label(callback, subject));
        RecordedCall { journal: self, index }
    }

    /// Runs in a signal handler, so it must neither lock nor allocate.
    pub(super) fn record_abort(&self, callback: &CallbackRecord) {
        _ = self.write(self.crashed.len(), RUNNING, label(callback, ""));
    }

    pub(super) fn crashes_of(&self, callback: &CallbackRecord) -> u64 {
        let prefix: Vec<u8> = label(callback, "").collect();
        self.interrupted.iter().filter(|label| label.starts_with(&prefix)).count() as u64
    }

    pub(super) fn quarantine(
        &self,
        callback: &CallbackRecord,
        subject: &str,
        now: Instant,
    ) -> Option<Duration> {
        let doublings = self
            .crashed
            .iter()
            .filter(|crashed| label(callback, subject).eq(crashed.iter().copied()))
            .count()
            .checked_sub(2)?;
        let until = self.opened_at + QUARANTINE_MIN * (1 << doublings.min(QUARANTINE_DOUBLINGS_MAX));
        until.checked_duration_since(now)
    }

    fn write(&self, index: usize, state: u8, label: impl IntoIterator<Item = u8>) -> io::Result<()> {
        let mut slot = [0; SLOT_BYTES];
        slot[0] = state;
        slot[1..LABEL_OFFSET].copy_from_slice(&self.program.to_le_bytes());
        for (stored, byte) in slot[LABEL_OFFSET..].iter_mut().zip(label) {
            *stored = byte;
        }
        self.file.write_all_at(&slot, (index * SLOT_BYTES) as u64)
    }
}

impl Drop for RecordedCall<'_> {
    fn drop(&mut self) {
        _ = self.journal.write(self.journal.crashed.len() + self.index, FREE, []);
        self.journal.taken.lock()[self.index] = false;
    }
}

fn label(callback: &CallbackRecord, subject: &str) -> impl Iterator<Item = u8> {
    let separator = if subject.is_empty() { "" } else { " for " };
    let parts = ["`", callback.name, "` of `", callback.owner, "`", separator, subject];
    parts.into_iter().flat_map(str::bytes).filter(|byte| *byte != 0).take(SLOT_BYTES - LABEL_OFFSET)
}
