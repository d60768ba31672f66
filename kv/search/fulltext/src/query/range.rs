//! Plans ranges and comparisons, and tests values against them.
//!
//! An untyped field may hold values of any type. There the ends of a range decide which types it compares, and the
//! range records whether it has met a value that it could not compare.

use super::{
    comparison::{end_of, string_key},
    plan::{ByteRange, Field, Node, Planner},
    syntax::Literal,
};
use crate::{Kind, PREVIOUS_FORMAT, QueryError, cell, cell::Cell, date, term};
use std::{
    ops::{Bound, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// A range over the values of one field.
pub(super) struct ValueRange {
    pub(super) field: String,
    /// The range of each type that the ends can stand for, as encoded values.
    readings: Vec<(u8, ByteRange)>,
    /// Whether the ends are quoted, which asks for a comparison of text.
    is_quoted: bool,
    has_met_other_type: AtomicBool,
}

impl ValueRange {
    fn new(field: Field<'_>, readings: Vec<(u8, ByteRange)>, is_quoted: bool) -> Self {
        Self { field: field.name.to_owned(), readings, is_quoted, has_met_other_type: AtomicBool::new(false) }
    }

    pub(super) fn contains(&self, cell: Cell<'_>) -> bool {
        let reading = |tag: Option<&u8>| self.readings.iter().find(|(own, _)| Some(own) == tag);
        if let Some((_, range)) = reading(cell.key.first()) {
            return is_within(range, cell.key);
        }

        if !self.is_quoted && cell.key != [term::STRING] {
            self.has_met_other_type.store(true, Relaxed);
        }
        // Text that is a number or a timestamp is still text.
        reading(Some(&term::STRING))
            .zip(cell.text())
            .is_some_and(|((_, range), text)| is_within(range, &string_key(text)))
    }

    /// Returns a warning if a search has met values of a type that the range does not compare.
    pub(super) fn warning(&self) -> Option<String> {
        let field = &self.field;
        self.has_met_other_type.load(Relaxed).then(|| match self.readings[0].0 {
            term::NUMBER => format!("the range on `{field}` leaves out values that are not numbers"),
            term::DATE => {
                format!("the range on `{field}` has met values that are not timestamps such as 2024-02-29")
            }
            _ => format!(
                "the range on `{field}` compares text, but the field has other values; write a number as 1.5, and a \
                 time as 2024-02-29 or NOW-1DAY"
            ),
        })
    }
}

impl Planner<'_> {
    /// Plans a range that is bounded on at least one side.
    pub(super) fn range(
        &mut self,
        field: Field<'_>,
        low: Bound<&Literal>,
        high: Bound<&Literal>,
    ) -> Result<Node, QueryError> {
        let range = match field.kind {
            Kind::Text(analyzer) => {
                let word = |end: &Literal| [&[term::WORD], analyzer.normalize(&end.text).as_bytes()].concat();
                let (_, (low, high)) = within_type(low.map(word), high.map(word));
                let to_term = |encoded| [term::prefix(field.name), encoded].concat();
                return Ok(field.expansion_of(vec![(low.map(to_term), high.map(to_term))], None));
            }
            Kind::Auto => {
                let is_quoted = [low, high].into_iter().filter_map(end_of).all(|end| end.is_quoted);
                ValueRange::new(field, self.untyped_readings(field, low, high)?, is_quoted)
            }
            _ => {
                let key = |end: Bound<&Literal>| transpose(end.map(|end| self.typed_key(field, &end.text)));
                ValueRange::new(field, vec![within_type(key(low)?, key(high)?)], false)
            }
        };

        let range = Arc::new(range);
        self.ranges.push(range.clone());
        Ok(Node::Values(range))
    }

    /// Reads the ends as numbers and as times, if both are such. Ends that are neither, or only abbreviate a time, are text.
    fn untyped_readings(
        &self,
        field: Field<'_>,
        low: Bound<&Literal>,
        high: Bound<&Literal>,
    ) -> Result<Vec<(u8, ByteRange)>, QueryError> {
        let number = |end: &Literal| self.number_key(&end.text).filter(|_| !end.is_quoted).ok_or(());
        let numbers = transpose(low.map(number)).ok().zip(transpose(high.map(number)).ok());
        let times = self.time_bound(field, low, Side::Low)?.zip(self.time_bound(field, high, Side::High)?);

        let mut are_instants = true;
        let mut has_arithmetic = false;
        for end in [low, high].into_iter().filter_map(end_of) {
            let is_instant = self.time_key(field, end)?.is_some();
            are_instants &= is_instant;
            has_arithmetic |= is_instant && date::parse(&end.text).is_none();
        }
        if has_arithmetic && times.is_none() {
            return Err(field
                .error("one end of the range is a time, so the other must be one too, such as 2024-02-29"));
        }

        let string = |end: &Literal| string_key(&end.text);
        let is_text = numbers.is_none() && !are_instants && !has_arithmetic;
        let strings = is_text.then(|| (low.map(string), high.map(string)));
        Ok([numbers, times, strings]
            .into_iter()
            .flatten()
            .map(|(low, high)| within_type(low, high))
            .collect())
    }

    /// Reads one end as a time. A year or a month is inside or outside the range as a whole.
    fn time_bound(
        &self,
        field: Field<'_>,
        bound: Bound<&Literal>,
        side: Side,
    ) -> Result<Option<Bound<Vec<u8>>>, QueryError> {
        let Some(end) = end_of(bound) else { return Ok(Some(Bound::Unbounded)) };
        if let Some(key) = self.time_key(field, end)? {
            return Ok(Some(bound.map(|_| key)));
        }
        if end.is_quoted || self.schema.format() == PREVIOUS_FORMAT {
            return Ok(None);
        }

        if let Some(text) = date::with_now_in_capitals(&end.text) {
            let key = self.time_key(field, &Literal { text, is_quoted: false })?;
            return Ok(key.map(|key| bound.map(|_| key)));
        }

        let is_included = matches!(bound, Bound::Included(_));
        Ok(date::period(&end.text).map(|period| match side {
            Side::Low => Bound::Included(cell::time_key(if is_included { period.start } else { period.end })),
            Side::High => {
                Bound::Excluded(cell::time_key(if is_included { period.end } else { period.start }))
            }
        }))
    }
}

#[derive(Clone, Copy)]
enum Side {
    Low,
    High,
}

/// Closes an open end at the last value of the other end's type. Also returns the tag of that type.
fn within_type(low: Bound<Vec<u8>>, high: Bound<Vec<u8>>) -> (u8, ByteRange) {
    let tag = end_of(low.as_ref()).or(end_of(high.as_ref())).expect("one end is bounded")[0];
    let low = if low == Bound::Unbounded { Bound::Included(vec![tag]) } else { low };
    let high = if high == Bound::Unbounded { Bound::Excluded(vec![tag + 1]) } else { high };
    (tag, (low, high))
}

fn is_within((low, high): &ByteRange, key: &[u8]) -> bool {
    RangeBounds::<[u8]>::contains(&(low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice)), key)
}

fn transpose<T, E>(bound: Bound<Result<T, E>>) -> Result<Bound<T>, E> {
    Ok(match bound {
        Bound::Included(end) => Bound::Included(end?),
        Bound::Excluded(end) => Bound::Excluded(end?),
        Bound::Unbounded => Bound::Unbounded,
    })
}
