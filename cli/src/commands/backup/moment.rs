//! The flags that select a backup by its name or by a time.

use crate::{
    commands::times::{backup_moment, utc},
    output::Output,
    rt,
};
use rondel_backup::Moment;

/// A time this far ahead is no difference between two clocks.
const FUTURE_MS: u64 = 5_000;

/// The value of such a flag.
#[derive(Debug, Clone)]
pub(super) struct MomentFlag {
    text: String,
    pub(super) moment: Moment,
}

impl MomentFlag {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { text: text.to_owned(), moment: backup_moment(text)? })
    }

    pub(super) fn is_now(&self) -> bool {
        self.text.trim().eq_ignore_ascii_case("now")
    }

    pub(super) fn unix_ms(&self) -> Option<u64> {
        if let Moment::Time(unix_ms) = self.moment { Some(unix_ms) } else { None }
    }

    /// Tells the user how a time is understood, so that a wrong time zone shows. Returns the moment.
    pub(super) fn explain(&self, flag: &str, output: Output) -> &Moment {
        if let Some(unix_ms) = self.unix_ms() {
            let meaning = format!("{flag} {} is {}", self.text, utc(unix_ms));
            let now_ms = rt::unix_ms();
            match unix_ms > now_ms + FUTURE_MS {
                true => output.warn(format!(
                    "{meaning}, which is in the future: it is {} now. Times without an offset are in UTC",
                    utc(now_ms)
                )),
                false => output.note(meaning),
            }
        }
        &self.moment
    }
}
