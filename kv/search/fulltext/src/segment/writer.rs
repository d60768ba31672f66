//! Lays out a segment file, for builds and merges alike. [`Segment::open`](super::Segment::open) reads it back.

use super::{
    Lengths, MAGIC, append,
    codec::{put_bytes, put_range, put_varint},
    column::ColumnWriter,
    directory::{self, Parts},
    table::TableWriter,
};
use crate::SegmentError;
use bytes::Bytes;
use tantivy::postings::FieldSerializer;

/// A segment file that has its inverted index, and takes the lengths and column of each field.
pub(super) struct SegmentWriter {
    file: Vec<u8>,
    parts: Parts,
    table: TableWriter,
    field_count: u64,
    field_list: Vec<u8>,
}

impl SegmentWriter {
    /// Starts a file with the terms that `write_terms` supplies in ascending order.
    pub(super) fn new(
        table: TableWriter,
        write_terms: impl FnOnce(&mut FieldSerializer<'_>) -> Result<(), SegmentError>,
    ) -> Result<Self, SegmentError> {
        let (file, parts) = directory::write(table.docs, write_terms)?;
        Ok(Self { file, parts, table, field_count: 0, field_list: Vec::new() })
    }

    /// Adds a field. `lengths` has the encoded length of each document with words, by ascending doc id.
    pub(super) fn add_field(&mut self, name: &str, lengths: &[(u32, u8)], column: ColumnWriter) {
        let lengths = append(&mut self.file, &Lengths::encode(lengths, self.table.docs));
        let blocks = column.append_to(&mut self.file);
        if lengths.is_empty() && blocks.is_empty() {
            return;
        }
        self.field_count += 1;
        let list = &mut self.field_list;
        put_bytes(list, name.as_bytes());
        put_range(list, &lengths);
        put_varint(list, blocks.len() as u64);
        for block in blocks {
            put_varint(list, u64::from(block.first_doc));
            put_range(list, &block.range);
        }
    }

    pub(super) fn finish(self, format: u32) -> Bytes {
        let mut file = self.file;
        let metadata_offset = file.len() as u64;
        self.table.encode(&mut file);
        put_varint(&mut file, self.parts.len() as u64);
        for (name, range) in &self.parts {
            put_bytes(&mut file, name.as_bytes());
            put_range(&mut file, range);
        }
        put_varint(&mut file, self.field_count);
        file.extend(self.field_list);
        file.extend(metadata_offset.to_le_bytes());
        file.extend(format.to_le_bytes());
        file.extend(MAGIC);
        file.into_boxed_slice().into()
    }
}
