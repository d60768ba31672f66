//! Numbers in built-in functions: JSON numbers, and text that spells one, as a CSV import stores it.

use crate::json::quoted;
use num_bigint::BigInt;
use serde::{Serialize, Serializer, ser::Error as _};
use serde_json::value::RawValue;
use std::{borrow::Cow, cmp::Ordering};

/// A decimal number, which is exact if it is an integer.
#[derive(PartialEq)]
pub(crate) struct Number {
    /// Never NaN or a negative zero.
    nearest: f64,
    pub(crate) integer: Option<BigInt>,
}

impl Number {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        // Rust also parses `inf` and `NaN`, which are words here.
        if text.len() > DIGITS_MAX || !text.bytes().any(|byte| byte.is_ascii_digit()) {
            return None;
        }
        Some(Self { nearest: text.parse::<f64>().ok()? + 0.0, integer: text.parse().ok() })
    }
}

impl Eq for Number {}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nearest.total_cmp(&other.nearest).then_with(|| self.integer.cmp(&other.integer))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Returns the content of a JSON string, or the JSON text of any other value.
pub(crate) fn unquoted(value: &RawValue) -> Cow<'_, str> {
    match value.get() {
        json if json.starts_with('"') => serde_json::from_str::<String>(json).map_or(json.into(), Cow::Owned),
        json => json.into(),
    }
}

/// A sum that is exact while all its terms are integers. As in SQL, it is `null` if it has only missing values.
#[derive(Default)]
pub(crate) struct Sum {
    integers: BigInt,
    floats: f64,
    /// What rounding has taken from `floats`.
    compensation: f64,
    has_float: bool,
    has_number: bool,
    has_missing_value: bool,
}

impl Sum {
    /// Adds a number. `null`, blank text and markers such as `NA` are missing values, and add nothing.
    pub(crate) fn add(&mut self, value: &RawValue) -> Result<(), String> {
        let text = unquoted(value);
        if let Ok(integer) = text.parse() {
            self.add_integer(integer);
            return Ok(());
        }

        let number = Number::parse(&text);
        self.has_number |= number.is_some();
        match number {
            Some(Number { integer: Some(integer), .. }) => self.integers += integer,
            Some(Number { nearest, .. }) => self.add_float(nearest),
            None if MISSING.iter().any(|marker| marker.eq_ignore_ascii_case(text.trim())) => {
                self.has_missing_value = true
            }
            None => return Err(format!("{} is not a number", quoted(value))),
        }
        Ok(())
    }

    pub(crate) fn add_integer(&mut self, integer: i128) {
        self.integers += integer;
        self.has_number = true;
    }

    /// Neumaier's compensated summation. Without it, the last digits would vary with the order of a scan.
    fn add_float(&mut self, term: f64) {
        let sum = self.floats + term;
        self.compensation += match self.floats.abs() >= term.abs() {
            true => (self.floats - sum) + term,
            false => (term - sum) + self.floats,
        };
        self.floats = sum;
        self.has_float = true;
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.integers.iter_u64_digits().len() * size_of::<u64>()
    }
}

impl Serialize for Sum {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.has_missing_value && !self.has_number {
            return out.serialize_none();
        }

        let digits = self.integers.to_string();
        match self
            .has_float
            .then(|| self.floats + self.compensation + digits.parse().unwrap_or(f64::INFINITY))
        {
            None => RawValue::from_string(digits).map_err(S::Error::custom)?.serialize(out),
            Some(sum) if sum.is_finite() => out.serialize_f64(sum),
            Some(_) => Err(S::Error::custom("the sum overflows")),
        }
    }
}

/// The spellings of a missing value that `rondel kv import --types` knows.
const MISSING: [&str; 7] = ["", "NA", "N/A", "#N/A", "NaN", "null", "\\N"];

/// The longest number. Parsing one takes quadratic time, and can't be interrupted.
const DIGITS_MAX: usize = 10_000;
