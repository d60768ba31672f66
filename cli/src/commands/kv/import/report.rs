//! The output of an import: failed lines, grouped by reason, and a summary.

use crate::{
    commands::progress::Progress,
    failure::failure,
    output::{Output, Report, counted},
};
use indicatif::HumanCount;
use serde::Serialize;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fmt,
    io::{self, Write},
    time::Duration,
};

/// Limit on the failed records, and on the reasons, that are reported individually.
const FAILURES_SHOWN: usize = 20;
/// Limit on the line numbers in one list.
const LINES_LISTED_MAX: usize = 1_000;

/// The records that failed.
#[derive(Default)]
pub(super) struct Failures {
    count: Cell<u64>,
    first: RefCell<Vec<FailedLine>>,
    reasons: RefCell<Vec<Reason>>,
    /// The lines whose reasons are not reported, because there are too many.
    unexplained: RefCell<LineNumbers>,
}

#[derive(Debug, Serialize)]
pub(super) struct FailedLine {
    line: u64,
    why: String,
}

struct Reason {
    why: String,
    /// The lines that failed after the one that was printed with the reason.
    repeats: LineNumbers,
}

/// The lines of failed records, displayed as ranges such as `3, 7-9`.
#[derive(Default)]
struct LineNumbers {
    records: u64,
    lowest: BTreeSet<u64>,
    is_truncated: bool,
}

impl LineNumbers {
    fn add(&mut self, line: u64) {
        self.records += 1;
        self.lowest.insert(line);
        if self.lowest.len() > LINES_LISTED_MAX {
            self.lowest.pop_last();
            self.is_truncated = true;
        }
    }
}

impl fmt::Display for LineNumbers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = Vec::from_iter(self.lowest.iter().copied());
        let ranges = lines.chunk_by(|line, next| line + 1 == *next).map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });

        let listed: Vec<_> = ranges.chain(self.is_truncated.then(|| "…".to_owned())).collect();
        write!(out, "{} ({})", counted(self.records, "more line"), listed.join(", "))
    }
}

impl Failures {
    /// Records a failure. Only the first line with each reason is printed, since failures usually share one cause.
    pub(super) fn add(&self, line: u64, why: &str, output: Output, progress: &Progress) {
        self.count.set(self.count.get() + 1);
        let mut first = self.first.borrow_mut();
        if first.len() < FAILURES_SHOWN {
            first.push(FailedLine { line, why: why.to_owned() });
        }
        let mut reasons = self.reasons.borrow_mut();
        if let Some(reason) = reasons.iter_mut().find(|reason| reason.why == why) {
            reason.repeats.add(line);
        } else if reasons.len() < FAILURES_SHOWN {
            progress.suspend(|| output.note(format!("line {line}: {why}")));
            reasons.push(Reason { why: why.to_owned(), repeats: LineNumbers::default() });
        } else {
            self.unexplained.borrow_mut().add(line);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.get()
    }

    /// Prints which other lines failed, for the reported reasons and for others.
    pub(super) fn sum_up(&self, output: Output) {
        let reasons = self.reasons.borrow();
        for reason in reasons.iter().filter(|reason| reason.repeats.records > 0) {
            output.note(format!("likewise for {}: {}", reason.repeats, reason.why));
        }

        let unexplained = self.unexplained.borrow();
        if unexplained.records > 0 {
            output.note(format!("{unexplained} failed for other reasons"));
        }
    }

    /// Takes the first failures, at most [`FAILURES_SHOWN`], for the JSON report.
    pub(super) fn take_first(&self) -> Vec<FailedLine> {
        self.first.take()
    }
}

/// The summary of an import.
#[derive(Serialize)]
pub(super) struct ImportReport {
    /// Whether the records were compared instead of written.
    pub(super) verified: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) dry_run: bool,
    #[serde(rename = "records")]
    pub(super) imported: u64,
    pub(super) failed: u64,
    /// Records that were left out because their key already has a value in a consistent bucket.
    pub(super) existing: u64,
    /// Records that were left out because they had expired.
    pub(super) expired: u64,
    /// With `--verify --replace`, differing records whose key occurs again later in the file.
    pub(super) superseded: u64,
    /// Columns of a table whose cells were not stored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) ignored_columns: Vec<String>,
    /// Records whose key now has siblings.
    pub(super) siblings: u64,
    pub(super) bytes: u64,
    pub(super) seconds: f64,
    /// The number of leading records that a resumed import can skip.
    pub(super) done: u64,
    /// The first failures. Text output prints them as they occur.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) failures: Vec<FailedLine>,
}

impl ImportReport {
    /// Returns the result of a command that has read the whole file, with or without `--replace`.
    pub(super) fn outcome(&self, replace: bool) -> anyhow::Result<()> {
        if self.failed > 0 {
            let all = self.failed + self.imported + self.existing + self.expired + self.superseded;
            let advice = if self.verified && !replace {
                "see the lines above; if the file repeats keys and only the last record of each counts, verify \
                 it with --verify --replace"
            } else {
                "fix the lines listed above, or import them again"
            };
            return Err(failure(
                format!("{} of {all} records were not {}", self.failed, self.verb()),
                advice,
            ));
        }
        if self.existing > 0 && replace {
            return Err(failure(
                format!(
                    "--replace does not apply to consistent buckets, so the import kept {}",
                    counted(self.existing, "existing value")
                ),
                "replace single keys with `rondel kv set`, or delete the keys with `rondel kv erase` and import again",
            ));
        }
        if self.expired > 0 && self.imported + self.existing == 0 {
            let message = format!("all {} records have expired, so none was {}", self.expired, self.verb());
            return Err(failure(message, "--ttl imports them with a new time to live"));
        }
        Ok(())
    }

    /// What was done to the records.
    fn verb(&self) -> &'static str {
        match (self.verified, self.dry_run) {
            (true, _) => "verified",
            (_, true) => "accepted",
            _ => "imported",
        }
    }
}

impl Report for ImportReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let time = indicatif::HumanDuration(Duration::from_secs_f64(self.seconds));
        let bytes = indicatif::HumanBytes(self.bytes);
        writeln!(
            out,
            "{} {} ({bytes}) in {time}; {} failed",
            self.verb(),
            counted(self.imported, "record"),
            HumanCount(self.failed)
        )?;
        if self.dry_run {
            writeln!(out, "nothing was written, because of --dry-run")?;
        }
        if self.existing > 0 {
            writeln!(
                out,
                "{} skipped: the key exists, and an import replaces nothing in a consistent bucket",
                counted(self.existing, "record")
            )?;
        }
        if self.expired > 0 {
            writeln!(out, "{} had already expired (not {})", counted(self.expired, "record"), self.verb())?;
        }
        if self.superseded > 0 {
            writeln!(
                out,
                "{} superseded by a later record of the same key",
                counted(self.superseded, "record")
            )?;
        }
        if self.siblings > 0 && self.verified {
            let siblings = HumanCount(self.siblings);
            writeln!(out, "stored with other values of their keys, as siblings: {siblings}")?;
        } else if self.siblings > 0 {
            writeln!(
                out,
                "stored as siblings of existing values: {}; --replace overwrites those instead",
                HumanCount(self.siblings)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lines_are_listed_in_order_up_to_a_limit() {
        let mut lines = LineNumbers::default();
        [9, 3, 7, 8].into_iter().for_each(|line| lines.add(line));
        assert_eq!(lines.to_string(), "4 more lines (3, 7-9)");

        (10..2_000).for_each(|line| lines.add(line));
        assert!(lines.to_string().ends_with("(3, 7-1005, …)"), "{lines}");
    }
}
