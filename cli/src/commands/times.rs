//! Parsers for durations and timestamps on the command line.

mod spelling;

use rondel_backup::{Moment, name_at};
use rondel_kv::PropsChange;
use time::{Date, Month, OffsetDateTime, UtcOffset};

/// A Unix time with more digits than this is in milliseconds, or a mistake.
const UNIX_SECONDS_DIGITS_MAX: usize = 11;

/// Parses a duration such as `90`, `5m`, `1h30m` or `30 days` into seconds.
pub(super) fn seconds(text: &str) -> Result<u64, String> {
    let terms = spelling::duration_terms(text);
    let is_zero =
        |term: &&String| terms.len() > 1 && term.trim_start_matches('0').starts_with(char::is_alphabetic);
    let total = terms
        .iter()
        .filter(|term| !is_zero(term))
        .map(|term| seconds_of_term(term))
        .sum::<Result<u64, _>>()?;
    // The sum has the limits of a single term.
    seconds_of_term(&total.to_string())
}

fn seconds_of_term(text: &str) -> Result<u64, String> {
    let years = text.strip_suffix('y').and_then(|count| count.parse::<u32>().ok());
    if let Some(years) = years {
        return seconds_of_term(&format!("{}d", u64::from(years) * 365));
    }

    let mut change = PropsChange::default();
    // The property's error offers `off`, which no flag takes.
    change.set_text("ttl", text).map_err(|wrong| format!("it {}", wrong.why.trim_end_matches(", or off")))?;
    change.to_json()["ttl"]
        .as_u64()
        .ok_or_else(|| "give a time of at least a second, such as 12h or 30d".into())
}

/// As [`seconds`], but a number below 3,600 needs its unit: it could be days, or a number of backups.
pub(super) fn retention(text: &str) -> Result<u64, String> {
    match text.trim().parse::<u64>() {
        Ok(count @ 1..3600) => {
            Err(format!("it has no unit; give {count}d for days, or {count}s for seconds"))
        }
        _ => seconds(text),
    }
}

/// Parses the name of a backup, a time as [`unix_ms`] does, `now`, or an age with a unit, such as `10m` or `2 hours ago`.
pub(super) fn backup_moment(text: &str) -> Result<Moment, String> {
    let text = text.trim();
    // A backup's name may have that of another backup as a prefix.
    let date = text.rsplit_once("Z_").map_or(text, |(_, date)| date);
    match exact_ms(date) {
        Ok(unix_ms) if name_at(unix_ms).eq_ignore_ascii_case(date) => {
            return Ok(Moment::Named(text.to_ascii_uppercase()));
        }
        Ok(unix_ms) if date == text => return Ok(Moment::Time(unix_ms)),
        _ if text.eq_ignore_ascii_case("now") => return Ok(Moment::Time(crate::rt::unix_ms())),
        _ => {}
    }

    let age = text.strip_suffix(" ago").unwrap_or(text);
    let age = seconds(age).ok().filter(|_| age.ends_with(char::is_alphabetic));
    let age = age.ok_or("give the name of a backup, an age such as 10m, or a time such as 2026-12-01T10:00 (UTC) or 2026-12-01T12:00+02:00")?;
    Ok(Moment::Time(crate::rt::unix_ms().saturating_sub(age.saturating_mul(1000))))
}

/// Formats a time for people: `2026-12-01 10:00:00 UTC`.
pub(super) fn utc(unix_ms: u64) -> String {
    let name = name_at(unix_ms);
    let (date, time) = name.trim_end_matches('Z').split_once('T').unwrap_or_default();
    format!("{date} {} UTC", time.replace('-', ":"))
}

/// Parses an ISO 8601 date with or without a time, a time of today, `@` and a Unix time, or what `date` prints. A time
/// without an offset is in UTC, and fractions of a second are dropped.
pub(super) fn unix_ms(date: &str) -> Result<u64, String> {
    exact_ms(date).map(|unix_ms| unix_ms - unix_ms % 1000)
}

