//! Rewrites a cell as a JSON number. The digits are copied and never pass through a float, so any size is exact.

/// The separators with which a column writes its numbers.
#[derive(Clone, Copy)]
pub(super) struct Notation {
    decimal: char,
    thousands: char,
}

impl Notation {
    pub(super) const POINT: Self = Self { decimal: '.', thousands: ',' };
    pub(super) const COMMA: Self = Self { decimal: ',', thousands: '.' };

    /// Returns the JSON text of `cell`, or `None` if it is not a number in this notation.
    pub(super) fn to_json(self, cell: &str) -> Option<String> {
        let sign = if cell.starts_with('-') { "-" } else { "" };
        let magnitude = unsigned(cell);
        let (mantissa, exponent) = magnitude.split_at(magnitude.find(['e', 'E']).unwrap_or(magnitude.len()));
        if exponent.get(1..).is_some_and(|power| !is_digits(unsigned(power))) {
            return None;
        }

        match mantissa.split_once(self.decimal) {
            None => Some(format!("{sign}{}{exponent}", self.whole_digits(mantissa)?)),
            Some((_, fraction)) if !is_digits(fraction) => None,
            Some(("", fraction)) => Some(format!("{sign}0.{fraction}{exponent}")),
            Some((whole, fraction)) => {
                Some(format!("{sign}{}.{fraction}{exponent}", self.whole_digits(whole)?))
            }
        }
    }

    /// Returns an unsigned integer without its thousands separators and leading zeroes.
    fn whole_digits(self, whole: &str) -> Option<String> {
        let has_valid_groups = whole.split_once(self.thousands).is_none_or(|(first, rest)| {
            (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && rest.split(self.thousands).all(|group| group.len() == 3)
        });
        let digits = whole.replace(self.thousands, "");

        (has_valid_groups && is_digits(&digits)).then(|| format!("{:0>1}", digits.trim_start_matches('0')))
    }
}

/// Whether a cell is more likely a code than a quantity, as `01067`, `+4930123` and `12E3` are.
pub(super) fn is_identifier(cell: &str) -> bool {
    matches!(unsigned(cell).as_bytes(), [b'0', b'0'..=b'9', ..])
        || cell.strip_prefix('+').is_some_and(is_digits)
        || cell.split_once(['e', 'E']).is_some_and(|(left, right)| is_digits(left) && is_digits(right))
}

/// Whether a JSON number keeps its value in a reader that parses it as a 64-bit float, as JavaScript does.
pub(super) fn survives_float(json: &str) -> bool {
    if is_integer(json) {
        return unsigned(json).parse::<u64>().is_ok_and(|magnitude| magnitude < 1 << f64::MANTISSA_DIGITS);
    }
    json.parse::<f64>()
        .is_ok_and(|float| significant_digits(&format!("{float:e}")) == significant_digits(json))
}

fn significant_digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}

pub(super) fn is_integer(cell: &str) -> bool {
    is_digits(unsigned(cell))
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['-', '+']).unwrap_or(text)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
