//! Merges segments into one, without their deleted documents and without analyzing any text again.

use super::{
    LiveSegment, Segment,
    column::{self, ColumnWriter},
    keys::KeyCursor,
    table::{Record, TableWriter},
    writer::SegmentWriter,
};
use crate::{SegmentError, error::catch_panic};
use bytes::Bytes;
use std::{collections::BTreeMap, ops::Range};
use tantivy::{
    positions::PositionReader,
    postings::{BlockSegmentPostings, FieldSerializer, TermInfo},
    schema::IndexRecordOption,
    termdict::TermMerger,
};

/// Returns the file of a segment that holds the documents of `segments` that are not deleted.
///
/// Doc ids ascend with keys, so the documents of the inputs interleave. Placeholders and expired documents stay.
/// The file is assembled in memory, and needs about twice its size while that happens.
///
/// # Errors
/// If an input cannot be read or is corrupt, or there are too many documents.
pub fn merge(segments: &[LiveSegment]) -> Result<Bytes, SegmentError> {
    catch_panic(|| {
        let format = segments.first().map_or(crate::FORMAT, |live| live.segment.format);
        if segments.iter().any(|live| live.segment.format != format) {
            return Err(SegmentError::Corrupt("the segments of one index differ in format"));
        }

        let (table, new_ids) = merge_tables(segments)?;
        let mut writer = SegmentWriter::new(table, |out| merge_terms(segments, &new_ids, out))?;
        let mut holders = BTreeMap::<&str, Vec<_>>::new();
        for input in segments.iter().zip(&new_ids) {
            input.0.segment.fields.keys().for_each(|name| holders.entry(name).or_default().push(input));
        }
        for (name, inputs) in holders {
            writer.add_field(name, &merge_lengths(name, &inputs)?, merge_column(name, &inputs)?);
        }
        Ok(writer.finish(format))
    })
}

/// For each doc id of an input, its id in the merged segment, or [`DROPPED`].
type NewIds = Vec<u32>;

/// The live documents of one input, in the order of their keys.
struct LiveDocs<'a> {
    live: &'a LiveSegment,
    keys: KeyCursor<'a>,
    current: Option<u32>,
    /// Whether `current` is the first live document of its row.
    starts_row: bool,
    expiries: Vec<u64>,
}

impl<'a> LiveDocs<'a> {
    fn new(live: &'a LiveSegment) -> Self {
        let table = &live.segment.table;
        let mut expiries = vec![u64::MAX; table.docs as usize];
        table.expiries.iter().for_each(|&(expires_ms, doc)| expiries[doc as usize] = expires_ms);
        let mut docs = Self { live, keys: table.keys.cursor(0), current: None, starts_row: false, expiries };
        docs.advance();
        docs
    }

    fn advance(&mut self) {
        self.starts_row = false;
        loop {
            self.current = self.keys.advance();
            let Some(doc) = self.current else { return };
            self.starts_row |= self.live.segment.starts_row(doc);
            if !self.live.deleted.contains(doc) {
                return;
            }
        }
    }
}

fn merge_tables(segments: &[LiveSegment]) -> Result<(TableWriter, Vec<NewIds>), SegmentError> {
    let mut table = TableWriter::default();
    let mut new_ids: Vec<_> =
        segments.iter().map(|live| vec![DROPPED; live.segment.docs() as usize]).collect();
    let mut inputs: Vec<_> = segments.iter().map(LiveDocs::new).collect();
    loop {
        let heads = inputs.iter().enumerate();
        let heads = heads.filter_map(|(index, input)| Some((input.keys.key(), index, input.current?)));
        let Some((key, index, doc)) = heads.min() else { return Ok((table, new_ids)) };
        let segment = &segments[index].segment;
        let record = Record {
            position: segment.position(doc),
            digest: segment.digest(doc),
            expires_ms: inputs[index].expiries[doc as usize],
            starts_row: inputs[index].starts_row,
            is_placeholder: segment.is_placeholder(doc),
        };
        new_ids[index][doc as usize] = table.push(key, &record)?;
        inputs[index].advance();
    }
}

fn merge_terms(
    segments: &[LiveSegment],
    new_ids: &[NewIds],
    out: &mut FieldSerializer<'_>,
) -> Result<(), SegmentError> {
    let streams = segments.iter().map(|live| live.segment.inverted.terms().stream());
    let mut terms = TermMerger::new(streams.collect::<Result<_, _>>()?);
    let mut postings = TermPostings::default();
    while terms.advance() {
        for (index, info) in terms.current_segment_ords_and_term_infos() {
            postings.read(&segments[index].segment, &info, &new_ids[index])?;
        }
        postings.write(terms.key(), out)?;
    }
    Ok(())
}