/// As [`unix_ms`], but keeps the fraction of a second.
fn exact_ms(date: &str) -> Result<u64, String> {
    let date = date.trim().to_ascii_uppercase();
    let unix_ms = match date.strip_prefix('@') {
        Some(number) => parse_unix_time(number),
        None => {
            let now = name_at(crate::rt::unix_ms());
            let at = parse_moment(&spelling::to_iso_8601(&date, now.split('T').next().unwrap_or_default()));
            at.and_then(|at| u64::try_from(at.unix_timestamp_nanos().div_euclid(1_000_000)).ok())
        }
    };
    unix_ms.ok_or_else(|| {
        "give a date and time as in ISO 8601, such as 2026-12-01T10:00 (UTC) or 2026-12-01T12:00+02:00"
            .to_owned()
    })
}

fn parse_unix_time(number: &str) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = is_digits(whole) && is_digits(fraction) && whole.len() <= UNIX_SECONDS_DIGITS_MAX;
    is_valid.then(|| format!("{whole}{fraction:0<3.3}").parse().ok())?
}

fn parse_moment(text: &str) -> Option<OffsetDateTime> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00"));
    let (year, month_and_day) = date.split_at_checked(4)?;
    let [century, year] = pairs(year, '-')?.try_into().ok()?;
    let [month, day] =
        pairs(month_and_day.strip_prefix('-').unwrap_or(month_and_day), '-')?.try_into().ok()?;
    let date = Date::from_calendar_date(
        i32::from(century) * 100 + i32::from(year),
        Month::try_from(month).ok()?,
        day,
    );
    let (time, offset) = split_offset(time.trim())?;
    // A backup's name has dashes in place of colons.
    let time = time.trim_end().replace('-', ":");
    let (whole, fraction) =
        time.split_once(['.', ',']).map_or((&*time, None), |(whole, rest)| (whole, Some(rest)));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (hour, minute, second) = match (&pairs(whole, ':')?[..], fraction) {
        (&[hour], None) => (hour, 0, 0),
        (&[hour, minute], None) => (hour, minute, 0),
        (&[hour, minute, second], _) if fraction.is_none_or(is_digits) => (hour, minute, second),
        _ => return None,
    };
    let millisecond = format!("{:0<3.3}", fraction.unwrap_or_default()).parse().ok()?;
    Some(date.ok()?.with_hms_milli(hour, minute, second, millisecond).ok()?.assume_offset(offset))
}

/// Splits a time of day from its offset. `10-05` and `10-05-30` have none: they are times as in a backup's name.
fn split_offset(time: &str) -> Option<(&str, UtcOffset)> {
    let utc = time.strip_suffix('Z').or_else(|| time.strip_suffix("UTC")).map(str::trim_end);
    let time = utc.unwrap_or(time);
    let Some(at) = time.find(['+', '-']).filter(|_| pairs(time, '-').is_none()) else {
        return Some((time, UtcOffset::UTC));
    };
    let (time, offset) = time.split_at(at);
    let (hours, minutes) = match pairs(&offset[1..], ':')?[..] {
        [hours] if utc.is_none() => (hours, 0),
        [hours, minutes] if utc.is_none() => (hours, minutes),
        _ => return None,
    };
    let sign = if offset.starts_with('-') { -1 } else { 1 };
    let offset = UtcOffset::from_hms(sign * i8::try_from(hours).ok()?, sign * i8::try_from(minutes).ok()?, 0);
    Some((time, offset.ok()?))
}

