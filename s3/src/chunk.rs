//! Chunks: immutable rows of object data, which core replicates and repairs like any others.
//!
//! Members ignore the chunk tombstones of a node that was removed by force. That node may have collected a version
//! which the survivors still have, and its return would destroy the object. The sweep finds what this leaks.

mod buffer;

pub(crate) use buffer::ChunkBuffer;

use crate::{Error, Part, Store, UploadId, head::HeadKey, listing::successor, store::REQUEST_TIMEOUT};
use bytes::Bytes;
use rondel_core::{
    env::Backoff,
    message,
    proto::{Msg, Wire as _},
    reply::{Failure, FailureCode},
    request::{IndexEntry, IndexPage, IndexQuery, Need, Options, RequestError},
    ring::Partition,
    vnode::{
        BoxError, Ctx, Digest, Handle, Index, Merged, Refusal, Registry, Settled, State, StoredItem, Vnode,
    },
    wire,
};
use std::time::Duration;

/// The index field of all live rows. A term is the bucket id, the upload id and the object's key.
const ROWS: &[u8] = b"c";
/// The index field of part descriptions. A term is the bucket id, the upload id and the encoded [`Part`].
const PARTS: &[u8] = b"p";
/// The length of a bucket id and an upload id.
const UPLOAD_PREFIX_BYTES: usize = 8 + 16;
/// The chunk index under which a piece's [`Part`] is stored.
pub(crate) const PART_INDEX: u32 = u32::MAX;
/// No further attempt to write a chunk begins after this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));

/// The key of a chunk. No two requests write the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChunkKey {
    pub(crate) bucket: u64,
    pub(crate) upload: UploadId,
    pub(crate) piece: u64,
    pub(crate) index: u32,
}

impl ChunkKey {
    pub(crate) fn encode(self) -> Vec<u8> {
        let prefix = upload_prefix(self.bucket, self.upload);
        [&prefix[..], &self.piece.to_be_bytes(), &self.index.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (bucket, rest) = bytes.split_first_chunk()?;
        let (upload, rest) = rest.split_first_chunk()?;
        let (piece, index) = rest.split_first_chunk()?;
        Some(Self {
            bucket: u64::from_be_bytes(*bucket),
            upload: UploadId(u128::from_be_bytes(*upload)),
            piece: u64::from_be_bytes(*piece),
            index: u32::from_be_bytes(index.try_into().ok()?),
        })
    }

    /// Decodes an entry of [`Store::list_chunks`] into the chunk's key and that of its head.
    pub(crate) fn of_entry(entry: &IndexEntry) -> Result<(Self, HeadKey), Error> {
        let decode = || {
            let chunk = Self::decode(&entry.key)?;
            let key = str::from_utf8(entry.term.get(UPLOAD_PREFIX_BYTES..)?).ok()?;
            Some((chunk, HeadKey::new(chunk.bucket, key).ok()?))
        };
        decode().ok_or_else(malformed_entry)
    }
}

pub(crate) fn malformed_entry() -> Error {
    Error::Unavailable("an index entry is malformed".into())
}

fn upload_prefix(bucket: u64, upload: UploadId) -> Vec<u8> {
    [&bucket.to_be_bytes()[..], &upload.0.to_be_bytes()].concat()
}

/// The row of a chunk.
#[wire(released = none)]
#[derive(Default)]
pub(crate) struct Chunk {
    /// The key of the object, which is never empty. An empty key marks a tombstone.
    pub(crate) key: String,
    /// The data, or an encoded [`Part`] at [`PART_INDEX`].
    pub(crate) bytes: Vec<u8>,
}

impl Chunk {
    pub(crate) fn tombstone() -> Msg<Self> {
        Msg::new(&Self::default())
    }
}

/// Writes a chunk or its tombstone. It is idempotent. The message has the same archive as its only field.
#[message(id = 1, reply = (), write, released = none)]
struct WriteChunk {
    chunk: Chunk,
}

pub(crate) struct ChunkVnode;

impl State for ChunkVnode {
    type Item = Chunk;

