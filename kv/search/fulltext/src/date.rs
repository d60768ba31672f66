//! Timestamps, and Solr's date arithmetic such as `NOW/DAY-7DAYS`. All arithmetic is in UTC.

use std::ops::Range;
use tantivy::time::{
    Date, Duration, Month, OffsetDateTime, UtcOffset, format_description::well_known::Rfc3339,
};

/// Reads a day or an RFC 3339 timestamp. Slashes may replace the day's hyphens, and a space the `T`. Seconds and offset are
/// optional.
pub fn parse(text: &str) -> Option<OffsetDateTime> {
    let (day, rest) = text.split_at_checked("2024-02-29".len())?;
    let has_separators =
        matches!(day.as_bytes(), [.., b'-', _, _, b'-', _, _] | [.., b'/', _, _, b'/', _, _]);
    if text.len() > TIMESTAMP_BYTES_MAX || !has_separators {
        return None;
    }
    let day = day.replace('/', "-");

    let rest = if rest.is_empty() { "00:00" } else { rest.strip_prefix(['T', 't', ' '])? };
    let (time, offset) = rest.split_at(rest.find(['Z', 'z', '+', '-']).unwrap_or(rest.len()));
    let seconds = if time.len() == "12:00".len() { ":00" } else { "" };
    let offset = match offset.len() {
        0 => "Z".to_owned(),
        3 => format!("{offset}:00"),
        5 => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
        _ => offset.to_owned(),
    };

    let instant = OffsetDateTime::parse(&format!("{day}T{time}{seconds}{offset}"), &Rfc3339).ok()?;
    instant.checked_to_offset(UtcOffset::UTC)
}

/// Reads a year such as `2024`, or a month such as `2024-02`.
pub(crate) fn period(text: &str) -> Option<Range<OffsetDateTime>> {
    let (first_day, length) = match text.len() {
        4 => (format!("{text}-01-01"), "+1YEAR"),
        7 => (format!("{}-01", text.replace('/', "-")), "+1MONTH"),
        _ => return None,
    };

    let start = parse(&first_day)?;
    Some(start..apply(start, length).ok()?)
}

/// Spells an expression such as `now-7days` as [`evaluate`] reads it. Returns `None` for words such as `now-playing`.
pub(crate) fn with_now_in_capitals(text: &str) -> Option<String> {
    let (word, steps) = text.split_at_checked("now".len())?;
    let has_steps = matches!(steps.as_bytes(), [] | [b'/', ..] | [b'+' | b'-', b'0'..=b'9', ..]);
    (word.eq_ignore_ascii_case("now") && has_steps).then(|| format!("NOW{steps}"))
}

/// Reads `NOW` or a timestamp, with any arithmetic after it. Returns `None` for other text.
///
/// # Errors
/// A message for the user, if the arithmetic is malformed or `NOW` has no value.
pub(crate) fn evaluate(text: &str, now_ms: Option<u64>) -> Result<Option<OffsetDateTime>, String> {
    if let Some(steps) = after_now(text) {
        let now = now_ms.and_then(|ms| from_ms(i64::try_from(ms).ok()?));
        return apply(now.ok_or("`NOW` has no value in this search")?, steps).map(Some);
    }

    // The longest timestamp counts, since an offset begins as a step does.
    let ends = (0..=text.len().min(TIMESTAMP_BYTES_MAX)).rev();
    ends.filter_map(|end| text.split_at_checked(end))
        .filter(|(_, steps)| steps.is_empty() || steps.starts_with(OPERATORS))
        .find_map(|(start, steps)| Some(apply(parse(start)?, steps)))
        .transpose()
}

/// The arithmetic of an expression that begins with `NOW`.
pub(crate) fn after_now(text: &str) -> Option<&str> {
    text.strip_prefix("NOW").filter(|steps| steps.is_empty() || steps.starts_with(OPERATORS))
}

/// Applies steps such as `+1MONTH/DAY` to an instant in UTC, from left to right.
///
/// # Errors
/// A message for the user, if a step is malformed or leads beyond the year 9999.
pub(crate) fn apply(mut instant: OffsetDateTime, mut steps: &str) -> Result<OffsetDateTime, String> {
    while !steps.is_empty() {
        let end = steps.match_indices(OPERATORS).map(|(index, _)| index).find(|&index| index > 0);
        let (step, rest) = steps.split_at(end.unwrap_or(steps.len()));
        instant = apply_step(instant, step).ok_or_else(|| {
            format!("cannot apply `{step:.40}` to a date; expected a step such as -7DAYS, +1MONTH or /DAY")
        })?;
        steps = rest;
    }
    Ok(instant)
}

/// The instant at a Unix time, or `None` beyond the year 9999.
pub(crate) fn from_ms(ms: i64) -> Option<OffsetDateTime> {
    OffsetDateTime::UNIX_EPOCH.checked_add(Duration::milliseconds(ms))
}

/// The Unix time of an instant, rounded down.
pub(crate) fn to_ms(instant: OffsetDateTime) -> i64 {
    instant.unix_timestamp() * 1000 + i64::from(instant.millisecond())
}

/// The length of a unit of time. Months differ in length, so they are counted on the calendar.
enum Unit {
    Months(i64),
    Milliseconds(i64),
}

fn apply_step(instant: OffsetDateTime, step: &str) -> Option<OffsetDateTime> {
    let (amount, name) = step.split_at(step.find(char::is_alphabetic)?);
    let name = name.to_ascii_uppercase();
    let unit = match name.strip_suffix('S').unwrap_or(&name) {
        "YEAR" => Unit::Months(12),
        "MONTH" => Unit::Months(1),
        "DAY" | "DATE" => Unit::Milliseconds(86_400_000),
        "HOUR" => Unit::Milliseconds(3_600_000),
        "MINUTE" => Unit::Milliseconds(60_000),
        "SECOND" => Unit::Milliseconds(1000),
        "MILLI" | "MILLISECOND" => Unit::Milliseconds(1),
        _ => return None,
    };

    let months = i64::from(instant.year()) * 12 + i64::from(u8::from(instant.month())) - 1;
    let times = |length: i64| amount.parse::<i64>().ok()?.checked_mul(length);
    match (amount, unit) {
        ("/", Unit::Months(length)) => {
            Some(day_in_month(months - months.rem_euclid(length), 1)?.midnight().assume_utc())
        }
        ("/", Unit::Milliseconds(length)) => from_ms(to_ms(instant).div_euclid(length) * length),
        (_, Unit::Months(length)) => {
            Some(instant.replace_date(day_in_month(months.checked_add(times(length)?)?, instant.day())?))
        }
        (_, Unit::Milliseconds(length)) => instant.checked_add(Duration::milliseconds(times(length)?)),
    }
}

/// A day of the month that is `months` after January of the year 0, or its last day if it is shorter.
fn day_in_month(months: i64, day: u8) -> Option<Date> {
    let year = i32::try_from(months.div_euclid(12)).ok()?;
    let month = Month::January.nth_next(u8::try_from(months.rem_euclid(12)).ok()?);
    Date::from_calendar_date(year, month, day.min(month.length(year))).ok()
}

const OPERATORS: [char; 3] = ['+', '-', '/'];

/// The length of a timestamp with nanoseconds and an offset.
const TIMESTAMP_BYTES_MAX: usize = 35;
