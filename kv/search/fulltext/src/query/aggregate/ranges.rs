//! Range facets: histograms of numbers and dates.
//!
//! Numeric bounds are computed in decimal, so that three gaps of 0.1 end at 0.3 and not just above it.

use super::{RangeCounts, RangeFacet};
use crate::{
    FORMAT, Kind, Segment, SegmentError, Value,
    cell::{self, Cell},
    date, number,
    preemption::sampled_checkpoint,
};
use serde::{Deserialize, Serialize};

/// The ascending bounds of a facet's ranges: the start of each, and the end of the last.
pub(super) struct Ranges(Vec<Bound>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RangeTally {
    /// The matches below the first bound, and then those from each bound on to the next.
    counts: Vec<u64>,
    between: u64,
}

struct Bound {
    key: Vec<u8>,
    label: String,
}

impl Ranges {
    /// The error is a message for the user.
    pub(super) fn new(facet: &RangeFacet, kind: Kind, now_ms: Option<u64>) -> Result<Self, String> {
        let is_numeric = match kind {
            Kind::Integer | Kind::Float => true,
            Kind::Date => false,
            // A year is a number too, but only a gap of time ends in a unit.
            Kind::Auto
                if date::period(&facet.start).is_some() && facet.gap.ends_with(char::is_alphabetic) =>
            {
                false
            }
            Kind::Auto => number::parse(&facet.start).is_some(),
            _ => return Err("a range facet needs a field of numbers or dates".into()),
        };
        if is_numeric { number_bounds(facet) } else { date_bounds(facet, now_ms) }.map(Self)
    }

    pub(super) fn tally_bytes(&self) -> usize {
        self.0.len() * size_of::<u64>()
    }

    pub(super) fn empty_tally(&self) -> RangeTally {
        RangeTally { counts: vec![0; self.0.len() + 1], between: 0 }
    }

    pub(super) fn add(
        &self,
        tally: &mut RangeTally,
        segment: &Segment,
        field: &str,
        docs: &[u32],
    ) -> Result<(), SegmentError> {
        let tag = self.0[0].key.first();
        let mut places = Vec::new();
        segment.count_values(field, docs, |entries, count| {
            let keys =
                entries.iter().map(|entry| Cell::decode(FORMAT, entry).key).filter(|key| key.first() == tag);
            places.clear();
            places.extend(keys.map(|key| self.0.partition_point(|bound| bound.key.as_slice() <= key)));

            // A document with several values in one range counts once.
            places.sort_unstable();
            places.dedup();
            places.iter().for_each(|&place| tally.counts[place] += count);
            if places.iter().any(|place| (1..self.0.len()).contains(place)) {
                tally.between += count;
            }
            Ok(())
        })
    }

    pub(super) fn finish(&self, tally: &RangeTally, facet: &RangeFacet) -> RangeCounts {
        let (end, starts) = self.0.split_last().expect("the start is always a bound");
        let counts =
            starts.iter().zip(&tally.counts[1..]).map(|(start, count)| (start.label.clone(), *count));
        let json = |text: &str| text.parse().map_or_else(|_| text.into(), serde_json::Value::Number);

        RangeCounts {
            field: facet.field.clone(),
            counts: counts.filter(|(_, count)| *count >= u64::from(facet.count_min)).collect(),
            start: json(&self.0[0].label),
            end: json(&end.label),
            gap: json(&facet.gap),
            before: tally.counts[0],
            between: tally.between,
            after: tally.counts[self.0.len()],
        }
    }
}

impl RangeTally {
    pub(super) fn merge(&mut self, other: &Self) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, count)| *sum += count);
        self.between += other.between;
    }
}

fn number_bounds(facet: &RangeFacet) -> Result<Vec<Bound>, String> {
    let malformed = || {
        "a range facet's start, end and gap must be numbers of up to 38 digits, without an exponent"
            .to_owned()
    };
    let parts = [&facet.start, &facet.end, &facet.gap]
        .map(|text| text.trim().split_once('.').unwrap_or((text.trim(), "")));
    let scale = parts.iter().map(|(_, fraction)| fraction.len()).max().unwrap_or(0);
    let unit =
        u32::try_from(scale).ok().and_then(|scale| 10_u128.checked_pow(scale)).ok_or_else(malformed)?;
    let [Ok(start), Ok(end), Ok(gap)] =
        parts.map(|(whole, fraction)| format!("{whole}{fraction:0<scale$}").parse::<i128>())
    else {
        return Err(malformed());
    };

    let bound = |scaled: i128| {
        let sign = if scaled < 0 { "-" } else { "" };
        let mut label = format!("{sign}{}", scaled.unsigned_abs() / unit);
        if scale > 0 {
            label += &format!(".{:0scale$}", scaled.unsigned_abs() % unit);
        }
        Bound { key: number::parse(&label).expect("the label is a decimal number"), label }
    };
    let steps = steps(start, end, facet.is_end_hard, |at| at.checked_add(gap).ok_or_else(malformed))?;
    Ok(steps.into_iter().map(bound).collect())
}

fn date_bounds(facet: &RangeFacet, now_ms: Option<u64>) -> Result<Vec<Bound>, String> {
    let instant = |text: &str| {
        date::evaluate(text, now_ms)?
            .or_else(|| Some(date::period(text)?.start))
            .ok_or_else(|| format!("the range facet's bound `{text:.40}` is not a date"))
    };
    // An unescaped `+` in a URL arrives as a space.
    let gap = facet.gap.trim();
    let steps =
        steps(instant(&facet.start)?, instant(&facet.end)?, facet.is_end_hard, |at| date::apply(at, gap))?;

    let bound = |at| Bound { key: cell::time_key(at), label: Value::Date(date::to_ms(at)).to_string() };
    Ok(steps.into_iter().map(bound).collect())
}

/// Returns `start` and its successors, up to the first that is not below `end`.
fn steps<T: Ord + Copy>(
    start: T,
    end: T,
    is_end_hard: bool,
    successor: impl Fn(T) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    if end < start {
        return Err("a range facet's end must not be below its start".into());
    }

    let mut steps = vec![start];
    while let Some(&last) = steps.last().filter(|&&last| last < end) {
        sampled_checkpoint();
        let next = successor(last)?;
        if next <= last {
            return Err("a range facet's gap must be positive".into());
        }
        if steps.len() > RANGES_MAX {
            return Err(format!("a range facet has at most {RANGES_MAX} ranges; widen its gap"));
        }
        steps.push(if is_end_hard { next.min(end) } else { next });
    }
    Ok(steps)
}

/// Enough for each hour of a year.
const RANGES_MAX: usize = 10_000;
