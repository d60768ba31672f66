//! Field statistics: count, minimum, maximum, sum, mean and standard deviation.
//!
//! Integers are summed exactly. Fractions use Neumaier's compensated summation, and the variance uses the pairwise
//! update of Chan, Golub and LeVeque, so that the way in which documents are spread over nodes barely matters.

use super::{FieldStats, label};
use crate::{FORMAT, Kind, Segment, SegmentError, cell::Cell, number::Number, term};
use num_bigint::BigInt;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct StatsTally {
    /// The numbers, the dates, and all other values.
    extents: [Extent; 3],
    missing: u64,
    #[serde(with = "as_text")]
    integer_sum: BigInt,
    /// `None` if all numbers are integers.
    fraction_sum: Option<CompensatedSum>,
    moments: Moments,
}

/// The number of values of one type, and the column entries of the smallest and the largest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Extent {
    count: u64,
    min: Vec<u8>,
    max: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct CompensatedSum {
    #[serde(with = "as_text")]
    sum: f64,
    #[serde(with = "as_text")]
    error: f64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Moments {
    count: u64,
    #[serde(with = "as_text")]
    mean: f64,
    #[serde(with = "as_text")]
    squares: f64,
    #[serde(with = "as_text")]
    squared_deviations: f64,
}

impl StatsTally {
    pub(super) fn add(&mut self, segment: &Segment, field: &str, docs: &[u32]) -> Result<(), SegmentError> {
        segment.count_values(field, docs, |entries, count| {
            // An empty string is the empty cell of an imported table.
            let mut entries =
                entries.iter().filter(|entry| Cell::decode(FORMAT, entry).key != [term::STRING]).peekable();
            if entries.peek().is_none() {
                self.missing += count;
            }
            entries.for_each(|entry| self.add_value(entry, count));
            Ok(())
        })
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (extent, other) in
            self.extents.iter_mut().zip(&other.extents).filter(|(_, other)| other.count > 0)
        {
            extent.include(&other.min, &other.max, other.count);
        }
        if let Some(CompensatedSum { sum, error }) = other.fraction_sum {
            self.fraction_sum.get_or_insert_default().add(sum, error);
        }
        self.missing += other.missing;
        self.integer_sum += &other.integer_sum;
        self.moments.merge(other.moments);
    }

    pub(super) fn finish(&self, field: &str, kind: Kind) -> FieldStats {
        let mut stats = FieldStats { field: field.into(), missing: self.missing, ..FieldStats::default() };
        let Some(extent) = self.extents.iter().find(|extent| extent.count > 0) else { return stats };
        stats.count = extent.count;
        stats.ignored = self.extents.iter().map(|extent| extent.count).sum::<u64>() - extent.count;
        stats.min = entry_json(&extent.min, kind);
        stats.max = entry_json(&extent.max, kind);
        if self.moments.count == 0 {
            return stats;
        }

        let digits = self.integer_sum.to_string();
        let mut total = self.fraction_sum.unwrap_or_default();
        total.add(nearest_float(&digits), 0.0);
        let sum = total.sum + total.error;
        stats.sum = if self.fraction_sum.is_some() { sum.into() } else { integer_json(digits, kind) };

        let count = self.moments.count as f64;
        stats.mean = Some(sum / count);
        stats.sum_of_squares = Some(self.moments.squares);
        stats.stddev = Some((self.moments.squared_deviations / (count - 1.0).max(1.0)).sqrt());
        stats
    }

    fn add_value(&mut self, entry: &[u8], count: u64) {
        let cell = Cell::decode(FORMAT, entry);
        let [numbers, dates, others] = &mut self.extents;
        let extent = match cell.key.first() {
            Some(&term::NUMBER) => numbers,
            Some(&term::DATE) => dates,
            _ => others,
        };
        extent.include(entry, entry, count);

        let times = count as f64;
        let value = match cell.number() {
            None => return,
            Some(Number::Integer(integer)) => {
                self.integer_sum += i128::from(integer) * i128::from(count);
                integer as f64
            }
            Some(Number::BigInteger(digits)) => {
                self.integer_sum += digits.parse::<BigInt>().unwrap_or_default() * count;
                nearest_float(&digits)
            }
            Some(Number::Float(float)) => {
                let product = float * times;
                self.fraction_sum.get_or_insert_default().add(product, float.mul_add(times, -product));
                float
            }
        };
        self.moments.merge(Moments {
            count,
            mean: value,
            squares: value * value * times,
            squared_deviations: 0.0,
        });
    }
}

impl Extent {
    fn include(&mut self, min: &[u8], max: &[u8], count: u64) {
        // The spelling breaks ties, so that the result does not depend on the order of the documents.
        fn rank(entry: &[u8]) -> (&[u8], &[u8]) {
            (Cell::decode(FORMAT, entry).key, entry)
        }

        if self.count == 0 || rank(min) < rank(&self.min) {
            min.clone_into(&mut self.min);
        }
        if self.count == 0 || rank(max) > rank(&self.max) {
            max.clone_into(&mut self.max);
        }
        self.count += count;
    }
}

impl CompensatedSum {
    /// Adds `value`, whose own rounding has lost `error`.
    fn add(&mut self, value: f64, error: f64) {
        let sum = self.sum + value;
        let lost =
            if self.sum.abs() >= value.abs() { (self.sum - sum) + value } else { (value - sum) + self.sum };
        self.error += lost + error;
        self.sum = sum;
    }
}

impl Moments {
    fn merge(&mut self, other: Self) {
        let count = self.count + other.count;
        let share = other.count as f64 / count.max(1) as f64;
        let delta = other.mean - self.mean;

        self.squared_deviations += other.squared_deviations + self.count as f64 * share * delta * delta;
        self.squares += other.squares;
        self.mean += delta * share;
        self.count = count;
    }
}

fn entry_json(entry: &[u8], kind: Kind) -> Value {
    let cell = Cell::decode(FORMAT, entry);
    match cell.number() {
        Some(Number::Integer(integer)) => integer_json(integer.to_string(), kind),
        Some(Number::BigInteger(digits)) => integer_json(digits, kind),
        Some(Number::Float(float)) => float.into(),
        None => cell.boolean().map_or_else(|| label(entry).into(), Value::Bool),
    }
}

/// An integer beyond 64 bits is a string, as in documents, since most JSON parsers would round it.
fn integer_json(digits: String, kind: Kind) -> Value {
    if kind == Kind::Float {
        return nearest_float(&digits).into();
    }
    let number = digits.parse::<i128>().ok().and_then(serde_json::Number::from_i128);
    number.map_or(Value::String(digits), Value::Number)
}

fn nearest_float(digits: &str) -> f64 {
    digits.parse().unwrap_or(f64::NAN)
}

/// Serializes a number as a string, since a JSON number may be rounded and cannot be infinite.
mod as_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use std::{fmt::Display, str::FromStr};

    pub(super) fn serialize<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
