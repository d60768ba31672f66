//! Order-preserving encoding of arbitrary-size integers as index terms.
//!
//! An integer that fits into 128 bits takes 16 bytes, with the sign bit flipped. A larger one starts with the greatest
//! 16-byte encoding, and a smaller one with the least. The digit count and the digits follow, inverted for negative
//! numbers. `i128::MIN` uses the long form, so that it sorts after the smaller numbers.

const SHORT_BYTES: usize = 16;
const COUNT_BYTES: usize = 4;

/// Encodes a decimal integer, or returns `None` if the text is not one.
pub(crate) fn encode(text: &str) -> Option<Vec<u8>> {
    if let Ok(number) = text.parse::<i128>()
        && number > i128::MIN
    {
        return Some((number ^ i128::MIN).to_be_bytes().to_vec());
    }
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    let count = u32::try_from(digits.len()).ok()?.to_be_bytes();
    let mut term = vec![0; SHORT_BYTES];
    term.extend(count.iter().chain(digits.as_bytes()).map(|byte| !byte));
    if !is_negative {
        term.iter_mut().for_each(|byte| *byte = !*byte);
    }
    Some(term)
}

/// Decodes a term to a decimal integer.
pub(crate) fn decode(term: &[u8]) -> Option<String> {
    let (short, rest) = term.split_first_chunk::<SHORT_BYTES>()?;
    if rest.is_empty() {
        return Some((i128::from_be_bytes(*short) ^ i128::MIN).to_string());
    }
    let is_negative = short[0] == 0;
    let digits = rest.get(COUNT_BYTES..)?.iter().map(|byte| if is_negative { !byte } else { *byte });
    let digits = String::from_utf8(digits.collect()).ok()?;
    Some(if is_negative { format!("-{digits}") } else { digits })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn terms_never_change() {
        let hex = |text| encode(text).unwrap().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        assert_eq!(hex("7"), "80000000000000000000000000000007");
        assert_eq!(hex("-1"), "7fffffffffffffffffffffffffffffff");
        let (all, digits) = ("ff".repeat(16), format!("31{}", "30".repeat(39)));
        assert_eq!(hex(&format!("1{}", "0".repeat(39))), format!("{all}00000028{digits}"));
    }

    #[test]
    fn numbers_stand_in_their_order_at_the_bounds_of_128_bits() {
        let ten = |power: usize, sign| format!("{sign}1{}", "0".repeat(power));
        let numbers = [
            ten(49, "-"),
            "-170141183460469231731687303715884105729".to_owned(),
            i128::MIN.to_string(),
            (i128::MIN + 1).to_string(),
            "-1".into(),
            "0".into(),
            i128::MAX.to_string(),
            "170141183460469231731687303715884105728".into(),
            u128::MAX.to_string(),
            ten(49, ""),
        ];
        let terms: Vec<_> = numbers.iter().map(|number| encode(number).unwrap()).collect();
        assert!(terms.is_sorted_by(|one, next| one < next), "{terms:x?}");
    }

    #[test]
    fn one_number_has_one_term_however_it_is_written() {
        let long = "9".repeat(50);
        assert_eq!(encode(&format!("+00{long}")), encode(&long));
        assert_eq!(encode("-007"), encode("-7"));
        for no_number in ["", "-", "+-1", "ten", "1.5", &format!("{long}x")] {
            assert_eq!(encode(no_number), None, "{no_number}");
        }
    }

    proptest! {
        #[test]
        fn a_number_of_any_length_is_read_as_it_was_written(number in "-?[1-9][0-9]{0,60}") {
            prop_assert_eq!(decode(&encode(&number).unwrap()), Some(number));
        }

        #[test]
        fn longer_numbers_are_greater(one in "[1-9][0-9]{0,60}", other in "[1-9][0-9]{0,60}") {
            let order = one.len().cmp(&other.len()).then(one.cmp(&other));
            let terms = |sign: &str| [&one, &other].map(|number| encode(&format!("{sign}{number}")).unwrap());
            let ([one, other], [less, lesser]) = (terms(""), terms("-"));
            prop_assert_eq!((one.cmp(&other), lesser.cmp(&less)), (order, order));
        }

        #[test]
        fn any_bytes_are_a_number_or_none(term: Vec<u8>) {
            let _ = decode(&term);
        }
    }
}
