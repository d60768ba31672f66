//! Exact decimal numbers. A result that does not fit is an error, and is never rounded.

use crate::{ValueError, error::excerpt};
use num_bigint::BigInt;
use std::{cmp::Ordering, fmt, num::IntErrorKind, str::FromStr};

/// A decimal of up to 38 significant digits: zero, or of a magnitude from 1E-130 to below 1E+126.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Number {
    /// Has no trailing zero, so that equal numbers have equal fields.
    pub(crate) coefficient: i128,
    /// The power of ten of the last digit, and 0 for zero.
    pub(crate) exponent: i32,
}

impl Number {
    /// The number rounded down, unless it is negative or too large.
    pub fn floor_u64(&self) -> Option<u64> {
        let coefficient = u128::try_from(self.coefficient).ok()?;
        let scale = 10u128.checked_pow(self.exponent.unsigned_abs());
        let whole = match self.exponent {
            0.. => coefficient.checked_mul(scale?)?,
            _ => scale.map_or(0, |scale| coefficient / scale),
        };
        whole.try_into().ok()
    }

    pub(crate) fn new(mut coefficient: i128, mut exponent: i128) -> Result<Self, ValueError> {
        if coefficient == 0 {
            return Ok(Self { coefficient, exponent: 0 });
        }
        while coefficient % 10 == 0 {
            coefficient /= 10;
            exponent = exponent.saturating_add(1);
        }

        let log = coefficient.unsigned_abs().ilog10();
        match exponent.saturating_add(log.into()) {
            _ if log >= DIGITS_MAX => Err(ValueError::Precision),
            126.. => Err(ValueError::Overflow),
            ..-130 => Err(ValueError::Underflow),
            _ => Ok(Self { coefficient, exponent: exponent.try_into().expect("the range was checked") }),
        }
    }

    pub(crate) fn plus(&self, other: &Self) -> Result<Self, ValueError> {
        let exponent = self.exponent.min(other.exponent);
        let scaled = |term: &Self| BigInt::from(10).pow(term.exponent.abs_diff(exponent)) * term.coefficient;
        format!("{}E{exponent}", scaled(self) + scaled(other)).parse()
    }

    pub(crate) fn minus(&self, other: &Self) -> Result<Self, ValueError> {
        self.plus(&Self { coefficient: -other.coefficient, exponent: other.exponent })
    }

    /// One byte for every two significant digits, and one more.
    pub(crate) fn size(&self) -> usize {
        self.digits().div_ceil(2) as usize + 1
    }

    /// Appends the sign, the magnitude, pairs of digits and a zero. A negative number inverts all after the sign.
    pub(crate) fn encode_key(&self, key: &mut Vec<u8>) {
        let (sign, mask) = match self.coefficient {
            ..0 => (1, 0xff),
            0 => return key.push(2),
            1.. => (3, 0),
        };
        let magnitude = u8::try_from(self.magnitude() + 130).expect("there are 256 magnitudes");
        key.extend([sign, magnitude ^ mask]);

        for pair in self.coefficient.unsigned_abs().to_string().as_bytes().chunks(2) {
            let digit = |at: usize| pair.get(at).map_or(0, |digit| digit - b'0');
            key.push((1 + 10 * digit(0) + digit(1)) ^ mask);
        }
        key.push(mask);
    }

    /// Reverses [`Number::encode_key`].
    pub(crate) fn take_key(key: &mut &[u8]) -> Option<Self> {
        let (sign, mask) = match key.split_off_first()? {
            1 => ("-", 0xff),
            2 => return Some(Self::from(0)),
            3 => ("", 0),
            _ => return None,
        };
        let magnitude = i32::from(key.split_off_first()? ^ mask) - 130;

        let mut digits = String::new();
        while let Some(pair) = (key.split_off_first()? ^ mask).checked_sub(1) {
            digits += &format!("{pair:02}");
        }
        format!("{sign}0.{digits}E{}", magnitude + 1).parse().ok()
    }

    fn digits(&self) -> u32 {
        self.coefficient.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1)
    }

    /// The power of ten of the first digit.
    fn magnitude(&self) -> i32 {
        self.exponent + self.digits().cast_signed() - 1
    }
}

impl From<i64> for Number {
    fn from(integer: i64) -> Self {
        Self::new(integer.into(), 0).expect("an i64 has at most 19 digits")
    }
}

impl FromStr for Number {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let invalid = || ValueError::NotANumber(excerpt(text).into());
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

        let digits = [whole, fraction].concat();
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        let exponent = exponent.parse::<i64>().map_err(|error| match error.kind() {
            IntErrorKind::PosOverflow => ValueError::Overflow,
            IntErrorKind::NegOverflow => ValueError::Underflow,
            _ => invalid(),
        })?;

        let significant = digits.trim_end_matches('0');
        let coefficient: i128 = match significant {
            "" => 0,
            _ => significant.parse().map_err(|_| ValueError::Precision)?,
        };
        let sign = if text.starts_with('-') { -1 } else { 1 };
        Self::new(sign * coefficient, i128::from(exponent) + whole.len() as i128 - significant.len() as i128)
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = self.exponent.unsigned_abs() as usize;
        if self.exponent >= 0 {
            return write!(f, "{}{:0<places$}", self.coefficient, "");
        }

        let sign = if self.coefficient < 0 { "-" } else { "" };
        let digits = format!("{:01$}", self.coefficient.unsigned_abs(), places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        write!(f, "{sign}{whole}.{fraction}")
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |number: &Self| {
            let sign = number.coefficient.signum();
            let padded = number.coefficient * 10i128.pow(DIGITS_MAX - number.digits());
            (sign, sign * i128::from(number.magnitude()), padded)
        };
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

const DIGITS_MAX: u32 = 38;