    const ENTRIES: u32 = 1;

    fn merge(held: &Msg<Chunk>, incoming: &Msg<Chunk>) -> Merged<Chunk> {
        if incoming.key.is_empty() && !held.key.is_empty() { Merged::Incoming } else { Merged::Held }
    }

    /// A chunk's key determines its data, so the data need not be hashed.
    fn digest(key: &[u8], chunk: &Msg<Chunk>) -> Digest {
        Digest::of(&[key, &[chunk.key.is_empty().into()]])
    }

    fn entries(key: &[u8], chunk: &Msg<Chunk>, out: &mut Index) {
        let Some(at) = ChunkKey::decode(key).filter(|_| !chunk.key.is_empty()) else {
            return out.settles_after(0);
        };
        let prefix = &key[..UPLOAD_PREFIX_BYTES];
        out.add(ROWS, &[prefix, chunk.key.as_bytes()].concat());
        if at.index == PART_INDEX {
            out.add(PARTS, &[prefix, &chunk.bytes].concat());
        }
    }

    fn family(key: &[u8]) -> usize {
        key.len().min(size_of::<u64>())
    }

    fn settled(chunk: &Msg<Chunk>, _: u64) -> Settled<Chunk> {
        if chunk.key.is_empty() { Settled::Nothing } else { Settled::Same }
    }
}

impl Vnode for ChunkVnode {
    const NAME: &'static str = "s3-chunks";
    const LARGE_ITEMS: bool = true;
    const REFERENCED_BY_REGISTERS: bool = true;

    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<WriteChunk>();
    }
}

impl Handle<WriteChunk> for ChunkVnode {
    fn handle(&mut self, write: &Msg<WriteChunk>, ctx: &mut Ctx<'_, Chunk>) -> Result<(), Refusal> {
        let is_deleted = matches!(ctx.held(), StoredItem::Item(held) if held.key.is_empty());
        if is_deleted {
            ctx.put(&Chunk::default());
        } else {
            let chunk = Msg::from_bytes(write.bytes().clone());
            ctx.put_archived(&chunk.map_err(|error| Refusal::Because(error.to_string()))?);
        }
        Ok(())
    }
}

impl Store {
    /// Writes a chunk durably to a quorum, and retries while replicas are overloaded or unreachable.
    pub(crate) async fn write_chunk(&self, at: ChunkKey, chunk: Msg<Chunk>) -> Result<(), Error> {
        self.write_chunk_to(Need::Count(0), at, chunk).await
    }

    /// As [`Store::write_chunk`], and `owners` of the quorum must not be fallbacks.
    pub(crate) async fn write_chunk_to(
        &self,
        owners: Need,
        at: ChunkKey,
        chunk: Msg<Chunk>,
    ) -> Result<(), Error> {
        let message =
            Msg::<WriteChunk>::from_bytes(chunk.bytes().clone()).expect("both have the same archive");
        let (env, frees_room) = (self.env(), chunk.key.is_empty());
        let mut options = Options { owners, frees_room, ..self.chunk_options()? };
        let until = env.now() + WRITE_TIMEOUT;
        let mut backoff = WRITE_BACKOFF;
        loop {
            let write = self.0.chunks.update_archived(at.encode(), message.clone());
            match write.options(options.clone()).await {
                Ok(()) | Err(RequestError::Repeated) => return Ok(()),
                Err(error) if is_disk_full(&error) => return Err(Error::DiskFull),
                Err(error) if env.now() >= until => return Err(error.into()),
                // This option skips a hung coordinator. It also gives up on one after a second, which a chunk can need on
                // a slow network, so only every other attempt has it.
                Err(error) => options.retry_elsewhere = !options.retry_elsewhere && !error.nothing_was_done(),
            }
            backoff.wait(env).await;
        }
    }