/// The postings of one term in all inputs.
#[derive(Default)]
struct TermPostings {
    /// The new id of each live document in the high half, and its index in `ranges` in the low half.
    docs: Vec<u64>,
    /// The place of each live document's positions in `deltas`.
    ranges: Vec<Range<usize>>,
    /// The differences between consecutive positions, as segments store them.
    deltas: Vec<u32>,
    /// The decoder, which is reused because most posting lists are much smaller than it.
    blocks: Option<BlockSegmentPostings>,
}

impl TermPostings {
    /// Adds the postings of one input.
    fn read(&mut self, segment: &Segment, term: &TermInfo, new_ids: &[u32]) -> Result<(), SegmentError> {
        let inverted = &segment.inverted;
        let blocks = if let Some(blocks) = &mut self.blocks {
            inverted.reset_block_postings_from_terminfo(term, blocks)?;
            blocks
        } else {
            self.blocks
                .insert(inverted.read_block_postings_from_terminfo(term, IndexRecordOption::WithFreqs)?)
        };
        let positions = segment.word_positions.read_bytes_slice(term.positions_range.clone())?;
        // Each block of 128 positions takes at least a byte. This bounds what corrupt frequencies can allocate.
        let end_max = self.deltas.len() + 128 * positions.len();
        let (mut positions, first) = (PositionReader::open(positions)?, self.deltas.len());
        let mut remaining = term.doc_freq as usize;
        loop {
            let start = self.deltas.len();
            let mut end = start;
            for (&doc, &frequency) in blocks.docs().iter().zip(blocks.freqs()) {
                let range = end..end + frequency as usize;
                end = range.end;
                if new_ids[doc as usize] != DROPPED {
                    self.docs.push(u64::from(new_ids[doc as usize]) << 32 | self.ranges.len() as u64);
                    self.ranges.push(range);
                }
            }
            if end == start || end > end_max {
                return Err(SegmentError::Corrupt("the frequencies of a term do not fit its positions"));
            }
            self.deltas.resize(end, 0);
            positions.read((start - first) as u64, &mut self.deltas[start..]);
            remaining = remaining.saturating_sub(blocks.docs().len());
            if remaining == 0 {
                return Ok(());
            }
            blocks.advance();
        }
    }

    /// Writes the postings, if there are any, and removes them.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "each half of an entry, and a frequency, has 32 bits"
    )]
    fn write(&mut self, term: &[u8], out: &mut FieldSerializer<'_>) -> Result<(), SegmentError> {
        if !self.docs.is_empty() {
            // The stable sort detects the sorted run of each input, and merges the runs.
            self.docs.sort_by_key(|entry| entry >> 32);
            out.new_term(term, 0, true)?;
            for entry in self.docs.drain(..) {
                let deltas = &self.deltas[self.ranges[entry as u32 as usize].clone()];
                out.write_doc((entry >> 32) as u32, deltas.len() as u32, deltas);
            }
            out.close_term()?;
        }
        self.ranges.clear();
        self.deltas.clear();
        Ok(())
    }
}

fn merge_lengths(field: &str, inputs: &[(&LiveSegment, &NewIds)]) -> Result<Vec<(u32, u8)>, SegmentError> {
    let mut merged = Vec::new();
    for (live, new_ids) in inputs {
        if let Some(lengths) = live.segment.lengths(field)? {
            lengths.for_each(|doc, code| merged.push((new_ids[doc as usize], code)));
        }
    }
    merged.retain(|entry| entry.0 != DROPPED);
    merged.sort_by_key(|entry| entry.0);
    Ok(merged)
}

fn merge_column(field: &str, inputs: &[(&LiveSegment, &NewIds)]) -> Result<ColumnWriter, SegmentError> {
    let (mut entries, mut values) = (Vec::new(), Vec::new());
    for (live, new_ids) in inputs {
        column::scan(&live.segment, live.segment.blocks(field), |doc, value| {
            if new_ids[doc as usize] != DROPPED {
                entries.push((new_ids[doc as usize], values.len()..values.len() + value.len()));
                values.extend_from_slice(value);
            }
        })?;
    }
    entries.sort_by_key(|entry| entry.0);
    let mut merged = ColumnWriter::default();
    entries.into_iter().for_each(|(doc, range)| merged.push(doc, &values[range]));
    Ok(merged)
}

/// The new id of a deleted document.
const DROPPED: u32 = u32::MAX;
