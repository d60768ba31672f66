//! One temporary file. It is opened for each access, so a paused transfer costs no file descriptor.
//!
//! The data may belong to an encrypted object, so the file is a sequence of AES-256-GCM segments. Each file has a random
//! key that exists only in memory.

use crate::{Spool, SpoolError};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use std::{
    io, mem,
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
    /// Appended bytes that do not yet fill a segment.
    tail: Vec<u8>,
}

/// The file's place in the spool. Running I/O shares it, so the file outlasts a cancelled write.
struct Entry {
    spool: Spool,
    client: String,
    path: PathBuf,
    key: LessSafeKey,
    charged: AtomicU64,
}

impl SpoolFile {
    pub(crate) fn new(spool: Spool, client: String, path: PathBuf) -> Self {
        let mut secret = [0; 32];
        spool.env().entropy(&mut secret);
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret).expect("the key has 256 bits"));

        let entry = Entry { spool, client, path, key, charged: AtomicU64::new(0) };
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
        while self.tail.len() + bytes.len() >= SEGMENT_BYTES {
            let entry = Arc::clone(&self.entry);
            let offset = self.written;
            let tail = mem::take(&mut self.tail);
            let len = (tail.len() + bytes.len()).min(WRITE_BYTES_MAX) / SEGMENT_BYTES * SEGMENT_BYTES;
            let piece = bytes.split_to(len - tail.len());
            self.written += len;
            self.entry.spool.run(&self.entry.client, move || entry.write(offset, tail, &piece)).await?;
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
        self.entry.spool.run(&self.entry.client, move || entry.read(offset, len, capacity)).await
    }
}

impl Entry {
    /// Encrypts and writes whole segments. `segment` has the beginning of the first, and `rest` what follows.
    fn write(&self, offset: usize, mut segment: Vec<u8>, mut rest: &[u8]) -> Result<(), SpoolError> {
        let len = segment.len() + rest.len();
        self.spool.charge(&self.client, len as u64)?;
        self.charged.fetch_add(len as u64, Ordering::Relaxed);

        // Recreating a file that an operator has removed would replace its data with zeroes.
        let file = self.spool.env().disk().open(&self.path, offset == 0)?;
        for (position, nonce) in segments(offset, len) {
            let (next, later) = rest.split_at(SEGMENT_BYTES - segment.len());
            segment.extend_from_slice(next);
            rest = later;

            self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut segment).expect("a segment is short");
            file.write_at(position, &segment)?;
            segment.clear();
        }
        Ok(())
    }

    /// Reads and decrypts whole segments.
    fn read(&self, offset: usize, len: usize, capacity: usize) -> Result<Vec<u8>, SpoolError> {
        let file = self.spool.env().disk().open(&self.path, false)?;
        let mut bytes = Vec::with_capacity(capacity);
        let mut segment = vec![0; SEALED_BYTES];

        for (position, nonce) in segments(offset, len) {
            file.read_at(position, &mut segment)?;
            let plain = self.key.open_in_place(nonce, Aad::empty(), &mut segment);
            bytes.extend_from_slice(plain.map_err(|_| io::Error::other("a temporary file is damaged"))?);
        }
        Ok(bytes)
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

/// Returns the file position and the nonce of each segment in a range of the data. No segment is written twice.
fn segments(offset: usize, len: usize) -> impl Iterator<Item = (u64, Nonce)> {
    (offset / SEGMENT_BYTES..(offset + len) / SEGMENT_BYTES).map(|index| {
        let position = index as u64 * SEALED_BYTES as u64;
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&position.to_le_bytes());
        (position, Nonce::assume_unique_for_key(nonce))
    })
}

const SEGMENT_BYTES: usize = 32 << 10;
const SEALED_BYTES: usize = SEGMENT_BYTES + MAX_TAG_LEN;
/// Other files get a turn after a write of this size.
const WRITE_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 2 * SEGMENT_BYTES;
