//! One temporary file. It is opened for each access, so a paused transfer costs no file descriptor.

use crate::{Spool, SpoolError};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use std::{
    mem,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Data that is appended, and then read once. The file is removed on drop.
pub struct SpoolFile {
    entry: Arc<Entry>,
    written: usize,
    /// Appended bytes that are too few to be worth a write.
    tail: Vec<u8>,
}

/// The file's place in the spool. Running I/O shares it, so the file outlasts a cancelled write.
struct Entry {
    spool: Spool,
    client: String,
    path: PathBuf,
    charged: AtomicU64,
}

impl SpoolFile {
    pub(crate) fn new(spool: Spool, client: String, path: PathBuf) -> Self {
        let entry = Entry { spool, client, path, charged: AtomicU64::new(0) };
        Self { entry: Arc::new(entry), written: 0, tail: Vec::new() }
    }

    /// Returns the number of bytes that were appended.
    #[must_use]
    pub fn size(&self) -> usize {
        self.written + self.tail.len()
    }

    /// Appends data.
    ///
    /// # Errors
    /// [`SpoolError`]. The file is then incomplete, and must be dropped.
    pub async fn append(&mut self, mut bytes: Bytes) -> Result<(), SpoolError> {
        while self.tail.len() + bytes.len() >= WRITE_BYTES_MIN {
            let entry = Arc::clone(&self.entry);
            let offset = self.written;
            let tail = mem::take(&mut self.tail);
            let piece = bytes.split_to(bytes.len().min(WRITE_BYTES_MAX));
            self.written += tail.len() + piece.len();
            self.entry.spool.run(&self.entry.client, move || entry.write(offset, &tail, &piece)).await?;
        }

        self.tail.extend_from_slice(&bytes);
        Ok(())
    }

    /// Reads all data. The caller must have reserved the memory.
    ///
    /// # Errors
    /// [`SpoolError::Io`].
    pub async fn into_vec(self) -> Result<Vec<u8>, SpoolError> {
        if self.written == 0 {
            return Ok(self.tail);
        }

        let mut bytes = self.read(0, self.written, self.size()).await?;
        bytes.extend(self.tail);
        Ok(bytes)
    }

    /// Streams the data in small pieces. An error is the last item.
    #[must_use]
    pub fn into_stream(self) -> BoxStream<'static, Result<Bytes, SpoolError>> {
        let pieces = stream::try_unfold((self, 0), async |(mut file, offset)| {
            let len = READ_BYTES.min(file.written - offset);
            let piece = if len > 0 { file.read(offset, len, len).await? } else { mem::take(&mut file.tail) };
            Ok((!piece.is_empty()).then(|| (piece.into(), (file, offset + len))))
        });
        pieces.boxed()
    }

    async fn read(&self, offset: usize, len: usize, capacity: usize) -> Result<Vec<u8>, SpoolError> {
        let entry = Arc::clone(&self.entry);
        let read = move || {
            let mut bytes = vec![0; capacity];
            bytes.truncate(len);
            entry.spool.env().disk().open(&entry.path, false)?.read_at(offset as u64, &mut bytes)?;
            Ok(bytes)
        };
        self.entry.spool.run(&self.entry.client, read).await
    }
}

impl Entry {
    fn write(&self, offset: usize, first: &[u8], second: &[u8]) -> Result<(), SpoolError> {
        let bytes = (first.len() + second.len()) as u64;
        self.spool.charge(&self.client, bytes)?;
        self.charged.fetch_add(bytes, Ordering::Relaxed);

        // Recreating a file that an operator has removed would replace its data with zeroes.
        let file = self.spool.env().disk().open(&self.path, offset == 0)?;
        file.write_at(offset as u64, first)?;
        Ok(file.write_at((offset + first.len()) as u64, second)?)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let bytes = *self.charged.get_mut();
        if bytes == 0 {
            return;
        }

        let spool = self.spool.clone();
        let client = mem::take(&mut self.client);
        let path = mem::take(&mut self.path);
        self.spool.env().spawn("spool removal", async move {
            let runner = spool.clone();
            let release = move || {
                spool.release(&client, &path, bytes);
                Ok(())
            };
            // This fails only while the node stops. Its next start removes the file.
            let _ = runner.run("removals", release).await;
        });
    }
}

const WRITE_BYTES_MIN: usize = 32 << 10;
/// Other files get a turn after a write of this size.
const WRITE_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;
