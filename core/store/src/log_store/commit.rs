//! The log task: appends the queued batches in groups, and reports them as durable.

use super::{Log, SHORTAGE_PAUSE, Taking};
use crate::{
    Lsn, StoreError,
    deleted::DeletedError,
    log::{
        recovery::io_error,
        truncation::TruncatedError,
        writer::{Batch, Writer, Written},
    },
};
use rondel_env::{Courtesy, is_shortage};
use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

impl Log {
    pub(super) async fn write(self: Arc<Self>, writer: Writer) {
        let _writing = self.writing.lock().await;
        if let Err(error) = self.write_until_closed(writer).await {
            self.serving.fail(error);
        }
        self.written.notify_waiters();
    }

    async fn write_until_closed(&self, mut writer: Writer) -> Result<(), StoreError> {
        let env = &self.serving.env;
        let mut courtesy = Courtesy::default();
        loop {
            // Check the state before the queue: a batch applied in between leaves a pending wakeup.
            let taking = self.serving.view.taking();
            if taking == Taking::Stopped {
                return Ok(());
            }
            let rests_until = self.queue.lock().rests_until(self.serving.config.lazy_sync_within);
            if let Some(until) = rests_until.filter(|until| taking == Taking::Yes && env.now() < *until) {
                // The next iteration handles both a wakeup and a timeout.
                let _ = env.timeout_at(until, self.write.notified()).await;
                continue;
            }

            courtesy.give_way(env, || self.queue.lock().rows());
            let group = self.queue.lock().take_group();
            let Some(last) = group.last().map(|batch| batch.number) else {
                if taking == Taking::Closed {
                    return self.copy_tail(writer).await.map(drop);
                }
                // Waiting batches go first: on a slow disk, the copy's sync would double their latency.
                match writer.copy_due() {
                    Some(due) if due <= env.now() => writer = self.copy_tail(writer).await?,
                    Some(due) => _ = env.timeout_at(due, self.write.notified()).await,
                    None => self.write.notified().await,
                }
                continue;
            };

            let batches = group.len() as u64;
            let written;
            (writer, written) = self.append(writer, group).await?;
            self.note_written(batches, &written);
            // Report the group only after its fsync, or a power failure could undo an acknowledged write.
            self.serving.publish_durable(Lsn(last - self.base));
            self.written.notify_waiters();
        }
    }

    async fn copy_tail(&self, mut writer: Writer) -> Result<Writer, StoreError> {
        let copy = move || writer.copy_tail().map(|bytes| (writer, bytes)).map_err(append_error);
        let (writer, bytes) = self.serving.block_thread(copy).await?;

        self.serving.counts.written_bytes.fetch_add(bytes, Relaxed);
        Ok(writer)
    }

    /// Commits a group. While disk space or file descriptors are lacking it retries, and all later groups wait.
    async fn append(
        &self,
        mut writer: Writer,
        mut group: Vec<Batch>,
    ) -> Result<(Writer, Written), StoreError> {
        loop {
            let append = move || {
                let written = writer.append(&group);
                Ok((writer, group, written))
            };
            let written;
            (writer, group, written) = self.serving.block_thread(append).await?;
            match written {
                Ok(written) => {
                    self.waits.store(false, Relaxed);
                    return Ok((writer, written));
                }
                Err(error) if is_shortage(&error) && self.serving.view.taking() == Taking::Yes => {
                    let lacks_files = matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE));
                    self.lacks_room.store(!lacks_files, Relaxed);
                    if !self.waits.swap(true, Relaxed) {
                        tracing::warn!(%error, "the log can't be written to: writes wait until it can");
                    }
                    self.serving.env.sleep(SHORTAGE_PAUSE).await;
                }
                Err(error) => return Err(append_error(error)),
            }
        }
    }

    fn note_written(&self, batches: u64, written: &Written) {
        let counts = &self.serving.counts;
        let (segment, at) = written.start;
        self.locations.lock().push(segment, at, &written.lengths, &written.patches);
        counts.commits.fetch_add(1, Relaxed);
        counts.batches.fetch_add(batches, Relaxed);
        counts.written_bytes.fetch_add(written.bytes, Relaxed);
        counts.compression_saved_bytes.fetch_add(written.saved_bytes, Relaxed);
        self.group_bytes.store(written.bytes, Relaxed);
        self.serving.config.meters.group(batches, written.bytes, written.sync);
        if written.next_wanted {
            self.prepare.notify_one();
        }
        if written.rolled && self.is_flush_due() {
            // Overwrites of a few rows grow the log without filling the memtable, so a flush may be due.
            self.flush.notify_one();
        }
    }
}

/// Tells the interference of another program from a disk error.
fn append_error(error: io::Error) -> StoreError {
    match error.downcast::<DeletedError>() {
        Ok(deleted) => deleted.into(),
        Err(error) => error.downcast::<TruncatedError>().map_or_else(io_error, Into::into),
    }
}
