//! Numbers in one bytewise order, in which integers stay exact beyond 64 bits.
//!
//! The encoding begins with the nearest float. From 2^53 on, neighbouring integers share that float, so the
//! count of their digits and the digits follow, complemented if the number is negative.

use crate::term::NUMBER;

/// The encoded value of a decimal number such as `-1.5`, `007` or `2e3`, or `None` for other text.
pub(crate) fn parse(text: &str) -> Option<Vec<u8>> {
    let text = Some(text).filter(|text| text.len() <= BYTES_MAX)?.trim();
    let nearest: f64 = text.parse().ok()?;

    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if is_integer(whole) && fraction.bytes().all(|digit| digit == b'0') {
        return Some(encode(nearest, whole));
    }
    nearest.is_finite().then(|| encode(nearest, nearest))
}

/// The encoded value of the number that `exact` writes without an exponent.
pub(crate) fn encode(nearest: f64, exact: impl ToString) -> Vec<u8> {
    // Adding zero turns -0.0 into 0.0.
    let mut encoded = [&[NUMBER], &tantivy::f64_to_u64(nearest + 0.0).to_be_bytes()[..]].concat();

    if nearest.abs() >= INEXACT_FROM {
        let exact = exact.to_string();
        let digits = exact.trim_start_matches(['+', '-', '0']);
        let count = u16::try_from(digits.len()).unwrap_or(u16::MAX).to_be_bytes();
        let mask = if nearest < 0.0 { 0xFF } else { 0 };
        encoded.extend(count.into_iter().chain(digits.bytes()).map(|byte| byte ^ mask));
    }
    encoded
}

/// Whether `text` is digits with an optional sign.
pub(crate) fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a number has leading zeros, as a postcode may. It then sorts as a number, but equals only itself.
pub(crate) fn is_padded(text: &str) -> bool {
    matches!(text.trim().trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9', ..])
}

/// A decoded number.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    /// The sign and digits of a whole number beyond 64 bits.
    BigInteger(String),
    /// A number with a fraction.
    Float(f64),
}

/// Decodes what [`parse`] or [`encode`] returned. It allocates only from 2^53 on.
#[expect(clippy::cast_possible_truncation, reason = "the float is whole and below 2^53")]
pub(crate) fn decode(encoded: &[u8]) -> Option<Number> {
    let (nearest, rest) = encoded.strip_prefix(&[NUMBER])?.split_first_chunk()?;
    let nearest = tantivy::u64_to_f64(u64::from_be_bytes(*nearest));
    let Some(digits) = rest.get(2..) else {
        return Some(if nearest.fract() == 0.0 {
            Number::Integer(nearest as i64)
        } else {
            Number::Float(nearest)
        });
    };

    let is_negative = nearest < 0.0;
    let digits = digits.iter().map(|&byte| char::from(if is_negative { !byte } else { byte }));
    let text: String = is_negative.then_some('-').into_iter().chain(digits).collect();
    Some(text.parse().map_or(Number::BigInteger(text), Number::Integer))
}

/// 2^53, the first float that is the nearest one of two integers.
const INEXACT_FROM: f64 = 9_007_199_254_740_992.0;

/// The longest text that is read as a number. Its encoding must fit into a sort value.
const BYTES_MAX: usize = 1000;
