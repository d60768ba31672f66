//! `rondel store verify`: verifies all checksums of a store, and of its node's state files.

use super::{Target, advised};
use crate::{
    failure::failure,
    output::{Output, Report},
};
use clap::Args;
use rondel_core::{
    membership::data_dir::{StateFileReport, verify_state_files},
    store::inspect::{FileKind, FileReport},
};
use serde::Serialize;
use std::io::{self, Write};

/// The advice for any corruption.
const ADVICE: &str = "start the node: it rebuilds unreadable data from the other members, or reports why it \
    cannot and stays out of service";

/// What to verify.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    target: Target,
}

/// Reports every file, and fails if one is corrupt.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let store = options.target.open()?;
    let (disk, directory) = options.target.locate()?;
    let mut damaged = 0_u64;
    let mut closed = Ok(());
    let mut print = |line: Line| {
        damaged += u64::from(!line.sound);
        if closed.is_ok() {
            closed = output.report_outcome(&line);
        }
    };

    advised(store.verify(|report| print(Line::of(&report))))?;
    verify_state_files(&*disk, &directory).into_iter().map(Line::of_state_file).for_each(print);
    closed?;

    if damaged > 0 {
        let what = match damaged {
            1 => "1 file of the store is corrupt".to_owned(),
            more => format!("{more} files of the store are corrupt"),
        };
        return Err(failure(what, ADVICE));
    }
    Ok(())
}

/// One file.
#[derive(Serialize)]
struct Line {
    file: String,
    kind: &'static str,
    bytes: u64,
    checked: u64,
    sound: bool,
    findings: Vec<String>,
    more_findings: u64,
}

impl Line {
    fn of_state_file(report: StateFileReport) -> Self {
        Self {
            file: report.path.display().to_string(),
            kind: "state",
            bytes: report.bytes,
            checked: report.records,
            sound: report.finding.is_none(),
            findings: report.finding.into_iter().collect(),
            more_findings: 0,
        }
    }

    fn of(report: &FileReport) -> Self {
        Self {
            file: report.path.display().to_string(),
            kind: match report.kind {
                FileKind::Log => "log",
                FileKind::SpareLog => "spare log",
                FileKind::Values => "values",
                FileKind::Rows => "rows",
            },
            bytes: report.bytes,
            checked: report.checked,
            sound: report.is_sound(),
            findings: report.findings.clone(),
            more_findings: report.more_findings,
        }
    }
}

impl Report for Line {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let state = if self.sound { "intact" } else { "CORRUPT" };
        let what = if self.kind == "rows" { "rows" } else { "records" };
        if self.kind == "values" && self.sound {
            // Values in the log are counted with their rows.
            return writeln!(out, "{}: intact, values of rows in {} bytes", self.file, self.bytes);
        }
        writeln!(
            out,
            "{}: {state}, {} {what} in {} bytes ({})",
            self.file, self.checked, self.bytes, self.kind
        )?;
        for finding in &self.findings {
            writeln!(out, "  {finding}")?;
        }
        if self.more_findings > 0 {
            writeln!(out, "  and {} more", self.more_findings)?;
        }
        Ok(())
    }
}
