//! Segments: immutable inverted indexes, each in one self-contained file.
//!
//! | section | content | read |
//! |---|---|---|
//! | tantivy's files | term dictionary, postings, positions | the dictionary on opening, the rest per query |
//! | per field | document lengths, and a column of values | lengths on first use, columns per query |
//! | metadata | the document table, and where the other sections are | on opening |
//! | trailer | the offset of the metadata, [`FORMAT`], a magic number | on opening |
//!
//! Doc ids ascend with keys. Reads verify no checksum: the [`SegmentFile`] must return what was written.

mod build;
mod codec;
mod column;
mod directory;
mod keys;
mod lengths;
mod merge;
mod ordinals;
mod table;
mod writer;

pub use build::{Row, build};
pub(crate) use column::ColumnCursor;
pub(crate) use lengths::{Lengths, Total};
pub use merge::merge;

use crate::{FORMAT, PREVIOUS_FORMAT, SegmentError, bits::Bits, error::catch_panic};
use bytes::Bytes;
use codec::Decoder;
use column::Block;
use ordinals::OrdinalCache;
use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    sync::{Arc, OnceLock},
};
use table::Table;
use tantivy::{InvertedIndexReader, directory::FileSlice};

/// The bytes of a segment, in memory or on disk.
#[expect(clippy::len_without_is_empty, reason = "a segment file is never empty")]
pub trait SegmentFile: fmt::Debug + Send + Sync + 'static {
    /// The size in bytes.
    fn len(&self) -> u64;

    /// Returns exactly the bytes in `range`.
    ///
    /// # Errors
    /// If the range is outside the file, or the bytes cannot be read.
    fn read(&self, range: Range<u64>) -> io::Result<Bytes>;
}

impl SegmentFile for Bytes {
    fn len(&self) -> u64 {
        Bytes::len(self) as u64
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        match (usize::try_from(range.start), usize::try_from(range.end)) {
            (Ok(start), Ok(end)) if start <= end && end <= Bytes::len(self) => Ok(self.slice(start..end)),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// An open segment. It keeps its term and key dictionaries and about 20 bytes per document in memory.
pub struct Segment {
    file: Arc<dyn SegmentFile>,
    format: u32,
    table: Table,
    pub(crate) inverted: Arc<InvertedIndexReader>,
    /// The word positions of `inverted`, which a merge decodes a term at a time.
    word_positions: FileSlice,
    fields: BTreeMap<String, Field>,
    ordinals: OrdinalCache,
}

/// Where the lengths and the column of a field are.
struct Field {
    lengths_range: Range<u64>,
    lengths: OnceLock<Box<Lengths>>,
    blocks: Vec<Block>,
}

impl Segment {
    /// Opens a file that [`build`] or [`merge`] returned.
    ///
    /// # Errors
    /// If the file cannot be read, is corrupt, or has another format.
    pub fn open(file: Arc<dyn SegmentFile>) -> Result<Self, SegmentError> {
        catch_panic(|| {
            let (format, metadata) = read_metadata(&*file)?;
            let mut input = Decoder(&metadata);
            let name =
                |input: &mut Decoder<'_>| input.bytes().map(|b| String::from_utf8_lossy(b).into_owned());
            let table = Table::decode(&mut input)?;
            let parts = input.list(|input| Ok((name(input)?, input.range()?)))?;
            let fields = input.list(|input| {
                let (name, lengths_range) = (name(input)?, input.range()?);
                let blocks =
                    input.list(|input| Ok(Block { first_doc: input.varint()?, range: input.range()? }))?;
                Ok((name, Field { lengths_range, lengths: OnceLock::new(), blocks }))
            })?;
            let (inverted, word_positions) = directory::open(&file, parts, table.docs)?;
            Ok(Self {
                file,
                format,
                table,
                inverted,
                word_positions,
                fields: fields.into_iter().collect(),
                ordinals: OrdinalCache::default(),
            })
        })
    }

    /// The format of the schema that the segment was built with: [`FORMAT`] or [`PREVIOUS_FORMAT`].
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Whether any document, even a deleted one, has an indexed field of this name.
    pub fn has_field(&self, name: &str) -> bool {
        self.fields.contains_key(name)
    }

    /// The number of doc ids, including those of placeholders.
    pub fn docs(&self) -> u32 {
        self.table.docs
    }

    /// The size of the file.
    pub fn bytes(&self) -> u64 {
        self.file.len()
    }

    /// The doc ids of the row with `key`, or an empty range. A binary search in memory.
    ///
    /// # Errors
    /// Never in this format, which keeps keys in memory.
    pub fn find(&self, key: &[u8]) -> Result<Range<u32>, SegmentError> {
        Ok(self.table.keys.find(key))
    }

    /// The ring position of the row of `doc`, or 0 if there is no such document.
    pub fn position(&self, doc: u32) -> u64 {
        self.table.positions.get(doc as usize).copied().unwrap_or(0)
    }

    /// The digest of the row of `doc`, or 0 if there is no such document.
    pub fn digest(&self, doc: u32) -> u64 {
        self.table.digests.get(doc as usize).copied().unwrap_or(0)
    }

    /// The key of the row of `doc`.
    ///
    /// # Errors
    /// If there is no such document.
    pub fn key(&self, doc: u32) -> Result<Bytes, SegmentError> {
        self.table.keys.get(doc).map(Bytes::from).ok_or(SegmentError::Corrupt("a doc id is out of range"))
    }

    /// Whether `doc` is the first document of its row.
    pub fn starts_row(&self, doc: u32) -> bool {
        self.table.row_starts.contains(doc)
    }

    /// Whether `doc` stands for a row without documents.
    pub fn is_placeholder(&self, doc: u32) -> bool {
        self.table.placeholders.contains(doc)
    }

    /// The partition of `doc`. Panics if there is no such document, or `partition_bits` exceeds 16.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "widened only to allow a shift by 16")]
    pub(crate) fn partition(&self, doc: u32, partition_bits: u8) -> u16 {
        (u32::from(self.table.position_prefixes[doc as usize]) >> (16 - partition_bits)) as u16
    }

    /// The document lengths of `field`, if the segment has the field.
    pub(crate) fn lengths(&self, field: &str) -> Result<Option<&Lengths>, SegmentError> {
        let Some(field) = self.fields.get(field) else { return Ok(None) };
        if let Some(lengths) = field.lengths.get() {
            return Ok(Some(lengths));
        }
        let bytes = read(&*self.file, field.lengths_range.clone())?;
        Ok(Some(field.lengths.get_or_init(|| Box::new(Lengths::decode(&bytes, self.docs())))))
    }

    /// A cursor before the first value of `field`.
    pub(crate) fn column(&self, field: &str) -> ColumnCursor<'_> {
        ColumnCursor::new(self, self.blocks(field))
    }

    fn blocks(&self, field: &str) -> &[Block] {
        self.fields.get(field).map_or(&[], |field| &field.blocks)
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segment").field("docs", &self.docs()).field("bytes", &self.bytes()).finish()
    }
}

/// The doc ids of a segment whose rows have since been changed or removed.
#[derive(Clone, Debug, Default)]
pub struct Deleted {
    bits: Bits,
    len: u32,
}

impl Deleted {
    /// Marks `doc` as deleted.
    pub fn insert(&mut self, doc: u32) {
        self.len += u32::from(!self.bits.contains(doc));
        self.bits.insert(doc);
    }

    /// Whether `doc` is deleted.
    pub fn contains(&self, doc: u32) -> bool {
        self.bits.contains(doc)
    }

    /// The number of deleted doc ids.
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Whether nothing is deleted.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// A bitmap in which doc id 0 is the lowest bit of the first byte.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.bits.to_bytes()
    }

    /// Reads what [`to_bytes`](Self::to_bytes) returned. Any bytes are a valid set.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let bits = Bits::from_bytes(bytes);
        Self { len: u32::try_from(bits.count()).unwrap_or(u32::MAX), bits }
    }
}

