//! Evaluates a plan over one segment, term at a time, with bit sets for matches and an array for scores.
//!
//! Clauses run in the order of the query, never in order of cost. Floating-point addition is not associative, so
//! only a fixed order gives a document the same score in every segment.

use super::{
    Statistics, check_limit,
    pattern::Pattern,
    phrase,
    plan::{ByteRange, Node, Words, prefix_range},
};
use crate::{
    SearchError, Segment, SegmentError,
    bits::Bits,
    cell::Cell,
    preemption::{checkpoint, sampled_checkpoint},
};
use std::ops::Bound;
use tantivy::{
    DocSet,
    postings::{Postings, TermInfo},
    schema::IndexRecordOption,
    termdict::TermStreamer,
};

/// The evaluation of one query over one segment.
pub(super) struct Evaluator<'a> {
    pub(super) segment: &'a Segment,
    /// The fields of the query's vocabulary.
    pub(super) fields: &'a [String],
    pub(super) statistics: &'a Statistics,
    /// The number of terms that wildcards and regular expressions have selected so far.
    pub(super) expanded_terms: usize,
}

impl<'a> Evaluator<'a> {
    /// Returns the `candidates` that match `node`, and adds their scores to `scores`, by doc id.
    ///
    /// `scores` is empty for a node that was planned without scores.
    /// A node with required clauses may also add to the scores of candidates that it then rejects.
    pub(super) fn matches(
        &mut self,
        node: &Node,
        candidates: &Bits,
        scores: &mut [f32],
    ) -> Result<Bits, SearchError> {
        checkpoint();
        let mut matched = Bits::sized_like(candidates);
        if candidates.is_empty() {
            return Ok(matched);
        }
        match node {
            Node::All => matched.insert_all(candidates),
            Node::Term(term) => {
                if let Some(info) = self.term_info(term)? {
                    self.scan(&info, candidates, |doc, _| matched.insert(doc))?;
                }
            }
            Node::Expansion { ranges, payload_offset, pattern } => {
                // A value of an untyped field is in two ranges, as a word and as a string, but counts once.
                let before = self.expanded_terms;
                for range in ranges {
                    let largest = std::mem::replace(&mut self.expanded_terms, before);
                    self.expand(range, *payload_offset, pattern.as_ref(), candidates, &mut matched)?;
                    self.expanded_terms = self.expanded_terms.max(largest);
                }
            }
            Node::Values(range) => {
                let format = self.segment.format();
                let contains = |entry: &[u8]| range.contains(Cell::decode(format, entry));
                matched = self.filter_column(&range.field, candidates, contains)?;
            }
            Node::Cell { field, entry } => {
                matched = self.filter_column(field, candidates, |found| found == entry)?
            }
            Node::PhrasePrefix { head, prefix, position } => {
                matched = self.phrase_prefix(head, prefix, *position, candidates)?;
            }
            Node::DisMax { clauses, tie } => matched = self.dis_max(clauses, *tie, candidates, scores)?,
            Node::AtLeast { clauses, count } => {
                matched = self.at_least(clauses, *count, candidates, scores)?
            }
            Node::Tier(inner, base) => {
                let mut own = vec![0.0; scores.len()];
                matched = self.matches(inner, candidates, &mut own)?;
                add_scores(scores, &matched, |doc| base + own[doc] / (1.0 + own[doc]));
            }
            Node::Words(words) => self.words(words, candidates, &mut matched, scores)?,
            Node::Constant(inner, score) => {
                matched = self.matches(inner, candidates, &mut [])?;
                matched.iter().for_each(|doc| scores[doc as usize] += score);
            }
            Node::Boolean { must, should, must_not } => {
                let mut candidates = candidates.clone();
                for clause in must {
                    candidates = self.matches(clause, &candidates, scores)?;
                }
                for clause in must_not {
                    let excluded = self.matches(clause, &candidates, &mut [])?;
                    candidates.remove_all(&excluded);
                }
                for clause in should {
                    matched.insert_all(&self.optional(clause, &candidates, scores)?);
                }
                if !must.is_empty() {
                    matched = candidates;
                }
            }
        }
        Ok(matched)
    }

    /// Like [`matches`](Self::matches), but leaves the scores of rejected candidates unchanged.
    fn optional(&mut self, node: &Node, candidates: &Bits, scores: &mut [f32]) -> Result<Bits, SearchError> {
        if !matches!(node, Node::Boolean { must, .. } if !must.is_empty()) {
            return self.matches(node, candidates, scores);
        }
        let mut own = vec![0.0; scores.len()];
        let matched = self.matches(node, candidates, &mut own)?;
        add_scores(scores, &matched, |doc| own[doc]);
        Ok(matched)
    }

