//! The format of a backup: a preamble, and frames whose checksums form a chain.
//!
//! A reader returns a frame only after checking it, and reports the end only after the end frame. The wire types here
//! never change: another layout needs another [`VERSION`].
//!
//! A file begins with `RONDELAB` and the version in four bytes. A frame is `length (4) | checksum (32) | body`,
//! little-endian. The checksum is the BLAKE3 hash of the previous checksum, at first zeroes, and the body. Release
//! 0.1.6 reads bodies of up to 192 MiB.

use super::FormatError;
use crate::{consensus::PropertySet, request::MERGED_ITEM_BYTES_MAX};
use rondel_proto::{Msg, Wire as _, frame::KEY_BYTES_MAX, wire};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const MAGIC: [u8; 8] = *b"RONDELAB";
const VERSION: u32 = 1;
const PREAMBLE_BYTES: u64 = 12;
/// A frame's length and checksum.
const FRAME_HEAD_BYTES: u64 = 36;
/// A batch ends with the row that reaches either limit.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 1024;
/// Bounds a reader's memory. The largest item may follow a batch that is almost full.
const FRAME_BYTES_MAX: usize = MERGED_ITEM_BYTES_MAX + 4 * BATCH_BYTES;

/// What a backup holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The backup's random id.
    pub id: u128,
    /// When the backup began, in Unix milliseconds.
    pub began_ms: u64,
    /// The services, in the order in which the program added them.
    pub services: Vec<ServiceSummary>,
}

/// One service in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceSummary {
    /// The service's name.
    pub name: String,
    /// What it holds.
    pub kind: ServiceKind,
    /// The number of keys. Some that were created during the backup may be saved without being counted.
    pub keys: u64,
}

/// What a service holds.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum ServiceKind {
    /// The entries of a table, or the items of another mergeable service.
    Table,
    /// The registers of one type.
    Registers,
    /// The tasks of one type.
    Tasks,
}

impl fmt::Display for ServiceKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Table => "table",
            Self::Registers => "register type",
            Self::Tasks => "task type",
        })
    }
}

/// Reads a whole backup, and checks that it is complete and undamaged. This needs no cluster.
///
/// # Errors
/// [`FormatError`].
pub async fn verify(input: &mut (dyn AsyncRead + Unpin + Send)) -> Result<BackupSummary, FormatError> {
    let mut reader = BackupReader::open(input).await?;
    while reader.next().await?.is_some() {}
    Ok(reader.summary)
}

#[wire(crate = rondel_proto, released = none)]
enum Frame {
    Header(Header),
    Batch(Batch),
    End { highest_token: u64 },
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct Header {
    pub(super) id: u128,
    pub(super) began_ms: u64,
    pub(super) uses_transactions: bool,
    pub(super) services: Vec<ServiceHeader>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct ServiceHeader {
    pub(super) name: String,
    pub(super) kind: ServiceKind,
    /// The service's property sets, with the names that they have within the service.
    pub(super) properties: Vec<PropertySet>,
}

/// Rows of one service, each with another key.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct Batch {
    pub(super) service: String,
    /// Whether the service was read before, so that earlier batches may have the same keys.
    is_repeat: bool,
    pub(super) rows: Vec<SavedRow>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct SavedRow {
    pub(super) key: Vec<u8>,
    /// The key's replication factor.
    pub(super) n: u8,
    /// The shape hash of `bytes`.
    pub(super) shape: u64,
    pub(super) bytes: Vec<u8>,
    /// When a register's time to live ends, in Unix milliseconds.
    pub(super) expires_ms: Option<u64>,
}

impl BackupSummary {
    fn new(header: &Header) -> Self {
        let empty = |service: &ServiceHeader| ServiceSummary {
            name: service.name.clone(),
            kind: service.kind,
            keys: 0,
        };
        Self {
            id: header.id,
            began_ms: header.began_ms,
            services: header.services.iter().map(empty).collect(),
        }
    }

    fn count(&mut self, batch: &Batch) {
        let service = self.services.iter_mut().find(|service| service.name == batch.service);
        if let Some(service) = service.filter(|_| !batch.is_repeat) {
            service.keys += batch.rows.len() as u64;
        }
    }
}

type Checksum = [u8; 32];

/// Each checksum covers the previous one, so frames can't be dropped, reordered or taken from another backup.
fn chained(previous: &Checksum, body: &[u8]) -> Checksum {
    blake3::Hasher::new().update(previous).update(body).finalize().into()
}

pub(super) struct BackupWriter<'a> {
    output: &'a mut (dyn AsyncWrite + Unpin + Send),
    checksum: Checksum,
    summary: BackupSummary,
    /// The services that have had a pass.
    begun: Vec<&'static str>,
    batch: Batch,
    batch_bytes: usize,
}

impl<'a> BackupWriter<'a> {
    pub(super) async fn open(
        output: &'a mut (dyn AsyncWrite + Unpin + Send),
        header: Header,
    ) -> io::Result<Self> {
        output.write_all(&MAGIC).await?;
        output.write_u32_le(VERSION).await?;

        let summary = BackupSummary::new(&header);
        let mut writer = Self {
            output,
            checksum: Checksum::default(),
            summary,
            begun: Vec::new(),
            batch: Batch::default(),
            batch_bytes: 0,
        };
        writer.write(Frame::Header(header)).await?;
        Ok(writer)
    }

