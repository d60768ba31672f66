//! Streams request bodies into pieces, in bounded memory.

use crate::{
    Attributes, Conditions, Error, ObjectPart, Store, UploadId,
    chunk::{Chunk, ChunkBuffer, ChunkKey},
    encryption::{DataKey, SEAL_BYTES},
    head::{Change, Command, Context, HeadKey},
    memory::{BUFFER_FACTOR, WRITE_FACTOR, share_of},
    object::{Content, Piece},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use md5::{Digest as _, Md5};
use rondel_core::{
    proto::{Msg, Wire as _, boxed},
    vnode::BoxError,
};
use rondel_spool::{Buffer, Reservation, SpoolFile};
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The number of chunks that one request writes at once.
const WRITES_AT_ONCE: usize = 4;
/// A longer list of pieces is stored in a piece of its own.
const PIECES_IN_HEAD_MAX: usize = 16;

/// The body of a write. It is always read to its end, so a last error, such as a wrong signature, fails the write.
pub trait Body: Stream<Item = Result<Bytes, BoxError>> + Send + Unpin {}

impl<T: Stream<Item = Result<Bytes, BoxError>> + Send + Unpin> Body for T {}

/// Cuts a body into buffers of given sizes, and hashes them.
pub(crate) struct BodyReader<'a> {
    body: &'a mut dyn Body,
    rest: Bytes,
    md5: Md5,
}

impl<'a> BodyReader<'a> {
    pub(crate) fn new(body: &'a mut dyn Body) -> Self {
        Self { body, rest: Bytes::new(), md5: Md5::new() }
    }

    pub(crate) async fn read_inline(
        &mut self,
        len: usize,
        data_key: Option<DataKey>,
    ) -> Result<Content, Error> {
        let mut buffer = Vec::with_capacity(len);
        while buffer.len() < len {
            buffer.extend_from_slice(&self.read_up_to(len - buffer.len()).await?);
        }
        Ok(Content::Inline(sealed(data_key, None, buffer)))
    }

    async fn read_chunk(&mut self, key: &str, len: usize, buffer: Buffer) -> Result<ReceivedChunk, Error> {
        match buffer {
            Buffer::Memory(memory) => {
                let mut chunk = ChunkBuffer::new(key, len + SEAL_BYTES);
                while chunk.size() < len {
                    chunk.append(&self.read_up_to(len - chunk.size()).await?);
                }
                Ok(ReceivedChunk::Memory(chunk, memory))
            }
            Buffer::File(mut file) => {
                while file.size() < len {
                    file.append(self.read_up_to(len - file.size()).await?).await?;
                }
                Ok(ReceivedChunk::File(file))
            }
        }
    }

    async fn read_up_to(&mut self, len: usize) -> Result<Bytes, Error> {
        if self.rest.is_empty() {
            self.rest = self.body.next().await.ok_or(Error::IncompleteBody)?.map_err(Error::Body)?;
        }

        let taken = self.rest.split_to(self.rest.len().min(len));
        self.md5.update(&taken);
        Ok(taken)
    }

    /// Returns the MD5 of the bytes that were read since the last call.
    pub(crate) fn take_md5(&mut self) -> [u8; 16] {
        self.md5.finalize_reset().into()
    }

    /// Checks that the body ends here.
    pub(crate) async fn finish(&mut self) -> Result<(), Error> {
        while self.rest.is_empty() {
            let Some(frame) = self.body.next().await else { return Ok(()) };
            self.rest = frame.map_err(Error::Body)?;
        }
        Err(Error::IncompleteBody)
    }
}

/// The data of a chunk that waits to be written.
enum ReceivedChunk {
    Memory(ChunkBuffer, Reservation),
    File(SpoolFile),
}

impl ReceivedChunk {
    /// Seals the chunk if it has a data key, and frees its buffer. The caller must have working memory for the data.
    async fn into_archive(
        self,
        key: String,
        at: ChunkKey,
        data_key: Option<DataKey>,
    ) -> Result<Msg<Chunk>, Error> {
        match self {
            Self::Memory(mut chunk, _memory) => {
                if let Some(data_key) = data_key {
                    let trailer = data_key.seal_in_place(Some(at), chunk.data_mut());
                    chunk.append(&trailer);
                }
                Ok(chunk.finish())
            }
            Self::File(file) => {
                Ok(Msg::new(&Chunk { key, bytes: sealed(data_key, Some(at), file.into_vec().await?) }))
            }
        }
    }
}

fn sealed(data_key: Option<DataKey>, at: Option<ChunkKey>, data: Vec<u8>) -> Vec<u8> {
    match data_key {
        Some(data_key) => data_key.seal(at, data),
        None => data,
    }
}

/// The open upload of a plain put. Dropping it aborts the upload, which does nothing once it is committed.
#[derive(Debug)]
pub(crate) struct PutGuard {
    store: Store,
    head: HeadKey,
    pub(crate) upload: UploadId,
    is_closed: bool,
}

impl PutGuard {
    /// Notes that the head has closed the upload.
    pub(crate) fn disarm(&mut self) {
        self.is_closed = true;
    }
}

impl Drop for PutGuard {
    fn drop(&mut self) {
        if self.is_closed {
            return;
        }
        let (store, head, upload) = (self.store.clone(), self.head.clone(), self.upload);
        self.store.env().spawn("s3-abort", async move {
            // After a failure the collector aborts the upload, a day after it began.
            if let Err(Error::NoSuchUpload) = store.edit_head(&head, Change::Abort(upload)).await {
                store.collect_late_chunks(&head, upload).await;
            }
        });
    }
}

impl Store {
    pub(crate) fn new_upload_id(&self) -> UploadId {
        UploadId(u128::from(self.env().unix_ms()) << 80 | self.env().random_u128() >> 48)
    }

