//! Reading streams. A shard is a sequence of numbered batches: the newest is in its head, and the others are segments.

use crate::{
    Table, TableError, TableStore, TableStream, images,
    model::{self, EncodedItem, Item},
    outbox::{ShardAddress, ShardRow},
};
use rondel_core::{proto::boxed, wire};
use std::time::Duration;

/// The number of shards of every stream. All changes of an item collection are in one shard, unless the table is spread.
pub const STREAM_SHARDS: u8 = 16;
const PAGE_BYTES: usize = 1 << 20;
/// A quiet shard has one record in each segment, and a page reads them one after another.
const PAGE_TIME: Duration = Duration::from_secs(1);

/// The place of a record in its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamPosition {
    /// The number of its batch, from 1.
    pub batch: u64,
    /// Its index in the batch, below 1,000. As the start of a read it may lie beyond the batch's end.
    pub offset: u16,
}

/// What has happened to an item.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// It was created.
    Insert,
    /// Its attributes were changed.
    Modify,
    /// A request has deleted it.
    Remove,
    /// Its TTL has deleted it.
    Expire,
}

/// A change in a stream.
#[derive(Debug, Clone)]
pub struct StreamRecord {
    /// Its place in the shard.
    pub position: StreamPosition,
    /// What has happened.
    pub kind: ChangeKind,
    /// When, in Unix milliseconds.
    pub at_ms: u64,
    /// The item's key.
    pub key: Item,
    /// The item before the change, if the stream's view includes it.
    pub old: Option<Item>,
    /// The item after the change, if the stream's view includes it.
    pub new: Option<Item>,
}

/// Consecutive records of a shard.
#[derive(Debug, Clone)]
pub struct StreamPage {
    /// The records.
    pub records: Vec<StreamRecord>,
    /// Where to continue, or `None` at the end of a closed shard.
    pub next: Option<StreamPosition>,
}

/// As [`StreamRecord`], with the images in their stored form.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EncodedRecord {
    /// The record without its images.
    pub change: StreamRecord,
    /// See [`StreamRecord::old`].
    pub old: Option<EncodedItem>,
    /// See [`StreamRecord::new`].
    pub new: Option<EncodedItem>,
}

/// As [`StreamPage`], with the images in their stored form.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EncodedStreamPage {
    /// The records.
    pub records: Vec<EncodedRecord>,
    /// See [`StreamPage::next`].
    pub next: Option<StreamPosition>,
}

/// The positions that a shard holds.
#[derive(Debug, Clone, Copy)]
pub struct ShardBounds {
    /// The oldest position that can be read.
    pub start: StreamPosition,
    /// The position after all records so far.
    pub end: StreamPosition,
    /// Whether the shard gets no more records.
    pub is_closed: bool,
}

#[wire(released = none)]
#[derive(PartialEq)]
pub(crate) struct StoredChange {
    pub(crate) kind: ChangeKind,
    pub(crate) at_ms: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) old: Option<Vec<u8>>,
    pub(crate) new: Option<Vec<u8>>,
}

impl StreamPosition {
    /// The oldest record that a shard has when it is read.
    pub const OLDEST: Self = Self::start_of(0);

    const fn start_of(batch: u64) -> Self {
        Self { batch, offset: 0 }
    }
}

impl StoredChange {
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.old.iter().chain(&self.new).map(Vec::len).sum::<usize>()
    }

    fn to_record(&self, position: StreamPosition) -> Result<EncodedRecord, TableError> {
        let checked = |image: &Option<Vec<u8>>| image.clone().map(EncodedItem::new).transpose();
        let key = model::decode_item(&self.key)?;
        let change = StreamRecord { position, kind: self.kind, at_ms: self.at_ms, key, old: None, new: None };
        Ok(EncodedRecord { change, old: checked(&self.old)?, new: checked(&self.new)? })
    }
}

