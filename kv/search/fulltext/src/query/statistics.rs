//! The term statistics of a query, and the BM25 scores that follow from them.
//!
//! Statistics are integer counts of visible documents. Their sum over all partitions therefore does not depend on
//! how the documents are spread over nodes and segments, or on when segments are merged.

use super::{
    View,
    plan::{Scoring, Vocabulary},
};
use crate::{
    LiveSegment, SegmentError,
    bits::Bits,
    preemption::{checkpoint, sampled_checkpoint},
    segment::Total,
};
use serde::{Deserialize, Serialize};
use tantivy::{fieldnorm::FieldNormReader, schema::IndexRecordOption};

/// The largest ring, and the most counts over all its partitions, for which statistics are kept apart by partition.
const SEPARATE_BITS_MAX: u8 = 10;
const SEPARATE_COUNTS_MAX: usize = 1 << 18;

/// What BM25 must know about a set of documents to score one query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    /// For each field of the query's vocabulary, its documents and their total length.
    fields: Vec<Total>,
    /// For each term of the query's vocabulary, the documents that contain it.
    terms: Vec<u64>,
}

impl Statistics {
    /// Adds the statistics of other documents for the same query. Missing counts are zero, and sums saturate.
    pub fn add(&mut self, other: &Self) {
        self.fields.resize(self.fields.len().max(other.fields.len()), Total::default());
        for (sum, total) in self.fields.iter_mut().zip(&other.fields) {
            sum.docs = sum.docs.saturating_add(total.docs);
            sum.words = sum.words.saturating_add(total.words);
        }
        self.terms.resize(self.terms.len().max(other.terms.len()), 0);
        self.terms.iter_mut().zip(&other.terms).for_each(|(sum, docs)| *sum = sum.saturating_add(*docs));
    }

    /// Whether the statistics of each partition of a ring would be too large for one node to gather.
    pub(super) fn are_too_many(vocabulary: &Vocabulary, partition_bits: u8) -> bool {
        partition_bits > SEPARATE_BITS_MAX
            || (vocabulary.fields.len() + vocabulary.terms.len()) << partition_bits > SEPARATE_COUNTS_MAX
    }

    /// Counts for each run of `group_len` of the `partitions`, under its first one. They must be valid for the view.
    pub(super) fn collect(
        vocabulary: &Vocabulary,
        view: &View<'_>,
        partitions: &[u16],
        group_len: usize,
    ) -> Result<Vec<(u16, Self)>, SegmentError> {
        let groups = partitions.chunks(group_len.max(1));
        let mut result: Vec<_> = groups.clone().map(|group| (group[0], Self::default())).collect();
        let bits = view.partition_bits;
        let segments: Vec<_> = view.segments.iter().map(|live| (live, live.visible(view.now_ms))).collect();
        for field in &vocabulary.fields {
            let mut totals = vec![Total::default(); 1 << bits];
            for (live, visible) in &segments {
                checkpoint();
                count_lengths(live, visible, field, bits, &mut totals)?;
            }
            for ((_, sum), group) in result.iter_mut().zip(groups.clone()) {
                let of_group = group.iter().map(|&partition| totals[usize::from(partition)]);
                let (docs, words) =
                    of_group.fold((0, 0), |sum, total| (sum.0 + total.docs, sum.1 + total.words));
                sum.fields.push(Total { docs, words });
            }
        }
        for term in &vocabulary.terms {
            let mut counts = vec![0; 1 << bits];
            for (live, visible) in &segments {
                checkpoint();
                count_term(live, visible, term, bits, &mut counts)?;
            }
            for ((_, sum), group) in result.iter_mut().zip(groups.clone()) {
                sum.terms.push(group.iter().map(|&partition| counts[usize::from(partition)]).sum());
            }
        }
        Ok(result)
    }

    /// The BM25 parameters of a word or phrase, with Lucene's formulas. They are finite for any counts.
    #[expect(clippy::cast_possible_truncation, reason = "scores are f32, as in Riak's protocol")]
    pub(super) fn bm25(&self, scoring: &Scoring) -> Bm25 {
        let total = self.fields.get(scoring.field).copied().unwrap_or_default();
        let idf = |&term: &usize| {
            let with_term = self.terms.get(term).copied().unwrap_or(0).min(total.docs);
            (((total.docs - with_term) as f64 + 0.5) / (with_term as f64 + 0.5)).ln_1p()
        };
        let average_length = (total.words as f64 / total.docs.max(1) as f64).max(1.0);
        let saturation = |code: usize| {
            let length = f64::from(FieldNormReader::id_to_fieldnorm(code as u8));
            (K1 * (1.0 - B + B * length / average_length)) as f32
        };
        Bm25 {
            weight: scoring.terms.iter().map(idf).sum::<f64>() as f32 * scoring.boost,
            saturations: std::array::from_fn(saturation),
        }
    }
}

/// Scores one word or phrase.
pub(super) struct Bm25 {
    weight: f32,
    /// For each encoded length, the frequency that earns half of the weight.
    saturations: [f32; 256],
}

impl Bm25 {
    /// The score of a document whose length has the encoding `length_code`.
    #[inline]
    pub(super) fn score(&self, frequency: f32, length_code: u8) -> f32 {
        self.weight * frequency / (frequency + self.saturations[usize::from(length_code)])
    }
}

/// Subtracts hidden documents from the segment's cached totals, since they are usually few.
fn count_lengths(
    live: &LiveSegment,
    visible: &Bits,
    field: &str,
    partition_bits: u8,
    totals: &mut [Total],
) -> Result<(), SegmentError> {
    let segment = &live.segment;
    let Some(lengths) = segment.lengths(field)? else { return Ok(()) };
    lengths.add_totals(segment, partition_bits, totals);
    let mut hidden = Bits::below(segment.docs());
    hidden.remove_all(visible);
    for doc in hidden.iter() {
        let code = lengths.code(doc);
        let total = &mut totals[usize::from(segment.partition(doc, partition_bits))];
        total.docs -= u64::from(code > 0);
        total.words -= u64::from(FieldNormReader::id_to_fieldnorm(code));
    }
    Ok(())
}

fn count_term(
    live: &LiveSegment,
    visible: &Bits,
    term: &[u8],
    partition_bits: u8,
    counts: &mut [u64],
) -> Result<(), SegmentError> {
    let segment = &*live.segment;
    let Some(info) = segment.inverted.terms().get(term)? else { return Ok(()) };
    let mut blocks = segment.inverted.read_block_postings_from_terminfo(&info, IndexRecordOption::Basic)?;
    while !blocks.docs().is_empty() {
        sampled_checkpoint();
        for &doc in blocks.docs() {
            counts[usize::from(segment.partition(doc, partition_bits))] += u64::from(visible.contains(doc));
        }
        blocks.advance();
    }
    Ok(())
}

/// How fast repeated words stop raising a score. Lucene's default.
const K1: f64 = 1.2;

/// How much a document's length lowers its score. Lucene's default.
const B: f64 = 0.75;