    /// Begins a pass over a service, to which the following rows belong.
    pub(super) async fn begin_pass(&mut self, service: &'static str) -> io::Result<()> {
        self.end_batch().await?;
        self.batch =
            Batch { service: service.into(), is_repeat: self.begun.contains(&service), rows: Vec::new() };
        self.begun.push(service);
        Ok(())
    }

    pub(super) async fn push(&mut self, row: SavedRow) -> io::Result<()> {
        self.batch_bytes += row.key.len() + row.bytes.len();
        self.batch.rows.push(row);
        if self.batch_bytes >= BATCH_BYTES || self.batch.rows.len() >= BATCH_ROWS {
            self.end_batch().await?;
        }
        Ok(())
    }

    pub(super) async fn finish(mut self, highest_token: u64) -> io::Result<BackupSummary> {
        self.end_batch().await?;
        self.write(Frame::End { highest_token }).await?;
        self.output.flush().await?;
        Ok(self.summary)
    }

    async fn end_batch(&mut self) -> io::Result<()> {
        if self.batch.rows.is_empty() {
            return Ok(());
        }

        self.summary.count(&self.batch);
        self.batch_bytes = 0;
        let rows = std::mem::take(&mut self.batch.rows);
        self.write(Frame::Batch(Batch { rows, ..self.batch.clone() })).await
    }

    async fn write(&mut self, frame: Frame) -> io::Result<()> {
        let body = frame.encode();
        let len = u32::try_from(body.len()).ok().filter(|_| body.len() <= FRAME_BYTES_MAX);
        let len = len.ok_or_else(|| {
            io::Error::other(format!("an item of `{}` exceeds {FRAME_BYTES_MAX} bytes", self.batch.service))
        })?;
        self.checksum = chained(&self.checksum, &body);

        self.output.write_u32_le(len).await?;
        self.output.write_all(&self.checksum).await?;
        self.output.write_all(&body).await
    }
}

pub(super) struct BackupReader<'a> {
    frames: FrameReader<'a>,
    pub(super) header: Header,
    /// Counts the batches that have been read.
    pub(super) summary: BackupSummary,
    /// A bound on the old cluster's fencing tokens. It is known at the end, and is 0 if there were no registers.
    pub(super) highest_token: u64,
}

impl<'a> BackupReader<'a> {
    pub(super) async fn open(input: &'a mut (dyn AsyncRead + Unpin + Send)) -> Result<Self, FormatError> {
        if input.read_u64().await?.to_be_bytes() != MAGIC {
            return Err(FormatError::NotABackup);
        }
        let version = input.read_u32_le().await?;
        if version != VERSION {
            return Err(FormatError::UnknownVersion(version));
        }

        let mut frames = FrameReader { input, checksum: Checksum::default(), offset: PREAMBLE_BYTES };
        let Frame::Header(header) = frames.next().await? else { return Err(FormatError::NotABackup) };
        Ok(Self { frames, summary: BackupSummary::new(&header), header, highest_token: 0 })
    }

    /// Returns the next batch with the kind of its service, or `None` after the end of a complete backup.
    pub(super) async fn next(&mut self) -> Result<Option<(ServiceKind, Batch)>, FormatError> {
        let damaged = self.frames.damaged();
        match self.frames.next().await? {
            Frame::Header(_) => Err(damaged),
            Frame::Batch(batch) => {
                let is_valid = batch.rows.iter().all(|row| row.n > 0 && row.key.len() <= KEY_BYTES_MAX);
                let service = self.header.services.iter().find(|service| service.name == batch.service);
                let kind = service.filter(|_| is_valid).ok_or(damaged)?.kind;

                self.summary.count(&batch);
                Ok(Some((kind, batch)))
            }
            Frame::End { highest_token } => {
                self.highest_token = highest_token;
                let has_more = self.frames.input.read(&mut [0]).await? > 0;
                if has_more { Err(self.frames.damaged()) } else { Ok(None) }
            }
        }
    }
}

struct FrameReader<'a> {
    input: &'a mut (dyn AsyncRead + Unpin + Send),
    checksum: Checksum,
    /// Where the next frame begins.
    offset: u64,
}

impl FrameReader<'_> {
    async fn next(&mut self) -> Result<Frame, FormatError> {
        let len = self.input.read_u32_le().await?;
        if len as usize > FRAME_BYTES_MAX {
            return Err(self.damaged());
        }

        let mut checksum = Checksum::default();
        let mut body = vec![0; len as usize];
        self.input.read_exact(&mut checksum).await?;
        self.input.read_exact(&mut body).await?;
        if checksum != chained(&self.checksum, &body) {
            return Err(self.damaged());
        }

        let frame = Msg::<Frame>::from_bytes(body.into()).map_err(|_| self.damaged())?;
        self.checksum = checksum;
        self.offset += FRAME_HEAD_BYTES + u64::from(len);
        Ok(frame.to_owned())
    }

    fn damaged(&self) -> FormatError {
        FormatError::Damaged { offset: self.offset }
    }
}
