//! Finds the documents that contain a phrase, and how often.
//!
//! Subtracting a word's position in the phrase from its position in the document gives its *shift*. In an exact
//! match all words have the same shift. With slop, as in Lucene, the shifts may differ by that much, so swapping
//! two neighbours costs 2. A match whose shifts differ by `d` counts `1 / (1 + d)` towards the frequency.

use super::plan::Words;
use crate::{Segment, SegmentError, bits::Bits, preemption::sampled_checkpoint};
use tantivy::{DocSet, postings::Postings, schema::IndexRecordOption};

/// Calls `visit` with each of `candidates` that contains the phrase, and the phrase's frequency in it.
pub(super) fn for_each_match(
    segment: &Segment,
    phrase: &Words,
    candidates: &Bits,
    mut visit: impl FnMut(u32, f32),
) -> Result<(), SegmentError> {
    let inverted = &segment.inverted;
    let infos = phrase.terms.iter().map(|term| inverted.terms().get(term));
    let Some(infos) = infos.collect::<Result<Option<Vec<_>>, _>>()? else { return Ok(()) };
    let open = |info| inverted.read_postings_from_terminfo(info, IndexRecordOption::WithFreqsAndPositions);
    let mut lists = infos.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    let mut positions = vec![Vec::new(); lists.len()];
    let mut shifts = Vec::new();

    // An exhausted list reports a doc id beyond all candidates, which ends the loop.
    let mut from = 0;
    while let Some(doc) = candidates.first_from(from) {
        sampled_checkpoint();
        let mut landings =
            lists.iter_mut().map(|list| if list.doc() < doc { list.seek(doc) } else { list.doc() });
        if let Some(later) = landings.find(|&landing| landing > doc) {
            from = later;
            continue;
        }
        lists.iter_mut().zip(&mut positions).for_each(|(list, positions)| list.positions(positions));
        let frequency = frequency(phrase, &positions, &mut shifts);
        if frequency > 0.0 {
            visit(doc, frequency);
        }
        from = doc + 1;
    }
    Ok(())
}

/// `positions` has the ascending positions of each term in one document. `shifts` is a reused buffer.
fn frequency(phrase: &Words, positions: &[Vec<u32>], shifts: &mut Vec<i64>) -> f32 {
    // Any word may have the smallest shift of a match. In an exact match, the first one has it.
    let leaders = if phrase.slop == 0 { &phrase.places[..1] } else { &phrase.places[..] };
    let mut frequency = 0.0;
    let mut from = i64::MIN;
    shifts.clear();
    shifts.resize(leaders.len(), i64::MIN);
    loop {
        for (shift, &(term, offset)) in shifts.iter_mut().zip(leaders).filter(|(shift, _)| **shift <= from) {
            let next = first_from(&positions[term], from.saturating_add(1 + i64::from(offset)));
            let Some(position) = next else { return frequency };
            *shift = position - i64::from(offset);
        }
        let Some(&smallest) = shifts.iter().min() else { return frequency };
        from = smallest;
        frequency += spread(phrase, positions, from).map_or(0.0, |spread| 1.0 / (1.0 + spread as f32));
    }
}

/// By how much the shifts differ in the tightest match whose smallest shift is `start`, if the slop allows one.
fn spread(phrase: &Words, positions: &[Vec<u32>], start: i64) -> Option<i64> {
    let (mut smallest, mut largest) = (i64::MAX, start);
    let mut previous = (usize::MAX, 0);
    for &(term, offset) in &phrase.places {
        // A word that the phrase repeats needs a new occurrence each time.
        let unused = if previous.0 == term { previous.1 + 1 } else { 0 };
        let position = first_from(&positions[term], unused.max(start + i64::from(offset)))?;
        previous = (term, position);
        let shift = position - i64::from(offset);
        (smallest, largest) = (smallest.min(shift), largest.max(shift));
        if largest - start > i64::from(phrase.slop) {
            return None;
        }
    }
    (smallest == start).then_some(largest - start)
}

fn first_from(positions: &[u32], from: i64) -> Option<i64> {
    sampled_checkpoint();
    positions.get(positions.partition_point(|&position| i64::from(position) < from)).copied().map(i64::from)
}