/// A segment and its deletions at one moment.
#[derive(Clone, Debug)]
pub struct LiveSegment {
    /// The documents.
    pub segment: Arc<Segment>,
    /// The documents that no longer count.
    pub deleted: Arc<Deleted>,
}

impl LiveSegment {
    /// The documents that are not deleted, not placeholders, and do not expire until after `now_ms`.
    pub(crate) fn visible(&self, now_ms: u64) -> Bits {
        let table = &self.segment.table;
        let mut visible = Bits::below(table.docs);
        visible.remove_all(&self.deleted.bits);
        visible.remove_all(&table.placeholders);
        table
            .expiries
            .iter()
            .take_while(|expiry| expiry.0 <= now_ms)
            .for_each(|expiry| visible.remove(expiry.1));
        visible
    }
}

fn read_metadata(file: &dyn SegmentFile) -> Result<(u32, Bytes), SegmentError> {
    let end = file.len().saturating_sub(16);
    let trailer = read(file, end..file.len())?;
    let fields =
        trailer.strip_suffix(&MAGIC).and_then(|rest| rest.split_first_chunk().zip(rest.last_chunk()));
    let ((offset, _), format) = fields.ok_or(SegmentError::Corrupt("the trailer is missing"))?;
    match u32::from_le_bytes(*format) {
        format @ (FORMAT | PREVIOUS_FORMAT) => Ok((format, read(file, u64::from_le_bytes(*offset)..end)?)),
        other => Err(SegmentError::Format(other)),
    }
}

/// Checks the range first, so that a corrupt offset cannot cause a huge allocation.
fn read(file: &dyn SegmentFile, range: Range<u64>) -> Result<Bytes, SegmentError> {
    if range.start > range.end || range.end > file.len() {
        return Err(SegmentError::Corrupt("a section is outside the file"));
    }
    Ok(if range.is_empty() { Bytes::new() } else { file.read(range)? })
}

/// Appends a section to a file, and returns its place.
fn append(file: &mut Vec<u8>, section: &[u8]) -> Range<u64> {
    let start = file.len() as u64;
    file.extend_from_slice(section);
    start..file.len() as u64
}

const MAGIC: [u8; 4] = *b"RSEG";
