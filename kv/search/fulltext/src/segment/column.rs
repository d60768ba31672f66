//! Columns: byte strings by ascending doc id, in front-coded blocks.
//!
//! A field's column holds its [cells](crate::cell) for ranges and sorting, with any number of entries per document.
//! Each entry stores the distance from the previous doc id, the length of the prefix that it shares with the
//! previous value, and the rest of the value. A block is decoded without its neighbours.

use super::{
    Segment,
    codec::{Decoder, put_bytes, put_varint},
};
use crate::SegmentError;
use bytes::Bytes;
use std::ops::Range;

/// Where a block of a column is in the file.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) first_doc: u32,
    pub(super) range: Range<u64>,
}

/// One entry of a block, and the state from which the next one is encoded or decoded.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) doc: u32,
    pub(super) value: Vec<u8>,
}

impl Entry {
    /// Appends the next entry to `out`. `doc` must not be less than the previous one.
    pub(super) fn encode_next(&mut self, out: &mut Vec<u8>, doc: u32, value: &[u8]) {
        let shared = self.value.iter().zip(value).take_while(|(a, b)| a == b).count();
        put_varint(out, u64::from(doc - self.doc));
        put_varint(out, shared as u64);
        put_bytes(out, &value[shared..]);
        self.set(doc, shared, &value[shared..]);
    }

    #[inline]
    pub(super) fn decode_next(&mut self, input: &mut Decoder<'_>) -> Result<(), SegmentError> {
        let doc = self.doc.saturating_add(input.varint()?);
        let shared = input.varint()?;
        self.set(doc, shared, input.bytes()?);
        Ok(())
    }

    /// Prepares for the start of a block.
    pub(super) fn reset(&mut self) {
        self.set(0, 0, &[]);
    }

    #[inline]
    fn set(&mut self, doc: u32, shared: usize, rest: &[u8]) {
        self.doc = doc;
        self.value.truncate(shared);
        self.value.extend_from_slice(rest);
    }
}

/// Encodes a column in memory.
#[derive(Default)]
pub(super) struct ColumnWriter {
    /// The first doc id and the bytes of each block.
    blocks: Vec<(u32, Vec<u8>)>,
    last: Entry,
}

impl ColumnWriter {
    /// Adds a value of `doc`, which must not be less than the previous doc id.
    pub(super) fn push(&mut self, doc: u32, value: &[u8]) {
        // All values of a document stay in one block, so that a cursor can skip to it.
        if self.blocks.last().is_none_or(|(_, block)| block.len() >= BLOCK_BYTES && doc != self.last.doc) {
            self.blocks.push((doc, Vec::new()));
            self.last.reset();
        }
        let (_, block) = self.blocks.last_mut().expect("a block was just added if there was none");
        self.last.encode_next(block, doc, value);
    }

    pub(super) fn append_to(self, file: &mut Vec<u8>) -> Vec<Block> {
        let append =
            |(first_doc, bytes): (u32, Vec<u8>)| Block { first_doc, range: super::append(file, &bytes) };
        self.blocks.into_iter().map(append).collect()
    }
}

/// Reads a column forwards, and skips the blocks that it does not need.
pub(crate) struct ColumnCursor<'a> {
    segment: &'a Segment,
    unread: &'a [Block],
    block: Bytes,
    offset: usize,
    entry: Entry,
    /// Whether `entry` was decoded but belongs to a later document than the caller asked for.
    is_ahead: bool,
}

impl<'a> ColumnCursor<'a> {
    pub(super) fn new(segment: &'a Segment, blocks: &'a [Block]) -> Self {
        Self {
            segment,
            unread: blocks,
            block: Bytes::new(),
            offset: 0,
            entry: Entry::default(),
            is_ahead: false,
        }
    }

    /// Calls `visit` with each value of `doc`. Successive calls must name ascending doc ids.
    pub(crate) fn values(&mut self, doc: u32, mut visit: impl FnMut(&[u8])) -> Result<(), SegmentError> {
        if self.unread.first().is_some_and(|block| block.first_doc <= doc) {
            self.load_block(doc)?;
        }
        loop {
            if !self.is_ahead {
                if self.offset == self.block.len() {
                    return Ok(());
                }
                let mut input = Decoder(&self.block[self.offset..]);
                self.entry.decode_next(&mut input)?;
                self.offset = self.block.len() - input.0.len();
            }
            self.is_ahead = self.entry.doc > doc;
            if self.is_ahead {
                return Ok(());
            }
            if self.entry.doc == doc {
                visit(&self.entry.value);
            }
        }
    }

    fn load_block(&mut self, doc: u32) -> Result<(), SegmentError> {
        let index = self.unread.partition_point(|block| block.first_doc <= doc).saturating_sub(1);
        self.block = super::read(&*self.segment.file, self.unread[index].range.clone())?;
        self.unread = &self.unread[index + 1..];
        (self.offset, self.is_ahead) = (0, false);
        self.entry.reset();
        Ok(())
    }
}

/// Calls `visit` with every entry of a column.
pub(super) fn scan(
    segment: &Segment,
    blocks: &[Block],
    mut visit: impl FnMut(u32, &[u8]),
) -> Result<(), SegmentError> {
    for block in blocks {
        let bytes = super::read(&*segment.file, block.range.clone())?;
        let (mut input, mut entry) = (Decoder(&bytes), Entry::default());
        while !input.0.is_empty() {
            entry.decode_next(&mut input)?;
            visit(entry.doc, &entry.value);
        }
    }
    Ok(())
}

/// The size at which a block ends. It trades reads per scan against the entries decoded to reach one document.
const BLOCK_BYTES: usize = 8 << 10;
