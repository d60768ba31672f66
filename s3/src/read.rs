//! Streams the data of objects, in bounded memory.

use crate::{
    Bucket, Error, ObjectPart, Store, UploadId, Version,
    chunk::ChunkKey,
    encryption::{DataKey, SEAL_BYTES},
    head::{Blob, HeadKey},
    memory::{BUFFER_FACTOR, READ_FACTOR, share_of},
    object::{Content, Piece},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use rondel_core::proto::{Msg, Wire, boxed};
use rondel_spool::Buffer;
use std::{collections::VecDeque, iter::Peekable, ops::Range};
use tokio::sync::oneshot;

/// The number of chunks that one download reads ahead, if memory is free.
const READS_AT_ONCE: usize = 4;

/// The data of an object. An error is its last item.
pub type Download = BoxStream<'static, Result<Bytes, Error>>;

/// The bytes that a download needs of one chunk.
struct Extent {
    at: ChunkKey,
    len: usize,
    wanted: Range<usize>,
    holder: Holder,
}

/// What refers to a chunk.
#[derive(Clone, Copy)]
enum Holder {
    /// A version, with the key of the chunk if that is encrypted.
    Version(Option<DataKey>),
    Page,
}

impl Store {
    /// Streams a range of a version's bytes to a client. The first chunk has been read when this returns.
    ///
    /// The buffers count against [`Config::memory_bytes`](crate::Config::memory_bytes) until they are dropped, so the
    /// caller must not collect them, or pass them to a write. [`Store::read_unmetered`] is for that.
    ///
    /// # Errors
    /// [`Error::NoSuchKey`] for a delete marker, [`Error::Replaced`], [`Error::MissingData`], [`Error::is_missing_key`].
    pub async fn read(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
        range: Range<u64>,
    ) -> Result<Download, Error> {
        let mut download = self.download(HeadKey::new(bucket.id, key)?, version, range, true).await?;
        Ok(match download.try_next().await? {
            Some(first) => stream::iter([Ok(first)]).chain(download).boxed(),
            None => stream::empty().boxed(),
        })
    }

    /// As [`Store::read`], but one chunk at a time and outside the memory budget: for copies and backups.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn read_unmetered(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
        range: Range<u64>,
    ) -> Result<Download, Error> {
        self.download(HeadKey::new(bucket.id, key)?, version, range, false).await
    }

    /// Returns the parts of an object, which are none unless a multipart upload has created it.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn object_parts(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
    ) -> Result<Vec<ObjectPart>, Error> {
        match &version.object {
            Some(object) if object.parts > 0 => {
                let pieces = self.pieces(&HeadKey::new(bucket.id, key)?, &object.content).await?;
                Ok(pieces.into_iter().map(|piece| piece.part).collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Returns the pieces that hold an object's data.
    #[boxed]
    pub(crate) async fn pieces(&self, head: &HeadKey, content: &Content) -> Result<Vec<Piece>, Error> {
        match content {
            Content::Inline(_) => Ok(Vec::new()),
            Content::Pieces(_, pieces) => Ok(pieces.clone()),
            Content::Manifest(upload, manifest) => {
                decode(self.read_piece(head, *upload, manifest, Holder::Version(None)).await?)
            }
        }
    }

    /// Reads and decodes a page of versions or events.
    pub(crate) async fn read_blob<T: Wire>(&self, head: &HeadKey, blob: &Blob) -> Result<T, Error> {
        decode(self.read_piece(head, blob.upload, &blob.piece, Holder::Page).await?)
    }

    #[boxed]
    async fn read_piece(
        &self,
        head: &HeadKey,
        upload: UploadId,
        piece: &Piece,
        holder: Holder,
    ) -> Result<Bytes, Error> {
        let mut data = Vec::new();
        for extent in extents(head.bucket(), upload, vec![piece.clone()], 0..u64::MAX, holder) {
            data.extend_from_slice(&self.read_extent(head, extent).await?);
        }
        Ok(data.into())
    }

    pub(crate) async fn download(
        &self,
        head: HeadKey,
        version: &Version,
        range: Range<u64>,
        is_metered: bool,
    ) -> Result<Download, Error> {
        let object = version.object.as_ref().ok_or(Error::NoSuchKey)?;
        let outside = || Error::Invalid("the range is outside the object".into());
        if range.start > range.end || range.end > object.size {
            return Err(outside());
        }

        let data_key = self.unwrap_key(version.extension.data_key.as_ref())?;
        let upload = match &object.content {
            Content::Inline(stored) => {
                let opened = data_key.map(|data_key| data_key.open(None, stored)).transpose()?;
                let bytes = opened.as_ref().unwrap_or(stored);
                let wanted = bytes.get(clamp(range.start)..clamp(range.end)).ok_or_else(outside)?;
                return Ok(stream::iter([Ok(Bytes::copy_from_slice(wanted))]).boxed());
            }
            Content::Pieces(upload, _) | Content::Manifest(upload, _) => *upload,
        };

        let pieces = self.pieces(&head, &object.content).await?;
        let extents = extents(head.bucket(), upload, pieces, range, Holder::Version(data_key)).peekable();
        let reader = Reader { store: self.clone(), head, extents, reads: VecDeque::new(), is_metered };
        Ok(stream::try_unfold(reader, Reader::next).try_flatten().boxed())
    }

    async fn read_into(&self, head: &HeadKey, extent: Extent, buffer: Buffer) -> Result<Download, Error> {
        let _memory = self.0.memory.working_memory(&share_of(head), extent.len * READ_FACTOR).await;
        let bytes = self.read_extent(head, extent).await?;

        Ok(match buffer {
            Buffer::Memory(memory) => stream::iter([Ok(memory.attach(bytes))]).boxed(),
            Buffer::File(mut file) => {
                file.append(bytes).await?;
                file.into_stream().err_into().boxed()
            }
        })
    }

    #[boxed]
    async fn read_extent(
        &self,
        head: &HeadKey,
        Extent { at, len, wanted, holder }: Extent,
    ) -> Result<Bytes, Error> {
        let bytes = match holder {
            Holder::Version(Some(data_key)) => {
                data_key.open(Some(at), &self.read_stored(head, at, len + SEAL_BYTES, holder).await?)?.into()
            }
            _ => self.read_stored(head, at, len, holder).await?,
        };
        Ok(bytes.slice(wanted))
    }

    #[boxed]
    async fn read_stored(
        &self,
        head: &HeadKey,
        at: ChunkKey,
        len: usize,
        holder: Holder,
    ) -> Result<Bytes, Error> {
        if let Some(bytes) = self.read_chunk(at).await?.filter(|bytes| bytes.len() == len) {
            return Ok(bytes);
        }
        self.require_holder(head, at.upload, holder).await?;

        // The first read can end without the chunk while some replicas are unreachable.
        if let Some(bytes) = self.read_chunk_from_all(at).await?.filter(|bytes| bytes.len() == len) {
            return Ok(bytes);
        }
        self.require_holder(head, at.upload, holder).await?;

        self.note_missing_chunk(head);
        Err(Error::MissingData(format!("no replica has chunk {} of piece {:016x}", at.index, at.piece)))
    }

    /// Fails with [`Error::Replaced`] if the key no longer refers to an upload.
    async fn require_holder(&self, key: &HeadKey, upload: UploadId, holder: Holder) -> Result<(), Error> {
        let head = self.read_head(key).await?;
        let is_held = match holder {
            Holder::Version(_) => self.find_by_upload(key, &head, upload).await?.is_some(),
            Holder::Page => head.blob(upload).is_some(),
        };
        if is_held { Ok(()) } else { Err(Error::Replaced) }
    }
}

fn decode<T: Wire>(encoded: Bytes) -> Result<T, Error> {
    let decoded =
        Msg::<T>::from_bytes(encoded).map_err(|_| Error::MissingData("its metadata is corrupt".into()))?;
    Ok(decoded.to_owned())
}

/// The state of a download.
struct Reader<I: Iterator<Item = Extent>> {
    store: Store,
    head: HeadKey,
    extents: Peekable<I>,
    reads: VecDeque<oneshot::Receiver<Result<Download, Error>>>,
    is_metered: bool,
}

impl<I: Iterator<Item = Extent>> Reader<I> {
    /// Returns the data of the next chunk.
    async fn next(mut self) -> Result<Option<(Download, Self)>, Error> {
        if !self.is_metered {
            let Some(extent) = self.extents.next() else { return Ok(None) };
            let bytes = self.store.read_extent(&self.head, extent).await?;
            return Ok(Some((stream::iter([Ok(bytes)]).boxed(), self)));
        }

        while self.reads.len() < READS_AT_ONCE
            && let Some(bytes) = self.extents.peek().map(|extent| extent.len * BUFFER_FACTOR)
        {
            let buffer = match self.reads.is_empty() {
                true => Some(self.store.0.memory.buffer(&share_of(&self.head), bytes).await),
                false => self.store.0.memory.try_buffer_memory(bytes).map(Buffer::Memory),
            };
            let Some((buffer, extent)) = buffer.and_then(|buffer| Some((buffer, self.extents.next()?)))
            else {
                break;
            };
            self.begin(extent, buffer);
        }

        let Some(read) = self.reads.pop_front() else { return Ok(None) };
        let chunk = read.await.map_err(|_| Error::Unavailable("the node is stopping".into()))??;
        Ok(Some((chunk, self)))
    }

    /// Reads in a task of its own, which frees the working memory even while the request waits for its client.
    fn begin(&mut self, extent: Extent, buffer: Buffer) {
        rondel_core::request::count_touched(extent.len as u64);

        let store = self.store.clone();
        let head = self.head.clone();
        let (done, read) = oneshot::channel();
        self.store.env().bulk().spawn("s3-read", async move {
            let _ = done.send(store.read_into(&head, extent, buffer).await);
        });
        self.reads.push_back(read);
    }
}

/// Maps a range of the concatenated pieces to their chunks.
fn extents(
    bucket: u64,
    upload: UploadId,
    pieces: Vec<Piece>,
    range: Range<u64>,
    holder: Holder,
) -> impl Iterator<Item = Extent> + Send {
    let mut offset = 0;
    pieces.into_iter().flat_map(move |piece| {
        let within = |at: u64| at.saturating_sub(offset).min(piece.part.size);
        let (start, end, step) = (within(range.start), within(range.end), u64::from(piece.chunk_bytes));
        offset += piece.part.size;
        let chunks = if start < end { start / step..end.div_ceil(step) } else { 0..0 };
        chunks.map(move |chunk| {
            let index = u32::try_from(chunk).unwrap_or(u32::MAX);
            let (base, len) = (chunk * step, piece.chunk_len(index));
            let wanted = clamp(start.saturating_sub(base))..clamp(end - base).min(len);
            Extent { at: ChunkKey { bucket, upload, piece: piece.id, index }, len, wanted, holder }
        })
    })
}

fn clamp(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}
