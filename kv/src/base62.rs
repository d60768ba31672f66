//! Base 62 encoding without padding, as Riak uses for ids.

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A number in base 62, at most 22 digits.
pub(crate) fn base62(mut number: u128) -> String {
    let mut digits = [0; 22];
    let mut first = digits.len();
    loop {
        first -= 1;
        digits[first] = DIGITS[usize::try_from(number % 62).expect("below 62")];
        number /= 62;
        if number == 0 {
            return digits[first..].iter().copied().map(char::from).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_follow_riaks_alphabet() {
        let written = [0, 9, 10, 35, 36, 61, 62, u128::MAX].map(base62);
        assert_eq!(written, ["0", "9", "A", "Z", "a", "z", "10", "7n42DGM5Tflk9n8mt7Fhc7"]);
    }
}