    fn dis_max(
        &mut self,
        clauses: &[Node],
        tie: f32,
        candidates: &Bits,
        scores: &mut [f32],
    ) -> Result<Bits, SearchError> {
        if let [only] = clauses {
            return self.optional(only, candidates, scores);
        }

        let mut matched = Bits::sized_like(candidates);
        let mut own = vec![0.0; scores.len()];
        let mut best = vec![0.0_f32; scores.len()];
        for clause in clauses {
            let found = self.optional(clause, candidates, &mut own)?;
            add_scores(scores, &found, |doc| {
                best[doc] = best[doc].max(own[doc]);
                tie * std::mem::take(&mut own[doc])
            });
            matched.insert_all(&found);
        }

        add_scores(scores, &matched, |doc| (1.0 - tie) * best[doc]);
        Ok(matched)
    }

    fn at_least(
        &mut self,
        clauses: &[Node],
        count: usize,
        candidates: &Bits,
        scores: &mut [f32],
    ) -> Result<Bits, SearchError> {
        let mut remaining = candidates.clone();
        let mut own = vec![0.0; scores.len()];
        let mut misses = vec![0_u16; self.segment.docs() as usize];
        for clause in clauses {
            let found = self.optional(clause, &remaining, &mut own)?;
            if count == clauses.len() {
                remaining = found;
                continue;
            }
            remaining.retain(|doc| {
                misses[doc as usize] += u16::from(!found.contains(doc));
                usize::from(misses[doc as usize]) + count <= clauses.len()
            });
        }

        add_scores(scores, &remaining, |doc| own[doc]);
        Ok(remaining)
    }

    /// The `candidates` that have an accepted entry in the column of `field`.
    fn filter_column(
        &self,
        field: &str,
        candidates: &Bits,
        accepts: impl Fn(&[u8]) -> bool,
    ) -> Result<Bits, SegmentError> {
        let mut matched = Bits::sized_like(candidates);
        let mut column = self.segment.column(field);
        for doc in candidates.iter() {
            sampled_checkpoint();
            column.values(doc, |entry| {
                if accepts(entry) {
                    matched.insert(doc);
                }
            })?;
        }
        Ok(matched)
    }

    fn phrase_prefix(
        &self,
        head: &Words,
        prefix: &[u8],
        position: u32,
        candidates: &Bits,
    ) -> Result<Bits, SegmentError> {
        let mut matched = Bits::sized_like(candidates);
        let mut with_head = Bits::sized_like(candidates);
        self.for_each_match(head, candidates, |doc, _| with_head.insert(doc))?;
        if with_head.is_empty() {
            return Ok(matched);
        }

        let last = head.terms.len();
        let mut phrase = Words {
            terms: [&head.terms[..], &[Vec::new()]].concat(),
            places: [&head.places[..], &[(last, position)]].concat(),
            slop: 0,
            scoring: None,
        };

        let (low, high) = prefix_range(prefix);
        let mut terms = self.terms_between(&low, &high)?;
        while let Some((term, info)) = terms.next() {
            sampled_checkpoint();

            // Reading positions costs far more than ruling a term out by its documents.
            let mut is_possible = false;
            self.scan(info, &with_head, |_, _| is_possible = true)?;
            if is_possible {
                phrase.terms[last] = term.to_vec();
                self.for_each_match(&phrase, &with_head, |doc, _| matched.insert(doc))?;
            }
        }
        Ok(matched)
    }

    fn words(
        &self,
        words: &Words,
        candidates: &Bits,
        matched: &mut Bits,
        scores: &mut [f32],
    ) -> Result<(), SegmentError> {
        let Some(scoring) = &words.scoring else {
            return self.for_each_match(words, candidates, |doc, _| matched.insert(doc));
        };
        let Some(lengths) = self.segment.lengths(&self.fields[scoring.field])? else { return Ok(()) };
        let bm25 = self.statistics.bm25(scoring);
        self.for_each_match(words, candidates, |doc, frequency| {
            matched.insert(doc);
            scores[doc as usize] += bm25.score(frequency, lengths.code(doc));
        })
    }