    /// Reads a chunk from the first replica that has it. `None` means that it is deleted, or that no reachable replica has
    /// a valid copy.
    pub(crate) async fn read_chunk(&self, at: ChunkKey) -> Result<Option<Bytes>, Error> {
        let options = Options { need: Need::Count(1), notfound_ok: false, ..self.chunk_options()? };
        self.read_chunk_with(at, options).await
    }

    /// Reads a chunk from all owners. `None` means that it is deleted, lost or corrupt.
    pub(crate) async fn read_chunk_from_all(&self, at: ChunkKey) -> Result<Option<Bytes>, Error> {
        let options = Options { need: Need::All, owners: Need::All, ..self.chunk_options()? };
        self.read_chunk_with(at, options).await
    }

    async fn read_chunk_with(&self, at: ChunkKey, options: Options) -> Result<Option<Bytes>, Error> {
        let is_corrupt = |(_, failure): &(_, Failure)| failure.code == FailureCode::Corrupt;
        let item = match self.0.chunks.read(at.encode()).options(options).await {
            Err(RequestError::Unmet { failures, .. })
                if !failures.is_empty() && failures.iter().all(is_corrupt) =>
            {
                None
            }
            found => found?.item,
        };
        Ok(item.filter(|chunk| !chunk.key.is_empty()).map(|chunk| chunk.bytes().slice_ref(&chunk.bytes)))
    }

    /// Returns a page of the live chunks of one upload, or of all, ordered by upload.
    pub(crate) async fn list_chunks(
        &self,
        upload: Option<(u64, UploadId)>,
        after: Option<IndexEntry>,
    ) -> Result<IndexPage, Error> {
        let prefix = upload.map(|(bucket, upload)| upload_prefix(bucket, upload));
        self.chunk_page(ROWS, prefix.unwrap_or_default(), after).await
    }

    /// Returns the descriptions of an upload's parts, in no particular order.
    pub(crate) async fn read_parts(
        &self,
        bucket: u64,
        upload: UploadId,
        mut each: impl FnMut(Part),
    ) -> Result<(), Error> {
        let mut after = None;
        loop {
            let mut page = self.chunk_page(PARTS, upload_prefix(bucket, upload), after).await?;
            for entry in &page.entries {
                let part = Msg::<Part>::from_bytes(entry.term.slice(UPLOAD_PREFIX_BYTES..));
                each(part.map_err(|_| malformed_entry())?.to_owned());
            }
            after = page.entries.pop();
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Records that a part's piece is complete.
    pub(crate) async fn write_part(
        &self,
        head: &HeadKey,
        upload: UploadId,
        part: &Part,
    ) -> Result<(), Error> {
        let at = ChunkKey { bucket: head.bucket(), upload, piece: part.piece.id, index: PART_INDEX };
        self.write_chunk(at, Msg::new(&Chunk { key: head.key().to_owned(), bytes: part.encode().into() }))
            .await
    }

    async fn chunk_page(
        &self,
        field: &'static [u8],
        prefix: Vec<u8>,
        after: Option<IndexEntry>,
    ) -> Result<IndexPage, Error> {
        let (to, n) = (successor(&prefix), Some(self.replicas()?));
        let query = IndexQuery { field: field.into(), from: prefix.into(), to, after, limit: 0, n };
        Ok(self.0.chunks.query(&query).await?)
    }

    fn chunk_options(&self) -> Result<Options, Error> {
        Ok(Options { n: Some(self.replicas()?), deadline: REQUEST_TIMEOUT, ..Options::default() })
    }
}

fn is_disk_full(error: &RequestError) -> bool {
    match error {
        RequestError::NoRoom => true,
        RequestError::Unmet { failures, .. } => {
            failures.iter().any(|(_, failure)| failure.code == FailureCode::NoRoom)
        }
        _ => false,
    }
}
