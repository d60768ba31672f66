//! Rewrites the usual spellings of times and durations into the few forms that the parsers read.

const MONTHS: [&str; 12] =
    ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];
const UNITS: [(&str, &[&str]); 6] = [
    ("s", &["sec", "second"]),
    ("m", &["min", "minute"]),
    ("h", &["hr", "hour"]),
    ("d", &["day"]),
    ("w", &["week"]),
    ("y", &["yr", "year"]),
];

/// Splits a duration such as `1h30m` or `10 minutes` into terms such as `1h`. Other text stays as it is.
pub(super) fn duration_terms(text: &str) -> Vec<String> {
    let mut terms = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (count, after) = split_while(rest, |letter| letter.is_ascii_digit());
        let (unit, after) = split_while(after.trim_start(), |letter| letter.is_ascii_alphabetic());
        // `1h30` may end with minutes or with seconds.
        if count.is_empty() || unit.is_empty() {
            return vec![text.to_owned()];
        }

        let word = unit.to_ascii_lowercase();
        let known = UNITS.iter().find(|(_, words)| words.contains(&word.strip_suffix('s').unwrap_or(&word)));
        terms.push(format!("{count}{}", known.map_or(unit, |(letter, _)| letter)));
        rest = after.trim_start();
    }
    if terms.is_empty() { vec![text.to_owned()] } else { terms }
}

/// Rewrites into ISO 8601 what `date`, HTTP and Go print, and a time of day on the date `today`. The text is in upper case.
pub(super) fn to_iso_8601(text: &str, today: &str) -> String {
    let mut words = Vec::from_iter(text.split_whitespace().map(|word| word.trim_end_matches(',')));

    // Go adds the zone's name and a monotonic clock to the offset.
    let is_offset = |word: &&str| word.starts_with(['+', '-']);
    let is_remark = |word: &&str| {
        word.starts_with("M=")
            || is_offset(word)
            || word.bytes().all(|byte| byte.is_ascii_uppercase()) && word.len() > 2
    };
    if let Some(offset) = words.iter().position(is_offset).filter(|at| words[at + 1..].iter().all(is_remark))
    {
        words.truncate(offset + 1);
    }

    if words.first().is_some_and(|word| word.find(':').is_some_and(|colon| colon <= 2)) {
        let hour_padding = if words[0].find(':') == Some(1) { "0" } else { "" };
        return format!("{today} {hour_padding}{}", words.join(" "));
    }
    with_named_month(&words).unwrap_or_else(|| words.join(" "))
}

/// Reads words in any order, such as `FRI JAN 8 08:52:58 PM UTC 2027`.
fn with_named_month(words: &[&str]) -> Option<String> {
    let mut words = words.to_vec();
    let mut take = |is_wanted: &dyn Fn(&str) -> bool| {
        let index = words.iter().position(|word| is_wanted(word))?;
        Some(words.remove(index))
    };
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());

    let month = take(&|word| MONTHS.contains(&word))?;
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    let year = take(&|word| word.len() == 4 && is_number(word))?;
    let day = take(&|word| word.len() <= 2 && is_number(word))?;
    let (hour, rest) = take(&|word| word.contains(':') && !word.starts_with(['+', '-']))?.split_once(':')?;
    let hour: u8 = hour.parse().ok()?;
    let hour = match take(&|word| ["AM", "PM"].contains(&word)) {
        Some(_) if !(1..=12).contains(&hour) => return None,
        Some(half) => hour % 12 + if half == "PM" { 12 } else { 0 },
        None => hour,
    };
    take(&|word| WEEKDAYS.contains(&word));

    // What is left must be an offset. The names of other zones are ambiguous.
    let zone = words.join(" ").replace("GMT", "UTC");
    Some(format!("{year}-{month:02}-{day:0>2} {hour:02}:{rest} {zone}"))
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !belongs(letter)).unwrap_or(text.len()))
}