    fn for_each_match(
        &self,
        words: &Words,
        candidates: &Bits,
        mut visit: impl FnMut(u32, f32),
    ) -> Result<(), SegmentError> {
        if words.places.len() > 1 {
            return phrase::for_each_match(self.segment, words, candidates, visit);
        }
        let Some(info) = self.term_info(&words.terms[0])? else { return Ok(()) };
        self.scan(&info, candidates, |doc, frequency| visit(doc, frequency as f32))
    }

    fn expand(
        &mut self,
        (low, high): &ByteRange,
        payload_offset: usize,
        pattern: Option<&Pattern>,
        candidates: &Bits,
        matched: &mut Bits,
    ) -> Result<(), SearchError> {
        let mut terms = self.terms_between(low, high)?;
        let (mut misses, mut cache) = (0_usize, None);
        while let Some((term, info)) = terms.next() {
            sampled_checkpoint();
            let payload = &term[payload_offset..];
            let Some(pattern) = pattern.filter(|pattern| !pattern.matches(payload)) else {
                self.expanded_terms += usize::from(matches!(pattern, Some(Pattern::Regex(..))));
                check_limit(
                    self.expanded_terms,
                    EXPANDED_TERMS_MAX,
                    "terms that match its wildcards and patterns",
                )?;
                self.scan(info, candidates, |doc, _| matched.insert(doc))?;
                continue;
            };
            misses += 1;
            if misses.is_multiple_of(MISSES_PER_SEEK)
                && let Some(len) = pattern.dead_prefix(payload, &mut cache)
                && payload.get(len).is_some_and(|&next| next < 0xFF)
            {
                let after_prefix = [&term[..payload_offset + len], &[0xFF]].concat();
                terms = self.terms_between(&Bound::Included(after_prefix), high)?;
            }
        }
        Ok(())
    }

    fn terms_between(
        &self,
        low: &Bound<Vec<u8>>,
        high: &Bound<Vec<u8>>,
    ) -> Result<TermStreamer<'a>, SegmentError> {
        let terms = self.segment.inverted.terms().range();
        let terms = match low {
            Bound::Included(low) => terms.ge(low),
            Bound::Excluded(low) => terms.gt(low),
            Bound::Unbounded => terms,
        };
        let terms = match high {
            Bound::Included(high) => terms.le(high),
            Bound::Excluded(high) => terms.lt(high),
            Bound::Unbounded => terms,
        };
        Ok(terms.into_stream()?)
    }

    fn term_info(&self, term: &[u8]) -> Result<Option<TermInfo>, SegmentError> {
        Ok(self.segment.inverted.terms().get(term)?)
    }

    /// Calls `visit` with each of `candidates` that has a term, and the term's frequency in it.
    fn scan(
        &self,
        term: &TermInfo,
        candidates: &Bits,
        mut visit: impl FnMut(u32, u32),
    ) -> Result<(), SegmentError> {
        let inverted = &self.segment.inverted;
        // Counting the candidates pays only for a long posting list.
        let is_long = term.doc_freq > self.segment.docs() / 64;
        if is_long && candidates.count() < term.doc_freq as usize / SEEK_COST {
            let mut postings = inverted.read_postings_from_terminfo(term, IndexRecordOption::WithFreqs)?;
            for doc in candidates.iter() {
                sampled_checkpoint();
                if postings.doc() <= doc && postings.seek(doc) == doc {
                    visit(doc, postings.term_freq());
                }
            }
            return Ok(());
        }
        let mut blocks = inverted.read_block_postings_from_terminfo(term, IndexRecordOption::WithFreqs)?;
        while !blocks.docs().is_empty() {
            sampled_checkpoint();
            for (&doc, &frequency) in blocks.docs().iter().zip(blocks.freqs()) {
                if candidates.contains(doc) {
                    visit(doc, frequency);
                }
            }
            blocks.advance();
        }
        Ok(())
    }
}

/// Adds the score of each of `matched`, unless scores do not count.
fn add_scores(scores: &mut [f32], matched: &Bits, mut score: impl FnMut(usize) -> f32) {
    if !scores.is_empty() {
        matched.iter().for_each(|doc| scores[doc as usize] += score(doc as usize));
    }
}

/// Each expanded term costs a read of its posting list. Prefixes, ranges and fuzzy terms are exempt, since an
/// ordinary one would begin to fail as an index grows.
const EXPANDED_TERMS_MAX: usize = 100_000;

/// A pattern seeks past the terms that cannot match only after this many misses, since a seek costs as much as
/// reading several terms.
const MISSES_PER_SEEK: usize = 4;

/// About how many postings can be scanned in the time of one seek.
const SEEK_COST: usize = 16;