/// Parses numbers of two digits each, which either all have `separator` between them or none has.
fn pairs(text: &str, separator: char) -> Option<Vec<u8>> {
    let parts: Vec<&[u8]> = match text.contains(separator) {
        true => text.split(separator).map(str::as_bytes).collect(),
        false => text.as_bytes().chunks(2).collect(),
    };
    let number = |part: &[u8]| match *part {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
        _ => None,
    };
    parts.into_iter().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(text: &str) -> Result<String, String> {
        unix_ms(text).map(name_at)
    }

    #[test]
    fn the_usual_forms_of_iso_8601_and_the_names_of_backups_are_read() {
        for text in [
            "2026-12-01T10:00",
            "2026-12-01 10:00:00",
            "2026-12-01t10:00z",
            "2026-12-01T10-00-00Z",
            "2026-12-01T10-00-00",
            "2026-12-01T10",
            "20261201T100000Z",
            "2026-12-01T10:00:00.999Z",
            "2026-12-01T11:00:00,123456789+01:00",
            "2026-12-01T12:00+02:00",
            "2026-12-01T15:30:00+0530",
            "2026-12-01T05:00-05",
            "2026-12-01T05:00-05:00",
            "2026-12-01 06:30:00 -0330",
            "2026-11-30T23:00-11:00",
            "2026-12-01 10:00:00 UTC",
            "@1796119200",
            "@1796119200.25",
            "Tue Dec  1 10:00:00 UTC 2026",
            "Tue Dec  1 10:00:00 AM UTC 2026",
            "Tue 01 Dec 2026 01:00:00 PM +03",
            "Tue, 01 Dec 2026 10:00:00 GMT",
            "Tue, 1 Dec 2026 05:00:00 -0500",
            "2026-12-01 10:00:00.123456789 +0000 UTC",
            "2026-12-01 11:00:00.1 +0100 CET m=+0.000012",
        ] {
            assert_eq!(moment(text).as_deref(), Ok("2026-12-01T10-00-00Z"), "{text}");
        }
        assert_eq!(moment("2026-12-01").as_deref(), Ok("2026-12-01T00-00-00Z"));
        assert_eq!(moment("2026-12-01T10-05").as_deref(), Ok("2026-12-01T10-05-00Z"));
    }

    #[test]
    fn a_time_that_selects_a_backup_keeps_its_fraction() {
        for (text, unix_ms) in [("00:00:01", 1_000), ("00:00:01.5", 1_500), ("00:00:01,0379Z", 1_037)] {
            assert_eq!(backup_moment(&format!("1970-01-01T{text}")), Ok(Moment::Time(unix_ms)));
        }
    }

    #[test]
    fn other_text_is_refused_rather_than_misread() {
        for text in [
            "",
            "yesterday",
            "2026-02-30",
            "2026-12-01T25:00",
            "1.12.2026",
            "2026-12",
            "2026-W49-2",
            "1969-12-31",
            "2026-12-01T10:30.5",
            "2026-12-01T10:00-05Z",
            "2026-12-01T10:00+2",
            "2026-12-01T10:00+02:60",
            "2026-12-01 10:00 CET",
            "2026-12-01 10:00 PM",
            "202é-12-01",
            "Tue Dec  1 10:00:00 CST 2026",
            "Tue Dec  1 13:00:00 PM UTC 2026",
            "2026-12-01 10:00 +0100 PM",
            "@1796119200000",
            "10:00 PM",
        ] {
            assert!(moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_is_no_time_and_a_time_of_day_is_one_of_today() {
        for name in ["2026-12-01T10-00-00Z", "2030-01-01T00-00-00Z_2026-12-01T10-00-00Z"] {
            assert_eq!(backup_moment(name), Ok(Moment::Named(name.into())));
        }
        assert_eq!(spelling::to_iso_8601("9:05 +02", "2026-12-01"), "2026-12-01 09:05 +02");
        assert!(moment("10:00").unwrap().ends_with("T10-00-00Z"));
        assert_eq!(utc(1_796_119_200_999), "2026-12-01 10:00:00 UTC");
    }

    #[test]
    fn a_duration_may_have_several_terms_and_whole_words() {
        for text in ["1h30m", "1h30m0s", "90min", "1 hour 30 Minutes", "5400 secs"] {
            assert_eq!(seconds(text), Ok(5_400), "{text}");
            assert!(matches!(backup_moment(&format!("{text} ago")), Ok(Moment::Time(_))), "{text}");
        }
        for text in ["1h30", "1h30M", "10ms", "1.5h", "1 month", "0h0m", "-5m"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_duration_is_refused_with_the_unambiguous_spellings() {
        assert!(seconds("1M").unwrap_err().contains("1m for minutes, or 30d"));
        assert!(retention("1M").unwrap_err().contains("1m for minutes, or 30d"));
        assert!(retention("30").unwrap_err().contains("30d for days, or 30s"));
        assert_eq!([seconds("30"), retention("30s"), retention("1m")], [Ok(30), Ok(30), Ok(60)]);
        assert_eq!(retention("86400"), Ok(86_400));
        for none in ["", "0", "off"] {
            assert!(retention(none).is_err(), "{none}");
        }
    }
}