    /// Opens the upload of a plain put. No chunk may be written before this has succeeded.
    pub(crate) async fn open_put(
        &self,
        head: &HeadKey,
        conditions: Conditions,
        request: Option<u64>,
    ) -> Result<PutGuard, Error> {
        let open = |id| {
            let conditions = Some(conditions.clone());
            Change::Open { id, attributes: Attributes::default(), conditions, request }.into()
        };

        // If the head's coordinator was lost, the guard aborts the first upload, and another is safe to open.
        let first = self.new_upload_id();
        match self.try_open(head, first, open(first)).await {
            Err(Error::Unknown) => {
                let second = self.new_upload_id();
                self.open_guarded(head, second, open(second)).await
            }
            opened => opened,
        }
    }

    /// Sends the command that opens the upload `id`.
    pub(crate) async fn open_guarded(
        &self,
        head: &HeadKey,
        id: UploadId,
        open: Command,
    ) -> Result<PutGuard, Error> {
        match self.try_open(head, id, open).await {
            Err(Error::Unknown) => {
                Err(Error::Unavailable("the upload could not be opened: try again".into()))
            }
            opened => opened,
        }
    }

    #[boxed]
    async fn try_open(&self, head: &HeadKey, id: UploadId, open: Command) -> Result<PutGuard, Error> {
        let mut guard = PutGuard { store: self.clone(), head: head.clone(), upload: id, is_closed: false };
        match self.execute(head, open, Context::default()).await {
            Ok(_) => Ok(guard),
            Err(Error::Unknown) => Err(Error::Unknown),
            Err(error) => {
                guard.disarm();
                Err(error)
            }
        }
    }

    /// Writes the next `part.size` bytes of a body as a new piece of an open upload.
    pub(crate) async fn write_piece(
        &self,
        head: &HeadKey,
        upload: UploadId,
        part: ObjectPart,
        body: &mut BodyReader<'_>,
        data_key: Option<DataKey>,
    ) -> Result<Piece, Error> {
        let piece =
            Piece { id: self.env().random_u64(), chunk_bytes: self.0.config.chunk_bytes.max(1), part };
        let mut writes = VecDeque::new();
        let started = async {
            for index in 0..piece.chunks() {
                if writes.len() == WRITES_AT_ONCE
                    && let Some(oldest) = writes.pop_front()
                {
                    written(oldest).await?;
                }
                let len = piece.chunk_len(index);
                let buffer = self.next_buffer(head, len, &mut writes).await?;
                let received = body.read_chunk(head.key(), len, buffer).await?;

                let at = ChunkKey { bucket: head.bucket(), upload, piece: piece.id, index };
                let key = head.key().to_owned();
                let share = share_of(head);
                let store = self.clone();
                let (done, write) = oneshot::channel();
                // A task of its own frees the memory even while this request waits for its client.
                self.env().bulk().spawn("s3-chunk", async move {
                    let _memory = store.0.memory.working_memory(&share, len * WRITE_FACTOR).await;
                    let write = async {
                        store.write_chunk(at, received.into_archive(key, at, data_key).await?).await
                    };
                    let _ = done.send(write.await);
                });
                writes.push_back(write);
            }
            Ok(())
        };
        let mut outcome = started.await;
        // Wait after a failure too, so that the collector finds every chunk once the upload is aborted.
        for write in writes {
            outcome = outcome.and(written(write).await);
        }
        outcome.map(|()| piece)
    }

    /// Returns the buffer for an upload's next chunk. An upload that outruns its own `writes` waits for them, and does
    /// not spool.
    async fn next_buffer(
        &self,
        head: &HeadKey,
        len: usize,
        writes: &mut VecDeque<ChunkWrite>,
    ) -> Result<Buffer, Error> {
        let bytes = len * BUFFER_FACTOR;
        loop {
            if let Some(memory) = self.0.memory.try_buffer_memory(bytes) {
                return Ok(Buffer::Memory(memory));
            }
            match writes.pop_front() {
                Some(oldest) => written(oldest).await?,
                None => return Ok(self.0.memory.buffer(&share_of(head), bytes).await),
            }
        }
    }

    /// Returns the content that consists of these pieces of an open upload.
    pub(crate) async fn content_of(
        &self,
        head: &HeadKey,
        upload: UploadId,
        pieces: Vec<Piece>,
    ) -> Result<Content, Error> {
        if pieces.len() <= PIECES_IN_HEAD_MAX {
            return Ok(Content::Pieces(upload, pieces));
        }

        // A manifest is never encrypted, so that garbage collection needs no key.
        let encoded = pieces.encode();
        let part = ObjectPart { number: 0, size: encoded.len() as u64, checksum: None };
        let mut body = stream::iter([Ok(encoded)]);
        let manifest = self.write_piece(head, upload, part, &mut BodyReader::new(&mut body), None).await?;
        Ok(Content::Manifest(upload, manifest))
    }
}

/// The outcome of a task that writes a chunk.
type ChunkWrite = oneshot::Receiver<Result<(), Error>>;

async fn written(write: ChunkWrite) -> Result<(), Error> {
    write.await.unwrap_or_else(|_| Err(Error::Unavailable("the node is stopping".into())))
}

impl Piece {
    pub(crate) fn chunks(&self) -> u32 {
        u32::try_from(self.part.size.div_ceil(self.chunk_bytes.into())).unwrap_or(u32::MAX)
    }

    pub(crate) fn chunk_len(&self, index: u32) -> usize {
        let rest = self.part.size - u64::from(index) * u64::from(self.chunk_bytes);
        u32::try_from(rest).map_or(self.chunk_bytes, |rest| rest.min(self.chunk_bytes)) as usize
    }
}
