//! The blocks of a run: adjacent rows of one table, which are compressed, read and lost together.
//!
//! A block is its expanded length followed by LZ4 data. That expands to the row count, each row's shape, and then as
//! [`columns`]: the keys, the timestamps, and the values of each shape in order of first use.

use super::{
    columns::{self, Columns},
    encoding::{Decoder, put_number, put_string},
    packing::{PackedRow, RowShape},
};
use crate::stamp::Stamp;

pub(super) const BLOCK_ROWS_MAX: usize = 255;
/// LZ4 expands a byte to at most this many.
const EXPANSION_MAX: usize = 255;
/// Memory per row of a decoded block, beyond its expanded bytes.
const ROW_OVERHEAD_BYTES: usize = 16;

/// Encodes from 1 to [`BLOCK_ROWS_MAX`] rows in key order.
pub(super) fn encode(rows: &[PackedRow]) -> Vec<u8> {
    let mut body = Vec::with_capacity(rows.iter().map(|row| row.key.len() + row.value.len()).sum());
    let shapes: Vec<u8> = rows.iter().map(|row| row.shape.0).collect();
    put_string(&mut body, &shapes);

    let keys: Vec<&[u8]> = rows.iter().map(|row| &row.key[..]).collect();
    columns::encode(&keys, &mut body);
    let stamps: Vec<[u8; 4]> = rows.iter().map(|row| row.stamp.0.to_be_bytes()).collect();
    columns::encode(&stamps.iter().map(|stamp| &stamp[..]).collect::<Vec<_>>(), &mut body);
    for (index, shape) in shapes.iter().enumerate() {
        if !shapes[..index].contains(shape) {
            let values = rows.iter().filter(|row| row.shape.0 == *shape).map(|row| &row.value[..]);
            columns::encode(&values.collect::<Vec<_>>(), &mut body);
        }
    }

    let mut out = Vec::new();
    put_number(&mut out, body.len() as u64);
    out.extend_from_slice(&lz4_flex::block::compress(&body));
    out
}

/// A decompressed block. Rows are restored on demand.
pub(super) struct Block {
    body: Vec<u8>,
    keys: Columns,
    stamps: Columns,
    values: Vec<(RowShape, Columns)>,
    /// For each row, the index of its shape in `values`, and its index among the rows of that shape.
    places: Vec<(u8, u8)>,
}

impl Block {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Decoder(bytes);
        let len = input.number::<usize>().filter(|len| len / EXPANSION_MAX <= bytes.len())?;
        let body = lz4_flex::block::decompress(input.0, len).ok()?;

        let mut input = Decoder(&body);
        let shapes = input.string().filter(|shapes| shapes.len() <= BLOCK_ROWS_MAX)?;
        let mut counts: Vec<(u8, u8)> = Vec::new();
        let mut places = Vec::with_capacity(shapes.len());
        for shape in shapes {
            let group = counts.iter().position(|(known, _)| known == shape).unwrap_or(counts.len());
            if group == counts.len() {
                counts.push((*shape, 0));
            }
            places.push((u8::try_from(group).ok()?, counts[group].1));
            counts[group].1 += 1;
        }

        let keys = Columns::decode(&body, &mut input, shapes.len())?;
        let stamps = Columns::decode(&body, &mut input, shapes.len())?;
        let mut values = Vec::with_capacity(counts.len());
        for (shape, count) in counts {
            values.push((RowShape(shape), Columns::decode(&body, &mut input, count.into())?));
        }
        Some(Self { body, keys, stamps, values, places })
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.body.len() + self.len() * ROW_OVERHEAD_BYTES
    }

    /// Returns the index of the first row at or after `key`.
    pub(super) fn seek(&self, key: &[u8], scratch: &mut Vec<u8>) -> usize {
        let mut candidates = 0..self.len();
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            self.key(middle, scratch);
            if **scratch < *key {
                candidates.start = middle + 1;
            } else {
                candidates.end = middle;
            }
        }
        candidates.start
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<PackedRow> {
        let mut row = PackedRow::default();
        let index = Some(self.seek(key, &mut row.key)).filter(|index| *index < self.len())?;
        self.key(index, &mut row.key);
        self.fill(index, &mut row);
        (row.key == key).then_some(row)
    }

    pub(super) fn key(&self, index: usize, out: &mut Vec<u8>) {
        self.keys.restore(&self.body, index, out);
    }

    pub(super) fn stamp(&self, index: usize, scratch: &mut Vec<u8>) -> Stamp {
        self.stamps.restore(&self.body, index, scratch);
        scratch.first_chunk().map_or(Stamp::UNKNOWN, |bytes| Stamp(u32::from_be_bytes(*bytes)))
    }

    /// Restores all of a row but its key.
    pub(super) fn fill(&self, index: usize, row: &mut PackedRow) {
        let (group, rank) = self.places[index];
        let (shape, values) = &self.values[usize::from(group)];
        row.shape = *shape;
        row.stamp = self.stamp(index, &mut row.value);
        values.restore(&self.body, rank.into(), &mut row.value);
    }

    /// Returns [`PackedRow::bytes`] without restoring the row.
    pub(super) fn row_bytes(&self, index: usize) -> u64 {
        let (group, rank) = self.places[index];
        (self.keys.len_of(index) + self.values[usize::from(group)].1.len_of(rank.into())) as u64
    }
}
