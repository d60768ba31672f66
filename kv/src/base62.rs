//! Base 62 encoding without padding, as Riak uses for ids.

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The digits that fit into 64 bits, whose divisions cost a fraction of those of 128.
const GROUP_DIGITS: usize = 10;
const GROUP: u128 = 62_u128.pow(10);

/// A number in base 62, at most 22 digits.
pub(crate) fn base62(mut number: u128) -> String {
    let mut digits = [b'0'; 22];
    for group in digits.rchunks_mut(GROUP_DIGITS) {
        let mut rest = u64::try_from(number % GROUP).expect("a group fits into 64 bits");
        number /= GROUP;
        for digit in group.iter_mut().rev() {
            *digit = DIGITS[(rest % 62) as usize];
            rest /= 62;
        }
    }

    let first = digits.iter().position(|digit| *digit != b'0').unwrap_or(digits.len() - 1);
    str::from_utf8(&digits[first..]).expect("the digits are ASCII").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_follow_riaks_alphabet() {
        let written = [0, 9, 10, 35, 36, 61, 62, u128::MAX].map(base62);
        assert_eq!(written, ["0", "9", "A", "Z", "a", "z", "10", "7n42DGM5Tflk9n8mt7Fhc7"]);

        let around_groups = [GROUP - 1, GROUP, GROUP * GROUP + 1].map(base62);
        assert_eq!(around_groups, ["zzzzzzzzzz", "10000000000", "100000000000000000001"]);
    }
}
