//! Times as people write them.

use rondel_backup::name_at;
use rondel_kv::PropsChange;
use time::{Date, Month};

/// How long something takes, in seconds: `90`, `5m`, `30d`.
pub(super) fn seconds(text: &str) -> Result<u64, String> {
    let mut change = PropsChange::default();
    change.set_text("ttl", text).map_err(|wrong| wrong.why)?;
    change.to_json()["ttl"].as_u64().ok_or_else(|| "give a time; without one the bucket's holds".into())
}

/// Parses a moment in UTC into the form of a [backup's name](name_at): `2026-12-01`, `2026-12-01 10:00`, `2026-12-01T10:00:30Z`, or the name itself.
pub(super) fn moment(text: &str) -> Result<String, String> {
    let wrong = || "give a moment in UTC, such as 2026-12-01T10:00".to_owned();
    let text = text.trim().trim_end_matches(['Z', 'z']);
    let (day, hour) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let numbers = |text: &str, most: usize| -> Option<Vec<u8>> {
        let parts = text.split([':', '-']).map(|part| part.parse().ok().filter(|_| part.len() == 2));
        parts.collect::<Option<Vec<u8>>>().filter(|parts| (2..=most).contains(&parts.len()))
    };
    let (year, rest) = day.split_once('-').ok_or_else(wrong)?;
    let year: i32 = year.parse().ok().filter(|year| (1970..=9999).contains(year)).ok_or_else(wrong)?;
    let (rest, hour) = (numbers(rest, 2).ok_or_else(wrong)?, numbers(hour, 3).ok_or_else(wrong)?);
    let month = Month::try_from(rest[0]).map_err(|_| wrong())?;
    let day = Date::from_calendar_date(year, month, rest[1]).map_err(|_| wrong())?;
    let second = hour.get(2).copied().unwrap_or(0);
    let at = day.with_hms(hour[0], hour[1], second).map_err(|_| wrong())?.assume_utc();
    Ok(name_at(u64::try_from(at.unix_timestamp()).map_err(|_| wrong())? * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_people_write_them() {
        assert_eq!(name_at(1_796_119_200_999), "2026-12-01T10-00-00Z");
        for text in ["2026-12-01T10:00", "2026-12-01 10:00:00", "2026-12-01t10:00z", "2026-12-01T10-00-00Z"] {
            assert_eq!(moment(text).as_deref(), Ok("2026-12-01T10-00-00Z"), "{text}");
        }
        assert_eq!(moment("2026-12-01").as_deref(), Ok("2026-12-01T00-00-00Z"));
        for text in [
            "",
            "yesterday",
            "2026-02-30",
            "2026-12-01T25:00",
            "1.12.2026",
            "2026-12-01T10:00+02:00",
            "2026-12",
        ] {
            assert!(moment(text).is_err(), "{text}");
        }
    }
}