impl TableStore {
    /// Returns the bounds of a shard. It first publishes this node's latest writes, so that their client finds them.
    ///
    /// # Errors
    /// [`TableError::Register`] without a majority.
    #[boxed]
    pub async fn shard_bounds(
        &self,
        table: &Table,
        stream: &TableStream,
        shard: u8,
    ) -> Result<ShardBounds, TableError> {
        let address = ShardAddress { table: table.id, stream: stream.id, shard };
        self.publish_own_writes(address).await;

        let (_, head) = self.read_head(address).await?;
        Ok(ShardBounds {
            start: StreamPosition::start_of(head.trimmed + 1),
            end: StreamPosition::start_of(head.number + 1),
            is_closed: head.is_closed,
        })
    }

    /// Returns up to `limit` records from a position on. A page also ends at 1 MiB, and is empty only at the shard's end.
    ///
    /// # Errors
    /// [`TableError::Trimmed`], but never a gap.
    #[boxed]
    pub async fn read_stream(
        &self,
        table: &Table,
        stream: &TableStream,
        shard: u8,
        from: StreamPosition,
        limit: usize,
    ) -> Result<StreamPage, TableError> {
        let EncodedStreamPage { records, next } =
            self.read_stream_encoded(table, stream, shard, from, limit).await?;
        let decode = |EncodedRecord { change, old, new }| {
            let [old, new] = [old, new].map(|image| image.map(|image| image.decode()));
            StreamRecord { old, new, ..change }
        };
        Ok(StreamPage { records: records.into_iter().map(decode).collect(), next })
    }

    /// As [`TableStore::read_stream`], without decoding the images.
    ///
    /// # Errors
    /// As [`TableStore::read_stream`].
    #[boxed]
    pub async fn read_stream_encoded(
        &self,
        table: &Table,
        stream: &TableStream,
        shard: u8,
        from: StreamPosition,
        limit: usize,
    ) -> Result<EncodedStreamPage, TableError> {
        let address = ShardAddress { table: table.id, stream: stream.id, shard };
        self.publish_own_writes(address).await;
        let (_, mut head) = self.read_head(address).await?;
        let until = self.env().now() + PAGE_TIME;

        // A reader that has seen the last trimmed record has missed nothing.
        let mut next = from;
        if from == StreamPosition::OLDEST || from.batch == head.trimmed && from.offset >= head.trimmed_len {
            next = StreamPosition::start_of(head.trimmed + 1);
        }
        if next.batch <= head.trimmed {
            return Err(TableError::Trimmed);
        }

        let mut records = Vec::new();
        let mut bytes = 0;
        while next.batch <= head.number && (records.is_empty() || self.env().now() < until) {
            let mut changes = match next.batch == head.number && !head.changes.is_empty() {
                true => std::mem::take(&mut head.changes),
                false => {
                    self.rows::<ShardRow>()?
                        .get(address.segment(next.batch))
                        .await?
                        .ok_or(TableError::Trimmed)?
                        .value
                        .changes
                }
            };
            let first = usize::from(next.offset);
            let wanted =
                fitting(changes.get(first..).unwrap_or_default(), limit.saturating_sub(records.len()), bytes);
            images::unpack(changes.iter_mut(), first..first + wanted, None)?;

            for change in changes.iter().skip(first) {
                if records.len() >= limit || bytes >= PAGE_BYTES {
                    return Ok(EncodedStreamPage { records, next: Some(next) });
                }
                bytes += change.bytes();
                records.push(change.to_record(next)?);
                next.offset += 1;
            }
            next = StreamPosition::start_of(next.batch + 1);
        }
        Ok(EncodedStreamPage {
            records,
            next: (next.batch <= head.number || !head.is_closed).then_some(next),
        })
    }
}

/// Returns how many changes, up to `limit`, a page takes that has `bytes` already.
fn fitting(changes: &[StoredChange], limit: usize, mut bytes: usize) -> usize {
    let fits = |change: &&StoredChange| {
        let has_room = bytes < PAGE_BYTES;
        bytes += change.unpacked_bytes();
        has_room
    };
    changes.iter().take(limit).take_while(fits).count()
}
